//! From the cluster's network tables to the overlay's: groups of backends under names, and published ports.
//!
//! Pure. Keeps both sides and builds anew only the services that a change touches: a task that comes or goes costs its
//! own service, whatever else there is. What is known here of this node's tasks before the managers know it is laid
//! over what they said.

mod build;
mod hosts;
mod others;
mod wires;

use super::node_side::{NodeSide, prefix};
use super::steps;
use crate::assignment::Position;
pub(super) use build::protocol;
use build::{Made, Member, build, place_of_stack};
use hosts::{NamedTask, Phase};
use ipnet::IpNet;
use shoal_core::dispatcher::{
    NetworkTables, TableEndpoint, TableNames, TableNetwork, TableService, TablesDiff,
};
use shoal_core::model::{self, NodeId, ServiceId, TaskId};
use shoal_overlay_net::desired::{
    GroupId, Network, NetworkId, NodeNet, PortKey, Revision, Subinterface, Tables,
};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// What is known here of a task of this node, whatever the tables say.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Standing {
    /// It is about to be stopped: no new connections.
    Draining,
    /// It has ended.
    Gone,
    /// It was restarted in place and is not healthy yet: it has its names, and gets no connections through its service.
    Restarted,
}

#[derive(Debug, Default)]
struct Owned {
    groups: Vec<GroupId>,
    ports: Vec<PortKey>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Translation {
    node: NodeId,
    side: NodeSide,
    known: NetworkTables,
    /// The endpoints of each service.
    members: BTreeMap<ServiceId, BTreeSet<TaskId>>,
    /// The tasks of each service that have names.
    named: BTreeMap<ServiceId, BTreeSet<TaskId>>,
    own: BTreeMap<TaskId, Standing>,
    /// The keys that each service has in the overlay's tables.
    owned: BTreeMap<ServiceId, Owned>,
    port_owners: BTreeMap<PortKey, ServiceId>,
    tables: Tables,
    /// The revision at which the managers last changed something in them.
    changed: Revision,
    /// The position of the managers' tables.
    at: Position,
    /// The overlay's revisions only grow, but positions go back when the managers are restored from a backup. So each restore
    /// raises what is added to a position's epoch to make its revision.
    epoch_offset: u64,
}

impl Translation {
    pub(crate) fn new(node: NodeId, side: NodeSide, known: &NetworkTables, at: Position) -> Self {
        let mut translation = Self {
            node,
            known: NetworkTables::default(),
            members: BTreeMap::new(),
            named: BTreeMap::new(),
            own: BTreeMap::new(),
            owned: BTreeMap::new(),
            port_owners: BTreeMap::new(),
            tables: Tables {
                node: side.node_net(&[]),
                networks: steps::network(side.steps())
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
        translation.update(at, &whole(known));
        translation
    }

    pub(crate) fn known(&self) -> &NetworkTables {
        &self.known
    }

    /// Up to where the tables are in force if the kernel has those of this revision: later ones may have changed nothing.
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

    /// What the overlay shall have; what did not change is shared with what was given before.
    pub(crate) fn tables(&self) -> Arc<Tables> {
        Arc::new(self.tables.clone())
    }

    /// The managers said something new. False where the overlay's tables stay as they are.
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
        let mut touched = self.touched_by(diff);
        touched.extend(self.index_names(diff));
        others::leave(&mut self.tables.others, &self.known, diff);
        self.known.apply(diff);
        others::come(&mut self.tables.others, &self.node, &self.known, diff);
        for (task, endpoint) in &diff.endpoints {
            if let Some(endpoint) = endpoint {
                self.members
                    .entry(endpoint.service.clone())
                    .or_default()
                    .insert(task.clone());
                touched.insert(endpoint.service.clone());
            }
        }
        if diff.pools.is_some() || !diff.networks.is_empty() || !diff.services.is_empty() {
            self.tables.node = self.node_net();
        }
        for id in diff.networks.keys() {
            self.network(id);
        }
        self.rebuild(touched);
        true
    }

    /// Something is known here of a task of this node; `None`: only what the managers say. False where the overlay's
    /// tables stay as they are.
    pub(crate) fn stand(&mut self, task: &TaskId, standing: Option<Standing>) -> bool {
        let before = match standing {
            Some(standing) => self.own.insert(task.clone(), standing),
            None => self.own.remove(task),
        };
        let endpoint = self.known.endpoints.get(task).map(|endpoint| &endpoint.service);
        let service = endpoint
            .or_else(|| Some(&names_of(&self.known, task)?.service))
            .cloned();
        match service {
            Some(service) if before != standing => {
                self.rebuild([service].into());
                true
            }
            Some(_) | None => false,
        }
    }

    /// Returns the tasks of this node that serve now and will not after a change, with their addresses.
    pub(crate) fn leaving(&self, diff: &TablesDiff) -> BTreeMap<TaskId, Vec<IpAddr>> {
        let changed = diff.endpoints.iter();
        let ends = changed.filter(|(_, new)| new.as_ref().is_none_or(|new| new.draining));
        let running = ends.filter(|(task, _)| self.standing(task) != Some(Standing::Gone));
        let known = running.filter_map(|(task, _)| self.known.endpoints.get_key_value(task));
        let serving = known.filter(|(_, endpoint)| endpoint.node == self.node && !endpoint.draining);
        let with_addresses = serving.map(|(task, endpoint)| {
            let places = endpoint.attachments.iter();
            (
                task.clone(),
                places.flat_map(|place| place.addresses.iter()).collect(),
            )
        });
        with_addresses.collect()
    }

    /// Returns the scopes of host names that a service's containers search after their networks, their stack's first.
    pub(crate) fn last_names(
        &self,
        service: &ServiceId,
        attachments: &[model::Attachment],
    ) -> Vec<NetworkId> {
        let of_stack = self.first_names(service, attachments);
        let networks = attachments.iter().map(|attachment| attachment.network.as_str());
        let all = of_stack.iter().map(NetworkId::as_str).chain(networks);
        all.filter_map(hosts::scope).collect()
    }

    /// Where the containers of a service look up names before they do so in their networks.
    pub(crate) fn first_names(
        &self,
        service: &ServiceId,
        attachments: &[model::Attachment],
    ) -> Vec<NetworkId> {
        let stack = self
            .known
            .services
            .get(service)
            .and_then(|service| service.stack.as_ref());
        let places = attachments
            .iter()
            .filter_map(|attachment| place_of_stack(stack?, &attachment.network));
        places.collect()
    }

    /// The link of this host that a network's members are on, if they are on one.
    pub(crate) fn wire(&self, network: &model::NetworkId) -> Result<Option<Subinterface>, model::WireError> {
        let described = self.known.networks.get(network);
        let described = described.and_then(|network| network.wire.as_ref());
        described.map_or(Ok(None), |described| wires::wire(&self.node, described))
    }

    pub(crate) fn standing(&self, task: &TaskId) -> Option<Standing> {
        self.own.get(task).copied()
    }

    /// Updates `named` for a change that is not applied yet, and returns the services whose names it changes.
    fn index_names(&mut self, diff: &TablesDiff) -> BTreeSet<ServiceId> {
        let mut touched = BTreeSet::new();
        for (task, place) in &diff.places {
            if let Some(old) = names_of(&self.known, task) {
                touched.insert(old.service.clone());
                let tasks = self.named.entry(old.service.clone()).or_default();
                tasks.remove(task);
                if tasks.is_empty() {
                    self.named.remove(&old.service);
                }
            }
            if let Some(new) = place.as_ref().and_then(|place| place.names.as_ref()) {
                touched.insert(new.service.clone());
                self.named
                    .entry(new.service.clone())
                    .or_default()
                    .insert(task.clone());
            }
        }
        touched
    }

    /// Services whose groups or ports a change may change; endpoints leave their services' lists.
    fn touched_by(&mut self, diff: &TablesDiff) -> BTreeSet<ServiceId> {
        let mut touched: BTreeSet<ServiceId> = diff.services.keys().cloned().collect();
        for task in diff.endpoints.keys() {
            let Some(old) = self.known.endpoints.get(task) else {
                continue;
            };
            touched.insert(old.service.clone());
            if let Some(members) = self.members.get_mut(&old.service) {
                members.remove(task);
                if members.is_empty() {
                    self.members.remove(&old.service);
                }
            }
        }
        let in_them = |service: &TableService| {
            let mut networks = diff.networks.keys();
            networks.any(|id| service.networks.contains_key(id))
        };
        if !diff.networks.is_empty() {
            let users = self.known.services.iter().filter(|(_, service)| in_them(service));
            touched.extend(users.map(|(id, _)| id.clone()));
        }
        if !diff.nodes.is_empty() {
            let names_an_address =
                |service: &TableService| service.ports.iter().any(|port| port.host_ip.is_some());
            let services = self
                .known
                .services
                .iter()
                .filter(|(_, service)| names_an_address(service));
            touched.extend(services.map(|(id, _)| id.clone()));
        }
        touched
    }

    /// A subnet that a user asked for may lie outside of the pools: its members need the same way out and the host
    /// the same way in. The node's own addresses are from the pools alone.
    fn node_net(&self) -> NodeNet {
        let pools = &self.known.pools;
        let mut node = self.side.node_net(pools);
        let ranges = self.known.networks.values().flat_map(ranges);
        let outside = ranges.filter(|range| !pools.iter().any(|pool| pool.contains(range)));
        node.pools.extend(outside.map(|range| prefix(&range)));
        // A service without networks is known only where it has a task, and its ports are those of the host's network.
        let services = self.known.services.values();
        let on_host = services.filter(|service| service.networks.is_empty());
        let ports = on_host.flat_map(|service| &service.ports);
        node.open_host_ports
            .extend(ports.map(|port| (protocol(port.protocol), port.published)));
        node
    }

    fn network(&mut self, id: &model::NetworkId) {
        let Ok(theirs) = id.as_str().parse::<NetworkId>() else {
            return;
        };
        match self.known.networks.get(id) {
            Some(network) => keep(&mut self.tables.networks, theirs, translated(network)),
            None => drop(self.tables.networks.remove(&theirs)),
        }
    }

    /// All that is old goes before anything new comes: a port may pass from one service to another.
    fn rebuild(&mut self, touched: BTreeSet<ServiceId>) {
        let made: Vec<(ServiceId, Made)> = touched
            .into_iter()
            .map(|id| {
                let made = self.make(&id);
                (id, made)
            })
            .collect();
        for (id, new) in &made {
            self.clear(id, new);
        }
        for (id, new) in made {
            self.put(id, new);
        }
    }

    fn make(&self, id: &ServiceId) -> Made {
        let Some(service) = self.known.services.get(id) else {
            return Made::default();
        };
        let tasks = self.members.get(id).into_iter().flatten();
        let members: Vec<Member<'_>> = tasks.filter_map(|task| self.member(task)).collect();
        let named = self.named.get(id).into_iter().flatten();
        let named: Vec<NamedTask<'_>> = named.filter_map(|task| self.named_task(task)).collect();
        let mut made = build(id, service, &self.known.networks, &members, &named);
        let ingress = service
            .ports
            .iter()
            .filter(|port| port.mode == model::PortMode::Ingress);
        for address in ingress.filter_map(|port| port.host_ip) {
            // That node publishes the port, and leads to the tasks here as well.
            if self.is_another_nodes(address) {
                made.ports.retain(|key, _| key.address != Some(address));
            }
        }
        made
    }

    fn is_another_nodes(&self, address: IpAddr) -> bool {
        self.tables.others.nodes.contains_key(&address)
    }

    fn member(&self, task: &TaskId) -> Option<Member<'_>> {
        let endpoint: &TableEndpoint = self.known.endpoints.get(task)?;
        let here = endpoint.node == self.node;
        let standing = self.own.get(task).filter(|_| here);
        let draining = match standing {
            Some(Standing::Gone | Standing::Restarted) => return None,
            Some(Standing::Draining) => true,
            None => endpoint.draining,
        };
        Some(Member {
            endpoint,
            here,
            draining,
        })
    }

