//! `StoreView`, an immutable snapshot of the store, and its read methods.
//!
//! Cloning is O(1) and never blocks `apply`. Planners read the leader's overlay (the applied state plus
//! entries in flight); RPC handlers and sessions read the applied state. Every iteration has a fixed sort
//! order, so the same state produces the same plan.

use super::{
    edits::UneditedVersions,
    entry::RequestOutcome,
    numbers::{AddressHolder, AddressIndex},
    object::{Object, ObjectKey},
};
use crate::model::{
    BackupStore, Cluster, ClusterVolume, HostCertificate, Network, NetworkId, Node, NodeId, OperationId,
    Payload, PayloadId, PayloadKey, PayloadKind, PayloadVersion, Protocol, RequestId, Revision, RevisionKey,
    Service, ServiceId, Slot, Stack, StackId, StartCondition, Task, TaskId, Timestamp, User, VolumeOperation,
};
use imbl::{OrdMap, OrdSet};
use std::{
    collections::BTreeSet,
    fmt,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
};

/// A snapshot of the replicated state.
#[derive(Clone, Default, PartialEq)]
pub struct StoreView {
    pub(super) header: Header,
    pub(super) cluster: Option<Arc<Cluster>>,
    pub(super) nodes: OrdMap<NodeId, Arc<Node>>,
    pub(super) services: OrdMap<ServiceId, Arc<Service>>,
    pub(super) revisions: OrdMap<RevisionKey, Arc<Revision>>,
    pub(super) tasks: OrdMap<TaskId, Arc<Task>>,
    pub(super) stacks: OrdMap<StackId, Arc<Stack>>,
    pub(super) networks: OrdMap<NetworkId, Arc<Network>>,
    pub(super) payloads: OrdMap<PayloadId, Arc<Payload>>,
    pub(super) payload_versions: OrdMap<PayloadKey, Arc<PayloadVersion>>,
    pub(super) users: OrdMap<String, Arc<User>>,
    pub(super) backup_stores: OrdMap<String, Arc<BackupStore>>,
    pub(super) certificates: OrdMap<String, Arc<HostCertificate>>,
    pub(super) cluster_volumes: OrdMap<String, Arc<ClusterVolume>>,
    pub(super) volume_operations: OrdMap<OperationId, Arc<VolumeOperation>>,
    pub(super) requests: OrdMap<RequestId, RequestOutcome>,
    pub(super) indexes: Indexes,
    pub(super) unedited: UneditedVersions,
}

/// The log position, cluster time and entry format of a `StoreView`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) epoch: u64,
    pub(super) index: u64,
    pub(super) last_effective: u64,
    pub(super) now: Timestamp,
    pub(super) version: u32,
}

