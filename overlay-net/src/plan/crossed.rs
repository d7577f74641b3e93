//! The host's routes to the router, and routes of others that lead a part of the subnets elsewhere, as a VPN's may that came later.
//!
//! The kernel prefers the longer prefix, so the addresses that are in use get routes of their own, the longest there are.
//! What published ports lead to has them at any time, so that no connection is lost until the other route is noticed;
//! VIPs and containers get them then. Whatever else is behind the other route stays there, so that neither network is cut
//! off as a whole. The engine names both in its status.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::host_link;
use crate::address::Prefix;
use crate::desired::{Desired, NetworkId, Tag};
use crate::observed::Observed;
use crate::rtnl::Route;

/// Returns the routes of others in the host that lie within a pool and overlap a subnet in use.
pub(crate) fn routes<'a>(
    tag: &Tag,
    desired: &'a Desired,
    observed: &'a Observed,
) -> impl Iterator<Item = &'a Route> {
    let own = observed.host.named(&host_link(tag)).map(|link| link.index);
    let within = |route: &&Route| {
        let mut pools = desired.tables.node.pools.iter();
        pools.any(|pool| covers(*pool, route.to))
            && desired.tables.subnets().any(|subnet| subnet.meets(&route.to))
    };
    let other = move |route: &&Route| route.via.link().is_none_or(|link| Some(link) != own);
    observed.host.others_routes.iter().filter(other).filter(within)
}

/// The networks that a route takes addresses of.
pub(crate) fn networks<'a>(desired: &'a Desired, route: &'a Route) -> impl Iterator<Item = &'a NetworkId> {
    let networks = desired.tables.networks.iter();
    let met = networks.filter(|(_, network)| network.subnets.iter().any(|subnet| subnet.meets(&route.to)));
    met.map(|(id, _)| id)
}

/// Returns the destinations that the host routes to the router: the subnets that no other route claims, the addresses behind
/// published ports, and all others in use that would be led elsewhere. An address that has another program's route for itself
/// alone is left to it: there is no longer prefix.
pub(super) fn destinations(tag: &Tag, desired: &Desired, observed: &Observed) -> BTreeSet<Prefix> {
    let crossing: Vec<Prefix> = routes(tag, desired, observed).map(|route| route.to).collect();
    let subnets: Vec<Prefix> = desired.tables.subnets().collect();
    let within = |ranges: &[Prefix], address: IpAddr| ranges.iter().any(|range| range.contains(address));
    let mut addresses: BTreeSet<IpAddr> = published(desired).collect();
    // The proxy of the loopback device connects to backends directly, also in networks that only other nodes have.
    let ports = desired.tables.ports.values();
    let backends = ports.flat_map(|port| port.backends.iter().chain(&port.draining));
    addresses.extend(
        backends
            .map(SocketAddr::ip)
            .filter(|backend| !within(&subnets, *backend)),
    );
    if !crossing.is_empty() {
        addresses.extend(in_use(desired).filter(|address| within(&crossing, *address)));
    }
    let mut destinations: BTreeSet<Prefix> = addresses.into_iter().map(Prefix::host).collect();
    for route in &observed.host.others_routes {
        destinations.remove(&route.to);
    }
    let is_claimed = |subnet: &Prefix| crossing.iter().any(|route| covers(*route, *subnet));
    destinations.extend(subnets.into_iter().filter(|subnet| !is_claimed(subnet)));
    destinations
}

fn covers(outer: Prefix, inner: Prefix) -> bool {
    outer.length() <= inner.length() && outer.contains(inner.address())
}

/// Where the host sends what comes in at published ports: to a VIP, or straight to a backend.
fn published(desired: &Desired) -> impl Iterator<Item = IpAddr> {
    desired.tables.ports.values().flat_map(|port| {
        let direct = port.vip.iter().next().is_none();
        let backends = port.backends.iter().filter(move |_| direct);
        port.vip.iter().chain(backends.map(SocketAddr::ip))
    })
}

fn in_use(desired: &Desired) -> impl Iterator<Item = IpAddr> {
    let groups = desired.tables.groups.values().flat_map(|group| {
        let backends = group.backends.iter().chain(&group.draining);
        group.vip.iter().chain(backends.copied())
    });
    let ports = desired.tables.ports.values().flat_map(|port| {
        let backends = port.backends.iter().chain(&port.draining);
        port.vip.iter().chain(backends.map(SocketAddr::ip))
    });
    let endpoints = desired.endpoints.values();
    let attachments = endpoints.flat_map(|endpoint| endpoint.routed());
    let own = attachments.flat_map(|attachment| attachment.addresses.iter());
    groups.chain(ports).chain(own)
}
