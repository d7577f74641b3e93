//! Nodes that are half broken: a dead data path, a full disk, damaged state or a missing address.

use super::{cluster, cluster_with, finish, managers::wait_manager, spread};
use anyhow::{Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, SLEEP, WAIT_TIMEOUT, until};
use std::{fs, os::unix::fs::FileExt as _, time::Duration};

/// Allows for detecting a condition, confirming it and moving a task.
const MOVE_TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until all replicas run elsewhere, and checks that `status` names the condition.
fn expect_avoided(manager: &Host, node: &str, condition: &str) -> Result<()> {
    until("the replicas to leave", MOVE_TIMEOUT, || {
        let nodes = spread(manager, "web", 3)?;
        ensure!(!nodes.contains_key(node), "{nodes:?}");
        Ok(())
    })?;
    let status = manager.shoal_output(&["status"])?;
    ensure!(
        status.status.code() == Some(1)
            && str::from_utf8(&status.stdout)?.contains(&format!("node {node}: {condition}")),
        "{status:?}"
    );
    ensure!(manager.shoal(&["node", "ls"])?.contains(condition));
    Ok(())
}

#[test]
fn traffic_and_tasks_avoid_a_dead_data_path() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    hosts[0].create("web", &["--replicas=3", "--init"], &SLEEP)?;
    hosts[0].shoal(&["network", "create", "--driver=overlay", "blue"])?;
    hosts[0].create_web(
        "everywhere",
        &["--mode=global", "--network=blue", "-p", "8080:80"],
    )?;
    hosts[2].drop_udp()?;
    expect_avoided(&hosts[0], "three", "data-path-dead")?;
    ensure!(Host::pages(&lan.net, "198.51.100.11:8080", 30)?.len() == 2);
    hosts[2].allow_udp()?;
    until("the third task to get connections again", MOVE_TIMEOUT, || {
        ensure!(Host::pages(&lan.net, "198.51.100.11:8080", 30)?.len() == 3);
        Ok(())
    })?;
    finish(hosts)
}

#[test]
fn tasks_leave_a_full_worker_and_a_full_manager_accepts_removals() -> Result<()> {
    let lan = Lan::new()?;
    let options = HostOptions {
        disk: Some("96m"),
        ..HostOptions::default()
    };
    let mut hosts = cluster_with(&lan, &["one"], &["two"], &options)?;
    let one = &hosts[0];
    one.create("web", &["--replicas=3", "--init"], &SLEEP)?;
    hosts[1].fill_disk()?;
    expect_avoided(one, "two", "disk-full")?;
    one.fill_disk()?;
    until(
        "the fault that cannot be stored to be listed",
        WAIT_TIMEOUT,
        || {
            ensure!(str::from_utf8(&one.shoal_output(&["status"])?.stdout)?.contains("node one: disk-full"));
            Ok(())
        },
    )?;
    hosts[0].restart_daemon()?;
    let one = &hosts[0];
    one.shoal(&["service", "rm", "web"])?;
    ensure!(
        one.shoal_fails(1, &["network", "create", "blue"])?
            .contains("is full")
    );
    until("the containers to be removed", WAIT_TIMEOUT, || {
        ensure!(one.containers()?.is_empty());
        Ok(())
    })?;
    hosts.iter().try_for_each(Host::free_disk)?;
    finish(hosts)
}

/// Stops the daemon, and overwrites the beginning of a state file.
fn damage(host: &mut Host, file: &str) -> Result<()> {
    host.kill_daemon()?;
    let path = host.external_path(&host.state_dir().join(file));
    Ok(fs::File::options()
        .write(true)
        .open(path)?
        .write_all_at(&[0x55; 4096], 0)?)
}

#[test]
fn a_manager_replaces_a_damaged_log_only_if_the_others_have_a_leader() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let state = hosts[2].external_path(&hosts[2].state_dir());
    let member = fs::read(state.join("raft/member.json"))?;
    damage(&mut hosts[2], "raft/log.redb")?;
    hosts[0].kill_daemon()?;
    hosts[1].kill_daemon()?;
    hosts[2].spawn_daemon()?;
    until("the manager to report the damage", WAIT_TIMEOUT, || {
        ensure!(hosts[2].daemon_log().contains("is damaged"));
        Ok(())
    })?;
    ensure!(fs::read(state.join("raft/member.json"))? == member);
    hosts[0].spawn_daemon()?;
    hosts[1].spawn_daemon()?;
    until("the manager to serve", MOVE_TIMEOUT, || {
        hosts[2].shoal(&["node", "ls"])
    })?;
    wait_manager(&hosts[0], "three", &["Reachable", "Leader"])?;
    ensure!(
        fs::read(state.join("raft/member.json"))? != member
            && fs::read(state.join("raft.damaged/member.json"))? == member
    );
    finish(hosts)
}

#[test]
fn a_worker_with_a_damaged_database_and_a_missing_address_serves_again() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].shoal(&["network", "create", "--driver=overlay", "blue"])?;
    hosts[0].create_web(
        "web",
        &[
            "--constraint=node.hostname==two",
            "--stop-grace-period=1s",
            "--network=blue",
            "-p",
            "8080:80",
        ],
    )?;
    damage(&mut hosts[1], "worker/db")?;
    for file in ["runtime/meta/db", "tag", "node/home"] {
        fs::write(hosts[1].external_path(&hosts[1].state_dir().join(file)), "")?;
    }
    hosts[1].set_daemon_args(&["--metrics-address", "198.51.100.99:9323"]);
    hosts[1].start_daemon()?;
    hosts[1].run("ip", "address add 198.51.100.99/32 dev lo")?;
    until("the metrics to be served", WAIT_TIMEOUT, || {
        lan.net.connect("198.51.100.99:9323")
    })?;
    until("the service to answer", MOVE_TIMEOUT, || {
        lan.net.get("198.51.100.11:8080")
    })?;
    finish(hosts)
}

#[test]
fn a_blocked_plain_tunnel_is_no_problem_for_encrypted_networks() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[1].run("iptables-nft", "-t raw -I PREROUTING -p udp --dport 2378 -j DROP")?;
    hosts[0].create_web(
        "web",
        &[
            "--network=bridge",
            "--constraint=node.hostname==two",
            "-p",
            "8080:80",
        ],
    )?;
    until("the service to answer", WAIT_TIMEOUT, || {
        lan.net.get("198.51.100.11:8080")
    })?;
    hosts[0].shoal(&["network", "verify"])?;
    finish(hosts)
}
