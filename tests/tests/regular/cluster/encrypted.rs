//! Encrypted networks behave like plain ones, and their traffic is unreadable on the wire.

mod overlay;

use super::{cluster, finish};
use anyhow::{Context, Result, ensure};
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, eth, recv, socket_with};
use shoal_tests::{Hammer, Host, Lan, Netns, WAIT_TIMEOUT, text, until};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Source address of the test's external client, which runs in the LAN switch's network namespace.
const OUTSIDE: &str = "198.51.100.1";
/// Address of the first host.
const FIRST: &str = "198.51.100.11";

/// Part of the web server's status line, in any HTTP version.
const STATUS_OK: &str = " 200 OK";
/// Capture buffer size. It must hold all traffic between two reads, including the managers'.
const CAPTURE_BYTES: usize = 64 << 20;

/// A packet capture on the switch.
struct Capture(OwnedFd);

impl Capture {
    fn start(lan: &Lan) -> Result<Self> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let open = || socket_with(AddressFamily::PACKET, SocketType::RAW, flags, Some(eth::ALL));
        let socket = lan.net.inside(open)??;
        set_socket_recv_buffer_size_force(&socket, CAPTURE_BYTES)?;
        Ok(Self(socket))
    }

    /// Returns whether any packet since the last call contained `needle`.
    fn saw(&self, needle: &str) -> bool {
        let mut packet = vec![0; 65_536];
        let mut found = false;
        while let Ok((length, _)) = recv(&self.0, packet.as_mut_slice(), RecvFlags::empty()) {
            let mut parts = packet[..length].windows(needle.len());
            found |= parts.any(|part| part == needle.as_bytes());
        }
        found
    }
}

/// Returns the namespaces of a service's tasks, one per host.
pub(super) fn task_on_each(hosts: &[Host], service: &str) -> Result<Vec<Netns>> {
    let tasks = hosts[0].running(service, hosts.len())?;
    let on = |host: &Host| {
        let here = host.containers()?;
        let here: Vec<String> = here.iter().map(|row| text(row, "Task")).collect();
        let task = tasks.iter().find(|task| here.contains(task));
        host.task_net(task.with_context(|| format!("{here:?} on {}", host.name()))?)
    };
    hosts.iter().map(on).collect()
}

/// Creates a global web service on a network and returns its tasks' namespaces.
pub(super) fn create(hosts: &[Host], network: &str) -> Result<Vec<Netns>> {
    let flags = ["--mode", "global", "--network", network];
    hosts[0].create_web(&format!("web-{network}"), &flags)?;
    task_on_each(hosts, &format!("web-{network}"))
}

