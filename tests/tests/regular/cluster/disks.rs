//! Nodes whose disks fail or fill up while they run.

use super::{cluster, cluster_with, finish, join, managers::wait_manager, spread};
use anyhow::{Context, Result, ensure};
use nix::{
    sys::{
        signal::{Signal, kill},
        wait::{Id, WaitPidFlag, waitid},
    },
    unistd::Pid,
};
use shoal_tests::{Host, HostOptions, Lan, SLEEP, WAIT_TIMEOUT, until};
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

/// Uses strace to make one system call of a daemon fail on one state file. The injection begins shortly after
/// `start` returns and lasts until this is dropped.
struct FaultInjector {
    strace: Child,
    daemon: Pid,
}

impl FaultInjector {
    fn start(host: &Host, call: &str, file: &str, error: &str) -> Result<Self> {
        let daemon = Pid::from_raw(host.daemon_pid()?.try_into()?);
        let mut strace = Command::new("strace");
        strace.args([
            "-f",
            "--detach-on=execve",
            &format!("--trace={call}"),
            &format!("--inject={call}:error={error}"),
        ]);
        strace.arg("-P").arg(host.state_dir().join(file));
        strace.arg("-p").arg(daemon.to_string());
        let strace = strace.stderr(Stdio::null()).spawn().context("strace")?;
        Ok(Self { strace, daemon })
    }
}

impl Drop for FaultInjector {
    fn drop(&mut self) {
        // strace deadlocks if it detaches from a thread that is in `vfork`, because it holds the child for which that
        // thread waits. No thread of a stopped process is in `vfork`.
        if kill(self.daemon, Signal::SIGSTOP).is_ok() {
            let stopped = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
            waitid(Id::Pid(self.daemon), stopped)
                .map(drop)
                .unwrap_or_default();
        }
        // Unlike SIGKILL, SIGTERM lets strace finish a call that it has modified.
        drop(Command::new("kill").arg(self.strace.id().to_string()).status());
        drop(self.strace.wait());
        kill(self.daemon, Signal::SIGCONT).unwrap_or_default();
    }
}

#[test]
fn manager_restarts_after_disk_failure_and_keeps_tasks() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let one = &hosts[0];
    let three = &hosts[2];
    one.create("web", &["--mode=global"], &SLEEP)?;
    let before = one.running("web", 3)?;

    let fault = FaultInjector::start(three, "fdatasync", "raft/log.redb", "EIO")?;
    let mut writes = 0;
    until("the manager to fail", WAIT_TIMEOUT, || {
        writes += 1;
        one.shoal(&["node", "update", &format!("--label-add=writes={writes}"), "one"])?;
        let log = three.daemon_log();
        let has_failed = |line: &str| line.contains("has failed") && line.contains("Input/output error");
        ensure!(log.lines().any(has_failed), "{log}");
        Ok(())
    })?;
    one.shoal(&["network", "create", "blue"])?;
    drop(fault);

    until("the manager to catch up", WAIT_TIMEOUT, || {
        three.shoal(&["network", "inspect", "blue"])
    })?;
    wait_manager(one, "three", &["Reachable", "Leader"])?;
    let after = three.running("web", 3)?;
    ensure!(after == before, "{before:?} became {after:?}");
    finish(hosts)
}

#[test]
fn address_is_reused_only_after_full_node_drops_it() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster_with(&lan, &["one"], &["two"], &with_own_disk())?;
    let one = &hosts[0];
    let two = &hosts[1];
    // The /29 has six usable addresses: one VIP for each of the two services, and four for tasks.
    one.shoal(&["network", "create", "--subnet=10.9.0.0/29", "tiny"])?;
    let on = |node| ["--network", "tiny", "--constraint", node];
    one.create("client", &on("node.hostname==two"), &SLEEP)?;
    one.create("web", &on("node.hostname==one"), &SLEEP)?;
    one.shoal(&["service", "scale", "web=3"])?;

    two.fill_disk()?;
    one.shoal(&["service", "scale", "web=2"])?;
    one.shoal(&["service", "scale", "--detach", "web=3"])?;
    until("the task to wait for the node", WAIT_TIMEOUT, || {
        let why = one.shoal(&["service", "why", "web"])?;
        ensure!(
            why.contains(r#"node "two" is late with its network tables"#),
            "{why}"
        );
        Ok(())
    })?;
    let create = ["service", "create", "--name=other", "--network=tiny", "busybox:1"];
    let output = one.shoal_fails(1, &create)?;
    ensure!(
        output.contains("is late") && output.contains("node inspect"),
        "{output}"
    );
    until("the node's problem to be shown", WAIT_TIMEOUT, || {
        let output = one.shoal(&["node", "inspect", "--pretty", "two"])?;
        ensure!(output.contains("full"), "{output}");
        Ok(())
    })?;

    two.free_disk()?;
    spread(one, "web", 3)?;
    finish(hosts)
}

#[test]
fn worker_recovers_from_failed_write() -> Result<()> {
    let mut host = Host::with_busybox("failed-write")?;
    let fault = FaultInjector::start(&host, "pwrite64", "worker/db", "ENOSPC")?;
    host.create("web", &["--detach"], &SLEEP)?;
    let mut changes = 0;
    until("the worker to reject a change", WAIT_TIMEOUT, || {
        changes += 1;
        host.shoal(&[
            "service",
            "scale",
            "--detach",
            &format!("web={}", 1 + changes % 2),
        ])?;
        ensure!(host.daemon_log().contains("cannot store new assignments"));
        Ok(())
    })?;
    host.shoal(&["service", "scale", "--detach", "web=3"])?;
    drop(fault);
    let before = host.running("web", 3)?;

    // Restart the daemon, to check that the writes after the failure reached the disk.
    host.kill_daemon()?;
    host.start_daemon()?;
    host.shoal(&["service", "scale", "web=4"])?;
    let after = host.running("web", 4)?;
    ensure!(after[..3] == before, "{before:?} became {after:?}");
    host.finish()
}

#[test]
fn worker_stores_new_manager_address_after_disk_frees_up() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster_with(&lan, &["one"], &["two"], &with_own_disk())?;
    hosts[1].fill_disk()?;
    hosts.push(lan.host("three")?);
    join(&hosts[2], &hosts[0], "manager")?;
    let two = &hosts[1];
    until("the worker to fail to store the address", WAIT_TIMEOUT, || {
        ensure!(two.daemon_log().contains("cannot save the managers' addresses"));
        Ok(())
    })?;
    two.free_disk()?;
    until("the address to be on disk", WAIT_TIMEOUT, || {
        let stored = fs::read_to_string(two.external_path(&two.state_dir().join("node/node.json")))?;
        ensure!(stored.contains("198.51.100.13:2377"), "{stored}");
        Ok(())
    })?;
    finish(hosts)
}
