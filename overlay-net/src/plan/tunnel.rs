//! Plans the VXLAN tunnels to other nodes: a link in the router, and a route for each remote container
//! address. A second tunnel inside the encrypted mesh serves the addresses of encrypted networks.
//!
//! The tunnels are routed and fully static. A node's MAC address, next hop and mark are derived from its
//! address, so there is no ARP, NDP or learning. The router's rules mark connections of external clients with
//! the node they came through, and replies with that mark are routed back to it.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{Change, Scope, host_link};
use crate::address::{Mac, Prefix};
use crate::desired::{Desired, OtherNodes, Tag, Tunnel};
use crate::nft::Family;
use crate::observed::{Location, NamespaceState, Observed, Side};
use crate::rtnl::{FdbEntry, LinkAddress, MarkRule, MarkedRoute, Neighbour, Request, Route, TunnelLink, Via};

/// The name of the plain tunnel's link in the router.
pub(crate) const TUNNEL_LINK: &str = "nodes";
/// The name of the link of the tunnel inside the encrypted mesh.
pub(crate) const INNER_LINK: &str = "nodes-inner";
/// The name prefix of all links to other nodes, including the mesh link. No container link has it.
pub(super) const NODE_LINK_PREFIX: &str = "nodes";

/// VXLAN's overhead per packet in bytes, by the family of the nodes' addresses.
pub(super) const VXLAN_OVERHEAD_V4: u32 = 50;
const VXLAN_OVERHEAD_V6: u32 = 70;
/// The Ethernet MTU, used if no host link has the node's address.
const DEFAULT_MTU: u32 = 1500;
/// Lowest tunnel MTU: the kernel disables IPv6 on a link with a smaller one. If the host's network cannot
/// carry this size, WireGuard's datagrams are fragmented, and the plain tunnel relies on the path MTU that
/// its probes measure.
pub(crate) const MIN_MTU: u32 = 1280;

/// The addresses, FDB entries, neighbours, rules and routes of one tunnel link.
#[derive(Debug, Default)]
struct TunnelEntries {
    addresses: BTreeSet<LinkAddress>,
    forwardings: BTreeSet<FdbEntry>,
    neighbours: BTreeSet<Neighbour>,
    rules: BTreeSet<MarkRule>,
    marked: BTreeSet<MarkedRoute>,
    routes: BTreeSet<Route>,
}

/// One of the two tunnels. They differ only in the addresses that nodes have on them.
struct Layer<'a> {
    /// The name of the link.
    name: &'static str,
    /// The namespace of the UDP socket: the host for the plain tunnel, the router for the one inside the
    /// mesh.
    side: Side,
    others: Cow<'a, OtherNodes>,
}

fn layers<'a>(desired: &'a Desired, scope: &Scope) -> [Layer<'a>; 2] {
    let others = &desired.tables.others;
    [
        Layer {
            name: TUNNEL_LINK,
            side: Side::Host,
            others: Cow::Borrowed(others),
        },
        Layer {
            name: INNER_LINK,
            side: Side::Router,
            others: Cow::Owned(if scope.has_all_nodes() {
                others.inside_mesh()
            } else {
                others.inside_mesh_for(&scope.locations)
            }),
        },
    ]
}

/// Plans the missing parts of both tunnels. Increments `new_links` for each link that it creates.
pub(super) fn plan(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    new_links: &mut u32,
    changes: &mut Vec<Change>,
) {
    if scope.has_all_nodes() {
        let common = common_rules(desired, observed);
        let missing = common.difference(&observed.router.mark_rules).copied();
        push(changes, missing.map(Request::AddMarkRule).collect());
    }
    for layer in layers(desired, scope) {
        layer.plan(tag, (desired, observed), scope, new_links, changes);
    }
}

/// Returns the rules that match most packets. They are added first, so that the kernel tries them before the
/// nodes' rules.
fn common_rules(desired: &Desired, observed: &Observed) -> BTreeSet<MarkRule> {
    let mut rules = super::mesh::rules(desired, observed);
    if desired.tables.others.tunnel().is_some() {
        let families = observed.families(Side::Router).iter();
        let mark = MarkRule::UNMARKED;
        rules.extend(families.map(|&family| MarkRule { family, mark }));
    }
    rules
}

