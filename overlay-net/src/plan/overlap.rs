//! Resolves conflicts between our subnets and foreign routes (those of other programs, such as a VPN that
//! starts later).
//!
//! The kernel prefers the longest prefix, so the addresses in use get /32 or /128 routes to the router.
//! Targets of published ports always have one, so that no connection is lost before a foreign route is
//! noticed. VIPs and containers get one when an overlap is noticed. All other addresses follow the foreign
//! route, so neither network is cut off completely. The engine reports the overlap in its status.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::host_link;
use crate::address::Prefix;
use crate::desired::{Desired, NetworkId, Tag};
use crate::observed::Observed;
use crate::rtnl::Route;

/// Returns the host's foreign routes that lie within a pool and overlap a subnet in use.
pub(crate) fn routes<'a>(
    tag: &Tag,
    desired: &'a Desired,
    observed: &'a Observed,
) -> impl Iterator<Item = &'a Route> {
    let own = observed.host.link_by_name(&host_link(tag)).map(|link| link.index);
    let within = |route: &&Route| {
        let mut pools = desired.tables.node.pools.iter();
        pools.any(|pool| covers(*pool, route.to))
            && desired.tables.subnets().any(|subnet| subnet.overlaps(&route.to))
    };
    let other = move |route: &&Route| route.via.link().is_none_or(|link| Some(link) != own);
    observed.host.foreign_routes.iter().filter(other).filter(within)
}

/// Returns the networks that a route overlaps.
pub(crate) fn networks<'a>(desired: &'a Desired, route: &'a Route) -> impl Iterator<Item = &'a NetworkId> {
    let networks = desired.tables.networks.iter();
    let overlapping =
        networks.filter(|(_, network)| network.subnets.iter().any(|subnet| subnet.overlaps(&route.to)));
    overlapping.map(|(id, _)| id)
}

/// Returns the destinations that the host routes to the router: the subnets that no foreign route covers, the
/// targets of published ports, and all other addresses in use that a foreign route would capture. An address
/// with its own foreign host route is omitted, because no longer prefix exists.
pub(super) fn destinations(tag: &Tag, desired: &Desired, observed: &Observed) -> BTreeSet<Prefix> {
    let overlapping: Vec<Prefix> = routes(tag, desired, observed).map(|route| route.to).collect();
    let subnets: Vec<Prefix> = desired.tables.subnets().collect();
    let within = |ranges: &[Prefix], address: IpAddr| ranges.iter().any(|range| range.contains(address));
    let mut addresses = published_targets(desired);
    // The host's proxies connect to backends directly, even in networks that only other nodes have.
    let ports = desired.tables.host_backends();
    let backends = ports.flat_map(|(_, port)| port.backends.iter().chain(&port.draining));
    addresses.extend(
        backends
            .map(SocketAddr::ip)
            .filter(|backend| !within(&subnets, *backend)),
    );
    if !overlapping.is_empty() {
        addresses.extend(addresses_in_use(desired).filter(|address| within(&overlapping, *address)));
    }
    let mut destinations: BTreeSet<Prefix> = addresses.into_iter().map(Prefix::host).collect();
    for route in &observed.host.foreign_routes {
        destinations.remove(&route.to);
    }
    let is_claimed = |subnet: &Prefix| overlapping.iter().any(|route| covers(*route, *subnet));
    destinations.extend(subnets.into_iter().filter(|subnet| !is_claimed(subnet)));
    destinations
}

/// Returns whether [`destinations`] has a host route for a backend of a balanced port, provided that no foreign
/// route overlaps. Returns `None` if the backend is in one of this node's subnets and needs none.
pub(super) fn routes_backend(desired: &Desired, observed: &Observed, address: IpAddr) -> Option<bool> {
    if desired.tables.subnets().any(|subnet| subnet.contains(address)) {
        return None;
    }
    let mut foreign = observed.host.foreign_routes.iter();
    let is_backend = desired
        .tables
        .host_backends()
        .any(|(_, port)| port.has_backend(address));
    Some(is_backend && !foreign.any(|route| route.to == Prefix::host(address)))
}

fn covers(outer: Prefix, inner: Prefix) -> bool {
    outer.length() <= inner.length() && outer.contains(inner.address())
}

/// Returns the DNAT targets of published ports: the VIP, or the backend if there is no VIP.
fn published_targets(desired: &Desired) -> BTreeSet<IpAddr> {
    let mut targets = BTreeSet::new();
    for port in desired.tables.ports.values() {
        if port.vip.iter().next().is_some() {
            targets.extend(port.vip.iter());
        } else {
            targets.extend(port.backends.iter().map(SocketAddr::ip));
        }
    }
    targets
}

fn addresses_in_use(desired: &Desired) -> impl Iterator<Item = IpAddr> {
    let groups = desired.tables.groups.values().flat_map(|group| {
        let backends = group.backends.iter().chain(&group.draining);
        group.vip.iter().chain(backends.copied())
    });
    let ports = desired.tables.host_backends().flat_map(|(_, port)| {
        let backends = port.backends.iter().chain(&port.draining);
        port.vip.iter().chain(backends.map(SocketAddr::ip))
    });
    let endpoints = desired.endpoints.values();
    let attachments = endpoints.flat_map(|endpoint| endpoint.routed());
    let own = attachments.flat_map(|attachment| attachment.addresses.iter());
    groups.chain(ports).chain(own)
}
