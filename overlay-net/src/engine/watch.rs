//! Watches netlink notifications about links, addresses, routes, neighbours, sysctls and nftables, and
//! selects the state to read again.
//!
//! There are two pairs of listeners (rtnetlink and nftables): one in the host and one in the router. The
//! router's pair also receives events from all endpoint namespaces, because their veth links give them ids in
//! the router. Changes made by this process are ignored, and so are notifications that cannot contradict the
//! cached state, such as those of ARP.

use std::collections::BTreeSet;
use std::os::fd::{AsFd as _, BorrowedFd};

use super::kernel::{ChangeError, Kernel, Sockets};
use super::observe::Selection;
use crate::address::Prefix;
use crate::desired::{Desired, EndpointId, Tag};
use crate::netlink::{Listener, NetlinkError, Notification, Protocol, attributes, u16_ne, u32_ne};
use crate::nft::Word;
use crate::observed::{NamespaceState, Observed, Side};
use crate::plan;
use crate::rtnl::{RTPROT_SHOAL, read_route};

/// `RTNLGRP_*` for links, neighbours, addresses, routes, rules and netconf, in both families.
const LINK_GROUPS: [u32; 10] = [1, 3, 5, 7, 8, 9, 11, 19, 24, 25];
/// `NFNLGRP_NFTABLES`.
const TABLE_GROUPS: [u32; 1] = [7];

const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_DELADDR: u16 = 21;
const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
const RTM_NEWNEIGH: u16 = 28;
const RTM_DELNEIGH: u16 = 29;
const RTM_DELRULE: u16 = 33;
const RTM_NEWNETCONF: u16 = 80;
const IFF_UP: u32 = 1;
const IFLA_MTU: u16 = 4;
const NUD_PERMANENT: u16 = 0x80;
const NDA_DST: u16 = 1;
const AF_BRIDGE: u8 = 7;
const RTPROT_KERNEL: u8 = 2;
const NETCONFA_IFINDEX: u16 = 1;

/// The part of the router's cached state that a notification may contradict.
#[derive(Debug, PartialEq, Eq)]
enum Outdated {
    /// The link with this index, or one of its entries.
    Link(u32),
    /// Anything.
    Namespace,
}

/// The listeners in the host and router namespaces.
#[derive(Debug)]
pub(super) struct Watch {
    host: Listeners,
    router: Listeners,
    /// The netlink port ids of the engine's sockets in the host and router namespaces, used to ignore its own
    /// changes. No other socket there can have them.
    own: BTreeSet<u32>,
    /// The port id of the engine's sockets in endpoint namespaces.
    endpoint_port_id: u32,
}

#[derive(Debug)]
struct Listeners {
    links: Listener,
    tables: Listener,
}

impl Listeners {
    fn open(sockets: &Sockets) -> Result<Self, ChangeError> {
        let open = || -> Result<Self, NetlinkError> {
            Ok(Self {
                links: Listener::open(Protocol::Route, &LINK_GROUPS)?,
                tables: Listener::open(Protocol::Netfilter, &TABLE_GROUPS)?,
            })
        };
        sockets
            .namespace
            .enter(open)?
            .map_err(|source| ChangeError::Netlink {
                change: "subscribe to kernel notifications",
                source,
            })
    }
}

impl Watch {
    pub(super) fn open(kernel: &Kernel) -> Result<Self, ChangeError> {
        let Kernel {
            host,
            router,
            endpoint_port_id,
            ..
        } = kernel;
        let own = [host.port_ids()?, router.port_ids()?];
        Ok(Self {
            host: Listeners::open(host)?,
            router: Listeners::open(router)?,
            own: own.into_iter().flatten().collect(),
            endpoint_port_id: *endpoint_port_id,
        })
    }

    /// Returns the descriptors to poll.
    pub(super) fn descriptors(&self) -> [BorrowedFd<'_>; 4] {
        [
            self.host.links.as_fd(),
            self.host.tables.as_fd(),
            self.router.links.as_fd(),
            self.router.tables.as_fd(),
        ]
    }

