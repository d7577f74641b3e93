//! Translates the managers' network tables (networks, services and endpoints) into the overlay's tables:
//! groups of backends with DNS names, and published ports.
//!
//! Does no I/O. A changed task updates only its own entries; a service is rebuilt only if its settings change.
//! This node learns first when its own tasks stop or restart, so that knowledge (`LocalState`) overrides the
//! managers' tables.

mod build;
mod hosts;
mod others;
mod routes;
mod service;
mod wires;

use super::build_network;
use super::node_side::{NodeNetConfig, to_prefix};
use crate::tasks::assignment::Position;
pub(super) use build::protocol;
use build::{Entry, Layout, Member, stack_scope};
use hosts::{NamedTask, Phase};
use ipnet::IpNet;
pub(crate) use routes::RoutedServices;
use service::{ServiceEntries, ServiceTables};
use shoal_core::model::{self, NodeId, ServiceId, TaskId};
use shoal_core::plan::dispatcher::{NetworkTables, TableEndpoint, TableNetwork, TableService, TablesDiff};
use shoal_overlay_net::desired::{
    GroupId, Network, NetworkId, NodeNet, PortKey, Protocol, Revision, Subinterface, Tables,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The state of a local task that the managers do not know yet. It overrides their network tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LocalState {
    /// The task is about to be stopped and gets no new connections.
    Draining,
    /// The task has exited.
    Gone,
    /// This node restarted the task, which is not healthy yet. It keeps its DNS names but gets no connections
    /// through its service.
    Restarted,
}

#[derive(Debug, Default)]
struct ServiceKeys {
    groups: Vec<GroupId>,
    ports: Vec<PortKey>,
}

/// The cluster's network tables and their translation for the overlay.
#[derive(Debug)]
pub(crate) struct Translation {
    node: NodeId,
    side: NodeNetConfig,
    source: NetworkTables,
    /// The tasks of each service that are endpoints or have their own DNS names.
    members: BTreeMap<ServiceId, BTreeSet<TaskId>>,
    services: BTreeMap<ServiceId, ServiceTables>,
    local_states: BTreeMap<TaskId, LocalState>,
    /// The groups and published ports that each service has in `tables`, so that they can be removed.
    service_keys: BTreeMap<ServiceId, ServiceKeys>,
    port_owners: BTreeMap<PortKey, ServiceId>,
    tables: Tables,
    routed: RoutedServices,
    proxy_ports: Option<[u16; 2]>,
    /// The revision of the last update from the managers that changed the tables.
    changed: Revision,
    /// The cluster state version of `source`.
    at: Position,
    /// Added to the epoch of a cluster state version to form the overlay's revision. Revisions must only
    /// grow, but versions go back when the managers are restored from a backup, so each restore raises the
    /// offset.
    epoch_offset: u64,
}

impl Translation {
    pub(crate) fn new(node: NodeId, side: NodeNetConfig, source: &NetworkTables, at: Position) -> Self {
        let mut translation = Self {
            node,
            source: NetworkTables::default(),
            members: BTreeMap::new(),
            services: BTreeMap::new(),
            local_states: BTreeMap::new(),
            service_keys: BTreeMap::new(),
            port_owners: BTreeMap::new(),
            routed: RoutedServices::new(),
            proxy_ports: None,
            tables: Tables {
                node: side.node_net(&[]),
                networks: build_network::network(side.build_subnet())
                    .into_iter()
                    .map(|(id, network)| (id, Arc::new(network)))
                    .collect(),
                ..Tables::default()
            },
            changed: Revision::default(),
            at,
            epoch_offset: 0,
            side,
        };
        translation.update(at, &full_diff(source));
        translation
    }

    pub(crate) fn source(&self) -> &NetworkTables {
        &self.source
    }

    /// Converts the overlay revision that the kernel has into a cluster state version. If no later update
    /// changed the tables, this is the latest version received.
    pub(crate) fn position(&self, in_kernel: Revision) -> Position {
        if in_kernel >= self.changed {
            return self.at;
        }
        let epoch = in_kernel.epoch.checked_sub(self.epoch_offset);
        epoch.map_or_else(Position::default, |epoch| Position {
            epoch,
            index: in_kernel.index,
        })
    }

    /// Returns the overlay's tables. Unchanged entries are shared with earlier results.
    pub(crate) fn tables(&self) -> Arc<Tables> {
        Arc::new(self.tables.clone())
    }

    /// Applies an update from the managers. Returns whether the overlay's tables may have changed.
    pub(crate) fn update(&mut self, at: Position, diff: &TablesDiff) -> bool {
        if at < std::mem::replace(&mut self.at, at) {
            self.epoch_offset = self.tables.revision.epoch + 1;
        }
        let revision = Revision {
            epoch: at.epoch + self.epoch_offset,
            index: at.index,
        };
        let changed = self.tables.revision.epoch != revision.epoch || !diff.is_empty();
        self.tables.revision = revision;
        if changed {
            self.changed = revision;
        }
        if diff.is_empty() {
            return changed;
        }
        let tasks = diff.endpoints.keys().chain(diff.places.keys()).collect();
        let mut touched = self.change_tasks(&tasks, |this| {
            others::remove_changed(&mut this.tables.others, &this.source, diff);
            this.source.apply(diff);
            others::add_changed(&mut this.tables.others, &this.node, &this.source, diff);
        });
        if diff.pools.is_some() || !diff.networks.is_empty() || !diff.services.is_empty() {
            self.tables.node = self.node_net();
        }
        for id in diff.networks.keys() {
            self.update_network(id);
        }
        for id in self.reconfigured_by(diff) {
            if self.update_layout(&id) {
                for task in self.members.get(&id).cloned().unwrap_or_default() {
                    self.update_own_names(&task);
                }
            }
            touched.insert(id);
        }
        self.publish(touched);
        true
    }

    /// Sets or clears the local state of a task on this node. Returns whether the overlay's tables may have
    /// changed.
    pub(crate) fn set_local_state(&mut self, task: &TaskId, local_state: Option<LocalState>) -> bool {
        if self.local_state(task) == local_state {
            return false;
        }
        let touched = self.change_tasks(&[task].into(), |this| {
            match local_state {
                Some(local_state) => this.local_states.insert(task.clone(), local_state),
                None => this.local_states.remove(task),
            };
        });
        self.publish(touched);
        self.service_of(task).is_some()
    }

    /// Returns the local tasks that `diff` takes out of load balancing, with their addresses.
    pub(crate) fn leaving(&self, diff: &TablesDiff) -> BTreeMap<TaskId, Vec<IpAddr>> {
        let changed = diff.endpoints.iter();
        let ends = changed.filter(|(_, new)| new.as_ref().is_none_or(|new| new.draining));
        let running = ends.filter(|(task, _)| self.local_state(task) != Some(LocalState::Gone));
        let known = running.filter_map(|(task, new)| match self.source.endpoints.get(task) {
            Some(old) => (!old.draining).then_some((task, old)),
            // Merged updates skip the state in which the task served, but other nodes may have seen it.
            None => Some((task, new.as_ref()?)),
        });
        let serving = known.filter(|(_, endpoint)| endpoint.node == self.node);
        let with_addresses = serving.map(|(task, endpoint)| {
            let attachments = endpoint.attachments.iter();
            (
                task.clone(),
                attachments
                    .flat_map(|attachment| attachment.addresses.iter())
                    .collect(),
            )
        });
        with_addresses.collect()
    }

    /// Returns the DNS scopes with task host names, which a service's containers search after their networks.
    /// The scopes of the service's stack come first.
    pub(crate) fn last_names(
        &self,
        service: &ServiceId,
        attachments: &[model::Attachment],
    ) -> Vec<NetworkId> {
        let of_stack = self.stack_scopes(service, attachments);
        let networks = attachments.iter().map(|attachment| attachment.network.as_str());
        let all = of_stack.iter().map(NetworkId::as_str).chain(networks);
        all.filter_map(hosts::scope).collect()
    }

    /// Returns the DNS scopes that a task searches before its networks: its own, then those of its stack.
    pub(crate) fn first_names(
        &self,
        (task, service): (&TaskId, &ServiceId),
        attachments: &[model::Attachment],
    ) -> Vec<NetworkId> {
        let own = hosts::own_scope(task).into_iter();
        own.chain(self.stack_scopes(service, attachments)).collect()
    }

    fn stack_scopes(&self, service: &ServiceId, attachments: &[model::Attachment]) -> Vec<NetworkId> {
        let stack = self
            .source
            .services
            .get(service)
            .and_then(|service| service.stack.as_ref());
        let scopes = attachments
            .iter()
            .filter_map(|attachment| stack_scope(stack?, &attachment.network));
        scopes.collect()
    }

    /// Returns the macvlan or ipvlan configuration of a network on this host, if it has one.
    pub(crate) fn wire(
        &self,
        network: &model::NetworkId,
    ) -> Result<Option<Subinterface>, model::UnderlayError> {
        let described = self.source.networks.get(network);
        let described = described.and_then(|network| network.wire.as_ref());
        described.map_or(Ok(None), |described| wires::wire(&self.node, described))
    }

    /// Returns the ID of the `ingress` network.
    pub(crate) fn ingress(&self) -> Option<NetworkId> {
        let (id, _) = self.source.networks.iter().find(|(_, network)| network.ingress)?;
        id.as_str().parse().ok()
    }

    pub(crate) fn local_state(&self, task: &TaskId) -> Option<LocalState> {
        self.local_states.get(task).copied()
    }

    /// Runs `change`, and updates the entries of the `tasks` that it may affect. Returns the services whose
    /// entries changed.
    fn change_tasks(
        &mut self,
        tasks: &BTreeSet<&TaskId>,
        change: impl FnOnce(&mut Self),
    ) -> BTreeSet<ServiceId> {
        let before: Vec<_> = tasks.iter().map(|task| self.entries_of(task)).collect();
        change(self);
        let mut touched = BTreeSet::new();
        for (task, old) in tasks.iter().copied().zip(before) {
            self.update_own_names(task);
            let new = self.entries_of(task);
            // A routed task has no entries on a node that lacks its networks.
            let services = [&old, &new].into_iter().flatten().map(|(id, _)| id);
            touched.extend(services.filter(|id| self.routed.contains_key(*id)).cloned());
            if old == new {
                continue;
            }
            if let Some((id, _)) = &old
                && let Some(members) = self.members.get_mut(id)
                && members.remove(task)
                && members.is_empty()
            {
                self.members.remove(id);
            }
            // Add before removing, so that the entries that stay are not touched.
            if let Some((id, entries)) = new {
                self.members.entry(id.clone()).or_default().insert(task.clone());
                self.services
                    .entry(id.clone())
                    .and_modify(|service| service.add(&entries));
                touched.insert(id);
            }
            if let Some((id, entries)) = old {
                self.services
                    .entry(id.clone())
                    .and_modify(|service| service.remove(&entries));
                touched.insert(id);
            }
        }
        touched
    }

    /// Updates the records by which a local task finds itself.
    fn update_own_names(&mut self, task: &TaskId) {
        let Ok(id) = format!("{task}/own").parse::<GroupId>() else {
            return;
        };
        let named = self.named_task(task).filter(|named| named.is_local);
        let records = named.and_then(|named| {
            Some(
                self.services
                    .get(&named.names.service)?
                    .layout()
                    .own_records(named),
            )
        });
        match records.and_then(|records| service::names_only(hosts::own_scope(task), &records)) {
            Some(group) => drop(self.tables.groups.insert(id, Arc::new(group))),
            None => drop(self.tables.groups.remove(&id)),
        }
    }

    fn service_of(&self, task: &TaskId) -> Option<&ServiceId> {
        let endpoint = self.source.endpoints.get(task).map(|endpoint| &endpoint.service);
        endpoint.or_else(|| Some(&self.source.places.get(task)?.names.as_ref()?.service))
    }

    /// Returns a task's service and the entries that the task contributes to it.
    fn entries_of(&self, task: &TaskId) -> Option<(ServiceId, Vec<Entry>)> {
        let id = self.service_of(task)?;
        let layout = self.services.get(id).map(ServiceTables::layout);
        let entries = layout.map(|layout| layout.task_entries(self.member(task), self.named_task(task)));
        Some((id.clone(), entries.unwrap_or_default()))
    }

    /// Returns the services whose layout `diff` may change.
    fn reconfigured_by(&self, diff: &TablesDiff) -> BTreeSet<ServiceId> {
        let mut touched: BTreeSet<ServiceId> = diff.services.keys().cloned().collect();
        let uses_changed_network = |service: &TableService| {
            let mut networks = diff.networks.keys();
            networks.any(|id| service.networks.contains_key(id))
        };
        if !diff.networks.is_empty() {
            let users = self
                .source
                .services
                .iter()
                .filter(|(_, service)| uses_changed_network(service));
            touched.extend(users.map(|(id, _)| id.clone()));
        }
        if !diff.nodes.is_empty() {
            let names_an_address =
                |service: &TableService| service.ports.iter().any(|port| port.host_ip.is_some());
            let services = self
                .source
                .services
                .iter()
                .filter(|(_, service)| names_an_address(service));
            touched.extend(services.map(|(id, _)| id.clone()));
        }
        touched
    }

    /// Returns the node's network settings. User-specified subnets outside the pools are added, since they
    /// need the same egress and routes from the host. The node's own addresses come from the pools only.
    fn node_net(&self) -> NodeNet {
        let pools = &self.source.pools;
        let mut node = self.side.node_net(pools);
        node.visited_ports.clone_from(&self.tables.node.visited_ports);
        node.moving_addresses
            .clone_from(&self.tables.node.moving_addresses);
        let ranges = self.source.networks.values().flat_map(ranges);
        let outside = ranges.filter(|range| !pools.iter().any(|pool| pool.contains(range)));
        node.pools.extend(outside.map(|range| to_prefix(&range)));
        // Let containers reach the ports of host-network services. Such a service has no networks, and
        // appears in the tables only of nodes that run one of its tasks.
        let services = self.source.services.values();
        let on_host = services.filter(|service| service.networks.is_empty());
        let ports = on_host.flat_map(|service| &service.ports);
        node.open_host_ports
            .extend(ports.map(|port| (protocol(port.protocol), port.published)));
        node.open_host_ports.extend(
            self.proxy_ports
                .into_iter()
                .flatten()
                .map(|port| (Protocol::Tcp, port)),
        );
        node
    }

    fn update_network(&mut self, id: &model::NetworkId) {
        let Ok(overlay_id) = id.as_str().parse::<NetworkId>() else {
            return;
        };
        match self.source.networks.get(id) {
            Some(network) => drop(
                self.tables
                    .networks
                    .insert(overlay_id, Arc::new(translate_network(network))),
            ),
            None => drop(self.tables.networks.remove(&overlay_id)),
        }
    }

    /// Rebuilds a service from all its tasks if its layout has changed. Returns whether it has.
    fn update_layout(&mut self, id: &ServiceId) -> bool {
        let Some(service) = self.source.services.get(id) else {
            return self.services.remove(id).is_some();
        };
        let is_other_node = |address| self.tables.others.nodes.contains_key(&address);
        let layout = Layout::new(service, &self.source.networks, is_other_node);
        if self.services.get(id).map(ServiceTables::layout) == Some(&layout) {
            return false;
        }
        let mut service = ServiceTables::new(layout);
        for task in self.members.get(id).into_iter().flatten() {
            service.add(
                &service
                    .layout()
                    .task_entries(self.member(task), self.named_task(task)),
            );
        }
        self.services.insert(id.clone(), service);
        true
    }

    /// Copies these services' entries to `tables`. All old entries are removed before any new one is added,
    /// because a port may move between services.
    fn publish(&mut self, touched: BTreeSet<ServiceId>) {
        let entries: Vec<(ServiceId, ServiceEntries)> = touched
            .into_iter()
            .map(|id| {
                let entries = self.services.get(&id).map(|service| service.entries(&id));
                (id, entries.unwrap_or_default())
            })
            .collect();
        for (id, new) in &entries {
            self.clear(id, new);
            self.update_routes(id);
        }
        for (id, new) in entries {
            self.put(id, new);
        }
    }

    fn member(&self, task: &TaskId) -> Option<Member<'_>> {
        let endpoint: &TableEndpoint = self.source.endpoints.get(task)?;
        let here = endpoint.node == self.node;
        let local_state = if here { self.local_states.get(task) } else { None };
        let draining = match local_state {
            Some(LocalState::Gone | LocalState::Restarted) => return None,
            Some(LocalState::Draining) => true,
            None => endpoint.draining,
        };
        Some(Member {
            endpoint,
            is_local: here,
            draining,
        })
    }

    fn named_task(&self, task: &TaskId) -> Option<NamedTask<'_>> {
        let place = self.source.places.get(task)?;
        let names = place.names.as_ref()?;
        let here = place.node == self.node;
        let local_state = if here { self.local_state(task) } else { None };
        let phase = match local_state {
            Some(LocalState::Gone) => return None,
            Some(LocalState::Draining) => Phase::Stopping,
            _ if names.stopping => Phase::Stopping,
            None if self.source.endpoints.contains_key(task) => Phase::Serving,
            None | Some(LocalState::Restarted) => Phase::Starting,
        };
        let is_restarted = here && self.local_state(task) == Some(LocalState::Restarted);
        Some(NamedTask {
            awaits_health: phase == Phase::Starting && (names.awaits_health || is_restarted),
            names,
            is_local: here,
            phase,
        })
    }

    fn clear(&mut self, id: &ServiceId, new: &ServiceEntries) {
        let Some(old) = self.service_keys.remove(id) else {
            return;
        };
        for group in old.groups.iter().filter(|group| !new.groups.contains_key(*group)) {
            self.tables.groups.remove(group);
        }
        for port in old.ports.iter().filter(|port| !new.ports.contains_key(*port)) {
            if self.port_owners.get(port) == Some(id) {
                self.port_owners.remove(port);
                self.tables.ports.remove(port);
            }
        }
    }

    fn put(&mut self, id: ServiceId, new: ServiceEntries) {
        if new.groups.is_empty() && new.ports.is_empty() {
            return;
        }
        let mut service_keys = ServiceKeys::default();
        for (group, entries) in new.groups {
            service_keys.groups.push(group.clone());
            self.tables.groups.insert(group, Arc::new(entries));
        }
        for (port, entries) in new.ports {
            service_keys.ports.push(port);
            self.port_owners.insert(port, id.clone());
            self.tables.ports.insert(port, Arc::new(entries));
        }
        self.service_keys.insert(id, service_keys);
    }
}

