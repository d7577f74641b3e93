//! Networks with several subnets, with reserved addresses, and with IPv6 only.

use crate::network::{addresses, client, socket_addr};
use anyhow::{Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, until};
use std::net::{IpAddr, Ipv4Addr};

#[test]
fn containers_reach_each_other_across_subnets() -> Result<()> {
    let host = Host::with_busybox("subnets")?;
    let wide = [
        "--ipv6=false",
        "--subnet",
        "10.9.0.0/29",
        "--subnet",
        "10.9.1.0/24",
        "--ip-range",
        "10.9.1.128/25",
        "--gateway",
        "10.9.0.1",
    ];
    host.shoal(&[&["network", "create"], &wide[..], &["wide"]].concat())?;
    host.create_web("web", &["--network", "wide", "--replicas", "6"])?;
    let client_net = client(&host, "asker", &["wide"])?;
    let found = addresses(&client_net, "tasks.web", 6)?;
    let second = |address: &&IpAddr| **address >= IpAddr::from(Ipv4Addr::new(10, 9, 1, 128));
    // Of the first subnet's six addresses, one is the gateway and one the VIP.
    ensure!(found.iter().filter(second).count() == 2, "{found:?}");
    ensure!(!found.contains(&"10.9.0.1".parse()?), "{found:?}");
    for address in found {
        client_net.get(&socket_addr(address, 80))?;
    }
    host.finish()
}

#[test]
fn ipv6_only_network_has_dns_and_published_ports() -> Result<()> {
    let host = Host::with_busybox("six")?;
    host.shoal(&["network", "create", "--ipv4=false", "six"])?;
    host.create_web("web", &["--network", "six", "-p", "8080:80"])?;
    let client_net = client(&host, "asker", &["six"])?;
    let found = addresses(&client_net, "web", 1)?;
    ensure!(found[0].is_ipv6(), "{found:?}");
    client_net.get(&socket_addr(found[0], 80))?;
    let here = host.net()?;
    for place in ["127.0.0.1:8080", "[::1]:8080"] {
        until(place, WAIT_TIMEOUT, || here.get(place))?;
    }
    host.finish()
}
