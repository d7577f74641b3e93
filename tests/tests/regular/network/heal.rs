//! Deleted parts of a node's network are repaired within five seconds, and open connections survive.

use crate::network::{addresses, client, socket_addr, v4, with_blue};
use anyhow::{Context, Result, ensure};
use shoal_tests::{
    ECHO, HOST_V4, Host, Netns, OUTSIDE_V4, OUTSIDE_V6, Outside, WAIT_TIMEOUT, echo_over, until,
    until_precise,
};
use std::{
    net::TcpStream,
    time::{Duration, Instant},
};

const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);

/// A service with open connections from a container and from outside.
struct Fixture {
    host: Host,
    outside: Outside,
    client_net: Netns,
    vip: Vec<String>,
    live: Vec<(&'static str, TcpStream)>,
}

impl Fixture {
    fn new(name: &str) -> Result<Self> {
        let host = with_blue(name)?;
        let outside = Outside::new(&host)?;
        outside.serve(8000)?;
        host.create("echo", &["--network", "blue", "-p", "7007:7"], &ECHO)?;
        let client_net = client(&host, "asker", &["blue"])?;
        let found = addresses(&client_net, "echo", 2)?;
        addresses(&client_net, "tasks.echo", 2)?;
        let vip: Vec<_> = found.into_iter().map(|address| socket_addr(address, 7)).collect();
        let mut fixture = Self {
            host,
            outside,
            client_net,
            vip,
            live: Vec::new(),
        };
        until("everything to work", WAIT_TIMEOUT, || {
            fixture.check_new_connections()
        })?;
        fixture
            .live
            .push(("a container", fixture.client_net.connect(&fixture.vip[0])?));
        fixture
            .live
            .push(("a container, IPv6", fixture.client_net.connect(&fixture.vip[1])?));
        let port = fixture.outside.net.connect(&format!("{HOST_V4}:7007"))?;
        fixture.live.push(("outside", port));
        fixture.check_open_connections()?;
        Ok(fixture)
    }

    fn check_new_connections(&self) -> Result<()> {
        for vip in &self.vip {
            echo_over(&mut self.client_net.connect(vip)?, "VIP").with_context(|| vip.clone())?;
        }
        let ports = [
            (&self.outside.net, format!("{HOST_V4}:7007")),
            (&self.host.net()?, "127.0.0.1:7007".to_owned()),
            (&self.host.net()?, format!("{HOST_V4}:7007")),
        ];
        for (net, address) in ports {
            echo_over(&mut net.connect(&address)?, "port").with_context(|| address.clone())?;
        }
        ensure!(
            self.client_net.lookup("echo")?.len() == 2,
            "the service name does not resolve"
        );
        for address in [format!("{OUTSIDE_V4}:8000"), format!("[{OUTSIDE_V6}]:8000")] {
            self.client_net.get(&address).context("egress")?;
        }
        Ok(())
    }

    fn check_open_connections(&mut self) -> Result<()> {
        for (source, stream) in &mut self.live {
            stream.set_read_timeout(Some(REPAIR_TIMEOUT))?;
            echo_over(stream, "still here?").with_context(|| format!("the connection of {source}"))?;
        }
        Ok(())
    }

