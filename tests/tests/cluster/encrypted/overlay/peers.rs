//! WireGuard peers that are hard to reach: one whose clock is behind, one behind NAT, and one with another's address.
//!
//! The containers keep running, so that only the mesh is measured.

use super::{HOSTS, all_meet, deploy, task_on_each, wait_verified, web_address};
use anyhow::{Result, ensure};
use shoal_tests::{
    Host, HostOptions, Lan, PATIENCE, as_soon_as, cluster, cluster_with, finish, text, until, wait_nodes,
};
use std::time::{Duration, Instant};

#[test]
fn a_node_whose_clock_is_a_day_behind_is_back_within_5_seconds() -> Result<()> {
    let lan = Lan::new()?;
    let options = HostOptions {
        clock: Some("+0"),
        ..HostOptions::default()
    };
    let mut hosts = cluster_with(&lan, &["one"], &["two"], &options)?;
    let tasks = deploy(&hosts, "web", &[], &[])?;
    all_meet(&tasks, "web")?;
    let key = |manager: &Host| -> Result<String> {
        Ok(text(
            &manager.inspect("node", "two")?["Description"]["Encryption"],
            "PublicKey",
        ))
    };
    let old_key = key(&hosts[0])?;
    let kind = text(
        &hosts[0].inspect("node", "one")?["Description"]["Encryption"],
        "WireGuard",
    );
    // The manager too, so that nobody can announce another key.
    hosts.iter_mut().try_for_each(Host::kill_daemon)?;
    // The sessions go with the process, or with the kernel's device.
    hosts[1].signal("-KILL", &hosts[1].only_process("shoal-net")?.to_string())?;
    drop(hosts[1].router()?.run("ip", "link delete nodes-wg"));
    hosts[1].set_clock("-1d")?;
    share_clock_with_shoal_net(&mut hosts[1])?;
    hosts[1].start_daemon()?;
    let started = Instant::now();
    for (from, to) in [(1, 0), (0, 1)] {
        as_soon_as("the other task", PATIENCE, || {
            tasks[from].get(&web_address(&tasks[to])?)
        })?;
    }
    let took = started.elapsed();
    // The kernel's WireGuard ignores old handshakes, and begins its own after 15 s of silence.
    ensure!(kind == "kernel" || took < Duration::from_secs(5), "{took:?}");

    // A day ago the certificates of this young cluster were not valid yet.
    hosts[1].set_clock("+0")?;
    hosts[0].start_daemon()?;
    until("a new key", PATIENCE, || {
        ensure!(key(&hosts[0])? != old_key, "{}", hosts[1].daemon_log());
        Ok(())
    })?;
    wait_verified(&hosts[0])?;
    finish(hosts)
}

/// The host's clock is in its environment, which the daemon does not pass on.
fn share_clock_with_shoal_net(host: &mut Host) -> Result<()> {
    let (installed, real) = (
        host.install_anew()?.join("shoal-net"),
        host.folder().join("shoal-net"),
    );
    std::fs::rename(&installed, &real)?;
    let command = host.command("env");
    let variables = command
        .get_envs()
        .filter_map(|(name, value)| Some(format!("{}={}", name.display(), value?.display())));
    let variables = variables.collect::<Vec<_>>().join(" ");
    shoal_tests::script(
        &format!("#!/bin/sh\n{variables} exec {} \"$@\"\n", real.display()),
        &installed,
    )
}

#[test]
fn a_peer_behind_nat_that_roams_is_left_where_it_is() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let tasks = deploy(&hosts, "web", &[], &[])?;
    all_meet(&tasks, "web")?;
    for port in [20_001, 20_002] {
        translate_port(&hosts[1], port)?;
        until("the peer to be followed", PATIENCE, || {
            tasks[1].get(&web_address(&tasks[0])?)
        })?;
    }
    hosts[1].run("nft", "reset counters")?;
    // Both compare the device with the store, which has the port before translation.
    wait_verified(&hosts[0])?;
    hosts[0].restart_daemon()?;
    tasks[0].get(&web_address(&tasks[1])?)?;
    wait_verified(&hosts[0])?;
    let missed = hosts[1].run("nft", "list counter ip gateway missed")?;
    ensure!(missed.contains("packets 0 "), "{missed}");
    finish(hosts)
}

#[test]
fn a_dead_nodes_address_is_handed_over_and_no_firewall_is_blamed() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    deploy(&hosts, "web", &[], &["--constraint", "node.hostname!=three"])?;
    let mut three = lan.host("three")?;
    let token = hosts[0].shoal(&["cluster", "join-token", "-q", "worker"])?;
    let token = token.trim_end();
    three.shoal(&[
        "cluster",
        "join",
        "--token",
        token,
        "--advertise-addr",
        HOSTS[2],
        HOSTS[0],
    ])?;
    wait_nodes(&hosts[0], 3)?;
    // As a DHCP server may do it.
    renumber(&mut three, "198.51.100.14")?;
    let verify_says = |manager: &Host, expected: &dyn Fn(&str) -> bool| {
        until("network verify to name the fault", PATIENCE, || {
            let said = String::from_utf8(manager.shoal_output(&["network", "verify"])?.stdout)?;
            ensure!(expected(&said), "{said}");
            Ok(())
        })
    };

    verify_says(&hosts[0], &|said| said == "three: the node is down\n")?;
    renumber(&mut hosts[1], HOSTS[2])?;
    hosts[0].run("ip", "neighbour flush dev lan")?;
    hosts[1].start_daemon()?;
    verify_says(&hosts[0], &|said| said == "three: the node is down\n")?;
    all_meet(&task_on_each(&hosts, "web")?, "web")?;

    three.start_daemon()?;
    verify_says(&hosts[0], &|said| said.starts_with("The networks of 3 nodes are"))?;
    three.finish()?;
    finish(hosts)
}

/// Kills the host's daemon and gives the host another address.
fn renumber(host: &mut Host, address: &str) -> Result<()> {
    host.kill_daemon()?;
    host.run("ip", "-4 address flush dev lan")?;
    host.run("ip", &format!("address add {address}/24 dev lan"))?;
    host.run("ip", "route replace default via 198.51.100.1").map(drop)
}

/// Shows the host's WireGuard port as another one, and counts and drops what is sent to the real one.
fn translate_port(host: &Host, port: u16) -> Result<()> {
    let rules = format!(
        "add table ip gateway; flush table ip gateway; add counter ip gateway missed;
        add chain ip gateway outgoing {{ type filter hook output priority raw; }};
        add chain ip gateway incoming {{ type filter hook prerouting priority raw; }};
        add rule ip gateway outgoing udp sport 51877 notrack udp sport set {port};
        add rule ip gateway incoming udp dport 51877 counter name missed drop;
        add rule ip gateway incoming udp dport {port} notrack udp dport set 51877"
    );
    host.run("nft", &rules).map(drop)
}
