//! Pausing and resuming rolling updates and rollbacks, of a service or a stack.

use super::compose_file;
use anyhow::{Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, until};
use std::fs;

/// A stack whose tasks become healthy once the test creates a file named after their `COLOR` variable.
const STACK: &str = "
services:
  web:
    image: busybox:1
    command: [sleep, '100000']
    network_mode: none
    stop_signal: SIGKILL
    environment: { COLOR: red }
    volumes: [.:/shared]
    healthcheck: { test: 'test -e /shared/$$COLOR', interval: 300ms, retries: 1000 }
    deploy: { replicas: 2, update_config: { monitor: 100ms }, rollback_config: { monitor: 100ms } }
";

fn colors(host: &Host) -> Result<Vec<String>> {
    let tasks = host.running("app_web", 2)?;
    let colors = tasks
        .iter()
        .map(|task| host.shoal(&["exec", task, "sh", "-c", "printf $COLOR"]));
    let mut colors = colors.collect::<Result<Vec<_>>>()?;
    colors.sort();
    Ok(colors)
}

#[test]
fn a_paused_update_replaces_no_further_task_until_it_is_resumed() -> Result<()> {
    let host = Host::with_busybox("pausing")?;
    fs::write(host.dir().join("red"), "")?;
    host.shoal(&["stack", "deploy", "-q", "-c", &compose_file(&host, STACK)?, "app"])?;
    for (change, (old, new), (kind, name), state) in [
        (
            "--env-add=COLOR=blue",
            ("red", "blue"),
            ("service", "app_web"),
            "update-paused",
        ),
        ("--rollback", ("blue", "red"), ("stack", "app"), "rollback-paused"),
    ] {
        for (command, expected) in [("pause", "that is in progress"), ("resume", "that is paused")] {
            let error = host.shoal_fails(1, &[kind, command, name])?;
            ensure!(error.contains(expected), "{error}");
        }
        fs::remove_file(host.dir().join(old))?;
        host.shoal(&["service", "update", "-d", change, "app_web"])?;
        host.wait_running("app_web", 1)?;
        host.shoal(&[kind, "pause", name])?;
        fs::write(host.dir().join(new), "")?;
        until("both revisions to run", WAIT_TIMEOUT, || {
            let colors = colors(&host)?;
            ensure!(colors == ["blue", "red"], "{colors:?}");
            Ok(())
        })?;
        let why = host.shoal(&["service", "why", "app_web"])?;
        ensure!(why.contains(state) && why.contains("paused by a user"), "{why}");
        host.shoal(&[kind, "resume", "-q", name])?;
        ensure!(colors(&host)? == [new, new]);
    }
    host.finish()
}