    fn named_task(&self, task: &TaskId) -> Option<NamedTask<'_>> {
        let place = self.known.places.get(task)?;
        let names = place.names.as_ref()?;
        let here = place.node == self.node;
        let phase = match self.standing(task).filter(|_| here) {
            Some(Standing::Gone) => return None,
            Some(Standing::Draining) => Phase::Stopping,
            _ if names.stopping => Phase::Stopping,
            None if self.known.endpoints.contains_key(task) => Phase::Serving,
            None | Some(Standing::Restarted) => Phase::Starting,
        };
        Some(NamedTask { names, here, phase })
    }

    fn clear(&mut self, id: &ServiceId, new: &Made) {
        let Some(old) = self.owned.remove(id) else {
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

    fn put(&mut self, id: ServiceId, new: Made) {
        if new == Made::default() {
            return;
        }
        let mut owned = Owned::default();
        for (group, made) in new.groups {
            owned.groups.push(group.clone());
            keep(&mut self.tables.groups, group, made);
        }
        for (port, made) in new.ports {
            owned.ports.push(port);
            self.port_owners.insert(port, id.clone());
            keep(&mut self.tables.ports, port, made);
        }
        self.owned.insert(id, owned);
    }
}

fn names_of<'a>(tables: &'a NetworkTables, task: &TaskId) -> Option<&'a TableNames> {
    tables.places.get(task)?.names.as_ref()
}

