//! Plans the link between host and router: one veth pair, an address on each end, and routes for the subnets
//! in use.
//!
//! Both ends have permanent neighbour entries, so the link needs no ARP or NDP.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Change, ROUTER_LINK, Scope, host_link, overlap};
use crate::address::{Mac, Prefix};
use crate::desired::{Desired, GATEWAY_V4, GATEWAY_V6, NodeNet, Tables, Tag};
use crate::nft::Family;
use crate::observed::{Location, NamespaceState, Observed, Side};
use crate::rtnl::{LinkAddress, Neighbour, Request, Route, VethEnd, Via};

/// The MAC address of all router links, locally administered. They can share it because they are
/// point-to-point.
pub(super) const ROUTER_MAC: Mac = Mac([0x02, 0x53, 0x68, 0x6f, 0x61, 0x6c]);
const HOST_MAC: Mac = Mac([0x02, 0x53, 0x68, 0x6f, 0x61, 0x68]);

/// The Ethernet MTU.
const DEFAULT_MTU: u32 = 1500;

/// The desired addresses, neighbours and routes of some links in one namespace.
#[derive(Debug, Default)]
pub(super) struct LinkConfig {
    pub(super) addresses: BTreeSet<LinkAddress>,
    pub(super) neighbours: BTreeSet<Neighbour>,
    pub(super) routes: BTreeSet<Route>,
}

pub(super) fn plan(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    changes: &mut Vec<Change>,
) {
    // Check for overlapping routes in every plan, so that a new address has its route before traffic is sent
    // to it.
    let has_overlap = overlap::routes(tag, desired, observed).next().is_some();
    if !scope.has_all_rules() && !has_overlap {
        return plan_backend_routes(tag, desired, observed, scope, changes);
    }
    let routed = overlap::destinations(tag, desired, observed);
    let pair = HostVethPair::find(tag, desired, observed, changes);
    let node = &desired.tables.node;
    let mut host = RequestBuilder::new(&observed.host, pair.host);
    host.bring_up(
        pair.host,
        &host_link(tag),
        observed.has_v6(Side::Host),
        pair.is_new,
    );
    let mtu = mtu(desired, observed);
    if !pair.is_new {
        host.set_mtu(pair.host, mtu);
    }
    host.reconcile(&host_config(
        node,
        &routed,
        pair.host,
        observed.has_v6(Side::Host),
    ));
    let mut router = RequestBuilder::new(&observed.router, pair.router);
    router.with_link(NO_LINK);
    router.bring_up(LOOPBACK, "", false, false);
    router.bring_up(
        pair.router,
        &host_link(tag),
        observed.has_v6(Side::Router),
        pair.is_new,
    );
    if !pair.is_new {
        router.set_mtu(pair.router, mtu);
    }
    router.reconcile(&router_config(
        &desired.tables,
        pair.router,
        observed.has_v6(Side::Router),
    ));
    for (side, mut requests) in [(Side::Router, router.list), (Side::Host, host.list)] {
        // Remove routes only after their narrower or wider replacements exist.
        requests.sort_by_key(|request| matches!(request, Request::RemoveRoute(_)));
        if !requests.is_empty() {
            let location = Location::Side(side);
            changes.push(Change::Links { location, requests });
        }
    }
}

/// Adds and removes the host's routes to the backends in `scope`.
fn plan_backend_routes(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    changes: &mut Vec<Change>,
) {
    // A missing link is recreated by the next full reconciliation.
    let Some(link) = observed.host.link_by_name(&host_link(tag)) else {
        return;
    };
    let addresses = scope.host_targets.iter().map(|(_, target)| target.ip());
    let addresses: BTreeSet<IpAddr> = addresses
        .filter(|address| address.is_ipv4() || observed.has_v6(Side::Host))
        .collect();
    let mut requests = Vec::new();
    for address in addresses {
        let route = host_route(&desired.tables.node, link.index, Prefix::host(address));
        let exists = observed.host.routes.contains(&route);
        match overlap::routes_backend(desired, observed, address) {
            Some(true) if !exists => requests.push(Request::SetRoute(route)),
            Some(false) if exists => requests.push(Request::RemoveRoute(route)),
            Some(_) | None => {}
        }
    }
    if !requests.is_empty() {
        let location = Location::Side(Side::Host);
        changes.push(Change::Links { location, requests });
    }
}

/// The index of `lo` in every namespace.
pub(super) const LOOPBACK: u32 = 1;

