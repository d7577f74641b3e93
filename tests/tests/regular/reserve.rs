//! A small node whose tasks take all the CPU, memory and processes that they can get.

use anyhow::{Result, ensure};
use shoal_tests::{
    Confinement, Host, HostOptions, SLEEP, WAIT_TIMEOUT, curl, json_lines, text, until, wait_for,
};

const MEMORY: u64 = 512 << 20;
/// Tasks get half of these.
const PROCESSES: u64 = 400;

const SERVER: &str = "echo served >/tmp/index.html; exec httpd -f -p 8000 -h /tmp";
/// The loops end by themselves, even if the test is killed.
const BUSY_LOOPS: &str =
    "for i in 1 2 3 4 5 6 7 8; do timeout 120 sh -c 'while :; do :; done' & done; exec sleep 300";
/// The subshell ends when it cannot fork. The four placeholders then leave room for the server, which forks for each request.
const FORK_LOOP: &str = "for i in 1 2 3 4; do sleep 300 & spare=\"$spare $!\"; done; \
                         (i=0; while [ $i -lt 500 ]; do sleep 300 & i=$((i+1)); done); \
                         kill $spare; wait $spare; echo exhausted; exec sleep 300";

/// Returns the listed problems, which make the command fail.
fn status(host: &Host) -> Result<String> {
    Ok(String::from_utf8(host.shoal_output(&["status"])?.stdout)?)
}

#[test]
fn a_node_outlasts_tasks_that_exhaust_it() -> Result<()> {
    let mut host = Host::new("reserve", HostOptions::default())?;
    host.set_daemon_args(&["--reserved-memory", "256m"]);
    let confinement = Confinement::start(&mut host, MEMORY, PROCESSES)?;
    host.import_busybox("busybox:1")?;
    host.shoal(&["network", "create", "--driver", "overlay", "back"])?;
    let routed = ["--network", "back", "--route", "shop.localhost:8000"];
    host.create("web", &routed, &["sh", "-c", SERVER])?;
    let net = host.net()?;
    let web = host.running("web", 1)?;
    let page = || curl(&net, "127.0.0.1", "-kL http://shop.localhost/");
    let status = || status(&host);
    wait_for("served", page)?;
    ensure!(!status()?.contains("shared limit"));

    host.create("busy", &[], &["sh", "-c", BUSY_LOOPS])?;
    // The buffer fits into the host and into the task's own limit, but not beside the reserve.
    let flags = [
        "--detach",
        "--restart-condition",
        "none",
        "--limit-memory",
        "400m",
    ];
    host.create(
        "hog",
        &flags,
        &["dd", "if=/dev/zero", "of=/dev/null", "bs=300M", "count=1"],
    )?;
    let error = text(&host.wait_ended("hog", "Failed")?, "Error");
    ensure!(error.contains("the node had no memory left for tasks"), "{error}");
    wait_for("shared limit of 256MiB of memory", status)?;

    host.create("forks", &["--detach"], &["sh", "-c", FORK_LOOP])?;
    wait_for("exhausted", || host.shoal(&["service", "logs", "forks"]))?;
    wait_for("shared limit of 200 processes", status)?;
    let processes = confinement.processes()?;
    ensure!(processes < PROCESSES * 3 / 4, "{processes} processes");

    wait_for("served", page)?;
    let nodes = json_lines(&host.shoal(&["node", "ls", "--format", "json"])?)?;
    ensure!(text(&nodes[0], "Status") == "Ready", "{nodes:#?}");
    // A node that was down, even briefly, would have lost this task.
    ensure!(host.running("web", 1)? == web && host.tasks("web")?.len() == 1);
    host.finish()
}

#[test]
fn a_new_limit_spares_running_tasks() -> Result<()> {
    let mut host = Host::new("new-reserve", HostOptions::default())?;
    host.set_daemon_args(&["--reserved-memory", "0"]);
    let confinement = Confinement::start(&mut host, MEMORY, PROCESSES)?;
    host.import_busybox("busybox:1")?;
    host.create("small", &[], &SLEEP)?;
    // `dd` fills its buffer before it writes, and then blocks on the pipe.
    let holds = "dd if=/dev/zero bs=160M count=1 | { head -c 1 >/dev/null; echo holding; sleep 300; }";
    host.create("large", &[], &["sh", "-c", holds])?;
    wait_for("holding", || host.shoal(&["service", "logs", "large"]))?;
    let large = host.running("large", 1)?;

    host.set_daemon_args(&["--reserved-memory", "384m"]);
    host.restart_daemon()?;
    wait_for("128MiB of memory, which applies once they use less", || {
        status(&host)
    })?;
    ensure!(host.running("large", 1)? == large);
    host.shoal(&["exec", &large[0], "pidof", "dd"])?;

    host.shoal(&["service", "rm", "large"])?;
    until("the limit to apply", WAIT_TIMEOUT, || {
        ensure!(confinement.shared_memory_limit(&host)? == (128 << 20).to_string());
        ensure!(!status(&host)?.contains("shared limit"));
        Ok(())
    })?;
    host.finish()
}
