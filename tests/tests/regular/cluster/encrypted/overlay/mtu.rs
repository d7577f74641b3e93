//! MTU changes between hosts while containers run.
//!
//! The switch drops oversized frames without sending ICMP errors.

use super::{HOSTS, deploy, wait_verified, web_address};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Lan, Netns, WAIT_TIMEOUT, cluster, echo_over, finish, until};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::{io, thread};

#[test]
fn tcp_and_udp_cross_a_path_of_1400_bytes_without_icmp() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let encrypted = deploy(&hosts, "sealed", &[], &["-p", "8080:7"])?;
    let plain = deploy(&hosts, "plain", &["--opt", "encrypted=false"], &[])?;
    encrypted.iter().chain(&plain).try_for_each(serve_echo)?;
    wait_verified(&hosts[0])?;
    exchange(&encrypted)?;
    let mut older = encrypted[0].connect(&web_address(&encrypted[1])?.replace(":80", ":7"))?;

    for (host, port) in hosts.iter().zip(["host11", "host12"]) {
        // Disable segmentation offload, since GSO packets would pass any MTU.
        host.run("ip", "link set lan gso_max_segs 1")?;
        lan.net.run("ip", &format!("link set {port} mtu 1400"))?;
        host.run("iptables-nft", "-t mangle -A POSTROUTING -p icmp -j DROP")?;
        // Lower the MSS of the hosts' own TCP connections, which are not under test.
        host.run("ip", "route change 198.51.100.0/24 dev lan advmss 1300")?;
    }
    until("the probes to find the MTU", WAIT_TIMEOUT, || {
        // `network verify` triggers an MTU probe now, instead of within ten seconds.
        hosts[0].shoal_output(&["network", "verify"])?;
        // Accept either MTU: WireGuard pads 1340 bytes to 1344, which only some switches pass.
        expect_mtu(&encrypted, "-4 route", 1320).or_else(|_| expect_mtu(&encrypted, "-4 route", 1340))?;
        expect_mtu(&plain, "-4 route", 1350)
    })?;
    exchange(&encrypted)?;
    exchange(&plain)?;
    echo_large(&mut older).context("a connection from before the change")?;
    // Half of these connections go to the other node.
    for _ in 0..8 {
        echo_large(&mut lan.net.connect(&format!("{}:8080", HOSTS[0]))?).context("the published port")?;
    }
    finish(hosts)
}

#[test]
fn running_containers_follow_the_mtu_of_their_hosts() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let tasks = deploy(&hosts, "web", &[], &[])?;
    tasks.iter().try_for_each(serve_echo)?;
    // 1280 is common for VPNs. After tunnel overhead, it is below IPv6's minimum MTU.
    for mtu in [1280, 9000] {
        for (host, port) in hosts.iter().zip(["host11", "host12"]) {
            host.run("ip", &format!("link set lan mtu {mtu}"))?;
            lan.net.run("ip", &format!("link set {port} mtu {mtu}"))?;
        }
        until("the containers to follow", WAIT_TIMEOUT, || {
            expect_mtu(&tasks, "link show eth0", mtu)
        })?;
        exchange(&tasks).with_context(|| format!("MTU {mtu}"))?;
    }
    wait_verified(&hosts[0])?;
    until("the routes to follow", WAIT_TIMEOUT, || {
        expect_mtu(&tasks, "-4 route", 8940)
    })?;
    finish(hosts)
}

fn expect_mtu(tasks: &[Netns], listing: &str, mtu: u32) -> Result<()> {
    for task in tasks {
        let listed = task.run("ip", listing)?.replace("lock ", "");
        ensure!(listed.contains(&format!("mtu {mtu}")), "expected {mtu}: {listed}");
    }
    Ok(())
}

fn serve_echo(task: &Netns) -> Result<()> {
    task.listen("[::]:7", |stream| {
        drop(thread::spawn(move || io::copy(&mut &stream, &mut &stream)));
    })
}

fn echo_large(stream: &mut TcpStream) -> Result<()> {
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    echo_over(stream, &"0123456789".repeat(5000))
}

/// Sends a TCP stream and large datagrams over IPv4 and IPv6. Datagrams are not retried.
fn exchange(tasks: &[Netns]) -> Result<()> {
    for address in tasks[1].addresses()? {
        let to = SocketAddr::new(address, 7);
        echo_large(&mut tasks[0].connect(&to.to_string())?).with_context(|| format!("TCP to {to}"))?;
        let receiver = tasks[1].inside(|| UdpSocket::bind((address, 0)))??;
        receiver.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let sender = tasks[0].inside(|| UdpSocket::bind("[::]:0"))??;
        for length in [1350, 1450, 20_000] {
            sender.send_to(&vec![7; length], receiver.local_addr()?)?;
            let received = receiver.recv(&mut vec![0; length + 1]);
            ensure!(received.with_context(|| format!("{length} bytes of UDP to {address}"))? == length);
        }
    }
    Ok(())
}