/// Puts a value; an equal one stays, so that it is found unchanged by its pointer.
fn keep<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, Arc<V>>, key: K, value: V) {
    match map.entry(key) {
        Entry::Occupied(there) if **there.get() == value => {}
        Entry::Occupied(mut there) => drop(there.insert(Arc::new(value))),
        Entry::Vacant(free) => drop(free.insert(Arc::new(value))),
    }
}

fn ranges(network: &TableNetwork) -> impl Iterator<Item = IpNet> {
    let v4 = network.v4.map(IpNet::V4);
    let first = v4.into_iter().chain(network.v6.map(IpNet::V6));
    first.chain(network.more.iter().copied())
}

fn translated(network: &TableNetwork) -> Network {
    Network {
        subnets: ranges(network).map(|range| prefix(&range)).collect(),
        internal: network.internal,
        icc: !network.ingress,
        local: network.local,
        encrypted: network.encrypted,
    }
}

/// What makes the held tables into those of a full message, which has everything.
pub(crate) fn difference(held: &NetworkTables, full: &TablesDiff) -> TablesDiff {
    // A message that does not have the pools has nothing to say of them.
    let changed = |pools: &Vec<_>| *pools != held.pools || full.data_path_port != held.data_path_port;
    let pools = full.pools.clone().filter(changed);
    TablesDiff {
        data_path_port: full.data_path_port.filter(|_| pools.is_some()),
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
    let there = |key: &K| full.get(key).and_then(Option::as_ref);
    let gone = held.keys().filter(|key| there(key).is_none());
    let new = full
        .iter()
        .filter(|(key, value)| value.is_some() && value.as_ref() != held.get(*key));
    gone.map(|key| (key.clone(), None))
        .chain(new.map(|(key, value)| (key.clone(), value.clone())))
        .collect()
}

/// Tables as the message that has all of them.
pub(crate) fn whole(tables: &NetworkTables) -> TablesDiff {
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
