//! WireGuard peers that are hard to reach: one whose clock is behind, one behind NAT, and one that took over
//! another's address.
//!
//! The containers keep running, so that only the mesh is measured.

use super::{HOSTS, deploy, task_on_each, wait_all_reachable, wait_verified, web_address};
use anyhow::{Result, ensure};
use shoal_tests::{
    Host, HostOptions, Lan, WAIT_TIMEOUT, cluster, cluster_with, finish, text, until, until_precise,
    wait_nodes,
};
use std::time::{Duration, Instant};

#[test]
fn node_with_clock_a_day_behind_reconnects_within_5_seconds() -> Result<()> {
    let lan = Lan::new()?;
    let options = HostOptions {
        clock: Some("+0"),
        ..HostOptions::default()
    };
    let mut hosts = cluster_with(&lan, &["one"], &["two"], &options)?;
    let tasks = deploy(&hosts, "web", &[], &[])?;
    wait_all_reachable(&tasks, "web")?;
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
    // Kill the manager too, so that no new key can be announced.
    hosts.iter_mut().try_for_each(Host::kill_daemon)?;
    // Drop the WireGuard sessions, which live in the process or in the kernel device.
    hosts[1].signal("-KILL", &hosts[1].only_process("shoal-net")?.to_string())?;
    drop(hosts[1].router()?.run("ip", "link delete nodes-wg"));
    hosts[1].set_clock("-1d")?;
    share_clock_with_shoal_net(&mut hosts[1])?;
    hosts[1].start_daemon()?;
    let started = Instant::now();
    for (from, to) in [(1, 0), (0, 1)] {
        until_precise("the other task", WAIT_TIMEOUT, || {
            tasks[from].get(&web_address(&tasks[to])?)
        })?;
    }
    let took = started.elapsed();
    // Kernel WireGuard ignores handshakes with old timestamps, and starts its own after 15 s of silence.
    ensure!(kind == "kernel" || took < Duration::from_secs(5), "{took:?}");

    // Reset the clock, because a day ago this new cluster's certificates were not yet valid.
    hosts[1].set_clock("+0")?;
    hosts[0].start_daemon()?;
    until("a new key", WAIT_TIMEOUT, || {
        ensure!(key(&hosts[0])? != old_key, "{}", hosts[1].daemon_log());
        Ok(())
    })?;
    wait_verified(&hosts[0])?;
    finish(hosts)
}

/// Wraps `shoal-net` to use the fake clock, whose environment variables the daemon does not pass on.
fn share_clock_with_shoal_net(host: &mut Host) -> Result<()> {
    let installed = host.reinstall()?.join("shoal-net");
    let real = host.dir().join("shoal-net");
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
fn roaming_peer_keeps_its_learned_endpoint() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let tasks = deploy(&hosts, "web", &[], &[])?;
    wait_all_reachable(&tasks, "web")?;
    for port in [20_001, 20_002] {
        translate_port(&hosts[1], port)?;
        until("the peer's new port to be used", WAIT_TIMEOUT, || {
            tasks[1].get(&web_address(&tasks[0])?)
        })?;
    }
    hosts[1].run("nft", "reset counters")?;
    // Neither `network verify` nor a restart may reset the peer's endpoint, although both compare the device
    // with the cluster's store, which has the port before NAT.
    wait_verified(&hosts[0])?;
    hosts[0].restart_daemon()?;
    tasks[0].get(&web_address(&tasks[1])?)?;
    wait_verified(&hosts[0])?;
    let missed = hosts[1].run("nft", "list counter ip gateway missed")?;
    ensure!(missed.contains("packets 0 "), "{missed}");
    finish(hosts)
}

#[test]
fn reused_address_of_dead_node_is_not_reported_as_blocked() -> Result<()> {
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
    // Node three goes down and loses its address. Node two gets it below, as it might from a DHCP server.
    renumber(&mut three, "198.51.100.14")?;
    let wait_verify_output = |manager: &Host, expected: &dyn Fn(&str) -> bool| {
        until("network verify to report the fault", WAIT_TIMEOUT, || {
            let output = String::from_utf8(manager.shoal_output(&["network", "verify"])?.stdout)?;
            ensure!(expected(&output), "{output}");
            Ok(())
        })
    };

    wait_verify_output(&hosts[0], &|output| output == "three: the node is down\n")?;
    renumber(&mut hosts[1], HOSTS[2])?;
    hosts[0].run("ip", "neighbour flush dev lan")?;
    hosts[1].start_daemon()?;
    wait_verify_output(&hosts[0], &|output| output == "three: the node is down\n")?;
    wait_all_reachable(&task_on_each(&hosts, "web")?, "web")?;

    three.start_daemon()?;
    wait_verify_output(&hosts[0], &|output| {
        output.starts_with("The networks of 3 nodes match")
    })?;
    three.finish()?;
    finish(hosts)
}

#[test]
fn a_running_node_reaches_the_node_that_took_its_earlier_address() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    deploy(&hosts, "web", &[], &[])?;
    for (node, name, address) in [(2, "three", "198.51.100.14"), (1, "two", HOSTS[2])] {
        set_address(&hosts[node], address)?;
        for host in &hosts {
            host.run("ip", "neighbour flush dev lan")?;
        }
        until("the networks to match", WAIT_TIMEOUT, || {
            ensure!(
                hosts[0]
                    .shoal(&["node", "inspect", "--pretty", name])?
                    .contains(address)
            );
            let output = String::from_utf8(hosts[0].shoal_output(&["network", "verify"])?.stdout)?;
            ensure!(output.starts_with("The networks of 3 nodes match"), "{output}");
            Ok(())
        })?;
    }
    finish(hosts)
}

/// Kills the host's daemon and gives the host another address.
fn renumber(host: &mut Host, address: &str) -> Result<()> {
    host.kill_daemon()?;
    set_address(host, address)
}

fn set_address(host: &Host, address: &str) -> Result<()> {
    host.run("ip", "-4 address flush dev lan")?;
    host.run("ip", &format!("address add {address}/24 dev lan"))?;
    host.run("ip", "route replace default via 198.51.100.1").map(drop)
}

/// Simulates NAT of the host's WireGuard port, and counts and drops packets sent to the real port.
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
