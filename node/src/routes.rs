//! Reads the host's routes from the kernel, to choose address pools for a new cluster.
//!
//! They are read once, before Shoal creates any network. Later routes are reported in the node's description.

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// Returns all destinations in the main routing tables except loopback ones, plus host addresses that no
/// route covers (as on Google Cloud). An unreadable file counts as empty: a host without IPv6 has no
/// `ipv6_route`.
pub(crate) fn host_routes() -> Vec<IpNet> {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let v4 = parse_v4(&read("/proc/net/route"));
    let v6 = parse_v6(&read("/proc/net/ipv6_route"));
    with_addresses(v4.into_iter().chain(v6).collect(), local_addresses())
}

/// Returns the host's routes, except those within `ranges`.
pub(crate) fn host_routes_outside(ranges: &[IpNet]) -> Vec<IpNet> {
    let mut routes = host_routes();
    routes.retain(|route| !ranges.iter().any(|range| range.contains(route)));
    routes
}

fn local_addresses() -> impl Iterator<Item = IpAddr> {
    let links = nix::ifaddrs::getifaddrs().into_iter().flatten();
    links.filter_map(|link| {
        let address = link.address?;
        let v4 = address.as_sockaddr_in().map(|socket| IpAddr::V4(socket.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|socket| IpAddr::V6(socket.ip())))
    })
}

/// Appends a host route for each address that is not covered by a route longer than /16. Shorter routes do
/// not count, because address pools may overlap them.
fn with_addresses(mut routes: Vec<IpNet>, addresses: impl Iterator<Item = IpAddr>) -> Vec<IpNet> {
    for address in addresses.filter(|address| !address.is_loopback()) {
        let covers = |route: &IpNet| route.prefix_len() > 16 && route.contains(&address);
        if !routes.iter().any(covers) {
            routes.push(address.into());
        }
    }
    routes
}

/// Returns an address on this host's IPv4 egress path: the default gateway, or else the first host address of
/// the first route.
pub(crate) fn egress_next_hop() -> Option<IpAddr> {
    let table = fs::read_to_string("/proc/net/route").ok()?;
    // The routes to containers lead to no other machine.
    let is_uplink = |line: &&str| !line.starts_with("shoal") && !line.starts_with("docker");
    gateway(&table).or_else(|| first_host(&Vec::from_iter(table.lines().filter(is_uplink)).join("\n")))
}

fn gateway(table: &str) -> Option<IpAddr> {
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_default = fields.get(1) == Some(&"00000000") && fields.get(7) == Some(&"00000000");
        let gateway = u32::from_str_radix(fields.get(2)?, 16).ok()?;
        (is_default && gateway != 0).then(|| IpAddr::from(gateway.to_ne_bytes()))
    })
}

fn first_host(table: &str) -> Option<IpAddr> {
    parse_v4(table).iter().find_map(|net| net.hosts().next())
}

/// Parses `/proc/net/route`: `Iface Destination Gateway Flags RefCnt Use Metric Mask …`. Addresses are
/// hexadecimal in host byte order.
fn parse_v4(table: &str) -> Vec<IpNet> {
    let parse = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let address = |field: usize| {
            let number = u32::from_str_radix(fields.get(field)?, 16).ok()?;
            Some(Ipv4Addr::from(number.to_ne_bytes()))
        };
        let range = Ipv4Net::with_netmask(address(1)?, address(7)?).ok()?;
        (fields.first() != Some(&"lo")).then_some(IpNet::V4(range))
    };
    table.lines().skip(1).filter_map(parse).collect()
}

/// Parses `/proc/net/ipv6_route`: `destination length source length next-hop metric references use flags
/// device`.
fn parse_v6(table: &str) -> Vec<IpNet> {
    let parse = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let address = u128::from_str_radix(fields.first()?, 16).ok()?;
        let length = u8::from_str_radix(fields.get(1)?, 16).ok()?;
        let range = Ipv6Net::new(Ipv6Addr::from(address), length).ok()?;
        (fields.last() != Some(&"lo")).then_some(IpNet::V6(range))
    };
    table.lines().filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(ranges: &[IpNet]) -> Vec<String> {
        ranges.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn addresses_without_a_subnet_route_are_added() {
        let routes = ["0.0.0.0/0", "192.0.2.0/24"].map(|route| route.parse().unwrap());
        let addresses = ["127.0.0.1", "192.0.2.7", "10.132.0.5"].map(|address| address.parse().unwrap());
        let all = with_addresses(routes.to_vec(), addresses.into_iter());
        assert_eq!(texts(&all), ["0.0.0.0/0", "192.0.2.0/24", "10.132.0.5/32"]);
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn parses_kernel_route_tables() {
        let table = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n\
            eth0\t00000000\t010011AC\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
            eth0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n\
            lo\t0000007F\t00000000\t0001\t0\t0\t0\t000000FF\t0\t0\t0\n\
            torn\t00\n";
        assert_eq!(texts(&parse_v4(table)), ["0.0.0.0/0", "172.17.0.0/16"]);
        assert_eq!(gateway(table).unwrap().to_string(), "172.17.0.1");
        let without_gateway = "Iface\neth0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF";
        assert_eq!(
            (gateway(without_gateway), first_host(without_gateway)),
            (None, "172.17.0.1".parse().ok())
        );
        let table = "fd0000000000000000000000000000aa 40 00000000000000000000000000000000 00 \
            00000000000000000000000000000000 00000100 00000001 00000000 00000001 eth0\n\
            00000000000000000000000000000001 80 00000000000000000000000000000000 00 \
            00000000000000000000000000000000 00000000 00000006 00000000 80200001       lo\n\
            torn\n";
        assert_eq!(texts(&parse_v6(table)), ["fd00::aa/64"]);
    }
}
