//! Reading the logs of a service with several tasks per node.

use super::*;
use shoal_tests::Lan;
use std::{fs, process::Stdio};

const TASKS: usize = 6;

/// The size of each task's log, which far exceeds all other traffic of the worker.
const LINES: usize = 200;
const LINE_LENGTH: usize = 1000;

#[test]
fn tasks_of_a_node_share_one_connection() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let replicas = format!("--replicas={TASKS}");
    let flags = ["--constraint=node.hostname==two", &replicas];
    let line = "x".repeat(LINE_LENGTH);
    let script = format!("yes {line} | head -n {LINES}; exec sleep 1000");
    hosts[0].create("web", &flags, &["sh", "-c", &script])?;
    let before = bytes_sent(&hosts[1])?;
    ensure!(!before.is_empty(), "the session was not found");
    let path = hosts[0].dir().join("followed");
    let mut follower = hosts[0]
        .shoal_command(&["service", "logs", "--raw", "-f", "web"])
        .stdout(fs::File::create(&path)?)
        .stderr(Stdio::null())
        .spawn()?;
    let expected = format!("{line}\n").repeat(LINES * TASKS);
    until("the lines of each task", WAIT_TIMEOUT, || {
        ensure!(fs::read_to_string(&path)? == expected);
        Ok(())
    })?;
    // The worker also opens connections for the leader's background work, such as its survey of images.
    let during = bytes_sent(&hosts[1])?;
    let with_logs = during.iter().filter(|bytes| **bytes >= LINES * LINE_LENGTH);
    ensure!(
        with_logs.count() == 1 && during.len() < before.len() + TASKS,
        "{before:?} became {during:?}"
    );
    ensure!(hosts[0].shoal(&["service", "logs", "--raw", "web"])? == expected);
    follower.kill()?;
    follower.wait()?;
    hosts[0].shoal(&["service", "rm", "--detach=false", "web"])?;
    finish(hosts)
}

/// Returns the number of bytes that a worker has sent on each of its connections to a manager.
fn bytes_sent(worker: &Host) -> Result<Vec<usize>> {
    let sockets = worker.run("ss", "-Htni state established dport = :2377")?;
    let counts = sockets
        .split_whitespace()
        .filter_map(|field| field.strip_prefix("bytes_sent:"));
    Ok(counts.map(str::parse).collect::<Result<_, _>>()?)
}