    /// Reads all pending notifications and adds the affected state to `selection`.
    pub(super) fn drain(
        &mut self,
        tag: &Tag,
        desired: &Desired,
        observed: &Observed,
        selection: &mut Selection,
    ) -> Result<(), NetlinkError> {
        let Self {
            host,
            router,
            own,
            endpoint_port_id,
        } = self;
        let ours = plan::table(tag, crate::nft::Family::V4).name;
        let is_external = |notification: &Notification<'_>| !own.contains(&notification.port_id);
        let complete = [
            host.links.drain(|notification| {
                if notification.namespace.is_none()
                    && is_external(&notification)
                    && (is_relevant(&notification, &observed.host)
                        || changes_mtu(&notification, &observed.host))
                {
                    selection.links.insert(Side::Host);
                    selection.urgent |= is_overlapping_route(&notification, &desired.tables.node.pools);
                }
            })?,
            host.tables.drain(|notification| {
                if notification.namespace.is_none()
                    && is_external(&notification)
                    && (concerns_table(&notification, &ours) || concerns_rules(&notification))
                {
                    selection.tables.insert(Side::Host);
                }
            })?,
            router.links.drain(|notification| match notification.namespace {
                None if is_external(&notification) => {
                    match outdated_in_router(&notification, &observed.router) {
                        Some(Outdated::Link(index)) => drop(selection.router_links.insert(index)),
                        Some(Outdated::Namespace) => drop(selection.links.insert(Side::Router)),
                        None => {}
                    }
                }
                Some(nsid) if notification.port_id != *endpoint_port_id => {
                    let id = endpoint_by_nsid(tag, observed, nsid);
                    let is_outdated = |id: &EndpointId| {
                        observed
                            .endpoints
                            .get(id)
                            .is_some_and(|state| is_relevant(&notification, state))
                    };
                    selection.endpoints.extend(id.filter(is_outdated));
                }
                _ => {}
            })?,
            router.tables.drain(|notification| {
                if notification.namespace.is_none()
                    && is_external(&notification)
                    && concerns_table(&notification, &ours)
                {
                    selection.tables.insert(Side::Router);
                }
            })?,
        ];
        selection.all |= complete.contains(&false);
        Ok(())
    }
}

/// Returns the endpoint whose namespace has this id in the router.
fn endpoint_by_nsid(tag: &Tag, observed: &Observed, nsid: u32) -> Option<EndpointId> {
    // The kernel reuses ids, so the link of an exited container may have the same one.
    let links = observed.router.links.values();
    let mut ids = links
        .filter(|link| link.peer_nsid == Some(nsid))
        .filter_map(|link| plan::endpoint_of(tag, &link.alias)?.parse::<EndpointId>().ok());
    ids.rfind(|id| observed.endpoints.contains_key(id))
}

/// Returns whether the notification may report a deleted or changed object of this namespace.
fn is_relevant(notification: &Notification<'_>, state: &NamespaceState) -> bool {
    match notification.kind {
        RTM_DELLINK | RTM_DELADDR | RTM_DELROUTE | RTM_DELRULE | RTM_NEWNETCONF | RTM_NEWROUTE => true,
        RTM_NEWLINK => number_at(notification, 8).is_none_or(|flags| flags & IFF_UP == 0),
        RTM_NEWNEIGH | RTM_DELNEIGH => removes_permanent_entry(notification, state).unwrap_or(true),
        _ => false,
    }
}

