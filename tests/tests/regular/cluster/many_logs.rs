//! Reading the logs of a service with several tasks per node.

use super::*;
use shoal_tests::Lan;
use std::{fs, process::Stdio};

const TASKS: usize = 6;

#[test]
fn tasks_of_a_node_share_one_connection() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let replicas = format!("--replicas={TASKS}");
    let flags = ["--constraint=node.hostname==two", &replicas];
    hosts[0].create("web", &flags, &["sh", "-c", "echo hello; exec sleep 1000"])?;
    let connections = || -> Result<usize> {
        let mut list = hosts[1].command("ss");
        let list = list.args(["-Htn", "state", "established", "dport", "=", ":2377"]);
        Ok(String::from_utf8(list.output()?.stdout)?.lines().count())
    };
    let before = connections()?;
    ensure!(before > 0, "the session was not found");
    let path = hosts[0].dir().join("followed");
    let mut follower = hosts[0]
        .shoal_command(&["service", "logs", "--raw", "-f", "web"])
        .stdout(fs::File::create(&path)?)
        .stderr(Stdio::null())
        .spawn()?;
    let expected = "hello\n".repeat(TASKS);
    until("a line of each task", WAIT_TIMEOUT, || {
        ensure!(fs::read_to_string(&path)? == expected);
        Ok(())
    })?;
    let during = connections()?;
    ensure!(during <= before + 1, "{before} connections became {during}");
    ensure!(hosts[0].shoal(&["service", "logs", "--raw", "web"])? == expected);
    follower.kill()?;
    follower.wait()?;
    hosts[0].shoal(&["service", "rm", "--detach=false", "web"])?;
    finish(hosts)
}
