//! Plans macvlan and ipvlan links, which are created in the host and placed in a container's namespace.
//!
//! They disappear with the namespace. A VLAN created as their parent is removed by a later sweep once it is
//! unused.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::endpoints::inner_name;
use super::links::LinkConfig;
use super::{Change, Scope, host_link};
use crate::address::{Mac, Prefix};
use crate::desired::{Attachment, Desired, Endpoint, EndpointId, Subinterface, Tag};
use crate::observed::{Location, NEW_LINKS, NamespaceState, Observed, Side};
use crate::rtnl::{LinkAddress, LinkState, Request, Route, SubinterfaceLink, Via, VlanLink};

/// Number of host link indexes left for other changes of the same plan.
const RESERVED_FOR_OTHERS: u32 = 16;
/// Number of host link indexes reserved for the VLANs of one plan. A container has at most 32 other links.
const RESERVED_FOR_VLANS: u32 = 64;

/// The VLANs that a plan creates, with their indexes.
#[derive(Debug, Default)]
pub(super) struct Vlans(BTreeMap<String, u32>);

/// A container's link: its index, whether it is yet to be created, and whether it has IPv6.
pub(super) struct PlannedLink {
    pub(super) index: u32,
    pub(super) is_new: bool,
    pub(super) v6: bool,
}

/// Finds a container's macvlan or ipvlan link, or plans its creation.
pub(super) fn find_or_create(
    (tag, observed): (&Tag, &Observed),
    (id, inside): (&EndpointId, &NamespaceState),
    (alias, number, mac): (&str, usize, Mac),
    subinterface: &Subinterface,
    vlans: &mut Vlans,
    changes: &mut Vec<Change>,
) -> PlannedLink {
    let name = inner_name(number);
    let mut link = SubinterfaceLink {
        index: 0,
        name: name.clone(),
        mac,
        parent_name: subinterface.parent.clone(),
        parent: None,
        kind: subinterface.kind,
    };
    let existing = inside.link_by_alias(alias).or_else(|| inside.link_by_name(&name));
    let is_match = |existing: &&LinkState| {
        existing.kind == link.kind_name() && (link.own_mac().is_none() || existing.mac == link.own_mac())
    };
    if let Some(existing) = existing.filter(is_match) {
        return PlannedLink {
            index: existing.index,
            is_new: false,
            v6: !inside.without_v6.contains(&existing.name),
        };
    }
    // Remove a link left from another network. Removing one end of a veth pair removes both.
    let pair = observed
        .router
        .link_by_alias(alias)
        .map(|link| (Location::Side(Side::Router), link));
    let ours = existing.filter(|existing| existing.alias == alias);
    let other = pair.or(ours.map(|link| (Location::Endpoint(id.clone()), link)));
    changes.extend(other.map(|(location, link)| Change::Links {
        location,
        requests: vec![Request::RemoveLink(link.index)],
    }));
    let mut requests = Vec::new();
    link.parent = parent(tag, observed, &subinterface.parent, vlans, &mut requests);
    // The index must be free in the host too, because kernels before 6.13 check it there. Adding `number`
    // gives each of a container's links a different one.
    let free = observed.host.free_index(0).max(inside.free_index(0));
    link.index = free + RESERVED_FOR_OTHERS + RESERVED_FOR_VLANS + u32::try_from(number).unwrap_or_default();
    let index = link.index;
    requests.push(Request::AddSubinterface {
        link,
        namespace: Location::Endpoint(id.clone()),
    });
    changes.push(Change::Links {
        location: Location::Side(Side::Host),
        requests,
    });
    PlannedLink {
        index,
        is_new: true,
        v6: !inside.without_v6.contains(NEW_LINKS),
    }
}

