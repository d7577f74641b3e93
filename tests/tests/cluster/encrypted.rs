//! Encrypted networks: as any other to their members, and nothing to read for whoever is between the hosts.

mod overlay;

use super::{cluster, finish};
use anyhow::{Context, Result, ensure};
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, eth, recv, socket_with};
use shoal_tests::{Hammer, Host, Lan, Netns, PATIENCE, text, until};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Where the switch itself is, from which clients outside ask.
const OUTSIDE: &str = "198.51.100.1";
/// The hosts' addresses, in their order.
const FIRST: &str = "198.51.100.11";

/// What the pages' server says first, whatever version of HTTP it speaks.
const ANSWER: &str = " 200 OK";
/// Room for all that passes between two looks, managers' own talk among it.
const CAPTURED: usize = 64 << 20;

/// Everything that passes the switch.
struct Capture(OwnedFd);

impl Capture {
    fn start(lan: &Lan) -> Result<Self> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let open = || socket_with(AddressFamily::PACKET, SocketType::RAW, flags, Some(eth::ALL));
        let socket = lan.net.inside(open)??;
        set_socket_recv_buffer_size_force(&socket, CAPTURED)?;
        Ok(Self(socket))
    }

    /// Whether these words passed since the last time.
    fn saw(&self, words: &str) -> bool {
        let mut packet = vec![0; 65_536];
        let mut found = false;
        while let Ok((length, _)) = recv(&self.0, packet.as_mut_slice(), RecvFlags::empty()) {
            let mut parts = packet[..length].windows(words.len());
            found |= parts.any(|part| part == words.as_bytes());
        }
        found
    }
}

/// The namespaces of a service's tasks, one on each host.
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

/// Both a global service on a network and the pages that its name leads to.
pub(super) fn create(hosts: &[Host], network: &str) -> Result<Vec<Netns>> {
    let flags = ["--mode", "global", "--network", network];
    hosts[0].create_web(&format!("web-{network}"), &flags)?;
    task_on_each(hosts, &format!("web-{network}"))
}

/// Every task reaches all tasks under the service's name.
pub(super) fn all_meet(nets: &[Netns], service: &str) -> Result<()> {
    for net in nets {
        until(&format!("all pages of {service}"), PATIENCE, || {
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
fn an_encrypted_network_is_one_across_hosts_and_nobody_between_them_reads_it() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two", "three"])?;
    hosts[0].shoal(&["network", "create", "--opt", "encrypted", "sealed"])?;
    hosts[0].shoal(&["network", "create", "--opt", "encrypted=false", "open"])?;
    let (sealed, open) = (create(&hosts, "sealed")?, create(&hosts, "open")?);
    let capture = Capture::start(&lan)?;
    all_meet(&sealed, "web-sealed")?;
    // Every answer has this line.
    ensure!(!capture.saw(ANSWER), "an encrypted network is read on the way");
    all_meet(&open, "web-open")?;
    ensure!(capture.saw(ANSWER), "the capture sees nothing at all");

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

    // Connections go on without any daemon.
    hosts.iter_mut().try_for_each(Host::kill_daemon)?;
    all_meet(&sealed, "web-sealed")?;
    hosts.iter_mut().try_for_each(Host::start_daemon)?;
    all_meet(&sealed, "web-sealed")?;
    finish(hosts)
}

#[test]
fn keys_are_changed_and_nobody_notices() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let network = hosts[0].shoal(&["network", "create", "back"])?;
    ensure!(hosts[0].inspect("network", network.trim())?["Encrypted"] == true);
    let nets = create(&hosts, "back")?;
    all_meet(&nets, "web-back")?;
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
            Hammer::start_kept(&nets[0], &format!("{address}:80"))
        })
        .collect();
    let said = hosts[0].shoal(&["cluster", "rotate-keys"])?;
    ensure!(said.lines().count() == hosts.len(), "{said}");
    until("the managers know all new keys", PATIENCE, || {
        let after = keys()?;
        ensure!(
            after.iter().zip(&before).all(|(after, before)| after != before),
            "{after:?}"
        );
        Ok(())
    })?;
    for hammer in hammers? {
        ensure!(
            hammer.slowest() < Duration::from_secs(3),
            "{:?}",
            hammer.slowest()
        );
        hammer.finish()?;
    }
    all_meet(&nets, "web-back")?;
    finish(hosts)
}

#[test]
fn verify_names_a_way_that_is_blocked() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let verify = ["network", "verify"];
    let said = until("all is as it should be", PATIENCE, || hosts[0].shoal(&verify))?;
    ensure!(said.contains("2 nodes"), "{said}");
    for rule in [
        "add table inet wall",
        "add chain inet wall input { type filter hook input priority -300; }",
        "add rule inet wall input udp dport 51877 drop",
    ] {
        hosts[1].run("nft", rule)?;
    }
    let output = hosts[0].shoal_output(&verify)?;
    let said = String::from_utf8(output.stdout)?;
    ensure!(output.status.code() == Some(1), "{}: {said}", output.status);
    ensure!(said.contains("UDP port 51877"), "{said}");
    until("the nodes' list shows it", PATIENCE, || {
        let listed = hosts[0].shoal(&["node", "ls"])?;
        ensure!(listed.contains("blocked: two"), "{listed}");
        Ok(())
    })?;
    hosts[1].kill_daemon()?;
    let listed = until("the node to be down", PATIENCE, || {
        let listed = hosts[0].shoal(&["node", "ls"])?;
        ensure!(listed.contains("Down"), "{listed}");
        Ok(listed)
    })?;
    ensure!(!listed.contains("blocked"), "{listed}");
    let listed = hosts[0].shoal(&["node", "ls", "--filter", "role=manager"])?;
    ensure!(!listed.contains("blocked") && !listed.contains("two"), "{listed}");
    hosts[1].start_daemon()?;
    hosts[1].run("nft", "delete table inet wall")?;
    until("all is well again", PATIENCE, || hosts[0].shoal(&verify))?;
    finish(hosts)
}

#[test]
fn a_published_port_of_an_encrypted_network_keeps_the_clients_address() -> Result<()> {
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
    hosts[1].task_net(&task)?.tell_who_asks(8001)?;
    let seen = until("an answer by the other node", PATIENCE, || {
        lan.net.get(&format!("{FIRST}:8080"))
    })?;
    ensure!(seen == OUTSIDE, "the task saw {seen}");
    finish(hosts)
}