/// Returns the MTU for container links.
pub(super) fn mtu(desired: &Desired, observed: &Observed) -> u32 {
    let host = &observed.host;
    let default_routes = host.foreign_routes.iter().filter(|route| route.to.length() == 0);
    let route_mtu = |route: &Route| Some(host.links.get(&route.via.link()?)?.mtu);
    let found = default_routes.filter_map(route_mtu).min();
    // IPv6 needs at least 1,280. The loopback device's 65,536 is too large for Ethernet.
    let found = found.unwrap_or(DEFAULT_MTU).clamp(1280, 65_000);
    desired.tables.node.mtu.unwrap_or(found)
}

/// The indexes of both ends of the pair, which either exists or is planned.
struct HostVethPair {
    host: u32,
    router: u32,
    is_new: bool,
}

impl HostVethPair {
    fn find(tag: &Tag, desired: &Desired, observed: &Observed, changes: &mut Vec<Change>) -> Self {
        let name = host_link(tag);
        let ends = (
            observed.host.link_by_name(&name),
            observed.router.link_by_name(ROUTER_LINK),
        );
        if let (Some(host), Some(router)) = ends {
            return Self {
                host: host.index,
                router: router.index,
                is_new: false,
            };
        }
        // If only one end is found, the other was moved or renamed. Recreate the pair.
        let halves = [(Side::Host, ends.0), (Side::Router, ends.1)];
        for (side, end) in halves.into_iter().filter_map(|(side, end)| Some((side, end?))) {
            changes.push(Change::Links {
                location: Location::Side(side),
                requests: vec![Request::RemoveLink(end.index)],
            });
        }
        let pair = Self {
            host: observed.host.free_index(0),
            router: observed.router.free_index(0),
            is_new: true,
        };
        let end = |index, name: &str, mac| VethEnd {
            index,
            name: name.to_owned(),
            mac,
        };
        changes.push(Change::Links {
            location: Location::Side(Side::Router),
            requests: vec![Request::AddVeth {
                here: end(pair.router, ROUTER_LINK, ROUTER_MAC),
                there: end(pair.host, &name, HOST_MAC),
                namespace: Location::Side(Side::Host),
                mtu: mtu(desired, observed),
            }],
        });
        pair
    }
}

fn host_config(node: &NodeNet, routed: &BTreeSet<Prefix>, link: u32, v6: bool) -> LinkConfig {
    let mut wanted = LinkConfig::default();
    let is_enabled = |address: &IpAddr| v6 || address.is_ipv4();
    for address in node.host.iter().filter(is_enabled) {
        wanted.addresses.insert(host_address(link, address));
    }
    for gateway in [IpAddr::V4(GATEWAY_V4), IpAddr::V6(GATEWAY_V6)]
        .into_iter()
        .filter(is_enabled)
    {
        let family = Family::of(gateway);
        let mac = ROUTER_MAC;
        wanted.neighbours.insert(Neighbour {
            link,
            address: gateway,
            mac,
        });
        let destinations = node.router.iter().map(Prefix::host).chain(routed.iter().copied());
        for to in destinations.filter(|to| Family::of(to.address()) == family) {
            wanted.routes.insert(host_route(node, link, to));
        }
    }
    wanted
}

/// Returns the host's route through the router to a destination.
fn host_route(node: &NodeNet, link: u32, to: Prefix) -> Route {
    let family = Family::of(to.address());
    let gateway = match family {
        Family::V4 => IpAddr::V4(GATEWAY_V4),
        Family::V6 => IpAddr::V6(GATEWAY_V6),
    };
    let via = if to == Prefix::host(to.address()) {
        Via::Gateway(link, gateway)
    } else {
        Via::Fallback(link, gateway)
    };
    let source = node.host.iter().find(|address| Family::of(*address) == family);
    Route { to, via, source }
}

fn router_config(tables: &Tables, link: u32, v6: bool) -> LinkConfig {
    let node = &tables.node;
    let mut wanted = LinkConfig::default();
    let is_enabled = |address: &IpAddr| v6 || address.is_ipv4();
    for address in node.router.iter().filter(is_enabled) {
        wanted.addresses.insert(host_address(link, address));
    }
    let gateways = [IpAddr::V4(GATEWAY_V4), IpAddr::V6(GATEWAY_V6)];
    for address in gateways.into_iter().filter(is_enabled) {
        let mac = HOST_MAC;
        wanted.neighbours.insert(Neighbour { link, address, mac });
        let hosts = node
            .host
            .iter()
            .filter(|host| host.is_ipv4() == address.is_ipv4())
            .map(Prefix::host);
        for to in hosts.chain([Prefix::containing(address, 0)]) {
            let via = Via::Gateway(link, address);
            wanted.routes.insert(Route {
                to,
                via,
                source: None,
            });
        }
    }
    // Add unreachable routes, so that the default route does not send unused subnet addresses back to the
    // host, or traffic for the mesh out unencrypted.
    let mesh = Prefix::containing(super::mesh::RANGE.into(), super::mesh::RANGE_LENGTH);
    let subnets = tables.subnets().filter(|subnet| is_enabled(&subnet.address()));
    for to in subnets.chain([mesh]) {
        wanted.routes.insert(Route {
            to,
            via: Via::Unreachable,
            source: None,
        });
    }
    wanted
}

