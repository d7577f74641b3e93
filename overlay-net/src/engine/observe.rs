//! Reads the selected parts of the kernel's state into [`Observed`]. Makes no decisions.

use std::collections::BTreeSet;
use std::fs;

use super::kernel::{ChangeError, Kernel, Sockets};
use crate::desired::{EndpointId, GATEWAY_V4, GATEWAY_V6};
use crate::netlink::NetlinkError;
use crate::nft::Family;
use crate::observed::{NEW_LINKS, NamespaceState, Observed, Side};
use crate::plan::mesh::MESH_LINK;
use crate::plan::{self, Setting};
use crate::rtnl::RouteSocket;
use crate::wireguard::{Device, Handshakes};
use crate::xtables;

/// The parts of the kernel's state to read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Selection {
    /// Everything.
    pub(super) all: bool,
    /// Links with their addresses, routes and neighbours, in these namespaces.
    pub(super) links: BTreeSet<Side>,
    /// The nftables tables in these namespaces.
    pub(super) tables: BTreeSet<Side>,
    /// The router's links that notifications were about. The engine resolves them before it reads anything.
    pub(super) router_links: BTreeSet<u32>,
    /// These endpoints.
    pub(super) endpoints: BTreeSet<EndpointId>,
    /// Whether to repair without the debounce delay, because packets are being misrouted.
    pub(super) urgent: bool,
}

