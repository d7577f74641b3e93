//! The tunnels to other nodes: a VXLAN link in the router, and a route for each container's address that lives elsewhere;
//! and the same once more within the encrypted mesh, for addresses of encrypted networks.
//!
//! Routed, and everything known beforehand: a node's link address, next hop and mark follow from its own address, so that
//! nobody asks or learns. The rules of `router` mark connections of clients that no table knows with the node they came
//! through, and answers with that mark go back to it.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{Change, Scope, host_link};
use crate::address::{Mac, Prefix};
use crate::desired::{Desired, OtherNodes, Tag, Tunnel};
use crate::nft::Family;
use crate::observed::{Observed, Place, Side, Where};
use crate::rtnl::{
    Forwarding, LinkAddress, MarkRule, MarkedRoute, Neighbour, Request, Route, TunnelLink, Via,
};

/// The tunnel's link in the router.
pub(crate) const TUNNEL_LINK: &str = "nodes";
/// The link of the tunnel within the encrypted mesh.
pub(crate) const INNER_LINK: &str = "nodes-inner";
/// How the names of all links to other nodes begin, that of the mesh among them. Containers' links are called otherwise.
pub(super) const ALL_LINKS: &str = "nodes";

/// Bytes that VXLAN puts around a packet, by the family of the nodes' addresses.
pub(super) const AROUND_V4: u32 = 50;
const AROUND_V6: u32 = 70;
/// What Ethernet takes, where no link of the host has the node's address.
const USUAL_MTU: u32 = 1500;
/// The kernel disables IPv6 on a link with a smaller MTU. On narrower underlays WireGuard's datagrams are fragmented, and
/// probes find what the plain tunnel carries.
pub(crate) const MIN_MTU: u32 = 1280;

/// What belongs to the tunnel besides its link.
#[derive(Debug, Default)]
struct Ways {
    addresses: BTreeSet<LinkAddress>,
    forwardings: BTreeSet<Forwarding>,
    neighbours: BTreeSet<Neighbour>,
    rules: BTreeSet<MarkRule>,
    marked: BTreeSet<MarkedRoute>,
    routes: BTreeSet<Route>,
}

/// One of the two ways to other nodes. The addresses that nodes have on it tell them apart in all that follows.
struct Layer<'a> {
    /// The name of its link.
    name: &'static str,
    /// Where its datagrams come and go: between the hosts, or within the encrypted mesh.
    side: Side,
    others: Cow<'a, OtherNodes>,
}

fn layers(desired: &Desired) -> [Layer<'_>; 2] {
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
            others: Cow::Owned(others.within()),
        },
    ]
}

/// Adds what is missing, and counts the links that it makes.
pub(super) fn plan(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    made: &mut u32,
    changes: &mut Vec<Change>,
) {
    for layer in layers(desired) {
        layer.plan(tag, (desired, observed), scope, made, changes);
    }
    if scope.has_all_nodes() {
        let direct = super::mesh::rules(desired, observed);
        let missing = direct.difference(&observed.router.mark_rules).copied();
        push(changes, missing.map(Request::AddMarkRule).collect());
    }
}

/// Removes what is left over, once nothing is sent there any more. Gives back the addresses that live nowhere now.
pub(super) fn clear(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    changes: &mut Vec<Change>,
) -> BTreeSet<IpAddr> {
    let mut gone = BTreeSet::new();
    let mut rules = super::mesh::rules(desired, observed);
    for layer in layers(desired) {
        if scope.has_all_nodes() {
            rules.extend(layer.clear(tag, (desired, observed), &mut gone, changes));
        } else {
            layer.clear_places((desired, observed), scope, &mut gone, changes);
        }
    }
    if scope.has_all_nodes() {
        let left = observed.router.mark_rules.difference(&rules).copied();
        push(changes, left.map(Request::RemoveMarkRule).collect());
    }
    // A container here may have it, and no route because it speaks no IPv6.
    gone.retain(|address| desired.tables.others.node_of(*address).is_none());
    gone
}

