//! Nodes whose disks fail or fill up while they run.

use super::{cluster, cluster_with, finish, join, managers::wait_manager, spread};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, PATIENCE, SLEEP, until};
use std::{
    fs,
    process::{Child, Command, Stdio},
};

fn with_own_disk() -> HostOptions {
    HostOptions {
        disk: Some("96m"),
        ..HostOptions::default()
    }
}

/// Makes a daemon's system calls on a file of its state fail, from a moment after it is made until it is dropped.
struct Failing(Child);

impl Failing {
    fn calls(host: &Host, call: &str, file: &str, error: &str) -> Result<Self> {
        let mut strace = Command::new("strace");
        strace.args([
            "-f",
            &format!("--trace={call}"),
            &format!("--inject={call}:error={error}"),
        ]);
        strace.arg("-P").arg(host.state_dir().join(file));
        strace.arg("-p").arg(host.daemon_pid()?.to_string());
        Ok(Self(strace.stderr(Stdio::null()).spawn().context("strace")?))
    }
}

impl Drop for Failing {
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

    let broken = Failing::calls(three, "fdatasync", "raft/log.redb", "EIO")?;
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
    let hosts = cluster_with(&lan, &["one"], &["two"], &with_own_disk())?;
    let (one, two) = (&hosts[0], &hosts[1]);
    // Six addresses: one for each service, and four for tasks.
    one.shoal(&["network", "create", "--subnet=10.9.0.0/29", "tiny"])?;
    let on = |node| ["--network", "tiny", "--constraint", node];
    one.create("client", &on("node.hostname==two"), &SLEEP)?;
    one.create("web", &on("node.hostname==one"), &SLEEP)?;
    one.shoal(&["service", "scale", "web=3"])?;

    two.fill_disk()?;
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
    finish(hosts)
}

#[test]
fn a_worker_goes_on_after_a_write_has_failed() -> Result<()> {
    let mut host = Host::with_busybox("failed-write")?;
    let failing = Failing::calls(&host, "pwrite64", "worker/db", "ENOSPC")?;
    host.create("web", &["--detach"], &SLEEP)?;
    let mut changes = 0;
    until("the worker to refuse a change", PATIENCE, || {
        changes += 1;
        host.shoal(&[
            "service",
            "scale",
            "--detach",
            &format!("web={}", 1 + changes % 2),
        ])?;
        ensure!(host.daemon_log().contains("until the disk takes them"));
        Ok(())
    })?;
    host.shoal(&["service", "scale", "--detach", "web=3"])?;
    drop(failing);
    let before = host.running("web", 3)?;

    // What it wrote after the failure is read by its next daemon.
    host.kill_daemon()?;
    host.start_daemon()?;
    host.shoal(&["service", "scale", "web=4"])?;
    let after = host.running("web", 4)?;
    ensure!(after[..3] == before, "{before:?} became {after:?}");
    host.finish()
}

#[test]
fn a_worker_keeps_the_address_of_a_manager_that_came_while_its_disk_was_full() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster_with(&lan, &["one"], &["two"], &with_own_disk())?;
    hosts[1].fill_disk()?;
    hosts.push(lan.host("three")?);
    join(&hosts[2], &hosts[0], "manager")?;
    let two = &hosts[1];
    until("the worker to fail in keeping it", PATIENCE, || {
        ensure!(two.daemon_log().contains("addresses are not on disk"));
        Ok(())
    })?;
    two.free_disk()?;
    until("the address to be on disk", PATIENCE, || {
        let kept = fs::read_to_string(two.outside(&two.state_dir().join("node/node.json")))?;
        ensure!(kept.contains("198.51.100.13:2377"), "{kept}");
        Ok(())
    })?;
    finish(hosts)
}