impl Selection {
    pub(super) fn all() -> Self {
        Self {
            all: true,
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn has_only_endpoints(&self) -> bool {
        !self.all && self.links.is_empty() && self.tables.is_empty()
    }
}

impl Kernel {
    /// Reads the selected state and replaces the corresponding parts of `observed`.
    pub(super) fn observe(
        &mut self,
        selection: &Selection,
        observed: &mut Observed,
    ) -> Result<(), ChangeError> {
        if selection.all || !selection.links.is_empty() {
            self.observe_settings(observed)?;
        }
        for side in [Side::Host, Side::Router] {
            if selection.all || selection.links.contains(&side) {
                let links = &mut self.side(side).links;
                let mut state = read_namespace(links).map_err(read_error("links"))?;
                state
                    .neighbours
                    .extend(links.neighbours().map_err(read_error("neighbours"))?);
                match side {
                    Side::Host => observed.host = state,
                    Side::Router => {
                        observed.router = read_tunnel(links, state).map_err(read_error("the tunnel"))?;
                        self.observe_mesh(observed);
                    }
                }
            }
            if selection.all || selection.tables.contains(&side) {
                self.observe_tables(side, observed)?;
            }
        }
        let ids: Vec<EndpointId> = self.endpoints.keys().cloned().collect();
        observed.endpoints.retain(|id, _| self.endpoints.contains_key(id));
        for id in ids
            .into_iter()
            .filter(|id| selection.all || selection.endpoints.contains(id))
        {
            match self.read_endpoint(&id)? {
                Some(state) => observed.endpoints.insert(id, state),
                None => observed.endpoints.remove(&id),
            };
        }
        Ok(())
    }

    /// Reads the state of the WireGuard device and returns its handshakes. Leaves both empty if the device
    /// does not respond.
    pub(super) fn observe_mesh(&mut self, observed: &mut Observed) -> Handshakes {
        observed.wireguard = self.device.as_ref().map(Device::kind);
        observed.mesh = None;
        let (Some(device), Some(_)) = (&mut self.device, observed.router.link_by_name(MESH_LINK)) else {
            return Handshakes::new();
        };
        match device.state() {
            Ok((state, handshakes)) => {
                observed.mesh = Some(state);
                handshakes
            }
            Err(error) => {
                tracing::debug!(%error, "cannot read the state of the WireGuard device");
                Handshakes::new()
            }
        }
    }

    fn read_endpoint(&self, id: &EndpointId) -> Result<Option<NamespaceState>, ChangeError> {
        let Some(namespace) = self.namespace_of(id)? else {
            return Ok(None);
        };
        let read = namespace.enter(|| {
            let mut socket = RouteSocket::open()?;
            let mut state = read_namespace(&mut socket)?;
            // Only the gateways' entries matter here, and a dump would take longer the larger the cluster is.
            for link in state.links.values().filter(|link| link.kind == "veth") {
                for gateway in [GATEWAY_V4.into(), GATEWAY_V6.into()] {
                    state.neighbours.extend(socket.neighbour(link.index, gateway)?);
                }
            }
            state.without_v6 = links_without_v6(&state);
            Ok(state)
        })?;
        read.map(Some).map_err(read_error("an endpoint's links"))
    }

    fn observe_tables(&mut self, side: Side, observed: &mut Observed) -> Result<(), ChangeError> {
        let tag = self.tag.clone();
        let sockets: &mut Sockets = self.side(side);
        for family in Family::ALL {
            let table = plan::table(&tag, family);
            match sockets.tables.table(&table).map_err(read_error("tables"))? {
                Some(state) => observed.tables.insert((side, family), state),
                None => observed.tables.remove(&(side, family)),
            };
        }
        if side == Side::Host {
            let ours = plan::table(&tag, Family::V4).name;
            observed.foreign = sockets
                .tables
                .foreign_chains(&ours)
                .map_err(read_error("tables"))?;
            observed.legacy = self.legacy_blocked_families()?;
        }
        Ok(())
    }

    /// Returns the families in which `iptables-legacy` blocks forwarding. An unreadable table counts as not
    /// blocking.
    pub(super) fn legacy_blocked_families(&self) -> Result<BTreeSet<Family>, ChangeError> {
        let link = plan::host_link(&self.tag);
        let blocks = |family: &Family| {
            xtables::blocks(*family, &link).unwrap_or_else(|errno| {
                tracing::debug!(?family, %errno, "cannot read the iptables-legacy tables");
                false
            })
        };
        let found = self
            .host
            .namespace
            .enter(|| Family::ALL.into_iter().filter(blocks).collect())?;
        Ok(found)
    }

    fn observe_settings(&mut self, observed: &mut Observed) -> Result<(), ChangeError> {
        observed.settings.clear();
        let tag = self.tag.clone();
        let router = self
            .router
            .namespace
            .enter(|| read_settings(plan::settings_of_router()))?;
        let host = self.host.namespace.enter(|| {
            let mut found = read_settings(plan::settings_of_host(&tag));
            found.extend(read_settings(accept_ra_settings()));
            found
        })?;
        let all = [(Side::Router, router), (Side::Host, host)];
        for (side, found) in all {
            observed
                .settings
                .extend(found.into_iter().map(|(setting, value)| ((side, setting), value)));
        }
        Ok(())
    }
}

fn read_error(subject: &'static str) -> impl FnOnce(NetlinkError) -> ChangeError {
    move |source| ChangeError::Netlink {
        change: subject,
        source,
    }
}

/// Reads links, addresses and routes.
fn read_namespace(socket: &mut RouteSocket) -> Result<NamespaceState, NetlinkError> {
    let links = socket.links()?.into_iter().map(|link| (link.index, link));
    let mut state = NamespaceState {
        links: links.collect(),
        addresses: socket.addresses()?.into_iter().collect(),
        ..NamespaceState::default()
    };
    for route in socket.routes()? {
        let routes = if route.ours {
            &mut state.routes
        } else {
            &mut state.foreign_routes
        };
        routes.insert(route.route);
    }
    Ok(state)
}

/// Adds the state that selects a packet's destination node: FDB entries, mark rules and their routes.
fn read_tunnel(socket: &mut RouteSocket, mut state: NamespaceState) -> Result<NamespaceState, NetlinkError> {
    state.mark_rules = socket.mark_rules()?.into_iter().collect();
    let tunnels = state.links.values().filter(|link| link.kind == "vxlan");
    for tunnel in tunnels {
        state.forwardings.extend(socket.forwardings(tunnel.index)?);
    }
    if !state.forwardings.is_empty() || !state.mark_rules.is_empty() {
        state.marked_routes = socket.marked_routes()?.into_iter().collect();
    }
    Ok(state)
}

/// Returns an endpoint's links that have IPv6 disabled, including `NEW_LINKS` if it is disabled by default.
fn links_without_v6(state: &NamespaceState) -> BTreeSet<String> {
    let names = state.links.values().map(|link| link.name.as_str());
    let is_off = |name: &&str| {
        let text = fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"));
        // The sysctl is missing only if the kernel has no IPv6 at all.
        text.is_ok_and(|text| text.trim() != "0")
    };
    let off = names.chain([NEW_LINKS]).filter(is_off);
    off.map(str::to_owned).collect()
}

/// Reads sysctls, skipping those that this kernel does not have.
fn read_settings(settings: impl IntoIterator<Item = Setting>) -> Vec<(Setting, String)> {
    let read = |setting: Setting| {
        let text = fs::read_to_string(format!("/proc/sys/net/{}", setting.path())).ok()?;
        Some((setting, text.trim().to_owned()))
    };
    settings.into_iter().filter_map(read).collect()
}

/// Returns the router advertisement sysctl of each host link.
fn accept_ra_settings() -> Vec<Setting> {
    let links = fs::read_dir("/proc/sys/net/ipv6/conf")
        .into_iter()
        .flatten()
        .flatten();
    links
        .filter_map(|link| link.file_name().into_string().ok())
        .map(Setting::AcceptRa)
        .collect()
}