/// Removes leftover objects, after traffic has been switched away from them. Returns the remote container
/// addresses that no longer exist on any other node.
pub(super) fn clear(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    changes: &mut Vec<Change>,
) -> BTreeSet<IpAddr> {
    let mut gone = BTreeSet::new();
    let mut rules = common_rules(desired, observed);
    for layer in layers(desired, scope) {
        if scope.has_all_nodes() {
            rules.extend(layer.clear(tag, (desired, observed), &mut gone, changes));
        } else {
            layer.clear_scoped((desired, observed), scope, &mut gone, changes);
        }
    }
    if scope.has_all_nodes() {
        let stale = observed.router.mark_rules.difference(&rules).copied();
        push(changes, stale.map(Request::RemoveMarkRule).collect());
    }
    // Keep only the addresses that the tables assign to no other node.
    gone.retain(|address| desired.tables.others.node_of(*address).is_none());
    gone
}

impl Layer<'_> {
    fn plan(
        &self,
        tag: &Tag,
        (desired, observed): (&Desired, &Observed),
        scope: &Scope,
        new_links: &mut u32,
        changes: &mut Vec<Change>,
    ) {
        let Some(tunnel) = self.others.tunnel() else {
            return;
        };
        let alias = alias(tag, tunnel, self.source(tunnel, observed));
        let router = &observed.router;
        let current = router.link_by_alias(&alias).filter(|link| link.name == self.name);
        if !scope.has_all_nodes() {
            // A missing link is recreated by the next full reconciliation.
            let routes = current.map(|link| self.routes(desired, observed, link.index, self.in_scope(scope)));
            let missing = routes
                .into_iter()
                .flatten()
                .filter(|route| !router.routes.contains(route));
            push(changes, missing.map(Request::SetRoute).collect());
            return;
        }
        let mtu = self.mtu(desired, observed);
        let link = current.map_or_else(
            || self.create_link(tunnel, observed, mtu, new_links, changes),
            |current| current.index,
        );
        let mut requests = Vec::new();
        if current.is_none() {
            let v6 = observed.has_v6(Side::Router);
            requests.extend([Request::Mark { link, alias, v6 }, Request::AddClsact(link)]);
        }
        if current.is_some_and(|current| current.mtu != mtu) {
            requests.push(Request::Mtu { link, mtu });
        }
        if current.is_none_or(|current| !current.up) {
            requests.push(Request::Up(link));
        }
        let before = current.map_or_else(TunnelEntries::default, |current| {
            TunnelEntries::observe(router, current.index)
        });
        self.desired_entries(desired, observed, link)
            .add_to(&before, &router.mark_rules, &mut requests);
        push(changes, requests);
    }

    /// Removes this tunnel's leftover objects and returns the rules that are still wanted.
    fn clear(
        &self,
        tag: &Tag,
        (desired, observed): (&Desired, &Observed),
        gone: &mut BTreeSet<IpAddr>,
        changes: &mut Vec<Change>,
    ) -> BTreeSet<MarkRule> {
        let link = observed.router.link_by_name(self.name);
        let wanted = self.desired_entries(desired, observed, link.map_or(0, |link| link.index));
        if let Some(link) = link {
            let current = TunnelEntries::observe(&observed.router, link.index);
            gone.extend(current.routes.iter().map(|route| route.to.address()));
            let mut requests = Vec::new();
            match self.others.tunnel() {
                None => requests.push(Request::RemoveLink(link.index)),
                Some(tunnel) if link.alias == alias(tag, tunnel, self.source(tunnel, observed)) => {
                    wanted.remove_stale(&current, &mut requests);
                }
                // The link is being replaced, which removes all its entries.
                Some(_) => {}
            }
            push(changes, requests);
        }
        wanted.rules
    }

    /// Like `clear`, but only for the addresses in scope.
    fn clear_scoped(
        &self,
        (desired, observed): (&Desired, &Observed),
        scope: &Scope,
        gone: &mut BTreeSet<IpAddr>,
        changes: &mut Vec<Change>,
    ) {
        let router = &observed.router;
        let Some(link) = router.link_by_name(self.name) else {
            return;
        };
        let wanted = self.routes(desired, observed, link.index, self.in_scope(scope));
        let wanted: BTreeSet<Prefix> = wanted.iter().map(|route| route.to).collect();
        let hosts = scope.locations.iter().map(|address| Prefix::host(*address));
        let current = hosts.filter(|to| !wanted.contains(to));
        let current = current.flat_map(|to| router.routes_to(to));
        let stale: Vec<Route> = current
            .filter(|route| leaves_by(route, link.index))
            .copied()
            .collect();
        push(changes, stale.iter().copied().map(Request::RemoveRoute).collect());
        gone.extend(stale.iter().map(|route| route.to.address()));
    }

    /// Creates the link from the namespace in which its UDP socket must live.
    fn create_link(
        &self,
        tunnel: &Tunnel,
        observed: &Observed,
        mtu: u32,
        new_links: &mut u32,
        changes: &mut Vec<Change>,
    ) -> u32 {
        if let Some(old) = observed.router.link_by_name(self.name) {
            push(changes, vec![Request::RemoveLink(old.index)]);
        }
        // Skip one more index if this plan also creates the router's link to the host.
        let host = u32::from(observed.router.link_by_name(super::ROUTER_LINK).is_none());
        let link = TunnelLink {
            index: observed.free_router_index(host + *new_links),
            name: self.name.to_owned(),
            mac: mac(tunnel.address),
            mtu,
            address: self.source(tunnel, observed),
            port: tunnel.port,
            id: tunnel.id,
        };
        *new_links += 1;
        let index = link.index;
        changes.push(Change::Links {
            location: Location::Side(self.side),
            requests: vec![Request::AddTunnel {
                link,
                namespace: Location::Side(Side::Router),
            }],
        });
        index
    }

    /// Returns the source address of the link's datagrams. Behind NAT, the kernel chooses it by the route.
    fn source(&self, tunnel: &Tunnel, observed: &Observed) -> IpAddr {
        if self.side == Side::Host && tunnel.address.is_ipv4() && is_translated(tunnel, observed) {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            tunnel.address
        }
    }

    /// Returns the MTU of the link.
    fn mtu(&self, desired: &Desired, observed: &Observed) -> u32 {
        let Some(outer) = desired.tables.others.tunnel() else {
            return DEFAULT_MTU;
        };
        match self.side {
            Side::Router => super::mesh::mtu(outer, observed) - VXLAN_OVERHEAD_V4,
            Side::Host => plain_mtu(outer, observed),
        }
    }

    /// Returns the remote addresses in scope, each with its node.
    fn in_scope(&self, scope: &Scope) -> impl Iterator<Item = (IpAddr, IpAddr)> {
        let locations = scope.locations.iter().copied();
        locations.filter_map(|address| Some((address, self.others.nodes.node_of(address)?)))
    }
}

