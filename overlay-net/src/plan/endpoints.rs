//! Plans endpoint links: one veth pair per attachment, with host addresses and static routes and neighbour
//! entries.
//!
//! A link normally disappears with its namespace. Leftover links are removed by a delayed sweep.

use std::net::IpAddr;

use super::links::{LOOPBACK, LinkConfig, ROUTER_MAC, RequestBuilder, host_address, mtu};
use super::subinterfaces::{self, Vlans};
use super::tunnel::{MIN_MTU, path_mtu};
use super::{Change, ROUTER_LINK, Scope, host_link};
use crate::address::{Addresses, Mac, Prefix};
use crate::desired::{Attachment, Desired, Endpoint, EndpointId, GATEWAY_V4, GATEWAY_V6, Tag};
use crate::nft::Family;
use crate::observed::{Location, NEW_LINKS, NamespaceState, Observed, Side};
use crate::rtnl::{LinkState, Neighbour, Request, Route, VethEnd, Via};

pub(super) fn plan(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    tunnel: u32,
    changes: &mut Vec<Change>,
) {
    // Link indexes reserved by earlier changes of this plan: the tunnels and the link to the host.
    let mut taken = tunnel + u32::from(observed.router.link_by_name(ROUTER_LINK).is_none());
    let mut vlans = Vlans::default();
    let endpoints = desired.endpoints.iter().filter(|(id, _)| scope.has_endpoint(id));
    for (id, endpoint) in endpoints {
        if let Some(inside) = observed.endpoints.get(id) {
            plan_endpoint(
                &EndpointContext {
                    tag,
                    desired,
                    observed,
                    inside,
                },
                endpoint,
                (&mut taken, &mut vlans),
                changes,
            );
        }
    }
}

struct EndpointContext<'a> {
    tag: &'a Tag,
    desired: &'a Desired,
    observed: &'a Observed,
    inside: &'a NamespaceState,
}

impl EndpointContext<'_> {
    /// Returns the MTU of an attachment's link: its network's, or else the node's.
    fn link_mtu(&self, attachment: &Attachment) -> u32 {
        let network = self.desired.tables.networks.get(&attachment.network);
        let chosen = network.and_then(|network| network.mtu);
        chosen.unwrap_or_else(|| mtu(self.desired, self.observed))
    }
}

fn plan_endpoint(
    context: &EndpointContext<'_>,
    endpoint: &Endpoint,
    (taken, vlans): (&mut u32, &mut Vlans),
    changes: &mut Vec<Change>,
) {
    let EndpointContext { observed, inside, .. } = *context;
    let mut inner_requests = RequestBuilder::new(inside, LOOPBACK).lenient();
    inner_requests
        .list
        .extend(subinterfaces::remove_stale(context.tag, endpoint, inside));
    inner_requests.bring_up(LOOPBACK, "", false, false);
    let mut all_inside = LinkConfig::default();
    let mut new_inside = 0;
    for (number, attachment) in endpoint.attachments.iter().enumerate() {
        let alias = alias(context.tag, &endpoint.id, number);
        let mac = container_mac(attachment);
        if let Some(wire) = &attachment.wire {
            let namespace = (&endpoint.id, inside);
            let link = (alias.as_str(), number, mac);
            let subinterface =
                subinterfaces::find_or_create((context.tag, observed), namespace, link, wire, vlans, changes);
            inner_requests.with_link(subinterface.index);
            inner_requests.bring_up(subinterface.index, &alias, subinterface.v6, subinterface.is_new);
            let is_default = |address| default_attachment(endpoint, Family::of(address)) == Some(number);
            subinterfaces::add_container_config(
                attachment,
                wire,
                subinterface.index,
                is_default,
                subinterface.v6,
                &mut all_inside,
            );
            continue;
        }
        let mtu = context.link_mtu(attachment);
        // The kernel disables IPv6 on a link with a smaller MTU.
        let v6 = observed.has_v6(Side::Router) && mtu >= MIN_MTU;
        let mut pair = VethPair::find(&alias, (number, mac), observed, (&endpoint.id, inside), changes);
        if pair.is_new {
            pair.router += *taken;
            pair.inside += new_inside;
            *taken += 1;
            new_inside += 1;
            changes.push(pair.create(&alias, number, &endpoint.id, attachment, mtu));
        }
        let mut router_requests = RequestBuilder::new(&observed.router, pair.router);
        if pair.is_new {
            router_requests.hook(pair.router);
        } else if router_requests.set_mtu(pair.router, mtu) {
            // Set the container's end only when the router's end changes too, because a privileged container
            // may set its own MTU.
            inner_requests.set_mtu(pair.inside, mtu);
        }
        router_requests.bring_up(pair.router, &alias, v6, pair.is_new);
        router_requests.reconcile(&router_config(attachment, pair.router, v6 && pair.v6));
        if !router_requests.list.is_empty() {
            changes.push(Change::Links {
                location: Location::Side(Side::Router),
                requests: router_requests.list,
            });
        }
        inner_requests.with_link(pair.inside);
        inner_requests.bring_up(pair.inside, &alias, v6, pair.is_new);
        add_container_config(
            context,
            (endpoint, number),
            pair.inside,
            v6 && pair.v6,
            &mut all_inside,
        );
    }
    inner_requests.reconcile(&all_inside);
    if !inner_requests.list.is_empty() {
        changes.push(Change::Links {
            location: Location::Endpoint(endpoint.id.clone()),
            requests: inner_requests.list,
        });
    }
}

