//! An encrypted network over a switch that delays, reorders and drops packets, or partitions a host.
//!
//! Faults are injected in the switch, invisibly to the hosts.

use super::{
    cluster,
    encrypted::{create, wait_all_reachable},
    finish, spread,
};
use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Datagrams, Hammers, Host, Lan, Latency, Netns, WAIT_TIMEOUT, join, start_smooth, until, wait_nodes,
};
use std::{
    io::{Read, Write},
    net::{IpAddr, TcpListener, TcpStream},
    thread,
};

/// Switch ports of the second and third host.
const TWO: &str = "host12";
const THREE: &str = "host13";

/// Makes the switch drop matching packets that arrive on `port`.
fn drop_from(lan: &Lan, port: &str, packets: &str) -> Result<()> {
    let rules = format!(
        "add table netdev faults; add chain netdev faults {port} {{ type filter hook ingress device {port} priority 0; }}; \
         add rule netdev faults {port} {packets} drop"
    );
    lan.net.run("nft", &rules).map(drop)
}

fn repair(lan: &Lan) -> Result<()> {
    lan.net.run("nft", "delete table netdev faults").map(drop)
}

/// Returns both ends of a TCP connection between two containers.
fn connection(from: &Netns, to: &Netns) -> Result<(TcpStream, TcpStream)> {
    let address = to.addresses()?.into_iter().find(IpAddr::is_ipv4);
    let address = address.context("no address")?;
    let listener = to.inside(|| TcpListener::bind((address, 0)))??;
    let ends = (
        from.connect(&listener.local_addr()?.to_string())?,
        listener.accept()?.0,
    );
    for end in [&ends.0, &ends.1] {
        end.set_read_timeout(Some(WAIT_TIMEOUT))?;
        end.set_write_timeout(Some(WAIT_TIMEOUT))?;
    }
    Ok(ends)
}

/// Sends 200 kB, which must arrive unchanged after `meanwhile` has returned.
fn transfer(mut from: &TcpStream, mut to: &TcpStream, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    let sent: Vec<u8> = (0..50_000_u32).flat_map(u32::to_be_bytes).collect();
    let mut received = vec![0; sent.len()];
    thread::scope(|scope| {
        scope.spawn(|| from.write_all(&sent));
        meanwhile()?;
        to.read_exact(&mut received).context("receiving")
    })?;
    ensure!(received == sent, "the data was corrupted");
    Ok(())
}

fn wait_verified(manager: &Host) -> Result<()> {
    until("all nodes to match the store", WAIT_TIMEOUT, || {
        manager.shoal(&["network", "verify"])
    })
    .map(drop)
}

#[test]
fn connection_survives_loss_partition_delay_and_reordering() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].shoal(&["network", "create", "back"])?;
    let nets = create(&hosts, "back")?;
    wait_all_reachable(&nets, "web-back")?;
    let (one, two) = connection(&nets[0], &nets[1])?;

    drop_from(&lan, TWO, "udp dport 51877 numgen inc mod 7 == 0")?;
    transfer(&two, &one, || Ok(())).context("with losses")?;

    drop_from(&lan, TWO, "udp dport 51877")?;
    transfer(&two, &one, || {
        let output = String::from_utf8(hosts[0].shoal_output(&["network", "verify"])?.stdout)?;
        ensure!(output.contains("UDP port 51877"), "{output}");
        repair(&lan)
    })
    .context("after a cut in one direction")?;

    let _jitter = Latency::start(&lan, &hosts[1], "15+10")?;
    let datagrams = Datagrams::start(&nets[0], &nets[1])?;
    transfer(&one, &two, || transfer(&two, &one, || Ok(()))).context("with delay")?;
    // Replay protection must not mistake late packets for replays.
    let count = datagrams.finish()?;
    ensure!(count.lost == 0 && count.reordered > 0, "{count:?}");
    finish(hosts)
}

#[test]
fn slow_and_lossy_paths_are_reported_with_advice() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    hosts.push(lan.host("two")?);
    // The delay precedes the join, because a path counts as fast for 36 seconds after a fast answer.
    let _delay = Latency::start(&lan, &hosts[1], "55")?;
    join(&hosts[1], &hosts[0], "worker")?;
    wait_nodes(&hosts[0], 2)?;
    let wait_shown = |listed: &str, remedy: &str| {
        until(listed, WAIT_TIMEOUT, || {
            // `network verify` triggers a probe now, instead of within ten seconds.
            hosts[0].shoal_output(&["network", "verify"])?;
            let nodes = hosts[0].shoal(&["node", "ls"])?;
            ensure!(nodes.contains(listed), "{nodes}");
            let node = hosts[0].shoal(&["node", "inspect", "one"])?;
            ensure!(node.contains(remedy), "{node}");
            Ok(())
        })
    };
    wait_shown("slow: two", "on nearby nodes")?;
    drop_from(&lan, TWO, "udp dport 51877 numgen inc mod 5 == 0")?;
    wait_shown("lossy: two", "check the links and switches")?;
    finish(hosts)
}

#[test]
fn partitioned_host_fails_only_its_own_requests_until_down() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let manager = &hosts[0];
    let addresses = start_smooth(&lan, &hosts, 3)?;
    let flags = [
        "--network",
        "smooth_default",
        "-p",
        "8081:80",
        "--constraint=node.hostname==two",
    ];
    manager.create_web("elsewhere", &flags)?;
    let elsewhere = ["198.51.100.11:8081".to_owned()];
    until("the port to be published", WAIT_TIMEOUT, || {
        lan.net.get(&elsewhere[0])
    })?;
    let unaffected = Hammers::start(&lan.net, &elsewhere, 1)?;
    let affected = Hammers::start(&lan.net, &addresses[..2], 1)?;

    drop_from(&lan, THREE, "")?;
    until("its task to run elsewhere", WAIT_TIMEOUT, || {
        let spread = spread(manager, "smooth_web", 3)?;
        ensure!(!spread.contains_key("three"), "{spread:?}");
        Ok(())
    })?;
    let afterwards = Hammers::start(&lan.net, &addresses[..2], 1)?;
    // At most 12 requests may fail: there are four clients, each request times out after 2 s, and the node is
    // marked down within 5 s.
    let (_, failures) = affected.finish();
    ensure!((1..=12).contains(&failures.len()), "{failures:#?}");

    repair(&lan)?;
    wait_nodes(manager, 3)?;
    until("the replaced task to stop", WAIT_TIMEOUT, || {
        let left = hosts[2].containers()?;
        ensure!(left.is_empty(), "{left:#?}");
        Ok(())
    })?;
    wait_verified(manager)?;
    Host::pages(&lan.net, &addresses[2], 10)?;
    for clients in [unaffected, afterwards] {
        let (succeeded, failures) = clients.finish();
        ensure!(
            succeeded > 0 && failures.is_empty(),
            "{succeeded} succeeded, {failures:#?}"
        );
    }
    finish(hosts)
}
