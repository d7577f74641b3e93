//! Watches netlink notifications about links, addresses, routes, neighbours, sysctls and nftables, and
//! selects the state to read again.
//!
//! There are two pairs of listeners (rtnetlink and nftables): one in the host and one in the router. The
//! router's pair also receives events from all endpoint namespaces, because their veth links give them ids in
//! the router. Changes made by this process are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd as _, BorrowedFd};

use super::kernel::{ChangeError, Kernel, Sockets};
use super::observe::Selection;
use crate::address::Prefix;
use crate::desired::{Desired, EndpointId, Tag};
use crate::netlink::{Listener, NetlinkError, Notification, Protocol, attributes, u32_ne};
use crate::observed::{NamespaceState, Observed, Side};
use crate::plan;
use crate::rtnl::read_route;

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
const IFLA_IFALIAS: u16 = 20;
const NUD_PERMANENT: u16 = 0x80;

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
        let endpoints = endpoints_by_nsid(tag, observed);
        let ours = plan::table(tag, crate::nft::Family::V4).name;
        let is_external = |notification: &Notification<'_>| !own.contains(&notification.port_id);
        let complete = [
            host.links.drain(|notification| {
                if notification.namespace.is_none()
                    && is_external(&notification)
                    && (is_relevant(&notification) || changes_mtu(&notification, &observed.host))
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
                None if is_external(&notification) && is_relevant(&notification) => {
                    selection.links.insert(Side::Router);
                    selection.endpoints.extend(endpoint_of_link(tag, &notification));
                }
                Some(id) if notification.port_id != *endpoint_port_id && is_relevant(&notification) => {
                    selection.endpoints.extend(endpoints.get(&id).cloned());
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

/// Maps the namespace ids that endpoints have in the router to endpoint ids.
fn endpoints_by_nsid(tag: &Tag, observed: &Observed) -> BTreeMap<u32, EndpointId> {
    let links = observed.router.links.values();
    links
        .filter_map(|link| {
            Some((
                link.peer_nsid?,
                plan::endpoint_of(tag, &link.alias)?.parse().ok()?,
            ))
        })
        .collect()
}

/// Returns the endpoint whose router link was deleted, which usually means that its namespace is gone.
fn endpoint_of_link(tag: &Tag, notification: &Notification<'_>) -> Option<EndpointId> {
    let list = attributes(
        notification
            .body
            .get(16..)
            .filter(|_| notification.kind == RTM_DELLINK)?,
    );
    plan::endpoint_of(tag, list.text(IFLA_IFALIAS)?)?.parse().ok()
}

/// Returns whether the notification may report a deleted or changed object.
fn is_relevant(notification: &Notification<'_>) -> bool {
    match notification.kind {
        RTM_DELLINK | RTM_DELADDR | RTM_DELROUTE | RTM_DELNEIGH | RTM_DELRULE | RTM_NEWNETCONF
        | RTM_NEWROUTE => true,
        RTM_NEWLINK => notification
            .body
            .get(8..)
            .and_then(u32_ne)
            .is_none_or(|flags| flags & IFF_UP == 0),
        RTM_NEWNEIGH => {
            let state = notification.body.get(8..).and_then(crate::netlink::u16_ne);
            state.is_none_or(|state| state & NUD_PERMANENT == 0)
        }
        _ => false,
    }
}

/// Returns whether the MTU of a known link changed.
fn changes_mtu(notification: &Notification<'_>, state: &NamespaceState) -> bool {
    let Some((header, list)) = notification
        .body
        .split_at_checked(16)
        .filter(|_| notification.kind == RTM_NEWLINK)
    else {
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