/// Secondary indexes, derived from the tables alone. The tests recompute them.
///
/// Name keys include the id, so that even duplicate names (which validation rejects) give an index that does
/// not depend on the order of changes. Names are `Arc<str>` because each change copies part of the map.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Indexes {
    /// Nodes that have the manager role or are still Raft members.
    pub(super) managers: OrdSet<NodeId>,
    /// Keyed by the hashes of each node's host name and address.
    pub(super) node_names: OrdSet<(u64, NodeId)>,
    /// The number of tasks of each revision that has any.
    pub(super) revision_tasks: OrdMap<RevisionKey, usize>,
    /// Excludes standalone containers.
    pub(super) service_names: OrdMap<(Arc<str>, ServiceId), Arc<Service>>,
    /// Standalone containers, whose names are unique per node.
    pub(super) container_names: OrdMap<(NodeId, Arc<str>, ServiceId), Arc<Service>>,
    pub(super) stack_names: OrdMap<(Arc<str>, StackId), Arc<Stack>>,
    /// Excludes networks pending deletion.
    pub(super) network_names: OrdMap<(Arc<str>, NetworkId), Arc<Network>>,
    /// Keyed by name hash, which is cheaper to copy than an `Arc<str>`. There may be many payloads.
    pub(super) payload_names: OrdSet<(PayloadKind, u64, PayloadId)>,
    /// The payload versions that revisions refer to.
    pub(super) payload_references: OrdSet<(PayloadKey, RevisionKey)>,
    pub(super) network_services: OrdMap<(NetworkId, ServiceId), Arc<Service>>,
    pub(super) ports: OrdSet<(Protocol, u16, ServiceId)>,
    pub(super) routed_services: OrdMap<ServiceId, Arc<Service>>,
    pub(super) autoscaled_services: OrdMap<ServiceId, Arc<Service>>,
    /// Services by the names in their affinity rules.
    pub(super) affinities: OrdMap<(String, Option<ServiceId>), Arc<Service>>,
    /// The dependencies of each stack's services: the condition, the dependency's name, and the dependent.
    pub(super) dependencies: OrdSet<(StackId, StartCondition, String, ServiceId)>,
    pub(super) numbers: AddressIndex,
    pub(super) stack_services: OrdMap<(StackId, ServiceId), Arc<Service>>,
    pub(super) slot_tasks: OrdMap<(ServiceId, Slot, TaskId), Arc<Task>>,
    pub(super) node_tasks: OrdMap<(NodeId, TaskId), Arc<Task>>,
    pub(super) requests_by_age: OrdMap<u64, RequestId>,
    /// The requests that have a timestamp.
    pub(super) timed_requests: OrdMap<u64, RequestId>,
}

impl StoreView {
    /// Returns a view at the same position that contains no objects.
    pub(crate) fn without_objects(&self) -> Self {
        Self {
            header: self.header,
            ..Self::default()
        }
    }

    /// Returns the epoch, which `cluster recover` and `restore` raise. States, events and assignments are
    /// ordered by the pair (epoch, index).
    pub fn epoch(&self) -> u64 {
        self.header.epoch
    }

    /// Returns the Raft index of the last entry seen, whether or not it took effect.
    pub fn index(&self) -> u64 {
        self.header.index
    }

    /// Returns the Raft index of the last entry that took effect. Plans made from this state use it as
    /// `planned_after`.
    pub fn last_effective_index(&self) -> u64 {
        self.header.last_effective
    }

    /// Returns the cluster time of the last entry that took effect.
    pub fn now(&self) -> Timestamp {
        self.header.now
    }

    /// Returns the newest entry format ever applied. All running members support it, since any other would
    /// have stopped. Features that need a newer format must wait until all members are upgraded.
    pub fn version(&self) -> u32 {
        self.header.version
    }