/// Removes leftover links, and the routes and neighbour entries of detached endpoints.
pub(super) fn clear(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    changes: &mut Vec<Change>,
) {
    let start = format!("{} ", host_link(tag));
    let mut requests = Vec::new();
    for link in observed.router.links.values() {
        let Some(alias_suffix) = link.alias.strip_prefix(&start) else {
            continue;
        };
        // Aliases without a slash belong to tunnels.
        let Some((id, number)) = alias_suffix.split_once('/') else {
            continue;
        };
        let wanted = desired.endpoints.get(id).is_some_and(|endpoint| {
            number
                .parse::<usize>()
                .is_ok_and(|number| number < endpoint.attachments.len())
        });
        if wanted || !(scope.whole || scope.endpoints.contains(id)) {
            continue;
        }
        // Remove the link during a sweep, or if the endpoint still exists. Otherwise it is about to disappear
        // with its namespace.
        if scope.sweep || desired.endpoints.contains_key(id) {
            requests.push(Request::RemoveLink(link.index));
            continue;
        }
        let router = &observed.router;
        let routes = router
            .routes
            .iter()
            .filter(|route| route.via == Via::Link(link.index));
        requests.extend(routes.copied().map(Request::RemoveRoute));
        let neighbours = router
            .neighbours
            .iter()
            .filter(|neighbour| neighbour.link == link.index);
        requests.extend(neighbours.copied().map(Request::RemoveNeighbour));
    }
    if !requests.is_empty() {
        changes.push(Change::Links {
            location: Location::Side(Side::Router),
            requests,
        });
    }
}

/// Returns the alias of an endpoint's link, which is set on both ends.
pub(crate) fn alias(tag: &Tag, id: &EndpointId, number: usize) -> String {
    format!("{} {id}/{number}", host_link(tag))
}

/// Returns the endpoint id in a link's alias.
pub(crate) fn endpoint_of<'a>(tag: &Tag, alias: &'a str) -> Option<&'a str> {
    let alias_suffix = alias.strip_prefix(&host_link(tag))?.strip_prefix(' ')?;
    alias_suffix.split_once('/').map(|(id, _)| id)
}

/// Returns the name of the link's router end. It is a hash, because names are limited to 15 characters.
fn router_name(alias: &str) -> String {
    let hash = alias.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("v{:014x}", hash >> 8)
}

/// Returns the configured MAC address, or derives one from the IP address as Docker does. A reused IP address
/// then never conflicts with a stale neighbour cache.
fn container_mac(attachment: &Attachment) -> Mac {
    if let Some(chosen) = attachment.mac {
        return chosen;
    }
    match (attachment.addresses.v4, attachment.addresses.v6) {
        (Some(v4), _) => {
            let [a, b, c, d] = v4.octets();
            Mac([0x02, 0x53, a, b, c, d])
        }
        (None, Some(v6)) => {
            let [.., a, b, c, d] = v6.octets();
            Mac([0x02, 0x54, a, b, c, d])
        }
        (None, None) => Mac([0x02, 0x55, 0, 0, 0, 0]),
    }
}

struct VethPair {
    router: u32,
    inside: u32,
    is_new: bool,
    /// Whether IPv6 is enabled on the container's end. If not, the kernel rejects IPv6 addresses.
    v6: bool,
}

