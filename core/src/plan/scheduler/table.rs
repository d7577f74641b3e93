//! The scheduler's cache of each node's free resources, ports, load and recent failures.
//!
//! An entry is rebuilt from the node's tasks whenever one of them changes, so it cannot drift, and is updated
//! incrementally as the scheduler places tasks. Schedulable nodes are indexed by load, so placing one task
//! does not scan all of them.

use super::{Requirements, filter, generic, requirements::host_ports, successor};
use crate::{
    model::{
        Bytes, CpuNanos, GenericResources, Node, NodeId, Protocol, PublishedPort, Resources, RevisionKey,
        ServiceId, TaskId, TaskState, Timestamp,
    },
    plan::{allocator::host_ips_overlap, orchestrator::tasks::is_live, restart},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

/// A node on which a revision failed this many times within the window is ranked last. Both values are
/// Swarm's.
const FAILURE_THRESHOLD: u32 = 5;
pub(super) const FAILURE_WINDOW: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Default)]
pub(crate) struct NodeTable {
    nodes: BTreeMap<NodeId, NodeInfo>,
    /// Schedulable nodes, by their number of live tasks.
    by_load: BTreeSet<(u32, NodeId)>,
    /// For each service, the schedulable nodes that run it, by replica count and then by load.
    hosts: BTreeMap<ServiceId, BTreeSet<HostRank>>,
}

/// Sort key: tasks of the service, total tasks, node id.
pub(crate) type HostRank = (u32, u32, NodeId);

#[derive(Debug)]
pub(crate) struct NodeInfo {
    pub(crate) node: Arc<Node>,
    /// Unreserved resources.
    pub(crate) free: Resources,
    pub(crate) free_generic: GenericResources,
    /// Host ports in use, with their host addresses.
    ports: BTreeMap<(Protocol, u16), BTreeSet<Option<IpAddr>>>,
    tasks: u32,
    services: BTreeMap<ServiceId, u32>,
    failures: BTreeMap<RevisionKey, u32>,
}

impl NodeInfo {
    /// Returns whether the node is ready and active.
    pub(crate) fn is_schedulable(&self) -> bool {
        self.node.is_active()
    }

    pub(crate) fn tasks_of(&self, service: &ServiceId) -> u32 {
        self.services.get(service).copied().unwrap_or(0)
    }

    /// Returns the number of live tasks.
    pub(crate) fn load(&self) -> u32 {
        self.tasks
    }

    /// Returns the revision's recent failures on this node, or 0 if they are below the threshold.
    pub(crate) fn repeated_failures(&self, revision: &RevisionKey) -> u32 {
        let failures = self.failures.get(revision).copied().unwrap_or(0);
        if failures >= FAILURE_THRESHOLD {
            failures
        } else {
            0
        }
    }

    /// Returns whether a task on the node publishes this port on an overlapping address.
    pub(crate) fn has_port(&self, port: &PublishedPort) -> bool {
        let taken = self.ports.get(&(port.protocol, port.published));
        taken.is_some_and(|taken| {
            taken
                .iter()
                .any(|address| host_ips_overlap(*address, port.host_ip))
        })
    }

    /// Computes the entry of a node from its tasks, as if the task `without` did not exist.
    pub(super) fn of(view: &StoreView, node: &Arc<Node>, without: Option<&TaskId>, now: Timestamp) -> Self {
        let mut entry = Self::new(node.clone());
        for task in view
            .tasks_on_node(&node.id)
            .filter(|task| Some(&task.id) != without)
        {
            let state = task.status.state;
            if state.is_terminal() {
                let failed =
                    matches!(state, TaskState::Failed | TaskState::Rejected) && !restart::was_lost(task);
                if failed && now.since(task.status.at) < FAILURE_WINDOW {
                    *entry.failures.entry(task.revision_key()).or_default() += 1;
                }
                continue;
            }
            if task.is_unassigned() {
                continue;
            }
            // A stopping task still holds its reservations.
            if let Some(revision) = view.revision(&task.revision_key()) {
                entry.reserve(&revision.task.reservations, host_ports(revision));
            }
            generic::hold(&mut entry.free_generic, &task.generic);
            if is_live(task) && !successor::is_superseded(view, task) {
                entry.add_live(&task.service);
            }
        }
        entry
    }

    fn new(node: Arc<Node>) -> Self {
        let described = node.description.as_ref();
        let free = described.map(|d| d.resources).unwrap_or_default();
        let free_generic = described.map(|d| d.generic.clone()).unwrap_or_default();
        Self {
            node,
            free,
            free_generic,
            ports: BTreeMap::new(),
            tasks: 0,
            services: BTreeMap::new(),
            failures: BTreeMap::new(),
        }
    }

    fn reserve(&mut self, resources: &Resources, ports: impl Iterator<Item = PublishedPort>) {
        self.free.cpu = CpuNanos(self.free.cpu.0.saturating_sub(resources.cpu.0));
        self.free.memory = Bytes(self.free.memory.0.saturating_sub(resources.memory.0));
        for port in ports {
            let addresses = self.ports.entry((port.protocol, port.published)).or_default();
            addresses.insert(port.host_ip);
        }
    }