/// Waits until every task reaches all tasks through the service name.
pub(super) fn wait_all_reachable(nets: &[Netns], service: &str) -> Result<()> {
    for net in nets {
        until(&format!("all pages of {service}"), WAIT_TIMEOUT, || {
            let vip = net.lookup(service)?;
            let vip = vip.first().context("no address")?;
            let pages = Host::pages(net, &format!("{vip}:80"), 30)?;
            ensure!(pages.len() == nets.len(), "{pages:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn encrypted_network_spans_hosts_and_hides_traffic() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two", "three"])?;
    hosts[0].shoal(&["network", "create", "--opt", "encrypted", "sealed"])?;
    hosts[0].shoal(&["network", "create", "--opt", "encrypted=false", "open"])?;
    let encrypted_tasks = create(&hosts, "sealed")?;
    let plain_tasks = create(&hosts, "open")?;
    let capture = Capture::start(&lan)?;
    wait_all_reachable(&encrypted_tasks, "web-sealed")?;
    // Every HTTP response contains `STATUS_OK`, so the capture would show it if the traffic were not
    // encrypted.
    ensure!(
        !capture.saw(STATUS_OK),
        "encrypted traffic is readable on the wire"
    );
    wait_all_reachable(&plain_tasks, "web-open")?;
    ensure!(capture.saw(STATUS_OK), "the capture saw no plain traffic");

    let encrypted = hosts[0].inspect("network", "sealed")?["Encrypted"].clone();
    ensure!(encrypted == true, "{encrypted}");
    let node = hosts[0].inspect("node", "two")?["Description"]["Encryption"].clone();
    ensure!(
        node["PublicKey"].as_str().is_some_and(|key| key.len() == 44),
        "{node}"
    );
    let link = hosts[1].router()?.run("ip", "-details link show nodes-wg")?;
    let kind = if link.contains(" tun ") {
        "shoal-net"
    } else {
        "kernel"
    };
    ensure!(node["WireGuard"] == kind, "{node} with {link}");

    // Traffic keeps flowing without any daemon.
    hosts.iter_mut().try_for_each(Host::kill_daemon)?;
    wait_all_reachable(&encrypted_tasks, "web-sealed")?;
    hosts.iter_mut().try_for_each(Host::start_daemon)?;
    wait_all_reachable(&encrypted_tasks, "web-sealed")?;
    finish(hosts)
}

#[test]
fn key_rotation_does_not_disrupt_traffic() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let network = hosts[0].shoal(&["network", "create", "back"])?;
    ensure!(hosts[0].inspect("network", network.trim())?["Encrypted"] == true);
    let nets = create(&hosts, "back")?;
    wait_all_reachable(&nets, "web-back")?;
    let keys = || -> Result<Vec<String>> {
        let key = |host: &Host| {
            let node = hosts[0].inspect("node", host.name())?;
            Ok(text(&node["Description"]["Encryption"], "PublicKey"))
        };
        hosts.iter().map(key).collect()
    };
    let before = keys()?;
    let hammers: Result<Vec<Hammer>> = nets[1..]
        .iter()
        .map(|net| {
            let address = net
                .addresses()?
                .into_iter()
                .find(IpAddr::is_ipv4)
                .context("no address")?;
            Hammer::start_keep_alive(&nets[0], &format!("{address}:80"))
        })
        .collect();
    let printed = hosts[0].shoal(&["cluster", "rotate-keys"])?;
    ensure!(printed.lines().count() == hosts.len(), "{printed}");
    until("the managers to know all new keys", WAIT_TIMEOUT, || {
        let after = keys()?;
        ensure!(
            after.iter().zip(&before).all(|(after, before)| after != before),
            "{after:?}"
        );
        Ok(())
    })?;
    for hammer in hammers? {
        ensure!(
            hammer.max_latency() < Duration::from_secs(3),
            "{:?}",
            hammer.max_latency()
        );
        hammer.finish()?;
    }
    wait_all_reachable(&nets, "web-back")?;
    finish(hosts)
}

#[test]
fn verify_reports_blocked_path() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let verify = ["network", "verify"];
    let printed = until("network verify to pass", WAIT_TIMEOUT, || hosts[0].shoal(&verify))?;
    ensure!(printed.contains("2 nodes"), "{printed}");
    for rule in [
        "add table inet wall",
        "add chain inet wall input { type filter hook input priority -300; }",
        "add rule inet wall input udp dport 51877 drop",
    ] {
        hosts[1].run("nft", rule)?;
    }
    let output = hosts[0].shoal_output(&verify)?;
    let printed = String::from_utf8(output.stdout)?;
    ensure!(output.status.code() == Some(1), "{}: {printed}", output.status);
    ensure!(printed.contains("UDP port 51877"), "{printed}");
    until("node ls to show the blocked path", WAIT_TIMEOUT, || {
        let listed = hosts[0].shoal(&["node", "ls"])?;
        ensure!(listed.contains("blocked: two"), "{listed}");
        Ok(())
    })?;
    hosts[1].kill_daemon()?;
    let listed = until("the node to be down", WAIT_TIMEOUT, || {
        let listed = hosts[0].shoal(&["node", "ls"])?;
        ensure!(listed.contains("Down"), "{listed}");
        Ok(listed)
    })?;
    ensure!(!listed.contains("blocked"), "{listed}");
    let listed = hosts[0].shoal(&["node", "ls", "--filter", "role=manager"])?;
    ensure!(!listed.contains("blocked") && !listed.contains("two"), "{listed}");
    hosts[1].start_daemon()?;
    hosts[1].run("nft", "delete table inet wall")?;
    until("network verify to pass again", WAIT_TIMEOUT, || {
        hosts[0].shoal(&verify)
    })?;
    finish(hosts)
}

#[test]
fn published_port_preserves_client_address() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].shoal(&["network", "create", "--opt", "encrypted", "sealed"])?;
    let flags = [
        "--network",
        "sealed",
        "-p",
        "8080:8001",
        "--constraint",
        "node.hostname==two",
    ];
    hosts[0].create_web("web", &flags)?;
    let task = hosts[0].running("web", 1)?.remove(0);
    hosts[1].task_net(&task)?.serve_client_address(8001)?;
    let seen = until("a response through the other node", WAIT_TIMEOUT, || {
        lan.net.get(&format!("{FIRST}:8080"))
    })?;
    ensure!(seen == OUTSIDE, "the task saw {seen}");
    finish(hosts)
}
