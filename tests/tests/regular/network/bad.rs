//! Invalid subnets and names, exhausted networks, and connection floods.

use crate::network::{addresses, client, lock_flood, v4, with_blue};
use anyhow::{Result, ensure};
use shoal_tests::{HOST_V4, Hammer, Host, Outside, SLEEP, WAIT_TIMEOUT, is_running, until};
use std::{
    fs,
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

/// Longer than the ten-second quarantine of a released address.
const QUARANTINE_TIMEOUT: Duration = Duration::from_secs(15);

#[test]
fn invalid_subnets_are_rejected() -> Result<()> {
    let host = Host::with_busybox("subnets")?;
    let _outside = Outside::new(&host)?;
    host.shoal(&["network", "create", "--subnet", "10.50.0.0/24", "a"])?;
    // Once the node has reported its routes, an overlapping subnet is rejected.
    until("the host's own route to be known", WAIT_TIMEOUT, || {
        let message = host.shoal_fails(1, &["network", "create", "--subnet", "192.0.2.0/25", "x"]);
        if message.is_err() {
            // The network was created because the node had not reported its routes yet. Remove it and retry.
            host.shoal(&["network", "rm", "x"])?;
        }
        let message = message?;
        ensure!(message.contains("192.0.2.0/24"), "{message}");
        Ok(())
    })?;
    for (subnet, expected) in [
        ("10.50.0.128/25", "a"),
        ("10.0.0.0/8", "a"),
        ("10.60.0.0/32", "/29"),
        ("10.60.0.0/31", "/29"),
        ("127.0.0.0/16", "loopback"),
        ("169.254.0.0/16", "link-local"),
        ("224.0.0.0/8", "multicast"),
        ("fe80::/64", "link-local"),
        ("10.60.0.1/24", "10.60.0.0/24"),
    ] {
        let message = host.shoal_fails(1, &["network", "create", "--subnet", subnet, "bad"])?;
        ensure!(
            message.contains(expected) && message.contains(subnet),
            "{subnet}: {message}"
        );
    }
    ensure!(
        !host.shoal(&["network", "ls"])?.contains("bad"),
        "a rejected network is listed"
    );
    host.shoal_fails(2, &["network", "create", "--subnet", "10.60.0.0/33", "bad"])?;
    for name in ["host", "none", "", "a b", "a"] {
        host.shoal_fails(1, &["network", "create", name])?;
    }
    host.finish()
}

/// A /29 has six addresses, one of which is the service's VIP.
const ADDRESSES: usize = 5;

/// Returns the number of running tasks of `a`.
fn running(host: &Host) -> Result<usize> {
    Ok(host.tasks("a")?.iter().filter(|task| is_running(task)).count())
}

/// Waits until `count` tasks run and none waits for an address.
fn wait_converged(host: &Host, count: usize, timeout: Duration) -> Result<()> {
    until(&format!("{count} to run and none to wait"), timeout, || {
        let running_count = running(host)?;
        let why = host.shoal(&["service", "why", "a"])?;
        ensure!(
            running_count == count && !why.contains("no-address"),
            "{running_count} run: {why}"
        );
        Ok(())
    })
}

#[test]
fn exhausted_network_reports_and_recovers() -> Result<()> {
    let host = Host::with_busybox("exhausted")?;
    host.shoal(&["network", "create", "--subnet", "10.50.0.0/29", "tiny"])?;
    host.create("a", &["-d", "--network", "tiny", "--replicas", "8"], &SLEEP)?;
    until("the reason", WAIT_TIMEOUT, || {
        let why = host.shoal(&["service", "why", "a"])?;
        ensure!(why.contains("no-address") && why.contains("tiny"), "{why}");
        Ok(())
    })?;
    let error = host.shoal_fails(1, &["network", "rm", "tiny"])?;
    ensure!(error.contains("used by service \"a\""), "{error}");

    // Wait until all addresses are in use, then scale down to release one.
    let all = ADDRESSES;
    until("the tasks with an address to run", WAIT_TIMEOUT, || {
        ensure!(running(&host)? == all);
        Ok(())
    })?;
    host.shoal(&["service", "scale", "-d", &format!("a={}", all - 1)])?;
    wait_converged(&host, all - 1, WAIT_TIMEOUT)?;
    // A new task reports that the released address is quarantined, and gets it afterwards.
    host.shoal(&["service", "scale", "-d", &format!("a={all}")])?;
    until("the quarantine to be reported", QUARANTINE_TIMEOUT, || {
        let why = host.shoal(&["service", "why", "a"])?;
        ensure!(why.contains("becomes available in"), "{why}");
        Ok(())
    })?;
    wait_converged(&host, all, QUARANTINE_TIMEOUT)?;
    host.shoal(&["service", "rm", "a"])?;
    host.finish()
}

#[test]
fn invalid_names_are_rejected() -> Result<()> {
    let host = with_blue("labels")?;
    for alias in ["-x", "a..b", "a b", &"x".repeat(64)] {
        let network = format!("name=blue,alias={alias}");
        let output = host.try_create("web", &["-d", "--network", &network], &SLEEP)?;
        let message = String::from_utf8(output.stderr)?;
        ensure!(
            !output.status.success() && message.contains(alias),
            "{alias:?}: {message}"
        );
    }
    let output = host.try_create("web", &["-d", "--network", "nosuch"], &SLEEP)?;
    let message = String::from_utf8(output.stderr)?;
    ensure!(
        !output.status.success() && message.contains("nosuch"),
        "{message}"
    );
    host.finish()
}

/// Destination ports per source port in a flood.
const PORTS: u16 = 4_000;

/// Sends datagrams on 1.5 times as many flows as conntrack can hold.
fn flood(target: IpAddr) -> Result<()> {
    let conntrack_max: usize = fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_max")?
        .trim()
        .parse()?;
    for _ in 0..(conntrack_max * 3 / 2).div_ceil(PORTS.into()) {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        for port in 1..=PORTS {
            // Sends fail once conntrack has no room.
            drop(socket.send_to(b"flood", (target, port)));
        }
    }
    Ok(())
}

#[test]
fn conntrack_flood_does_not_affect_other_containers() -> Result<()> {
    let host = with_blue("connections")?;
    let outside = Outside::new(&host)?;
    host.create_web("web", &["--network", "blue", "--replicas", "2", "-p", "8080:80"])?;
    let flooder = client(&host, "flooder", &["blue"])?;
    let client_net = client(&host, "asker", &["blue"])?;
    let vip = v4(&addresses(&client_net, "web", 2)?, 80)?;
    addresses(&client_net, "tasks.web", 4)?;
    let hammers = [
        Hammer::start(&client_net, &vip)?,
        Hammer::start(&outside.net, &format!("{HOST_V4}:8080"))?,
    ];
    let target: SocketAddr = vip.parse()?;
    let _guard = lock_flood();
    flooder.inside(|| flood(target.ip()))??;
    for hammer in hammers {
        hammer.finish()?;
    }
    host.finish()
}