impl Layer<'_> {
    fn plan(
        &self,
        tag: &Tag,
        (desired, observed): (&Desired, &Observed),
        scope: &Scope,
        made: &mut u32,
        changes: &mut Vec<Change>,
    ) {
        let Some(tunnel) = self.others.tunnel() else {
            return;
        };
        let alias = alias(tag, tunnel);
        let router = &observed.router;
        let there = router.marked(&alias).filter(|link| link.name == self.name);
        if !scope.has_all_nodes() {
            // A link that is missing is found by the next look at everything.
            let routes = there.map(|link| self.routes(desired, observed, link.index, self.in_scope(scope)));
            let missing = routes
                .into_iter()
                .flatten()
                .filter(|route| !router.routes.contains(route));
            push(changes, missing.map(Request::SetRoute).collect());
            return;
        }
        let mtu = self.mtu(desired, observed);
        let link = there.map_or_else(
            || self.make(tunnel, observed, mtu, made, changes),
            |there| there.index,
        );
        let mut requests = Vec::new();
        if there.is_none() {
            let v6 = observed.has_v6(Side::Router);
            requests.extend([Request::Mark { link, alias, v6 }, Request::Hook(link)]);
        }
        if there.is_some_and(|there| there.mtu != mtu) {
            requests.push(Request::Mtu { link, mtu });
        }
        if there.is_none_or(|there| !there.up) {
            requests.push(Request::Up(link));
        }
        let before = there.map_or_else(Ways::default, |there| Ways::of(router, there.index));
        self.ways(desired, observed, link)
            .add_to(&before, &router.mark_rules, &mut requests);
        push(changes, requests);
    }

    /// Gives back the rules that are still wanted.
    fn clear(
        &self,
        tag: &Tag,
        (desired, observed): (&Desired, &Observed),
        gone: &mut BTreeSet<IpAddr>,
        changes: &mut Vec<Change>,
    ) -> BTreeSet<MarkRule> {
        let link = observed.router.named(self.name);
        let wanted = self.ways(desired, observed, link.map_or(0, |link| link.index));
        if let Some(link) = link {
            let there = Ways::of(&observed.router, link.index);
            gone.extend(there.routes.iter().map(|route| route.to.address()));
            let mut requests = Vec::new();
            match self.others.tunnel() {
                None => requests.push(Request::RemoveLink(link.index)),
                Some(tunnel) if link.alias == alias(tag, tunnel) => {
                    wanted.remove_others(&there, &mut requests);
                }
                // Another took its place, and it is gone with all that it had.
                Some(_) => {}
            }
            push(changes, requests);
        }
        wanted.rules
    }

    /// The same for the places in scope alone.
    fn clear_places(
        &self,
        (desired, observed): (&Desired, &Observed),
        scope: &Scope,
        gone: &mut BTreeSet<IpAddr>,
        changes: &mut Vec<Change>,
    ) {
        let router = &observed.router;
        let Some(link) = router.named(self.name) else {
            return;
        };
        let wanted = self.routes(desired, observed, link.index, self.in_scope(scope));
        let wanted: BTreeSet<Prefix> = wanted.iter().map(|route| route.to).collect();
        let hosts = scope.places.iter().map(|address| Prefix::host(*address));
        let there = hosts.filter(|to| !wanted.contains(to));
        let there = there.flat_map(|to| router.routes_to(to));
        let left: Vec<Route> = there
            .filter(|route| leaves_by(route, link.index))
            .copied()
            .collect();
        push(changes, left.iter().copied().map(Request::RemoveRoute).collect());
        gone.extend(left.iter().map(|route| route.to.address()));
    }

    /// Made from the namespace in which its datagrams come and go.
    fn make(
        &self,
        tunnel: &Tunnel,
        observed: &Observed,
        mtu: u32,
        made: &mut u32,
        changes: &mut Vec<Change>,
    ) -> u32 {
        if let Some(old) = observed.router.named(self.name) {
            push(changes, vec![Request::RemoveLink(old.index)]);
        }
        // The link to the host may be about to be made as well.
        let host = u32::from(observed.router.named(super::ROUTER_LINK).is_none());
        let link = TunnelLink {
            index: observed.free_number(host + *made),
            name: self.name.to_owned(),
            mac: mac(tunnel.address),
            mtu,
            address: tunnel.address,
            port: tunnel.port,
            id: tunnel.id,
        };
        *made += 1;
        let index = link.index;
        changes.push(Change::Links {
            place: Where::Side(self.side),
            requests: vec![Request::AddTunnel {
                link,
                namespace: Where::Side(Side::Router),
            }],
        });
        index
    }

    /// The longest packet that it takes.
    fn mtu(&self, desired: &Desired, observed: &Observed) -> u32 {
        let Some(outer) = desired.tables.others.tunnel() else {
            return USUAL_MTU;
        };
        match self.side {
            Side::Router => super::mesh::mtu(outer, observed) - AROUND_V4,
            Side::Host => plain_mtu(outer, observed),
        }
    }

    /// The addresses in scope that live on other nodes, each with its node.
    fn in_scope(&self, scope: &Scope) -> impl Iterator<Item = (IpAddr, IpAddr)> {
        let places = scope.places.iter().copied();
        places.filter_map(|address| Some((address, self.others.plain_node_of(address)?)))
    }
}

pub(super) fn push(changes: &mut Vec<Change>, requests: Vec<Request<Where>>) {
    if !requests.is_empty() {
        let place = Where::Side(Side::Router);
        changes.push(Change::Links { place, requests });
    }
}

