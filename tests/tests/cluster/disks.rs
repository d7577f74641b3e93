//! Nodes whose disks fail or fill up while they run.

use super::{cluster, cluster_with, finish, managers::wait_manager, spread};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, PATIENCE, SLEEP, until};
use std::process::{Child, Command, Stdio};

/// Makes the kernel fail every sync of a manager's log, until it is dropped.
struct BrokenLog(Child);

impl BrokenLog {
    fn of(host: &Host) -> Result<Self> {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-e", "trace=fdatasync", "-e", "inject=fdatasync:error=EIO"]);
        strace.arg("-P").arg(host.state_dir().join("raft/log.redb"));
        strace.arg("-p").arg(host.daemon_pid()?.to_string());
        Ok(Self(strace.stderr(Stdio::null()).spawn().context("strace")?))
    }
}

impl Drop for BrokenLog {
    fn drop(&mut self) {
        // Unlike SIGKILL, this lets it finish a call that it has changed.
        drop(Command::new("kill").arg(self.0.id().to_string()).status());
        drop(self.0.wait());
    }
}

#[test]
fn a_manager_whose_disk_fails_is_started_again_and_its_tasks_go_on() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let (one, three) = (&hosts[0], &hosts[2]);
    one.create("web", &["--mode=global"], &SLEEP)?;
    let before = one.running("web", 3)?;

    let broken = BrokenLog::of(three)?;
    let mut writes = 0;
    until("the manager to fail", PATIENCE, || {
        writes += 1;
        one.shoal(&["node", "update", &format!("--label-add=writes={writes}"), "one"])?;
        let log = three.daemon_log();
        let has_failed = |line: &str| line.contains("has failed") && line.contains("Input/output error");
        ensure!(log.lines().any(has_failed), "{log}");
        Ok(())
    })?;
    one.shoal(&["network", "create", "blue"])?;
    drop(broken);

    until("it to serve what it has missed", PATIENCE, || {
        three.shoal(&["network", "inspect", "blue"])
    })?;
    wait_manager(one, "three", &["Reachable", "Leader"])?;
    let after = three.running("web", 3)?;
    ensure!(after == before, "{before:?} became {after:?}");
    finish(hosts)
}

#[test]
fn an_address_is_given_again_when_a_node_with_a_full_disk_has_dropped_it() -> Result<()> {
    let lan = Lan::new()?;
    let options = HostOptions {
        disk: Some("96m"),
        ..HostOptions::default()
    };
    let mut hosts = cluster_with(&lan, &["one"], &["two"], &options)?;
    let (one, two) = (&hosts[0], &hosts[1]);
    // Six addresses: one for each service, and four for tasks.
    one.shoal(&["network", "create", "--subnet=10.9.0.0/29", "tiny"])?;
    let on = |node| ["--network", "tiny", "--constraint", node];
    one.create("client", &on("node.hostname==two"), &SLEEP)?;
    one.create("web", &on("node.hostname==one"), &SLEEP)?;
    one.shoal(&["service", "scale", "web=3"])?;

    two.fill_disk()?;
    // Its store may have room left in what it holds. Every node is told of a published port.
    let mut port = 9000;
    until("the node to refuse a change", PATIENCE, || {
        port += 1;
        let create =
            format!("service create -d --replicas=0 --name=port{port} --publish={port}:80 busybox:1");
        one.shoal(&create.split(' ').collect::<Vec<_>>())?;
        ensure!(two.daemon_log().contains("until the disk takes them"));
        Ok(())
    })?;
    one.shoal(&["service", "scale", "web=2"])?;
    one.shoal(&["service", "scale", "--detach", "web=3"])?;
    until("the task to wait for the node", PATIENCE, || {
        let why = one.shoal(&["service", "why", "web"])?;
        ensure!(
            why.contains(r#"node "two" is late with its network tables"#),
            "{why}"
        );
        Ok(())
    })?;
    let create = ["service", "create", "--name=other", "--network=tiny", "busybox:1"];
    let said = one.shoal_fails(1, &create)?;
    ensure!(
        said.contains("is late") && said.contains("node inspect"),
        "{said}"
    );
    until("the node's problem to be shown", PATIENCE, || {
        let said = one.shoal(&["node", "inspect", "--pretty", "two"])?;
        ensure!(said.contains("full"), "{said}");
        Ok(())
    })?;

    two.free_disk()?;
    spread(one, "web", 3)?;
    one.shoal(&["service", "scale", "client=0"])?;
    one.create("late", &["--constraint=node.hostname==two"], &SLEEP)?;
    // What it wrote after the failure is read by its next daemon.
    let before = one.running("late", 1)?;
    hosts[1].kill_daemon()?;
    hosts[1].start_daemon()?;
    hosts[0].shoal(&["service", "scale", "late=2"])?;
    let after = hosts[0].running("late", 2)?;
    ensure!(
        before.iter().all(|task| after.contains(task)),
        "{before:?} became {after:?}"
    );
    finish(hosts)
}