    /// Returns the cluster object, or `None` before bootstrap.
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.cluster.as_ref()
    }

    /// Returns the limit on the processes of a task whose spec has none.
    pub fn default_pids_limit(&self) -> Option<u64> {
        self.cluster()?.spec.default_pids_limit
    }

    /// Returns whether the cluster was restored from a backup and has not been resumed yet.
    pub fn is_on_hold(&self) -> bool {
        self.cluster()
            .is_some_and(|cluster| cluster.status.hold.is_some())
    }

    pub fn node(&self, id: &NodeId) -> Option<&Arc<Node>> {
        self.nodes.get(id)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values()
    }

    /// Returns the nodes that have the manager role or are still Raft members.
    pub fn managers(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.indexes.managers.iter().filter_map(|id| self.node(id))
    }

    /// Returns the nodes whose host name or address may be `name`. The caller compares the field that it needs.
    pub(crate) fn nodes_known_as(&self, name: &str) -> impl Iterator<Item = &Arc<Node>> + use<'_> {
        let hash = hash_of(name);
        self.indexes
            .node_names
            .range((hash, NodeId::LOWEST)..)
            .take_while(move |(found, _)| *found == hash)
            .filter_map(|(_, id)| self.node(id))
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub fn service(&self, id: &ServiceId) -> Option<&Arc<Service>> {
        self.services.get(id)
    }

    pub fn service_by_name(&self, name: &str) -> Option<&Arc<Service>> {
        let first = self.services_from_name(name).next();
        first.filter(|service| service.spec.name == name)
    }

    /// Returns the services whose names sort at or after `name`, in name order.
    pub(crate) fn services_from_name(&self, name: &str) -> impl Iterator<Item = &Arc<Service>> + use<'_> {
        let from = (Arc::from(name), ServiceId::LOWEST);
        let rest = self.indexes.service_names.range(from..);
        rest.map(|(_, service)| service)
    }

    /// Returns the node's standalone container with this name.
    pub fn container_by_name(&self, node: &NodeId, name: &str) -> Option<&Arc<Service>> {
        let from = (node.clone(), Arc::from(name), ServiceId::LOWEST);
        let first = self.indexes.container_names.range(from..).next();
        first
            .filter(|((on, found, _), _)| (on, &**found) == (node, name))
            .map(|(_, container)| container)
    }

    /// Returns a node's standalone containers, sorted by name.
    pub fn containers_of_node(&self, node: &NodeId) -> impl Iterator<Item = &Arc<Service>> {
        let node = node.clone();
        self.indexes
            .container_names
            .range((node.clone(), Arc::from(""), ServiceId::LOWEST)..)
            .take_while(move |((on, _, _), _)| *on == node)
            .map(|(_, container)| container)
    }

    /// Returns all standalone containers, sorted by node and name.
    pub fn containers(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.indexes.container_names.values()
    }

    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values()
    }

    pub fn service_count(&self) -> usize {
        self.services.len()
    }

    pub fn services_of_stack(&self, stack: &StackId) -> impl Iterator<Item = &Arc<Service>> {
        let stack = stack.clone();
        self.indexes
            .stack_services
            .range((stack.clone(), ServiceId::LOWEST)..)
            .take_while(move |((of, _), _)| *of == stack)
            .map(|(_, service)| service)
    }

    /// Returns the names from `first` on that the stack's services depend on with this condition, in order and once for each
    /// dependent.
    pub(crate) fn dependencies_from(
        &self,
        stack: &StackId,
        condition: StartCondition,
        first: &str,
    ) -> impl Iterator<Item = &String> + use<'_> {
        let stack = stack.clone();
        self.indexes
            .dependencies
            .range((stack.clone(), condition, first.to_owned(), ServiceId::LOWEST)..)
            .take_while(move |(of, own, ..)| *of == stack && *own == condition)
            .map(|(_, _, name, _)| name)
    }

    pub fn revision(&self, key: &RevisionKey) -> Option<&Arc<Revision>> {
        self.revisions.get(key)
    }

    /// Returns a service's revisions, oldest first.
    pub fn revisions_of_service(&self, service: &ServiceId) -> impl Iterator<Item = &Arc<Revision>> {
        let service = service.clone();
        self.revisions
            .range(
                RevisionKey {
                    service: service.clone(),
                    number: 0,
                }..,
            )
            .take_while(move |(key, _)| key.service == service)
            .map(|(_, revision)| revision)
    }

    pub fn revisions(&self) -> impl Iterator<Item = &Arc<Revision>> {
        self.revisions.values()
    }

    pub fn task(&self, id: &TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(id)
    }

    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.values()
    }

    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// Returns a service's tasks, sorted by slot and then id.
    pub fn tasks_of_service(&self, service: &ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks_from_slot(service, Slot::Replica(0))
    }

    pub(crate) fn has_tasks_of_revision(&self, revision: &RevisionKey) -> bool {
        self.indexes.revision_tasks.contains_key(revision)
    }

    /// Like `tasks_of_service`, but skips the slots before `first`.
    pub(crate) fn tasks_from_slot(
        &self,
        service: &ServiceId,
        first: Slot,
    ) -> impl Iterator<Item = &Arc<Task>> {
        let service = service.clone();
        self.indexes
            .slot_tasks
            .range((service.clone(), first, TaskId::LOWEST)..)
            .take_while(move |((of, _, _), _)| *of == service)
            .map(|(_, task)| task)
    }

    pub fn tasks_of_slot(&self, service: &ServiceId, slot: &Slot) -> impl Iterator<Item = &Arc<Task>> {
        let service = service.clone();
        let slot = slot.clone();
        self.indexes
            .slot_tasks
            .range((service.clone(), slot.clone(), TaskId::LOWEST)..)
            .take_while(move |((of, at, _), _)| *of == service && *at == slot)
            .map(|(_, task)| task)
    }

    /// Returns all stored tasks of a node, including finished ones.
    pub fn tasks_on_node(&self, node: &NodeId) -> impl Iterator<Item = &Arc<Task>> {
        let node = node.clone();
        self.indexes
            .node_tasks
            .range((node.clone(), TaskId::LOWEST)..)
            .take_while(move |((on, _), _)| *on == node)
            .map(|(_, task)| task)
    }

    pub fn stack(&self, id: &StackId) -> Option<&Arc<Stack>> {
        self.stacks.get(id)
    }

    pub fn stack_by_name(&self, name: &str) -> Option<&Arc<Stack>> {
        let from = (Arc::from(name), StackId::LOWEST);
        let first = self.indexes.stack_names.range(from..).next();
        first
            .filter(|((found, _), _)| **found == *name)
            .map(|(_, stack)| stack)
    }

    pub fn stacks(&self) -> impl Iterator<Item = &Arc<Stack>> {
        self.stacks.values()
    }

    pub fn network(&self, id: &NetworkId) -> Option<&Arc<Network>> {
        self.networks.get(id)
    }

    /// Returns the cluster-wide network with this name.
    pub fn network_by_name(&self, name: &str) -> Option<&Arc<Network>> {
        self.network_of_owner(None, name)
    }

    /// Returns the node's own network with this name.
    pub fn network_of_node(&self, node: &NodeId, name: &str) -> Option<&Arc<Network>> {
        self.network_of_owner(Some(node), name)
    }

    fn network_of_owner(&self, owner: Option<&NodeId>, name: &str) -> Option<&Arc<Network>> {
        let from = (Arc::from(name), NetworkId::LOWEST);
        let rest = self.indexes.network_names.range(from..);
        rest.take_while(|((found, _), _)| **found == *name)
            .map(|(_, network)| network)
            .find(|network| network.spec.node.as_ref() == owner)
    }

    /// Returns all networks, including those pending deletion.
    pub fn networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.networks.values()
    }

    /// Returns the services whose current revision uses the network.
    pub fn services_of_network(&self, network: &NetworkId) -> impl Iterator<Item = &Arc<Service>> {
        let network = network.clone();
        self.indexes
            .network_services
            .range((network.clone(), ServiceId::LOWEST)..)
            .take_while(move |((of, _), _)| *of == network)
            .map(|(_, service)| service)
    }

    /// Returns the services that publish this port, in any mode and on any address.
    pub fn services_on_port(&self, protocol: Protocol, port: u16) -> impl Iterator<Item = &Arc<Service>> {
        self.indexes
            .ports
            .range((protocol, port, ServiceId::LOWEST)..)
            .take_while(move |(by, at, _)| (*by, *at) == (protocol, port))
            .filter_map(|(_, _, service)| self.services.get(service))
    }

    pub fn autoscaled_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.indexes.autoscaled_services.values()
    }

    /// Returns the services whose affinity rules contain this name.
    pub(crate) fn services_with_affinity_to<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Service>> {
        let following = self.indexes.affinities.range((name.to_owned(), None)..);
        following.map_while(move |((other, _), service)| (other == name).then_some(service))
    }

    /// Returns the services that have routes.
    pub fn routed_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.indexes.routed_services.values()
    }

    pub fn certificate(&self, host: &str) -> Option<&Arc<HostCertificate>> {
        self.certificates.get(host)
    }

    pub fn certificates(&self) -> impl Iterator<Item = &Arc<HostCertificate>> {
        self.certificates.values()
    }

    /// Returns the services that publish any port.
    pub(crate) fn publishing_services(&self) -> BTreeSet<&ServiceId> {
        self.indexes.ports.iter().map(|(_, _, service)| service).collect()
    }

    /// Returns the services and unfinished tasks that hold addresses in a network, sorted by number.
    pub fn holders(&self, network: &NetworkId) -> impl Iterator<Item = (u32, &AddressHolder)> {
        self.indexes.numbers.of_network(network)
    }

    /// Returns the holders of one address number.
    pub(crate) fn holders_of(
        &self,
        network: &NetworkId,
        number: u32,
    ) -> impl Iterator<Item = &AddressHolder> {
        self.indexes.numbers.of_number(network, number)
    }

    /// Returns how many of the network's address numbers are held.
    pub(crate) fn held_count(&self, network: &NetworkId) -> u32 {
        self.indexes.numbers.count(network)
    }

    /// Returns the first address number at or after `number` that is not held.
    pub(crate) fn free_number(&self, network: &NetworkId, number: u32) -> u32 {
        self.indexes.numbers.free_from(network, number)
    }

    pub fn payload(&self, id: &PayloadId) -> Option<&Arc<Payload>> {
        self.payloads.get(id)
    }

    pub fn payload_by_name(&self, kind: PayloadKind, name: &str) -> Option<&Arc<Payload>> {
        let hash = hash_of(name);
        self.indexes
            .payload_names
            .range((kind, hash, PayloadId::LOWEST)..)
            .take_while(|(of, found, _)| (*of, *found) == (kind, hash))
            .filter_map(|(_, _, id)| self.payloads.get(id))
            .find(|payload| payload.spec.name == name)
    }

    pub fn payloads(&self) -> impl Iterator<Item = &Arc<Payload>> {
        self.payloads.values()
    }

    pub fn payload_versions(&self) -> impl Iterator<Item = &Arc<PayloadVersion>> {
        self.payload_versions.values()
    }

    pub fn payload_version(&self, key: &PayloadKey) -> Option<&Arc<PayloadVersion>> {
        self.payload_versions.get(key)
    }

    /// Returns whether any revision refers to this payload version, or any data depends on it.
    pub fn is_payload_referenced(&self, key: &PayloadKey) -> bool {
        let first = RevisionKey {
            service: ServiceId::LOWEST,
            number: 0,
        };
        let from = (key.clone(), first);
        let next = self.indexes.payload_references.range(from..).next();
        next.is_some_and(|(named, _)| named == key)
            || self
                .payload_version(key)
                .is_some_and(|version| version.kept.is_some())
    }

    /// Returns a payload's versions, oldest first.
    pub fn versions_of_payload(&self, payload: &PayloadId) -> impl Iterator<Item = &Arc<PayloadVersion>> {
        let payload = payload.clone();
        let first = PayloadKey {
            payload: payload.clone(),
            number: 0,
        };
        self.payload_versions
            .range(first..)
            .take_while(move |(key, _)| key.payload == payload)
            .map(|(_, version)| version)
    }

    pub fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// Returns all users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = &Arc<User>> {
        self.users.values()
    }

    pub fn backup_store(&self, name: &str) -> Option<&Arc<BackupStore>> {
        self.backup_stores.get(name)
    }

    pub fn backup_stores(&self) -> impl Iterator<Item = &Arc<BackupStore>> {
        self.backup_stores.values()
    }

    pub fn cluster_volume(&self, name: &str) -> Option<&Arc<ClusterVolume>> {
        self.cluster_volumes.get(name)
    }

    pub fn cluster_volumes(&self) -> impl Iterator<Item = &Arc<ClusterVolume>> {
        self.cluster_volumes.values()
    }

    pub fn volume_operation(&self, id: &OperationId) -> Option<&Arc<VolumeOperation>> {
        self.volume_operations.get(id)
    }

    pub fn volume_operations(&self) -> impl Iterator<Item = &Arc<VolumeOperation>> {
        self.volume_operations.values()
    }

    /// Returns a request's outcome, if it took effect and has not expired.
    pub fn request_outcome(&self, request: &RequestId) -> Option<&RequestOutcome> {
        self.requests.get(request)
    }

    pub fn request_count(&self) -> usize {
        self.requests.len()
    }

    /// Returns all stored request outcomes, sorted by id.
    pub fn request_outcomes(&self) -> impl Iterator<Item = (&RequestId, &RequestOutcome)> {
        self.requests.iter()
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Object> {
        match key {
            ObjectKey::Cluster => self.cluster.clone().map(Object::Cluster),
            ObjectKey::Node(id) => self.nodes.get(id).cloned().map(Object::Node),
            ObjectKey::User(name) => self.users.get(name).cloned().map(Object::User),
            ObjectKey::HostCertificate(host) => self.certificate(host).cloned().map(Object::HostCertificate),
            ObjectKey::BackupStore(key) => self.backup_stores.get(key).cloned().map(Object::BackupStore),
            ObjectKey::ClusterVolume(key) => {
                self.cluster_volumes.get(key).cloned().map(Object::ClusterVolume)
            }
            ObjectKey::VolumeOperation(key) => self
                .volume_operations
                .get(key)
                .cloned()
                .map(Object::VolumeOperation),
            ObjectKey::Service(id) => self.services.get(id).cloned().map(Object::Service),
            ObjectKey::Revision(key) => self.revisions.get(key).cloned().map(Object::Revision),
            ObjectKey::Task(id) => self.tasks.get(id).cloned().map(Object::Task),
            ObjectKey::Stack(id) => self.stacks.get(id).cloned().map(Object::Stack),
            ObjectKey::Network(id) => self.networks.get(id).cloned().map(Object::Network),
            ObjectKey::Payload(id) => self.payloads.get(id).cloned().map(Object::Payload),
            ObjectKey::PayloadVersion(key) => self
                .payload_versions
                .get(key)
                .cloned()
                .map(Object::PayloadVersion),
        }
    }

    /// Returns all objects, sorted by `ObjectKind` and then by id.
    pub fn objects(&self) -> impl Iterator<Item = Object> + '_ {
        let cluster = self.cluster.iter().cloned().map(Object::Cluster);
        cluster
            .chain(self.nodes().cloned().map(Object::Node))
            .chain(self.services().cloned().map(Object::Service))
            .chain(self.revisions().cloned().map(Object::Revision))
            .chain(self.tasks().cloned().map(Object::Task))
            .chain(self.stacks().cloned().map(Object::Stack))
            .chain(self.networks().cloned().map(Object::Network))
            .chain(self.payloads().cloned().map(Object::Payload))
            .chain(
                self.payload_versions
                    .values()
                    .cloned()
                    .map(Object::PayloadVersion),
            )
            .chain(self.users().cloned().map(Object::User))
            .chain(self.backup_stores().cloned().map(Object::BackupStore))
            .chain(self.cluster_volumes().cloned().map(Object::ClusterVolume))
            .chain(self.volume_operations().cloned().map(Object::VolumeOperation))
            .chain(self.certificates().cloned().map(Object::HostCertificate))
    }
}

/// Hashes a name. The result is stable only within one process.
pub(super) fn hash_of(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}

impl fmt::Debug for StoreView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreView")
            .field("header", &self.header)
            .field("nodes", &self.nodes.len())
            .field("services", &self.services.len())
            .field("tasks", &self.tasks.len())
            .finish_non_exhaustive()
    }
}
