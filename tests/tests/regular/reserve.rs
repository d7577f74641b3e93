//! A small node whose tasks take all the CPU, memory and processes that they can get.

use anyhow::{Result, ensure};
use shoal_tests::{Confinement, Host, HostOptions, curl, json_lines, text, wait_for};

const MEMORY: u64 = 512 << 20;
/// Tasks get half of these.
const PROCESSES: u64 = 400;

const SERVER: &str = "echo served >/tmp/index.html; exec httpd -f -p 8000 -h /tmp";
/// The loops end by themselves, even if the test is killed.
const BUSY_LOOPS: &str =
    "for i in 1 2 3 4 5 6 7 8; do timeout 60 sh -c 'while :; do :; done' & done; exec sleep 300";
/// The subshell ends when it cannot fork. The four placeholders then leave room for the server, which forks for each request.
const FORK_LOOP: &str = "for i in 1 2 3 4; do sleep 300 & spare=\"$spare $!\"; done; \
                         (i=0; while [ $i -lt 500 ]; do sleep 300 & i=$((i+1)); done); \
                         kill $spare; wait $spare; echo exhausted; exec sleep 300";

#[test]
fn a_node_outlasts_tasks_that_exhaust_it() -> Result<()> {
    let mut host = Host::new("reserve", HostOptions::default())?;
    host.set_daemon_args(&["--reserved-memory", "256m"]);
    let confinement = Confinement::start(&mut host, MEMORY, PROCESSES)?;
    host.import_busybox("busybox:1")?;
    host.shoal(&["network", "create", "--driver", "overlay", "back"])?;
    let routed = ["--network", "back", "--route", "shop.localhost:8000"];
    host.create("web", &routed, &["sh", "-c", SERVER])?;
    let (net, web) = (host.net()?, host.running("web", 1)?);
    let page = || curl(&net, "127.0.0.1", "-kL http://shop.localhost/");
    let status = || Ok(String::from_utf8(host.shoal_output(&["status"])?.stdout)?);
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
