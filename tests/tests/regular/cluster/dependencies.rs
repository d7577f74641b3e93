//! `depends_on` orders the start, the restart and the removal of services that run on different hosts.

use super::{cluster, compose_file, finish};
use anyhow::{Result, ensure};
use shoal_tests::{Lan, WAIT_TIMEOUT, until};
use std::fs;

/// A stack whose services log their start and end to a directory that all hosts share. The database becomes
/// healthy once the test creates the file `go` there.
const STACK: &str = r#"
x-all: &all
  image: busybox:1
  network_mode: none
  hostname: "{{.Node.Hostname}}"
  volumes: ['SHARED:/shared']
  working_dir: /shared
  healthcheck: { test: [CMD, test, -e, /ready], interval: 200ms, retries: 1000 }
services:
  db:
    <<: *all
    environment: { VERSION: first }
    command: [sh, -c, 'until [ -e go ]; do sleep 0.05; done; trap "echo db ended >> order; exit" TERM;
      echo db on $$(hostname) >> order; touch /ready; sleep 100000 & wait']
    deploy: { placement: { constraints: [node.hostname == two] }, update_config: { monitor: 100ms } }
  migrate:
    <<: *all
    healthcheck: { disable: true }
    command: [sh, -c, 'sleep 0.2; echo migrated on $$(hostname) >> order']
    depends_on: { db: { condition: service_healthy } }
    deploy: { placement: { constraints: [node.hostname == one] } }
  web:
    <<: *all
    command: [sh, -c, 'trap "sleep 0.2; echo web ended >> order; exit" TERM;
      echo web on $$(hostname) >> order; touch /ready; sleep 100000 & wait']
    depends_on:
      migrate: { condition: service_completed_successfully }
      db: { condition: service_started, restart: true }
    deploy: { placement: { constraints: [node.hostname == three] }, update_config: { monitor: 100ms } }
"#;

#[test]
fn services_on_three_hosts_start_restart_and_end_in_order() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let manager = &hosts[0];
    let shared = tempfile::tempdir()?;
    for host in &hosts {
        host.mount_shared(shared.path())?;
    }
    let stack = STACK.replace("SHARED", &shared.path().display().to_string());
    let order = shared.path().join("order");
    let expect = |lines: &str| -> Result<()> {
        let found = fs::read_to_string(&order)?;
        ensure!(found == lines, "{found}");
        Ok(fs::remove_file(&order)?)
    };
    let file = compose_file(manager, &stack)?;
    manager.shoal(&["stack", "deploy", "-d", "-c", &file, "app"])?;
    until("web to wait for the migration", WAIT_TIMEOUT, || {
        let why = manager.shoal(&["service", "why", "app_web"])?;
        ensure!(why.contains("waits for app_migrate to complete"), "{why}");
        Ok(())
    })?;
    fs::write(shared.path().join("go"), "")?;
    let deploy = ["stack", "deploy", "-q", "-c", &file, "app"];
    manager.shoal(&deploy)?;
    expect("db on two\nmigrated on one\nweb on three\n")?;

    compose_file(manager, &stack.replace("first", "second"))?;
    let output = manager.shoal(&deploy)?;
    ensure!(output.contains("restarted with app_db"), "{output}");
    expect("db ended\ndb on two\nweb ended\nweb on three\n")?;
    let output = manager.shoal(&deploy)?;
    let mut changes = output.lines().filter(|line| !line.starts_with("Bind "));
    ensure!(changes.all(|line| line.starts_with("Keeping")), "{output}");

    manager.shoal(&["stack", "rm", "--detach=false", "app"])?;
    expect("web ended\ndb ended\n")?;
    finish(hosts)
}