pub(super) fn push(changes: &mut Vec<Change>, requests: Vec<Request<Location>>) {
    if !requests.is_empty() {
        let location = Location::Side(Side::Router);
        changes.push(Change::Links { location, requests });
    }
}

/// Returns the link's alias. It includes the settings that cannot be changed on an existing link, so that a
/// link with other settings is not found and gets replaced.
fn alias(tag: &Tag, tunnel: &Tunnel, source: IpAddr) -> String {
    let Tunnel { address, port, id } = tunnel;
    let nat = if source == *address { "" } else { " through NAT" };
    format!(
        "{} to other nodes, id {id}, from {address} port {port}{nat}",
        host_link(tag)
    )
}

/// Returns whether no link of the host has the advertised address, as when a cloud maps it to a private one.
pub(crate) fn is_translated(tunnel: &Tunnel, observed: &Observed) -> bool {
    observed
        .host
        .addresses
        .iter()
        .all(|own| own.address != tunnel.address)
}

/// Returns the largest packet that a network's members can send to every other node, or `None` without other
/// nodes.
pub(super) fn path_mtu(others: &OtherNodes, observed: &Observed, encrypted: bool) -> Option<u32> {
    let tunnel = others.tunnel()?;
    // The mesh's path MTU is measured through its inner VXLAN tunnel. Traffic between members bypasses that
    // tunnel, so add its overhead back.
    let (link, unused) = if encrypted {
        (super::mesh::mtu(tunnel, observed), VXLAN_OVERHEAD_V4)
    } else {
        (plain_mtu(tunnel, observed), 0)
    };
    let probed = others
        .path_mtus
        .iter()
        .filter(|(node, _)| super::mesh::is_mesh_address(**node) == encrypted);
    Some(probed.map(|(_, mtu)| mtu + unused).fold(link, u32::min))
}

fn plain_mtu(tunnel: &Tunnel, observed: &Observed) -> u32 {
    let overhead = match tunnel.address {
        IpAddr::V4(_) => VXLAN_OVERHEAD_V4,
        IpAddr::V6(_) => VXLAN_OVERHEAD_V6,
    };
    underlay_mtu(tunnel, observed)
        .saturating_sub(overhead)
        .max(MIN_MTU)
}

/// Returns the MTU of the host link that has the node's address.
pub(super) fn underlay_mtu(tunnel: &Tunnel, observed: &Observed) -> u32 {
    let host = &observed.host;
    let own = host.addresses.iter().find(|own| own.address == tunnel.address);
    let link = own.and_then(|own| host.links.get(&own.link));
    link.map_or(DEFAULT_MTU, |link| link.mtu)
}