impl VethPair {
    fn find(
        alias: &str,
        (number, mac): (usize, Mac),
        observed: &Observed,
        (id, inside): (&EndpointId, &NamespaceState),
        changes: &mut Vec<Change>,
    ) -> Self {
        let router = &observed.router;
        let outer = router
            .link_by_alias(alias)
            .or_else(|| router.link_by_name(&router_name(alias)));
        let inner = inside
            .link_by_alias(alias)
            .or_else(|| inside.link_by_name(&inner_name(number)));
        // A link created for another network has the wrong MAC address.
        let matches_mac = |inner: &&LinkState| inner.mac.is_none_or(|actual| actual == mac);
        if let (Some(outer), Some(inner)) = (outer, inner.filter(matches_mac)) {
            return Self {
                router: outer.index,
                inside: inner.index,
                is_new: false,
                v6: !inside.without_v6.contains(&inner.name),
            };
        }
        let other = match (outer, inner) {
            (Some(outer), _) => Some((Location::Side(Side::Router), outer)),
            // A macvlan or ipvlan link of a network that the endpoint has left.
            (None, Some(inner)) if inner.kind != "veth" && inner.alias == alias => {
                Some((Location::Endpoint(id.clone()), inner))
            }
            (None, _) => None,
        };
        changes.extend(other.map(|(location, link)| Change::Links {
            location,
            requests: vec![Request::RemoveLink(link.index)],
        }));
        Self {
            router: observed.free_router_index(0),
            inside: inside.free_index(0),
            is_new: true,
            v6: !inside.without_v6.contains(NEW_LINKS),
        }
    }

    fn create(
        &self,
        alias: &str,
        number: usize,
        id: &EndpointId,
        attachment: &Attachment,
        mtu: u32,
    ) -> Change {
        let here = VethEnd {
            index: self.router,
            name: router_name(alias),
            mac: ROUTER_MAC,
        };
        let there = VethEnd {
            index: self.inside,
            name: inner_name(number),
            mac: container_mac(attachment),
        };
        Change::Links {
            location: Location::Side(Side::Router),
            requests: vec![Request::AddVeth {
                here,
                there,
                namespace: Location::Endpoint(id.clone()),
                mtu,
            }],
        }
    }
}

pub(super) fn inner_name(number: usize) -> String {
    format!("eth{number}")
}

fn router_config(attachment: &Attachment, link: u32, v6: bool) -> LinkConfig {
    let mut wanted = LinkConfig::default();
    let mac = container_mac(attachment);
    for address in attachment
        .addresses
        .iter()
        .filter(|address| v6 || address.is_ipv4())
    {
        wanted.neighbours.insert(Neighbour { link, address, mac });
        wanted.routes.insert(Route {
            to: Prefix::host(address),
            via: Via::Link(link),
            source: None,
        });
    }
    wanted
}

/// Returns the attachment that gets a family's default route: the first with an address and a gateway in that
/// family.
fn default_attachment(endpoint: &Endpoint, family: Family) -> Option<usize> {
    let mut links = endpoint.attachments.iter();
    links.position(|link| {
        let has = |addresses: &Addresses| addresses.iter().any(|address| Family::of(address) == family);
        let is_default = link.wire.as_ref().is_none_or(|wire| has(&wire.gateways));
        is_default && has(&link.addresses)
    })
}

/// Adds the addresses, neighbours and routes for the container's end of a link.
///
/// Routes to the network's subnets get the path MTU between nodes, so the container fragments large datagrams
/// itself instead of losing some to path MTU discovery. The link itself keeps its own MTU, for external
/// traffic.
fn add_container_config(
    context: &EndpointContext<'_>,
    (endpoint, number): (&Endpoint, usize),
    link: u32,
    v6: bool,
    wanted: &mut LinkConfig,
) {
    let EndpointContext {
        desired, observed, ..
    } = *context;
    let Some(attachment) = endpoint.attachments.get(number) else {
        return;
    };
    let network = desired.tables.networks.get(&attachment.network);
    let path_mtu = network
        .filter(|network| network.icc && !network.local)
        .and_then(|network| path_mtu(&desired.tables.others, observed, network.encrypted))
        .filter(|path| *path < context.link_mtu(attachment));
    for address in attachment
        .addresses
        .iter()
        .filter(|address| v6 || address.is_ipv4())
    {
        let family = Family::of(address);
        let gateway: IpAddr = match family {
            Family::V4 => GATEWAY_V4.into(),
            Family::V6 => GATEWAY_V6.into(),
        };
        wanted.addresses.insert(host_address(link, address));
        let mac = ROUTER_MAC;
        wanted.neighbours.insert(Neighbour {
            link,
            address: gateway,
            mac,
        });
        let via = Via::Gateway(link, gateway);
        if default_attachment(endpoint, family) == Some(number) {
            let to = Prefix::containing(gateway, 0);
            wanted.routes.insert(Route {
                to,
                via,
                source: None,
            });
            if path_mtu.is_none() {
                continue;
            }
        }
        let via = path_mtu.map_or(via, |mtu| match family {
            Family::V4 => Via::GatewayWithMtu(link, gateway, mtu),
            Family::V6 => Via::GatewayWithMtu(link, gateway, mtu.max(MIN_MTU)),
        });
        let subnets = network.into_iter().flat_map(|network| &network.subnets);
        for to in subnets.filter(|subnet| Family::of(subnet.address()) == family) {
            wanted.routes.insert(Route {
                to: *to,
                via,
                source: Some(address),
            });
        }
    }
}