/// Classifies a notification from the router. Unlike in other namespaces, the plan does not depend on objects
/// that the kernel adds there by itself.
fn outdated_in_router(notification: &Notification<'_>, state: &NamespaceState) -> Option<Outdated> {
    if !is_relevant(notification, state) {
        return None;
    }
    let cached = number_at(notification, 4).filter(|index| state.links.contains_key(index));
    let protocol = notification.body.get(5).copied();
    match notification.kind {
        RTM_NEWLINK if cached.is_none() => Some(Outdated::Namespace),
        RTM_NEWLINK => {
            // A link is down while the engine creates it. Its creation marks all flags as changed.
            let changed = number_at(notification, 12)?;
            if changed & IFF_UP != 0 && changed != u32::MAX {
                cached.map(Outdated::Link)
            } else {
                None
            }
        }
        RTM_DELLINK | RTM_DELADDR | RTM_NEWNEIGH | RTM_DELNEIGH => cached.map(Outdated::Link),
        RTM_NEWROUTE if protocol == Some(RTPROT_KERNEL) => None,
        RTM_DELROUTE if protocol != Some(RTPROT_SHOAL) => None,
        RTM_DELROUTE => match read_route(notification.body) {
            Some(deleted) => {
                let route = state
                    .routes_to(deleted.route.to)
                    .find(|route| route.via.link() == deleted.route.via.link())?;
                Some(route.via.link().map_or(Outdated::Namespace, Outdated::Link))
            }
            None => Some(Outdated::Namespace),
        },
        // The router has no sysctls for single links. Negative indexes stand for `all` and `default`.
        RTM_NEWNETCONF => {
            let link = attributes(notification.body.get(4..)?)
                .get(NETCONFA_IFINDEX)
                .and_then(u32_ne);
            link.is_none_or(|link| link.cast_signed() < 0)
                .then_some(Outdated::Namespace)
        }
        _ => Some(Outdated::Namespace),
    }
}

/// Returns whether a cached neighbour or FDB entry was deleted or is no longer permanent. Returns `None` if
/// the notification is malformed.
fn removes_permanent_entry(notification: &Notification<'_>, state: &NamespaceState) -> Option<bool> {
    let (header, list) = notification.body.split_at_checked(12)?;
    if notification.kind == RTM_NEWNEIGH && u16_ne(&header[8..])? & NUD_PERMANENT != 0 {
        return Some(false);
    }
    let link = u32_ne(&header[4..])?;
    if header[0] == AF_BRIDGE {
        return Some(state.forwardings.iter().any(|entry| entry.link == link));
    }
    let address = attributes(list).get(NDA_DST)?;
    let mut neighbours = state.neighbours.iter();
    Some(neighbours.any(|known| known.link == link && Word::from(known.address).as_bytes() == address))
}

/// Reads a four-byte field of the notification's header.
fn number_at(notification: &Notification<'_>, offset: usize) -> Option<u32> {
    u32_ne(notification.body.get(offset..)?)
}

/// Returns whether the MTU of a known link changed.
fn changes_mtu(notification: &Notification<'_>, state: &NamespaceState) -> bool {
    if notification.kind != RTM_NEWLINK {
        return false;
    }
    let Some((header, list)) = notification.body.split_at_checked(16) else {
        return false;
    };
    let known = u32_ne(&header[4..]).and_then(|index| state.links.get(&index));
    let mtu = attributes(list).get(IFLA_MTU).and_then(u32_ne);
    known.zip(mtu).is_some_and(|(link, mtu)| link.mtu != mtu)
}

/// Returns whether another program, such as a VPN, added a route inside the address pools.
fn is_overlapping_route(notification: &Notification<'_>, pools: &[Prefix]) -> bool {
    let new = (notification.kind == RTM_NEWROUTE)
        .then(|| read_route(notification.body))
        .flatten();
    let others = new.filter(|route| !route.ours);
    // Count only routes that start inside a pool. A default route overlaps every pool too, but is harmless
    // because our routes are more specific.
    others.is_some_and(|route| pools.iter().any(|pool| pool.contains(route.route.to.address())))
}

/// Returns whether the notification is about `table`. The table name is attribute 1 of every nftables
/// message.
fn concerns_table(notification: &Notification<'_>, table: &str) -> bool {
    notification
        .body
        .get(4..)
        .and_then(|body| attributes(body).text(1))
        == Some(table)
}

/// Returns whether a table, chain or rule changed. Changes to other tools' sets are irrelevant.
fn concerns_rules(notification: &Notification<'_>) -> bool {
    // Message types 0 to 8 are those for tables, chains and rules.
    notification.kind & 0xff <= 8
}