/// Returns a four-byte node identifier: its IPv4 address, or a hash of its IPv6 address in the form of one.
fn node_bytes(node: IpAddr) -> [u8; 4] {
    match node {
        IpAddr::V4(v4) => v4.octets(),
        IpAddr::V6(v6) => {
            let hash = v6.octets().iter().fold(0x811c_9dc5_u32, |hash, byte| {
                (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
            });
            let [first, rest @ ..] = hash.to_be_bytes();
            let [second, third, last] = rest;
            // The first byte must be valid in a next hop: not 0, and below 127.
            [1 + first % 126, second, third, last]
        }
    }
}

/// Returns a node's mesh address, within [`super::mesh::RANGE`].
pub(crate) fn mesh_address(node: IpAddr) -> IpAddr {
    let [first, second, third, last] = node_bytes(node);
    let [range, ..] = super::mesh::RANGE.octets();
    Ipv4Addr::new(range | first & 0x0f, second, third, last).into()
}

/// Returns the MAC address of a node's tunnel link. Its last four bytes are the node's mark.
fn mac(node: IpAddr) -> Mac {
    let [a, b, c, d] = node_bytes(node);
    Mac([0x02, 0x4e, a, b, c, d])
}

/// Returns the mark of connections that came through a node, as the rules read it from the MAC address.
pub(crate) fn mark(node: IpAddr) -> u32 {
    u32::from_ne_bytes(node_bytes(node))
}

/// Returns the next hop for routes to a node. It exists only as a permanent neighbour on the tunnel link.
pub(crate) fn next_hop(node: IpAddr, family: Family) -> IpAddr {
    let [a, b, c, d] = node_bytes(node);
    match family {
        Family::V4 => Ipv4Addr::new(a, b, c, d).into(),
        Family::V6 => {
            let halves = [[a, b], [c, d]].map(u16::from_be_bytes);
            Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0x4e, halves[0], halves[1]).into()
        }
    }
}

fn leaves_by(route: &Route, link: u32) -> bool {
    route.via.link() == Some(link)
}

impl Layer<'_> {
    /// Returns the routes to remote container addresses, given each with its node. Skips addresses of local
    /// containers.
    fn routes(
        &self,
        desired: &Desired,
        observed: &Observed,
        link: u32,
        locations: impl Iterator<Item = (IpAddr, IpAddr)>,
    ) -> BTreeSet<Route> {
        let endpoints = desired.endpoints.values();
        let attachments = endpoints.flat_map(|endpoint| endpoint.routed());
        let here: BTreeSet<IpAddr> = attachments
            .flat_map(|attachment| attachment.addresses.iter())
            .collect();
        let families = observed.families(Side::Router);
        let remote = locations.filter(|(address, _)| !here.contains(address));
        let route = |(address, node): (IpAddr, IpAddr)| {
            let family = Some(Family::of(address)).filter(|family| families.contains(family))?;
            Some(Route {
                to: Prefix::host(address),
                via: match self.others.path_mtus.get(&node) {
                    Some(mtu) => Via::GatewayWithMtu(link, next_hop(node, family), *mtu),
                    None => Via::Gateway(link, next_hop(node, family)),
                },
                source: None,
            })
        };
        remote.filter_map(route).collect()
    }

    /// Returns the desired entries for the link with this index.
    fn desired_entries(&self, desired: &Desired, observed: &Observed, link: u32) -> TunnelEntries {
        let mut entries = TunnelEntries::default();
        let others = &self.others;
        let Some(tunnel) = others.tunnel() else {
            return entries;
        };
        // The node-to-node protocol uses the IPv6 next hop addresses.
        if observed.has_v6(Side::Router) {
            let address = next_hop(tunnel.address, Family::V6);
            let length = 64;
            entries.addresses.insert(LinkAddress {
                link,
                address,
                length,
            });
        }
        // A node of the other address family is unreachable.
        let reachable = |node: &IpAddr| node.is_ipv4() == tunnel.address.is_ipv4();
        for node in others.nodes.keys().copied().filter(reachable) {
            let mac = mac(node);
            let mark = mark(node);
            entries.forwardings.insert(FdbEntry { link, mac, node });
            for family in observed.families(Side::Router).iter().copied() {
                let address = next_hop(node, family);
                entries.neighbours.insert(Neighbour { link, address, mac });
                entries.rules.insert(MarkRule { family, mark });
                let gateway = address;
                entries.marked.insert(MarkedRoute {
                    mark,
                    link,
                    gateway,
                    path_mtu: others.path_mtus.get(&node).copied(),
                });
            }
        }
        let locations = others.nodes.iter();
        let locations = locations.flat_map(|(node, current)| current.iter().map(|address| (*address, *node)));
        entries.routes = self.routes(desired, observed, link, locations);
        entries
    }
}