fn ranges(network: &TableNetwork) -> impl Iterator<Item = IpNet> {
    let v4 = network.v4.map(IpNet::V4);
    let first = v4.into_iter().chain(network.v6.map(IpNet::V6));
    first.chain(network.more.iter().copied())
}

fn translate_network(network: &TableNetwork) -> Network {
    Network {
        subnets: ranges(network).map(|range| to_prefix(&range)).collect(),
        internal: network.internal,
        icc: !network.ingress && !network.isolated,
        local: network.local,
        encrypted: network.encrypted,
        host_gateways: network.host_gateways.clone(),
        mtu: network.mtu,
    }
}

/// Returns the diff from the current tables, `held`, to the complete tables in `full`.
pub(crate) fn difference(held: &NetworkTables, full: &TablesDiff) -> TablesDiff {
    // An update without pools leaves them unchanged.
    let changed = |pools: &Vec<_>| *pools != held.pools || full.data_path_port != held.data_path_port;
    let pools = full.pools.clone().filter(changed);
    TablesDiff {
        data_path_port: if pools.is_some() {
            full.data_path_port
        } else {
            None
        },
        pools,
        networks: changes(&held.networks, &full.networks),
        services: changes(&held.services, &full.services),
        endpoints: changes(&held.endpoints, &full.endpoints),
        nodes: changes(&held.nodes, &full.nodes),
        places: changes(&held.places, &full.places),
    }
}