/// How the link is known again: what it cannot be changed in is in here.
fn alias(tag: &Tag, tunnel: &Tunnel) -> String {
    let Tunnel { address, port, id } = tunnel;
    format!(
        "{} to other nodes, id {id}, from {address} port {port}",
        host_link(tag)
    )
}

/// The longest packet that members of a network can send to every other node; `None` without other nodes.
pub(super) fn path_mtu(others: &OtherNodes, observed: &Observed, encrypted: bool) -> Option<u32> {
    let tunnel = others.tunnel()?;
    // The mesh is probed through the tunnel inside it, which members do not use.
    let (link, unused) = match encrypted {
        true => (super::mesh::mtu(tunnel, observed), AROUND_V4),
        false => (plain_mtu(tunnel, observed), 0),
    };
    let probed = others
        .narrow
        .iter()
        .filter(|(node, _)| super::mesh::is_in_the_mesh(**node) == encrypted);
    Some(probed.map(|(_, mtu)| mtu + unused).fold(link, u32::min))
}

fn plain_mtu(tunnel: &Tunnel, observed: &Observed) -> u32 {
    let around = match tunnel.address {
        IpAddr::V4(_) => AROUND_V4,
        IpAddr::V6(_) => AROUND_V6,
    };
    underlay_mtu(tunnel, observed).saturating_sub(around).max(MIN_MTU)
}

/// The longest packet of the link that the node's address is on.
pub(super) fn underlay_mtu(tunnel: &Tunnel, observed: &Observed) -> u32 {
    let host = &observed.host;
    let own = host.addresses.iter().find(|own| own.address == tunnel.address);
    let link = own.and_then(|own| host.links.get(&own.link));
    link.map_or(USUAL_MTU, |link| link.mtu)
}