/// Returns requests that remove the subinterfaces of networks that an endpoint has left. Unlike veth links,
/// they have no router end to remove.
pub(super) fn remove_stale(
    tag: &Tag,
    endpoint: &Endpoint,
    inside: &NamespaceState,
) -> Vec<Request<Location>> {
    let start = format!("{} {}/", host_link(tag), endpoint.id);
    let has_left = |link: &&LinkState| {
        let number = link
            .alias
            .strip_prefix(&start)
            .and_then(|number| number.parse().ok());
        let is_subinterface = ["macvlan", "ipvlan"].contains(&link.kind.as_str());
        is_subinterface && number.is_some_and(|number: usize| number >= endpoint.attachments.len())
    };
    let links = inside.links.values().filter(has_left);
    links.map(|link| Request::RemoveLink(link.index)).collect()
}

/// Returns the index of the parent link. Plans a missing VLAN if its base link exists.
fn parent(
    tag: &Tag,
    observed: &Observed,
    name: &str,
    vlans: &mut Vlans,
    requests: &mut Vec<Request<Location>>,
) -> Option<u32> {
    if let Some(link) = observed.host.link_by_name(name) {
        return Some(link.index);
    }
    if let Some(made) = vlans.0.get(name) {
        return Some(*made);
    }
    let (base, id) = name.rsplit_once('.')?;
    let base = observed.host.link_by_name(base)?.index;
    let id = id.parse().ok().filter(|id| (1..4095).contains(id))?;
    let made = u32::try_from(vlans.0.len()).unwrap_or(RESERVED_FOR_VLANS);
    let index = observed.host.free_index(RESERVED_FOR_OTHERS) + made;
    vlans.0.insert(name.to_owned(), index);
    let link = VlanLink {
        index,
        name: name.to_owned(),
        parent: base,
        id,
    };
    let alias = vlan_alias(tag);
    let v6 = false;
    requests.extend([
        Request::AddVlan(link),
        Request::Mark {
            link: index,
            alias,
            v6,
        },
        Request::Up(index),
    ]);
    Some(index)
}

fn vlan_alias(tag: &Tag) -> String {
    format!("{} vlan", host_link(tag))
}

/// Adds the addresses of a container's link, and the default route if this link gets it.
pub(super) fn add_container_config(
    attachment: &Attachment,
    subinterface: &Subinterface,
    link: u32,
    is_default: impl Fn(IpAddr) -> bool,
    v6: bool,
    wanted: &mut LinkConfig,
) {
    for address in attachment
        .addresses
        .iter()
        .filter(|address| v6 || address.is_ipv4())
    {
        let subnet = subinterface
            .subnets
            .iter()
            .find(|subnet| subnet.contains(address));
        let length = subnet.copied().unwrap_or(Prefix::host(address)).length();
        wanted.addresses.insert(LinkAddress {
            link,
            address,
            length,
        });
        let same_family = |gateway: &IpAddr| gateway.is_ipv4() == address.is_ipv4();
        let Some(gateway) = subinterface.gateways.iter().find(same_family) else {
            continue;
        };
        if !is_default(address) {
            continue;
        }
        wanted.routes.insert(Route {
            to: Prefix::containing(gateway, 0),
            via: if subinterface.is_routed() {
                Via::Link(link)
            } else {
                Via::Gateway(link, gateway)
            },
            source: None,
        });
    }
}

/// Removes VLANs that Shoal created and that no container uses.
pub(super) fn clear(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    changes: &mut Vec<Change>,
) {
    if !scope.sweep {
        return;
    }
    let is_used = |name: &str| {
        let attachments = desired
            .endpoints
            .values()
            .flat_map(|endpoint| &endpoint.attachments);
        let mut subinterfaces = attachments.filter_map(|attachment| attachment.wire.as_ref());
        subinterfaces.any(|subinterface| subinterface.parent == name)
    };
    let alias = vlan_alias(tag);
    let links = observed.host.links.values();
    let unused = links.filter(|link| link.alias == alias && !is_used(&link.name));
    let requests: Vec<_> = unused.map(|link| Request::RemoveLink(link.index)).collect();
    if !requests.is_empty() {
        changes.push(Change::Links {
            location: Location::Side(Side::Host),
            requests,
        });
    }
}