fn changes<K: Ord + Clone, V: Clone + PartialEq>(
    held: &BTreeMap<K, V>,
    full: &BTreeMap<K, Option<V>>,
) -> BTreeMap<K, Option<V>> {
    let lookup = |key: &K| full.get(key).and_then(Option::as_ref);
    let gone = held.keys().filter(|key| lookup(key).is_none());
    let new = full
        .iter()
        .filter(|(key, value)| value.is_some() && value.as_ref() != held.get(*key));
    gone.map(|key| (key.clone(), None))
        .chain(new.map(|(key, value)| (key.clone(), value.clone())))
        .collect()
}

/// Converts tables into a full update.
pub(crate) fn full_diff(tables: &NetworkTables) -> TablesDiff {
    fn all<K: Ord + Clone, V: Clone>(map: &BTreeMap<K, V>) -> BTreeMap<K, Option<V>> {
        map.iter()
            .map(|(key, value)| (key.clone(), Some(value.clone())))
            .collect()
    }
    TablesDiff {
        pools: Some(tables.pools.clone()),
        data_path_port: tables.data_path_port,
        networks: all(&tables.networks),
        services: all(&tables.services),
        endpoints: all(&tables.endpoints),
        nodes: all(&tables.nodes),
        places: all(&tables.places),
    }
}

#[cfg(test)]
mod tests;