    fn add_live(&mut self, service: &ServiceId) {
        self.tasks += 1;
        *self.services.entry(service.clone()).or_default() += 1;
    }
}

impl NodeTable {
    /// Builds the table for all nodes of a view.
    pub(crate) fn of(view: &StoreView, now: Timestamp) -> Self {
        let mut table = Self::default();
        for node in view.nodes() {
            table.refresh(view, &node.id, now);
        }
        table
    }

    pub(crate) fn get(&self, node: &NodeId) -> Option<&NodeInfo> {
        self.nodes.get(node)
    }

    /// Returns whether the node passes all filters, and the revision does not keep failing on it.
    pub(crate) fn accepts(&self, node: &NodeId, requirements: &Requirements) -> bool {
        self.get(node).is_some_and(|entry| {
            entry.repeated_failures(&requirements.key) == 0 && filter::check(entry, requirements).is_ok()
        })
    }

    /// Returns the nodes that `accepts` rejects for some revision because of failures.
    pub(super) fn failing(&self) -> impl Iterator<Item = &NodeId> {
        let fails = |entry: &NodeInfo| entry.failures.values().any(|count| *count >= FAILURE_THRESHOLD);
        self.nodes
            .iter()
            .filter(move |(_, it)| fails(it))
            .map(|(id, _)| id)
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the schedulable nodes, by load and then id.
    pub(crate) fn by_load(&self) -> &BTreeSet<(u32, NodeId)> {
        &self.by_load
    }

    /// Returns the schedulable nodes with live tasks of the service, best first.
    pub(crate) fn hosts(&self, service: &ServiceId) -> Option<&BTreeSet<HostRank>> {
        self.hosts.get(service)
    }

    /// Rebuilds a node's entry from its tasks.
    pub(crate) fn refresh(&mut self, view: &StoreView, id: &NodeId, now: Timestamp) {
        self.remove(id);
        let Some(node) = view.node(id) else {
            return;
        };
        let entry = NodeInfo::of(view, node, None, now);
        self.rank(&entry);
        self.nodes.insert(id.clone(), entry);
    }

    fn remove(&mut self, id: &NodeId) {
        if let Some(entry) = self.nodes.remove(id) {
            self.unrank(&entry);
        }
    }

    fn rank(&mut self, entry: &NodeInfo) {
        if !entry.is_schedulable() {
            return;
        }
        let id = &entry.node.id;
        self.by_load.insert((entry.tasks, id.clone()));
        for (service, count) in &entry.services {
            let hosts = self.hosts.entry(service.clone()).or_default();
            hosts.insert((*count, entry.tasks, id.clone()));
        }
    }

    fn unrank(&mut self, entry: &NodeInfo) {
        let id = &entry.node.id;
        self.by_load.remove(&(entry.tasks, id.clone()));
        for (service, count) in &entry.services {
            if let Some(hosts) = self.hosts.get_mut(service) {
                hosts.remove(&(*count, entry.tasks, id.clone()));
                if hosts.is_empty() {
                    self.hosts.remove(service);
                }
            }
        }
    }

    /// Calls `read` while the node counts one replica of the service less. Its ports and reservations stay taken.
    pub(super) fn without_replica<T>(
        &mut self,
        id: &NodeId,
        service: &ServiceId,
        read: impl FnOnce(&Self) -> T,
    ) -> T {
        let count = self.get(id).map_or(0, |entry| entry.tasks_of(service));
        self.supersede_replica(id, service);
        let result = read(self);
        self.set_replicas(id, service, count);
        result
    }

    /// Stops counting one replica of the service on the node.
    pub(super) fn supersede_replica(&mut self, id: &NodeId, service: &ServiceId) {
        let count = self.get(id).map_or(0, |entry| entry.tasks_of(service));
        self.set_replicas(id, service, count.saturating_sub(1));
    }

    fn set_replicas(&mut self, id: &NodeId, service: &ServiceId, count: u32) {
        let Some(mut entry) = self.nodes.remove(id) else {
            return;
        };
        self.unrank(&entry);
        entry.tasks = entry.tasks + count - entry.services.remove(service).unwrap_or(0);
        entry
            .services
            .extend((count > 0).then(|| (service.clone(), count)));
        self.rank(&entry);
        self.nodes.insert(id.clone(), entry);
    }

    /// Accounts for a newly placed task and returns its generic resources.
    pub(crate) fn place(&mut self, id: &NodeId, requirements: &Requirements) -> GenericResources {
        let Some(mut entry) = self.nodes.remove(id) else {
            return GenericResources::new();
        };
        self.unrank(&entry);
        entry.reserve(&requirements.resources, requirements.ports.iter().copied());
        let generic = generic::take(&mut entry.free_generic, &requirements.generic);
        entry.add_live(&requirements.key.service);
        self.rank(&entry);
        self.nodes.insert(id.clone(), entry);
        generic
    }
}