/// What tells a node from others in four bytes: its IPv4 address, or a number made of its IPv6 address that could be one.
fn number(node: IpAddr) -> [u8; 4] {
    match node {
        IpAddr::V4(v4) => v4.octets(),
        IpAddr::V6(v6) => {
            let hash = v6.octets().iter().fold(0x811c_9dc5_u32, |hash, byte| {
                (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
            });
            let [first, rest @ ..] = hash.to_be_bytes();
            let [second, third, last] = rest;
            // A next hop is no network of the kernel's own: neither 0, nor 127 and above.
            [1 + first % 126, second, third, last]
        }
    }
}

/// The address that a node has in the encrypted mesh, out of [`super::mesh::RANGE`].
pub(crate) fn in_the_mesh(node: IpAddr) -> IpAddr {
    let [first, second, third, last] = number(node);
    let [range, ..] = super::mesh::RANGE.octets();
    Ipv4Addr::new(range | first & 0x0f, second, third, last).into()
}

/// The link address of a node's end. Its last four bytes are the mark's.
fn mac(node: IpAddr) -> Mac {
    let [a, b, c, d] = number(node);
    Mac([0x02, 0x4e, a, b, c, d])
}

/// The mark of connections that came through a node, as the rules take it from the link address.
fn mark(node: IpAddr) -> u32 {
    u32::from_ne_bytes(number(node))
}

/// The next hop of routes to a node: known on the tunnel's link alone, and never asked for.
pub(crate) fn next_hop(node: IpAddr, family: Family) -> IpAddr {
    let [a, b, c, d] = number(node);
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
    /// Routes for containers' addresses, each with the node that it lives on. What a container here has is its own.
    fn routes(
        &self,
        desired: &Desired,
        observed: &Observed,
        link: u32,
        places: impl Iterator<Item = (IpAddr, IpAddr)>,
    ) -> BTreeSet<Route> {
        let endpoints = desired.endpoints.values();
        let attachments = endpoints.flat_map(|endpoint| endpoint.routed());
        let here: BTreeSet<IpAddr> = attachments.flat_map(|place| place.addresses.iter()).collect();
        let families = observed.families(Side::Router);
        let elsewhere = places.filter(|(address, _)| !here.contains(address));
        let route = |(address, node): (IpAddr, IpAddr)| {
            let family = Some(Family::of(address)).filter(|family| families.contains(family))?;
            Some(Route {
                to: Prefix::host(address),
                via: match self.others.narrow.get(&node) {
                    Some(mtu) => Via::Narrow(link, next_hop(node, family), *mtu),
                    None => Via::Gateway(link, next_hop(node, family)),
                },
                source: None,
            })
        };
        elsewhere.filter_map(route).collect()
    }

    /// What a link of this number shall have.
    fn ways(&self, desired: &Desired, observed: &Observed, link: u32) -> Ways {
        let mut ways = Ways::default();
        let others = &self.others;
        let Some(tunnel) = others.tunnel() else {
            return ways;
        };
        // Nodes speak to each other under the address that is their next hop.
        if observed.has_v6(Side::Router) {
            let address = next_hop(tunnel.address, Family::V6);
            let length = 64;
            ways.addresses.insert(LinkAddress {
                link,
                address,
                length,
            });
        }
        // Datagrams do not go from one family to the other.
        let reached = |node: &IpAddr| node.is_ipv4() == tunnel.address.is_ipv4();
        for node in others.nodes.keys().copied().filter(reached) {
            let (mac, mark) = (mac(node), mark(node));
            ways.forwardings.insert(Forwarding { link, mac, node });
            for family in observed.families(Side::Router).iter().copied() {
                let address = next_hop(node, family);
                ways.neighbours.insert(Neighbour { link, address, mac });
                ways.rules.insert(MarkRule { family, mark });
                let gateway = address;
                ways.marked.insert(MarkedRoute {
                    mark,
                    link,
                    gateway,
                    narrow: others.narrow.get(&node).copied(),
                });
            }
        }
        let places = others.nodes.iter();
        let places = places.flat_map(|(node, there)| there.iter().map(|address| (*address, *node)));
        ways.routes = self.routes(desired, observed, link, places);
        ways
    }
}

impl Ways {
    /// What a link has.
    fn of(router: &Place, link: u32) -> Self {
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

    /// Next hops before the routes that need them, and a way for answers before a rule leads to it.
    fn add_to(&self, there: &Self, rules: &BTreeSet<MarkRule>, requests: &mut Vec<Request<Where>>) {
        let addresses = self.addresses.difference(&there.addresses).copied();
        requests.extend(addresses.map(Request::AddAddress));
        let forwardings = self.forwardings.difference(&there.forwardings).copied();
        requests.extend(forwardings.map(Request::SetForwarding));
        let neighbours = self.neighbours.difference(&there.neighbours).copied();
        requests.extend(neighbours.map(Request::SetNeighbour));
        let marked = self.marked.difference(&there.marked).copied();
        requests.extend(marked.map(Request::SetMarkedRoute));
        requests.extend(self.rules.difference(rules).copied().map(Request::AddMarkRule));
        let routes = self.routes.difference(&there.routes).copied();
        requests.extend(routes.map(Request::SetRoute));
    }

    /// What is there beyond this. Of what was replaced nothing is left.
    fn remove_others(&self, there: &Self, requests: &mut Vec<Request<Where>>) {
        let new: BTreeSet<Prefix> = self.routes.iter().map(|route| route.to).collect();
        let routes = there.routes.iter().filter(|route| !new.contains(&route.to));
        requests.extend(routes.copied().map(Request::RemoveRoute));
        let new: BTreeSet<_> = self
            .marked
            .iter()
            .map(|r| (r.mark, r.gateway.is_ipv4()))
            .collect();
        let marked = there.marked.iter();
        let marked = marked.filter(|route| !new.contains(&(route.mark, route.gateway.is_ipv4())));
        requests.extend(marked.copied().map(Request::RemoveMarkedRoute));
        let new: BTreeSet<IpAddr> = self.neighbours.iter().map(|n| n.address).collect();
        let neighbours = there.neighbours.iter().filter(|n| !new.contains(&n.address));
        requests.extend(neighbours.copied().map(Request::RemoveNeighbour));
        let new: BTreeSet<_> = self.forwardings.iter().map(|entry| entry.mac).collect();
        let forwardings = there.forwardings.iter().filter(|entry| !new.contains(&entry.mac));
        requests.extend(forwardings.copied().map(Request::RemoveForwarding));
        let addresses = there.addresses.difference(&self.addresses).copied();
        requests.extend(addresses.map(Request::RemoveAddress));
    }
}

#[cfg(test)]
mod tests {
    use super::{mac, mark, next_hop, number};
    use crate::nft::Family;
    use std::net::IpAddr;

    #[test]
    fn what_follows_from_a_nodes_address() {
        let node: IpAddr = "192.0.2.3".parse().unwrap();
        assert_eq!(mac(node).to_string(), "02:4e:c0:00:02:03");
        assert_eq!(mark(node).to_ne_bytes(), [192, 0, 2, 3]);
        assert_eq!(next_hop(node, Family::V4), node);
        assert_eq!(next_hop(node, Family::V6).to_string(), "fe80::4e:c000:203");
        let numbers =
            ["2001:db8::2", "2001:db8::3", "fd00::1:0:0:3"].map(|node| number(node.parse().unwrap()));
        assert!(
            numbers.iter().all(|[first, ..]| (1..127).contains(first)),
            "{numbers:?}"
        );
        assert!(numbers[0] != numbers[1] && numbers[1] != numbers[2]);
    }
}