impl TunnelEntries {
    /// Returns the observed entries of a link.
    fn observe(router: &NamespaceState, link: u32) -> Self {
        let neighbours = router
            .neighbours
            .iter()
            .filter(|neighbour| neighbour.link == link);
        let forwardings = router.forwardings.iter().filter(|entry| entry.link == link);
        let marked = router.marked_routes.iter().filter(|route| route.link == link);
        let routes = router.routes.iter().filter(|route| leaves_by(route, link));
        let addresses = router.addresses.iter().filter(|address| address.link == link);
        Self {
            addresses: addresses.copied().collect(),
            forwardings: forwardings.copied().collect(),
            neighbours: neighbours.copied().collect(),
            rules: BTreeSet::new(),
            marked: marked.copied().collect(),
            routes: routes.copied().collect(),
        }
    }

    /// Adds the missing entries: next hops before the routes that use them, and return routes before the
    /// rules that select them.
    fn add_to(&self, current: &Self, rules: &BTreeSet<MarkRule>, requests: &mut Vec<Request<Location>>) {
        let addresses = self.addresses.difference(&current.addresses).copied();
        requests.extend(addresses.map(Request::AddAddress));
        let forwardings = self.forwardings.difference(&current.forwardings).copied();
        requests.extend(forwardings.map(Request::SetForwarding));
        let neighbours = self.neighbours.difference(&current.neighbours).copied();
        requests.extend(neighbours.map(Request::SetNeighbour));
        let marked = self.marked.difference(&current.marked).copied();
        requests.extend(marked.map(Request::SetMarkedRoute));
        requests.extend(self.rules.difference(rules).copied().map(Request::AddMarkRule));
        let routes = self.routes.difference(&current.routes).copied();
        requests.extend(routes.map(Request::SetRoute));
    }

    /// Removes the entries of `current` that are not wanted. Skips those that were already replaced.
    fn remove_stale(&self, current: &Self, requests: &mut Vec<Request<Location>>) {
        let new: BTreeSet<Prefix> = self.routes.iter().map(|route| route.to).collect();
        let routes = current.routes.iter().filter(|route| !new.contains(&route.to));
        requests.extend(routes.copied().map(Request::RemoveRoute));
        let new: BTreeSet<_> = self
            .marked
            .iter()
            .map(|r| (r.mark, r.gateway.is_ipv4()))
            .collect();
        let marked = current.marked.iter();
        let marked = marked.filter(|route| !new.contains(&(route.mark, route.gateway.is_ipv4())));
        requests.extend(marked.copied().map(Request::RemoveMarkedRoute));
        let new: BTreeSet<IpAddr> = self.neighbours.iter().map(|n| n.address).collect();
        let neighbours = current.neighbours.iter().filter(|n| !new.contains(&n.address));
        requests.extend(neighbours.copied().map(Request::RemoveNeighbour));
        let new: BTreeSet<_> = self.forwardings.iter().map(|entry| entry.mac).collect();
        let forwardings = current
            .forwardings
            .iter()
            .filter(|entry| !new.contains(&entry.mac));
        requests.extend(forwardings.copied().map(Request::RemoveForwarding));
        let addresses = current.addresses.difference(&self.addresses).copied();
        requests.extend(addresses.map(Request::RemoveAddress));
    }
}

#[cfg(test)]
mod tests {
    use super::{mac, mark, next_hop, node_bytes};
    use crate::nft::Family;
    use std::net::IpAddr;

    #[test]
    fn derives_identifiers_from_node_address() {
        let node: IpAddr = "192.0.2.3".parse().unwrap();
        assert_eq!(mac(node).to_string(), "02:4e:c0:00:02:03");
        assert_eq!(mark(node).to_ne_bytes(), [192, 0, 2, 3]);
        assert_eq!(next_hop(node, Family::V4), node);
        assert_eq!(next_hop(node, Family::V6).to_string(), "fe80::4e:c000:203");
        let numbers =
            ["2001:db8::2", "2001:db8::3", "fd00::1:0:0:3"].map(|node| node_bytes(node.parse().unwrap()));
        assert!(
            numbers.iter().all(|[first, ..]| (1..127).contains(first)),
            "{numbers:?}"
        );
        assert!(numbers[0] != numbers[1] && numbers[1] != numbers[2]);
    }
}
