//! An encrypted network over a switch that delays, reorders and drops packets, or cuts a host off.
//!
//! The faults are made in the switch, where the hosts cannot see them.

use super::{
    cluster,
    encrypted::{all_meet, create},
    finish, spread,
};
use anyhow::{Context, Result, ensure};
use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};
use shoal_tests::{Datagrams, Hammers, Host, Lan, Netns, PATIENCE, start_smooth, until, wait_nodes};
use std::{
    io::{Read, Write},
    net::{IpAddr, TcpListener, TcpStream},
    os::fd::OwnedFd,
    process::{Child, Command, Stdio},
    thread,
};

/// The switch's ports of the second and third host.
const TWO: &str = "host12";
const THREE: &str = "host13";

/// Delays each packet from and to the second host. Packets with different delays overtake each other.
struct Jitter(Vec<Child>);

impl Jitter {
    /// `delay` is in milliseconds; `15+10` is 5 to 25.
    fn start(lan: &Lan, delay: &str) -> Result<Self> {
        let ip = |words: &str| lan.net.run("ip", words);
        ip("link add side up type bridge")?;
        for (tap, bridge) in [("near", "lan"), ("far", "side")] {
            ip(&format!("tuntap add {tap} mode tap"))?;
            ip(&format!("link set {tap} master {bridge} up"))?;
        }
        let filter = ["wirefilter", "-N", "-d", delay];
        let ring: [&[&str]; 4] = [
            &["vde_plug", "tap://near"],
            &filter,
            &["vde_plug", "tap://far"],
            &filter,
        ];
        let links = ring.iter().map(|_| link()).collect::<Result<Vec<_>>>()?;
        let mut jitter = Self(Vec::new());
        for (place, words) in ring.iter().enumerate() {
            let mut command = Command::new(words[0]);
            command.args(&words[1..]).stderr(Stdio::null());
            command.stdin(links[place].0.try_clone()?);
            command.stdout(links[(place + 1) % ring.len()].1.try_clone()?);
            let child = lan.net.inside(|| command.spawn())?;
            let missing = || format!("cannot start {} (Debian's vdeplug and vde-wirefilter)", words[0]);
            jitter.0.push(child.with_context(missing)?);
        }
        ip(&format!("link set {TWO} master side"))?;
        Ok(jitter)
    }
}

impl Drop for Jitter {
    fn drop(&mut self) {
        for child in &mut self.0 {
            drop(child.kill());
            drop(child.wait());
        }
    }
}

/// The reading and the writing end of a pipe that delivers one frame for each read.
///
/// From an ordinary pipe, a busy wirefilter reads parts of frames, and it garbles or drops some of those.
fn link() -> Result<(OwnedFd, OwnedFd)> {
    let ends = pipe_with(PipeFlags::DIRECT | PipeFlags::CLOEXEC)?;
    // 256 frames, more than a test has under way: a ring of full pipes would stand still.
    fcntl_setpipe_size(&ends.1, 1 << 20)?;
    Ok(ends)
}

/// From here on, the switch drops these packets when they come from this port.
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

/// Both ends of a connection between two containers.
fn connection(from: &Netns, to: &Netns) -> Result<(TcpStream, TcpStream)> {
    let address = to.addresses()?.into_iter().find(IpAddr::is_ipv4);
    let address = address.context("no address")?;
    let listener = to.inside(|| TcpListener::bind((address, 0)))??;
    let ends = (
        from.connect(&listener.local_addr()?.to_string())?,
        listener.accept()?.0,
    );
    for end in [&ends.0, &ends.1] {
        end.set_read_timeout(Some(PATIENCE))?;
        end.set_write_timeout(Some(PATIENCE))?;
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
    ensure!(received == sent, "the data was changed on its way");
    Ok(())
}

fn verified(manager: &Host) -> Result<()> {
    until("all nodes to equal the store", PATIENCE, || {
        manager.shoal(&["network", "verify"])
    })
    .map(drop)
}

#[test]
fn a_connection_outlasts_losses_a_one_way_cut_delay_and_reordering() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].shoal(&["network", "create", "back"])?;
    let nets = create(&hosts, "back")?;
    all_meet(&nets, "web-back")?;
    let (one, two) = connection(&nets[0], &nets[1])?;

    drop_from(&lan, TWO, "udp dport 51877 numgen inc mod 7 == 0")?;
    transfer(&two, &one, || Ok(())).context("with losses")?;

    drop_from(&lan, TWO, "udp dport 51877")?;
    transfer(&two, &one, || {
        let said = String::from_utf8(hosts[0].shoal_output(&["network", "verify"])?.stdout)?;
        ensure!(said.contains("UDP port 51877"), "{said}");
        repair(&lan)
    })
    .context("after a cut in one direction")?;

    let _jitter = Jitter::start(&lan, "15+10")?;
    let datagrams = Datagrams::start(&nets[0], &nets[1])?;
    transfer(&one, &two, || transfer(&two, &one, || Ok(()))).context("with delay")?;
    // The defence against replayed packets must not take late ones for replays.
    let count = datagrams.finish()?;
    ensure!(count.lost == 0 && count.early > 0, "{count:?}");
    finish(hosts)
}

#[test]
fn slow_and_lossy_paths_are_shown_with_what_would_help() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let shown = |listed: &str, remedy: &str| {
        until(listed, PATIENCE, || {
            // It makes the nodes probe at once instead of every ten seconds.
            hosts[0].shoal_output(&["network", "verify"])?;
            let nodes = hosts[0].shoal(&["node", "ls"])?;
            ensure!(nodes.contains(listed), "{nodes}");
            let node = hosts[0].shoal(&["node", "inspect", "one"])?;
            ensure!(node.contains(remedy), "{node}");
            Ok(())
        })
    };
    let _delay = Jitter::start(&lan, "55")?;
    shown("slow: two", "on nearby nodes")?;
    drop_from(&lan, TWO, "udp dport 51877 numgen inc mod 5 == 0")?;
    shown("lossy: two", "check the links and switches")?;
    finish(hosts)
}

#[test]
fn a_host_that_is_cut_off_costs_only_requests_for_its_own_tasks_until_it_is_down() -> Result<()> {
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
    until("the port to be published", PATIENCE, || {
        lan.net.get(&elsewhere[0])
    })?;
    let unaffected = Hammers::start(&lan.net, &elsewhere, 1)?;
    let affected = Hammers::start(&lan.net, &addresses[..2], 1)?;

    drop_from(&lan, THREE, "")?;
    until("its task to run elsewhere", PATIENCE, || {
        let spread = spread(manager, "smooth_web", 3)?;
        ensure!(!spread.contains_key("three"), "{spread:?}");
        Ok(())
    })?;
    let afterwards = Hammers::start(&lan.net, &addresses[..2], 1)?;
    // Each of the four clients waits 2 s for an answer, and a node is down within 5 s.
    let (_, failures) = affected.finish();
    ensure!((1..=12).contains(&failures.len()), "{failures:#?}");

    repair(&lan)?;
    wait_nodes(manager, 3)?;
    until("the replaced task to end", PATIENCE, || {
        let left = hosts[2].containers()?;
        ensure!(left.is_empty(), "{left:#?}");
        Ok(())
    })?;
    verified(manager)?;
    Host::pages(&lan.net, &addresses[2], 10)?;
    for clients in [unaffected, afterwards] {
        let (answered, failures) = clients.finish();
        ensure!(
            answered > 0 && failures.is_empty(),
            "{answered} answers, {failures:#?}"
        );
    }
    finish(hosts)
}
