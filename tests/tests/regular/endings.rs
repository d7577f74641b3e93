//! How `service ps` reports the ways in which a task can end.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, SLEEP, WAIT_TIMEOUT, text, until};
use std::{
    fs,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

const ONCE: [&str; 3] = ["-d", "--restart-condition", "none"];
const AGAIN: [&str; 2] = ["--restart-delay", "0s"];

/// Returns the exit code that the cluster recorded for a task.
fn exit_code(host: &Host, task: &str) -> Result<String> {
    let format = "{{.Status.ContainerStatus.ExitCode}}";
    Ok(host
        .shoal(&["inspect", "--format", format, task])?
        .trim()
        .to_owned())
}

#[test]
fn exit_codes_signals_and_oom_are_reported() -> Result<()> {
    let host = Host::with_busybox("ends")?;
    // The kernel kills the child that allocates the memory. The main process survives and exits with its
    // status.
    let allocates = "x=$(head -c 100000000 /dev/zero | tr '\\0' a); echo ${#x}";
    for (name, flags, script, state, code, error) in [
        ("well", [].as_slice(), "exit 0", "Complete", "0", [].as_slice()),
        ("code", &[], "exit 7", "Failed", "7", &["exited with code 7"]),
        (
            "signal",
            &[],
            "kill -SEGV $$",
            "Failed",
            "139",
            &["SIGSEGV", "139"],
        ),
        (
            "memory",
            &["--limit-memory", "12m"],
            allocates,
            "Failed",
            "137",
            &["out of memory", "12MiB", "137", "raise the memory limit"],
        ),
    ] {
        let flags: Vec<_> = ONCE.iter().chain(flags).copied().collect();
        // Run the script in a child shell, because PID 1 is protected from its own signals.
        let script = format!("sh -c '{}'; exit $?", script.replace('\'', "'\\''"));
        host.create(name, &flags, &["sh", "-c", &script])?;
        let ended = host.wait_ended(name, state)?;
        let reported = text(&ended, "Error");
        ensure!(reported.is_empty() == error.is_empty(), "{ended:#?}");
        let shown = if name == "signal" {
            &["exited with code 139"]
        } else {
            error
        };
        for part in shown {
            ensure!(reported.contains(part), "{part:?} is not in {reported:?}");
        }
        ensure!(exit_code(&host, &text(&ended, "ID"))? == code, "{ended:#?}");
    }
    let name = "{{.Actor.Attributes.name}}";
    let args = [
        "events",
        "--since",
        "1h",
        "--until",
        "0s",
        "--filter",
        "event=oom",
        "--format",
        name,
    ];
    let reported = host.shoal(&args)?;
    ensure!(reported == "memory.1\n", "{reported:?}");
    host.finish()
}

/// Returns the pid of the shim of a task's container.
fn shim_pid(host: &Host, task: &str) -> Result<String> {
    let pid = host.task_pid(task)?;
    let status = fs::read_to_string(Path::new("/proc").join(&pid).join("status"))?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
    let parent = parent.context("no parent")?.trim().to_owned();
    let name = fs::read_to_string(format!("/proc/{parent}/comm"))?;
    ensure!(name.trim() == "shoal-shim", "{parent} is {name}");
    Ok(parent)
}

#[test]
fn killed_shim_fails_only_its_own_task() -> Result<()> {
    let mut host = Host::with_busybox("lost")?;
    host.create("other", &[], &SLEEP)?;
    let other = host.wait_running("other", 1)?;
    let pid = host.task_pid(&text(&other[0], "ID"))?;
    host.create("a", &AGAIN, &SLEEP)?;
    // Kill the shim once with the daemon running, and once with it down.
    for daemon_down in [false, true] {
        let task = text(&host.wait_running("a", 1)?[0], "ID");
        let shim = shim_pid(&host, &task)?;
        if daemon_down {
            host.kill_daemon()?;
        }
        host.signal("-KILL", &shim)?;
        if daemon_down {
            host.start_daemon()?;
        }
        host.wait_replaced("a", &task)?;
        let rows = host.tasks("a")?;
        let lost = rows
            .iter()
            .find(|row| text(row, "ID") == task)
            .context("no history")?;
        ensure!(text(lost, "Error").contains("its shim was killed"), "{lost:#?}");
        ensure!(exit_code(&host, &task)? == "137", "{lost:#?}");
    }
    let still = host.wait_running("other", 1)?;
    ensure!(still[0]["ID"] == other[0]["ID"], "another task was replaced");
    ensure!(
        host.task_pid(&text(&other[0], "ID"))? == pid,
        "another container was replaced"
    );
    host.finish()
}

#[test]
fn exit_while_daemon_is_down_has_code_and_time() -> Result<()> {
    let mut host = Host::with_busybox("away")?;
    let script = "trap 'echo bye; exit 7' TERM; echo ready; while true; do sleep 0.05; done";
    host.create("a", &["--restart-condition", "none"], &["sh", "-c", script])?;
    let task = text(&host.wait_running("a", 1)?[0], "ID");
    until("the trap to be installed", WAIT_TIMEOUT, || {
        ensure!(host.shoal(&["logs", &task])? == "ready\n", "not yet");
        Ok(())
    })?;
    let pid = host.task_pid(&task)?;
    let shim = shim_pid(&host, &task)?;
    host.kill_daemon()?;
    host.signal("-TERM", &pid)?;
    until("the shim to exit", WAIT_TIMEOUT, || {
        ensure!(!Path::new("/proc").join(&shim).exists(), "still running");
        Ok(())
    })?;
    let exited_by = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    until("300 ms to pass", WAIT_TIMEOUT, || {
        ensure!(
            SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() > exited_by + 300,
            "not yet"
        );
        Ok(())
    })?;
    host.start_daemon()?;
    let ended = host.wait_ended("a", "Failed")?;
    ensure!(text(&ended, "Error").contains("exited with code 7"), "{ended:#?}");
    ensure!(exit_code(&host, &task)? == "7", "{ended:#?}");
    ensure!(
        host.shoal(&["logs", &task])? == "ready\nbye\n",
        "the log is incomplete"
    );
    let at = host.shoal(&["inspect", "--format", "{{.Status.Timestamp}}", &task])?;
    let at = host.command("date").args(["-d", at.trim(), "+%s%3N"]).output()?;
    let at: u128 = String::from_utf8(at.stdout)?.trim().parse()?;
    ensure!(
        at <= exited_by + 50,
        "it had exited by {exited_by}, but the reported time is {at}"
    );
    host.finish()
}
