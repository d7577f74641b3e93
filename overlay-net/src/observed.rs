//! The observed kernel state: the links, addresses, routes, neighbours, nftables and sysctls that this crate
//! manages.
//!
//! The engine reads it from the kernel. [`Observed::apply`] then simulates each change, so that plans can be
//! checked and the next one computed without reading the kernel again.

mod apply;

use std::collections::{BTreeMap, BTreeSet};

pub use apply::InvalidChange;

use crate::address::Prefix;
use crate::desired::EndpointId;
use crate::nft::{Family, ForeignChain, TableState};
use crate::plan::Setting;
use crate::rtnl::{FdbEntry, LinkAddress, LinkState, MarkRule, MarkedRoute, Neighbour, Route, Via};
use crate::wireguard::{DeviceState, Kind};

/// One of the two permanent namespaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The host's namespace.
    Host,
    /// The router's namespace.
    Router,
}

/// Any namespace that a plan can change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Location {
    /// The host's or the router's namespace.
    Side(Side),
    /// An endpoint's namespace.
    Endpoint(EndpointId),
}

/// The observed state of all namespaces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Observed {
    /// The host's namespace.
    pub host: NamespaceState,
    /// The router's namespace.
    pub router: NamespaceState,
    /// The endpoints whose namespace exists.
    pub endpoints: BTreeMap<EndpointId, NamespaceState>,
    /// Shoal's nftables tables.
    pub tables: BTreeMap<(Side, Family), TableState>,
    /// Other tools' chains in the host.
    pub foreign: Vec<ForeignChain>,
    /// The families in which `iptables-legacy` drops packets forwarded from or to our link.
    pub legacy: BTreeSet<Family>,
    /// Whether the kernel supports conntrack timeout policies (`CONFIG_NF_CONNTRACK_TIMEOUT`).
    pub timeout_policies: bool,
    /// Whether the node runs without root, where the kernel may forbid rules that rewrite packets.
    pub rootless: bool,
    /// The WireGuard implementation, or `None` if the node has no key.
    pub wireguard: Option<Kind>,
    /// The state of the WireGuard device, if it exists and responds.
    pub mesh: Option<DeviceState>,
    /// The current values of the relevant sysctls. A missing entry means that the sysctl does not exist.
    pub settings: BTreeMap<(Side, Setting), String>,
}

/// The links, addresses, routes and neighbours of one namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamespaceState {
    /// The links by index.
    pub links: BTreeMap<u32, LinkState>,
    /// All addresses.
    pub addresses: BTreeSet<LinkAddress>,
    /// Routes created by Shoal.
    pub routes: BTreeSet<Route>,
    /// Routes created by the kernel or other programs.
    pub foreign_routes: BTreeSet<Route>,
    /// Permanent neighbour entries.
    pub neighbours: BTreeSet<Neighbour>,
    /// The FDB entries of the tunnels (router only).
    pub forwardings: BTreeSet<FdbEntry>,
    /// Shoal's policy routing rules (router only).
    pub mark_rules: BTreeSet<MarkRule>,
    /// The default routes in the tables that those rules select (router only).
    pub marked_routes: BTreeSet<MarkedRoute>,
    /// The links with IPv6 disabled, including [`NEW_LINKS`] if it is disabled by default (endpoints only).
    pub without_v6: BTreeSet<String>,
}

/// The name under which sysctls hold the defaults for new links.
pub const NEW_LINKS: &str = "default";

impl Observed {
    /// Returns the state of the host or the router.
    pub fn side(&self, side: Side) -> &NamespaceState {
        match side {
            Side::Host => &self.host,
            Side::Router => &self.router,
        }
    }

    /// Returns the state of a namespace, if it exists.
    pub fn namespace(&self, location: &Location) -> Option<&NamespaceState> {
        match location {
            Location::Side(side) => Some(self.side(*side)),
            Location::Endpoint(id) => self.endpoints.get(id),
        }
    }

    /// Returns whether IPv6 is enabled in that namespace.
    pub fn has_v6(&self, side: Side) -> bool {
        self.settings
            .get(&(side, Setting::DisableV6))
            .is_some_and(|value| value == "0")
    }

    /// Returns an index for a new router link, skipping `after` links that are already planned.
    ///
    /// The index is also free in the host: some router links are created from there, and kernels before 6.13
    /// then check the index in the host's namespace.
    pub fn free_router_index(&self, after: u32) -> u32 {
        let [host, router] = [&self.host, &self.router].map(|state| state.free_index(after));
        host.max(router)
    }

    /// Returns the address families enabled in that namespace.
    pub fn families(&self, side: Side) -> &'static [Family] {
        if self.has_v6(side) {
            &Family::ALL
        } else {
            &Family::ALL[..1]
        }
    }
}

impl NamespaceState {
    /// Returns the link with this name.
    pub fn link_by_name(&self, name: &str) -> Option<&LinkState> {
        self.links.values().find(|link| link.name == name)
    }

    /// Returns the link with this alias.
    pub fn link_by_alias(&self, alias: &str) -> Option<&LinkState> {
        self.links.values().find(|link| link.alias == alias)
    }

    /// Returns Shoal's routes to a destination. The kernel has at most one.
    pub fn routes_to(&self, to: Prefix) -> impl Iterator<Item = &Route> {
        // The lowest possible route to this destination in sort order.
        let first = Route {
            to,
            via: Via::Link(0),
            source: None,
        };
        self.routes.range(first..).take_while(move |route| route.to == to)
    }

    /// Returns an unused link index, skipping `after` links that are already planned.
    pub fn free_index(&self, after: u32) -> u32 {
        self.links.keys().next_back().copied().unwrap_or(1) + 1 + after
    }
}