    /// Runs a destructive command and checks that everything works again in time.
    fn survives(&mut self, net: &Netns, command: &str) -> Result<()> {
        let (program, words) = command
            .split_once(' ')
            .context("expected a program and arguments")?;
        match net.run(program, words) {
            // Skip the command if its target is gone. After an earlier command, it may have been recreated
            // under another name.
            Err(error) if error.to_string().contains("No such file or directory") => return Ok(()),
            done => done.map(drop)?,
        }
        let broken_at = Instant::now();
        until_precise(&format!("recovery after `{command}`"), REPAIR_TIMEOUT, || {
            self.check_new_connections()
        })
        .with_context(|| self.host.daemon_log())?;
        // An attempt that starts just before the deadline may finish after it.
        let took = broken_at.elapsed();
        ensure!(took < REPAIR_TIMEOUT, "recovery took {took:?} after `{command}`");
        self.check_open_connections()
            .with_context(|| format!("after `{command}`"))
    }
}

/// Returns the names of a namespace's interfaces of one type.
fn links(net: &Netns, kind: &str) -> Result<Vec<String>> {
    let listed = net.run("ip", &format!("-o link show type {kind}"))?;
    let names = listed.lines().filter_map(|line| line.split(": ").nth(1));
    Ok(names
        .map(|name| name.split('@').next().unwrap_or(name).to_owned())
        .collect())
}

#[test]
fn host_network_is_repaired() -> Result<()> {
    let mut fixture = Fixture::new("heal-host")?;
    let net = fixture.host.net()?;
    let link = links(&net, "veth")?
        .into_iter()
        .find(|name| name.starts_with("shoal"));
    let link = link.context("no link of ours")?;
    for command in [
        "nft flush ruleset".to_owned(),
        format!("ip addr flush dev {link}"),
        format!("ip -4 route flush dev {link}"),
        format!("ip -6 route flush dev {link}"),
        format!("ip link set {link} down"),
        format!("ip link del {link}"),
    ] {
        fixture.survives(&net, &command)?;
    }
    fixture.live.clear();
    fixture.host.finish()
}

#[test]
fn router_network_is_repaired() -> Result<()> {
    let mut fixture = Fixture::new("heal-router")?;
    let net = fixture.host.router()?;
    let tables = net.run("nft", "list tables")?;
    let mut commands = vec!["nft flush ruleset".to_owned()];
    // Other processes cannot change a table that an open netlink socket owns.
    let is_unowned = |table: &&str| !table.ends_with("-guard") && !table.ends_with("-destinations");
    for table in tables.lines().filter(is_unowned) {
        commands.push(format!("nft delete {table}"));
    }
    // Flush every map, set and chain of every table.
    for table in tables.lines().filter(is_unowned) {
        let listed = net.run("nft", &format!("list {table}"))?;
        let name = table.trim_start_matches("table ");
        for line in listed.lines() {
            let words: Vec<_> = line.split_whitespace().collect();
            if let [kind @ ("map" | "set" | "chain"), object, "{"] = words.as_slice() {
                commands.push(format!("nft flush {kind} {name} {object}"));
            }
        }
    }
    for link in links(&net, "veth")? {
        commands.push(format!("ip link set {link} down"));
        commands.push(format!("ip addr flush dev {link}"));
        commands.push(format!("ip link del {link}"));
    }
    commands.push("ip -4 route flush table main".to_owned());
    commands.push("ip -6 route flush table main".to_owned());
    ensure!(commands.len() > 12, "{commands:?}");
    for command in commands {
        fixture.survives(&net, &command)?;
    }
    fixture.live.clear();
    fixture.host.finish()
}

#[test]
fn container_network_is_repaired() -> Result<()> {
    let mut fixture = Fixture::new("heal-container")?;
    let net = fixture.client_net.try_clone()?;
    for command in [
        "nft flush ruleset",
        "ip -4 route flush dev eth0",
        "ip addr flush dev eth0",
        "ip link del eth0",
    ] {
        fixture.survives(&net, command)?;
    }
    fixture.live.clear();
    fixture.host.finish()
}

#[test]
fn vpn_and_gateway_changes_do_not_disrupt() -> Result<()> {
    let mut fixture = Fixture::new("roaming")?;
    let host = fixture.host.net()?;
    let outside = fixture.outside.net.try_clone()?;
    // Simulate a VPN: add an interface, route everything through it, then remove it.
    host.run("ip", "link add vpn0 type veth peer name vpn1")?;
    host.run("ip", "link set vpn1 up")?;
    host.run("ip", "addr add 10.77.0.2/24 dev vpn0")?;
    host.run("ip", "link set vpn0 up")?;
    host.run("ip", "route add 0.0.0.0/1 dev vpn0")?;
    host.run("ip", "route add 128.0.0.0/1 dev vpn0")?;
    fixture.check_new_connections().context("while the VPN is up")?;
    fixture.check_open_connections().context("while the VPN is up")?;
    // A VPN route that covers a network's subnet must either do no harm or be reported.
    let subnet = fixture.host.inspect("network", "blue")?["IPAM"]["Config"][0]["Subnet"].clone();
    let subnet = subnet.as_str().context("no subnet")?.to_owned();
    host.run("ip", &format!("route add {subnet} dev vpn0"))?;
    let node = fixture.host.shoal(&["node", "ls", "-q"])?;
    until("the conflict to be harmless or reported", REPAIR_TIMEOUT, || {
        let output = fixture.host.shoal(&["node", "inspect", node.trim()])?;
        if !(output.contains(&subnet) && output.contains("vpn0")) {
            fixture
                .check_new_connections()
                .with_context(|| format!("{subnet} by vpn0 is not in {output}"))?;
        }
        Ok(())
    })?;
    fixture.survives(&host, "ip link del vpn0")?;
    // Switch to a gateway in another subnet.
    outside.run("ip", "addr add 198.51.100.9/24 dev uplink")?;
    host.run("ip", "addr add 198.51.100.2/24 dev uplink")?;
    fixture.survives(&host, "ip route replace default via 198.51.100.9")?;
    fixture.survives(&host, "ip link set uplink mtu 1400")?;
    ensure!(
        fixture.client_net.lookup("echo")?.len() == 2,
        "the service name does not resolve"
    );
    let v4 = v4(&fixture.client_net.lookup("tasks.echo")?, 7)?;
    echo_over(&mut fixture.client_net.connect(&v4)?, "directly")?;
    fixture.live.clear();
    fixture.host.finish()
}