/// Returns a /32 or /128 address for a link.
pub(super) fn host_address(link: u32, address: IpAddr) -> LinkAddress {
    let length = Prefix::host(address).length();
    LinkAddress {
        link,
        address,
        length,
    }
}

/// Builds the rtnetlink requests for one namespace from its observed state.
pub(super) struct RequestBuilder<'a> {
    current: &'a NamespaceState,
    /// Unwanted entries are removed only from these links.
    links: BTreeSet<u32>,
    /// Whether to keep unwanted addresses and neighbours, which a container may have added itself.
    lenient: bool,
    pub(super) list: Vec<Request<Location>>,
}

impl<'a> RequestBuilder<'a> {
    pub(super) fn new(current: &'a NamespaceState, link: u32) -> Self {
        Self {
            current,
            links: BTreeSet::from([link]),
            lenient: false,
            list: Vec::new(),
        }
    }

    pub(super) fn lenient(mut self) -> Self {
        self.lenient = true;
        self
    }

    pub(super) fn with_link(&mut self, link: u32) {
        self.links.insert(link);
    }

    /// Adds the `clsact` qdisc to a new link, which the eBPF fast path attaches to.
    pub(super) fn hook(&mut self, link: u32) {
        self.list.push(Request::AddClsact(link));
    }

    /// Sets the MTU of an existing link. Returns whether that changes it.
    pub(super) fn set_mtu(&mut self, link: u32, mtu: u32) -> bool {
        let differs = self
            .current
            .links
            .get(&link)
            .is_some_and(|current| current.mtu != mtu);
        if differs {
            self.list.push(Request::Mtu { link, mtu });
        }
        differs
    }

    /// Sets a link's alias and brings it up. The loopback device gets no alias.
    pub(super) fn bring_up(&mut self, link: u32, alias: &str, v6: bool, is_new: bool) {
        let current = if is_new {
            None
        } else {
            self.current.links.get(&link)
        };
        if link != LOOPBACK && current.is_none_or(|current| current.alias != alias) {
            let alias = alias.to_owned();
            self.list.push(Request::Mark { link, alias, v6 });
        }
        if current.is_none_or(|current| !current.up) {
            self.list.push(Request::Up(link));
        }
    }

    /// Adds the requests that establish `wanted`. Neighbours come before addresses and addresses before
    /// routes, because each depends on the previous.
    pub(super) fn reconcile(&mut self, wanted: &LinkConfig) {
        let current = self.current;
        let ours = |link: &u32| self.links.contains(link);
        let is_managed = |route: &&Route| ours(&route.via.link().unwrap_or(NO_LINK));
        let mut list = Vec::new();
        let old_routes = current
            .routes
            .iter()
            .filter(is_managed)
            .filter(|r| !wanted.routes.contains(r));
        list.extend(
            old_routes
                .filter(|r| !wanted.routes.iter().any(|new| new.to == r.to))
                .copied()
                .map(Request::RemoveRoute),
        );
        let strict = |link: &u32| !self.lenient && ours(link);
        let old_addresses = current
            .addresses
            .iter()
            .filter(|a| strict(&a.link) && !wanted.addresses.contains(a));
        list.extend(old_addresses.copied().map(Request::RemoveAddress));
        let old_neighbours = current.neighbours.iter().filter(|n| strict(&n.link));
        let replaced = |n: &&Neighbour| {
            wanted
                .neighbours
                .iter()
                .any(|new| (new.link, new.address) == (n.link, n.address))
        };
        list.extend(
            old_neighbours
                .filter(|n| !replaced(n))
                .copied()
                .map(Request::RemoveNeighbour),
        );
        list.extend(
            wanted
                .neighbours
                .difference(&current.neighbours)
                .copied()
                .map(Request::SetNeighbour),
        );
        list.extend(
            wanted
                .addresses
                .difference(&current.addresses)
                .copied()
                .map(Request::AddAddress),
        );
        list.extend(
            wanted
                .routes
                .difference(&current.routes)
                .copied()
                .map(Request::SetRoute),
        );
        self.list.extend(list);
    }
}

/// The pseudo index for routes without a link.
pub(super) const NO_LINK: u32 = 0;
