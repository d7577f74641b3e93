//! The write side of `StoreView`: drops outdated entries, and puts and deletes objects with their indexes.
//!
//! `Store::apply` uses this code for committed entries, and the state machine for entries that are still in
//! flight, so the two results cannot diverge. Deterministic and infallible.

use super::{
    entry::{ApplyOutcome, DropReason, ENTRY_VERSION, Entry, Event, EventKind, RequestOutcome},
    object::{Change, Object, ObjectKey},
    view::{StoreView, hash_of},
};
use crate::model::{
    Meta, Network, Node, NodeId, Payload, PayloadId, PayloadKind, RequestId, Revision, Role, Service,
    ServiceId, StackId, StartCondition, Task, Version, WallTime,
};
use std::{sync::Arc, time::Duration};

/// How long a request id is kept to make retries safe. Clients give up within minutes.
pub const REQUEST_RETENTION: Duration = Duration::from_secs(600);

/// Maximum number of kept request ids that have no timestamp.
pub const MAX_UNTIMED_REQUESTS: usize = 4096;

/// The first entry format whose requests expire by time. A replay of an older log must expire them as their leader did.
const FIRST_TIMED_VERSION: u32 = 3;

impl StoreView {
    /// Applies one entry, unless `fence` finds it outdated or a duplicate. `index` and `raft_term` are those
    /// of the Raft entry.
    pub fn apply(&mut self, index: u64, raft_term: u64, entry: Entry) -> ApplyOutcome {
        self.apply_tracking_expiry(index, raft_term, entry, &mut Vec::new())
    }

    /// Like `apply`, but also collects the request outcomes that expired.
    pub(super) fn apply_tracking_expiry(
        &mut self,
        index: u64,
        raft_term: u64,
        entry: Entry,
        expired: &mut Vec<(RequestId, RequestOutcome)>,
    ) -> ApplyOutcome {
        if entry.min_version > ENTRY_VERSION {
            return ApplyOutcome::TooNew {
                min_version: entry.min_version,
            };
        }
        self.header.index = index;
        if let Some(reason) = self.fence(raft_term, &entry) {
            return ApplyOutcome::Dropped(reason);
        }
        self.header.epoch = entry.epoch;
        self.header.last_effective = index;
        self.header.now = self.header.now.max(entry.at);
        self.header.version = self.header.version.max(entry.min_version);
        let changes = entry.changes.into_iter();
        let events: Vec<Event> = changes
            .filter_map(|change| self.change(index, entry.wall, change))
            .collect();
        if let Some(request) = entry.request {
            let timed = entry.min_version >= FIRST_TIMED_VERSION;
            self.record_request(index, request, timed, &events);
            self.expire_requests(expired);
        }
        ApplyOutcome::Applied(events)
    }

    /// Advances past a Raft entry that carries no transaction (a new leader's empty entry, a membership
    /// change).
    pub fn skip(&mut self, index: u64) {
        self.header.index = index;
    }

    fn fence(&self, raft_term: u64, entry: &Entry) -> Option<DropReason> {
        if entry.epoch < self.header.epoch {
            Some(DropReason::EpochEnded)
        } else if entry.term != raft_term {
            Some(DropReason::TermDiffers)
        } else if entry.planned_after != self.header.last_effective {
            Some(DropReason::PlannedAfterDiffers)
        } else if entry
            .request
            .as_ref()
            .is_some_and(|request| self.requests.contains_key(request))
        {
            Some(DropReason::RequestSeen)
        } else {
            None
        }
    }

    fn record_request(&mut self, index: u64, request: RequestId, timed: bool, events: &[Event]) {
        let created = events
            .iter()
            .filter(|event| event.kind == EventKind::Created)
            .map(|event| event.object.key())
            .find(|key| {
                matches!(
                    key,
                    ObjectKey::Service(_)
                        | ObjectKey::Stack(_)
                        | ObjectKey::Node(_)
                        | ObjectKey::Network(_)
                        | ObjectKey::Payload(_)
                )
            });
        let at = timed.then_some(self.header.now);
        self.insert_request(request, RequestOutcome { index, at, created });
    }

    /// Expires old request outcomes. Runs only when a new one is recorded, so every member does it at the
    /// same point in the log.
    fn expire_requests(&mut self, expired: &mut Vec<(RequestId, RequestOutcome)>) {
        while let Some((index, request)) = self.indexes.timed_requests.get_min().cloned()
            && let Some(at) = self.requests.get(&request).and_then(|outcome| outcome.at)
            && self.header.now.since(at) >= REQUEST_RETENTION
        {
            // Also expire all requests before this one, including those without a timestamp: they are older.
            self.expire_requests_through(index, expired);
        }
        while self.requests.len() - self.indexes.timed_requests.len() > MAX_UNTIMED_REQUESTS
            && let Some((oldest, _)) = self.indexes.requests_by_age.get_min().cloned()
        {
            self.expire_requests_through(oldest, expired);
        }
    }

    fn expire_requests_through(&mut self, last: u64, expired: &mut Vec<(RequestId, RequestOutcome)>) {
        while let Some((index, request)) = self.indexes.requests_by_age.get_min().cloned()
            && index <= last
        {
            self.indexes.requests_by_age.remove(&index);
            self.indexes.timed_requests.remove(&index);
            expired.extend(self.requests.remove_with_key(&request));
        }
    }

    pub(super) fn insert_request(&mut self, request: RequestId, outcome: RequestOutcome) {
        self.indexes
            .requests_by_age
            .insert(outcome.index, request.clone());
        if outcome.at.is_some() {
            self.indexes.timed_requests.insert(outcome.index, request.clone());
        }
        self.requests.insert(request, outcome);
    }

    fn change(&mut self, index: u64, wall: WallTime, change: Change) -> Option<Event> {
        match change {
            Change::Put(object) => {
                let old = self.get(&object.key());
                let created_at = old.as_ref().map_or(wall, |old| old.meta().created_at);
                let meta = Meta {
                    version: Version(index),
                    created_at,
                    updated_at: wall,
                };
                let object = object.with_meta(meta);
                self.put(object.clone());
                if let Some(old) = &old {
                    self.unedited.record(old, &object);
                }
                let kind = if old.is_some() {
                    EventKind::Updated
                } else {
                    EventKind::Created
                };
                Some(Event {
                    index,
                    wall,
                    kind,
                    object,
                    old,
                })
            }
            Change::Delete(key) => {
                let object = self.delete(&key)?;
                self.unedited.forget(&key);
                Some(Event {
                    index,
                    wall,
                    kind: EventKind::Removed,
                    object,
                    old: None,
                })
            }
        }
    }

    pub fn put(&mut self, object: Object) {
        match object {
            Object::Cluster(cluster) => self.cluster = Some(cluster),
            Object::Node(node) => {
                if let Some(old) = self.nodes.insert(node.id.clone(), node.clone()) {
                    self.unindex_node(&old);
                }
                self.index_node(&node);
            }
            Object::User(user) => {
                self.users.insert(user.name.clone(), user);
            }
            Object::BackupStore(it) => {
                self.backup_stores.insert(it.name.clone(), it);
            }
            Object::HostCertificate(it) => {
                self.certificates.insert(it.host.clone(), it);
            }
            Object::ClusterVolume(it) => {
                self.cluster_volumes.insert(it.name.clone(), it);
            }
            Object::VolumeOperation(it) => {
                self.volume_operations.insert(it.id.clone(), it);
            }
            Object::Revision(revision) => {
                if let Some(old) = self.revisions.insert(revision.key.clone(), revision.clone()) {
                    self.unindex_revision(&old);
                }
                for payload in &revision.payloads {
                    let pair = (payload.clone(), revision.key.clone());
                    self.indexes.payload_references.insert(pair);
                }
            }
            Object::Service(service) => {
                let old = self.services.insert(service.id.clone(), service.clone());
                self.indexes
                    .numbers
                    .service(&service.id, old.as_deref(), Some(&service));
                if let Some(old) = old {
                    self.unindex_service(&old);
                }
                self.index_service(service);
            }
            Object::Task(task) => self.put_task(task),
            Object::Network(network) => self.put_network(network),
            Object::Payload(payload) => {
                if let Some(old) = self.payloads.insert(payload.id.clone(), payload.clone()) {
                    self.indexes.payload_names.remove(&payload_name_key(&old));
                }
                self.indexes.payload_names.insert(payload_name_key(&payload));
            }
            Object::PayloadVersion(version) => {
                self.payload_versions.insert(version.key.clone(), version);
            }
            Object::Stack(stack) => {
                if let Some(old) = self.stacks.insert(stack.id.clone(), stack.clone()) {
                    self.indexes
                        .stack_names
                        .remove(&(Arc::from(old.spec.name.as_str()), old.id.clone()));
                }
                self.indexes
                    .stack_names
                    .insert((Arc::from(stack.spec.name.as_str()), stack.id.clone()), stack);
            }
        }
    }

    fn put_task(&mut self, task: Arc<Task>) {
        let old = self.tasks.insert(task.id.clone(), task.clone());
        self.indexes.numbers.task(&task.id, old.as_deref(), Some(&task));
        if old.as_ref().map(|old| old.revision_key()) != Some(task.revision_key()) {
            *self
                .indexes
                .revision_tasks
                .entry(task.revision_key())
                .or_default() += 1;
            if let Some(old) = &old {
                self.uncount_task(old);
            }
        }
        // Remove the old index entries only if their keys change. Otherwise `index_task` overwrites them.
        if let Some(old) = old
            && (old.slot != task.slot || old.node != task.node || old.service != task.service)
        {
            self.unindex_task(&old);
        }
        self.index_task(task);
    }

    fn uncount_task(&mut self, task: &Task) {
        let counts = &mut self.indexes.revision_tasks;
        let key = task.revision_key();
        match counts.get_mut(&key) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => {
                counts.remove(&key);
            }
        }
    }

    fn index_node(&mut self, node: &Node) {
        if node.spec.role == Role::Manager || node.manager.is_some() {
            self.indexes.managers.insert(node.id.clone());
        }
        self.indexes.node_names.extend(node_name_keys(node));
    }

    fn unindex_node(&mut self, node: &Node) {
        self.indexes.managers.remove(&node.id);
        for key in node_name_keys(node) {
            self.indexes.node_names.remove(&key);
        }
    }

    fn put_network(&mut self, network: Arc<Network>) {
        if let Some(old) = self.networks.insert(network.id.clone(), network.clone()) {
            let name = (Arc::from(old.spec.name.as_str()), old.id.clone());
            self.indexes.network_names.remove(&name);
        }
        if !network.status.removed {
            let name = (Arc::from(network.spec.name.as_str()), network.id.clone());
            self.indexes.network_names.insert(name, network);
        }
    }

    pub fn delete(&mut self, key: &ObjectKey) -> Option<Object> {
        match key {
            ObjectKey::Cluster => self.cluster.take().map(Object::Cluster),
            ObjectKey::Node(id) => {
                let node = self.nodes.remove(id)?;
                self.unindex_node(&node);
                Some(Object::Node(node))
            }
            ObjectKey::User(name) => self.users.remove(name).map(Object::User),
            ObjectKey::HostCertificate(host) => self.certificates.remove(host).map(Object::HostCertificate),
            ObjectKey::BackupStore(key) => self.backup_stores.remove(key).map(Object::BackupStore),
            ObjectKey::ClusterVolume(key) => self.cluster_volumes.remove(key).map(Object::ClusterVolume),
            ObjectKey::VolumeOperation(key) => {
                self.volume_operations.remove(key).map(Object::VolumeOperation)
            }
            ObjectKey::Revision(key) => {
                let revision = self.revisions.remove(key)?;
                self.unindex_revision(&revision);
                Some(Object::Revision(revision))
            }
            ObjectKey::Service(id) => {
                let service = self.services.remove(id)?;
                self.indexes.numbers.service(id, Some(&service), None);
                self.unindex_service(&service);
                Some(Object::Service(service))
            }
            ObjectKey::Task(id) => {
                let task = self.tasks.remove(id)?;
                self.indexes.numbers.task(id, Some(&task), None);
                self.uncount_task(&task);
                self.unindex_task(&task);
                Some(Object::Task(task))
            }
            ObjectKey::Network(id) => {
                let network = self.networks.remove(id)?;
                let name = (Arc::from(network.spec.name.as_str()), network.id.clone());
                self.indexes.network_names.remove(&name);
                Some(Object::Network(network))
            }
            ObjectKey::Payload(id) => {
                let payload = self.payloads.remove(id)?;
                self.indexes.payload_names.remove(&payload_name_key(&payload));
                Some(Object::Payload(payload))
            }
            ObjectKey::PayloadVersion(key) => self.payload_versions.remove(key).map(Object::PayloadVersion),
            ObjectKey::Stack(id) => {
                let stack = self.stacks.remove(id)?;
                self.indexes
                    .stack_names
                    .remove(&(Arc::from(stack.spec.name.as_str()), stack.id.clone()));
                Some(Object::Stack(stack))
            }
        }
    }

    fn index_service(&mut self, service: Arc<Service>) {
        let id = service.id.clone();
        if let Some(stack) = service.stack.clone() {
            self.indexes
                .stack_services
                .insert((stack, id.clone()), service.clone());
        }
        for network in &service.endpoint.networks {
            self.indexes
                .network_services
                .insert((network.network.clone(), id.clone()), service.clone());
        }
        for port in &service.endpoint.ports {
            self.indexes
                .ports
                .insert((port.protocol, port.published, id.clone()));
        }
        if service.spec.automation.autoscale.is_some() {
            self.indexes
                .autoscaled_services
                .insert(id.clone(), service.clone());
        }
        for name in service.spec.automation.affinity.services() {
            self.indexes
                .affinities
                .insert((name.clone(), Some(id.clone())), service.clone());
        }
        self.indexes.dependencies.extend(dependency_keys(&service));
        if !service.spec.routing.routes.is_empty() {
            self.indexes.routed_services.insert(id.clone(), service.clone());
        }
        let name = Arc::from(service.spec.name.as_str());
        match &service.spec.own {
            Some(standalone) => {
                let key = (standalone.node.clone(), name, id);
                self.indexes.container_names.insert(key, service);
            }
            None => {
                self.indexes.service_names.insert((name, id), service);
            }
        }
    }

    fn unindex_service(&mut self, service: &Service) {
        let id = service.id.clone();
        if let Some(stack) = service.stack.clone() {
            self.indexes.stack_services.remove(&(stack, id.clone()));
        }
        for network in &service.endpoint.networks {
            self.indexes
                .network_services
                .remove(&(network.network.clone(), id.clone()));
        }
        for port in &service.endpoint.ports {
            self.indexes
                .ports
                .remove(&(port.protocol, port.published, id.clone()));
        }
        for key in dependency_keys(service) {
            self.indexes.dependencies.remove(&key);
        }
        self.indexes.routed_services.remove(&service.id);
        self.indexes.autoscaled_services.remove(&service.id);
        for name in service.spec.automation.affinity.services() {
            self.indexes
                .affinities
                .remove(&(name.clone(), Some(service.id.clone())));
        }
        let name = Arc::from(service.spec.name.as_str());
        match &service.spec.own {
            Some(standalone) => self
                .indexes
                .container_names
                .remove(&(standalone.node.clone(), name, id)),
            None => self.indexes.service_names.remove(&(name, id)),
        };
    }

    fn unindex_revision(&mut self, revision: &Revision) {
        for payload in &revision.payloads {
            let pair = (payload.clone(), revision.key.clone());
            self.indexes.payload_references.remove(&pair);
        }
    }

    fn index_task(&mut self, task: Arc<Task>) {
        if let Some(node) = task.node.clone() {
            self.indexes
                .node_tasks
                .insert((node, task.id.clone()), task.clone());
        }
        let key = (task.service.clone(), task.slot.clone(), task.id.clone());
        self.indexes.slot_tasks.insert(key, task);
    }

    fn unindex_task(&mut self, task: &Task) {
        if let Some(node) = task.node.clone() {
            self.indexes.node_tasks.remove(&(node, task.id.clone()));
        }
        let key = (task.service.clone(), task.slot.clone(), task.id.clone());
        self.indexes.slot_tasks.remove(&key);
    }

    /// Returns a copy with its indexes rebuilt from its tables.
    #[cfg(test)]
    pub(super) fn reindexed(&self) -> Self {
        let mut fresh = Self {
            header: self.header,
            ..Self::default()
        };
        for object in self.objects() {
            fresh.put(object);
        }
        for (request, outcome) in &self.requests {
            fresh.insert_request(request.clone(), outcome.clone());
        }
        fresh
    }
}

fn node_name_keys(node: &Node) -> impl Iterator<Item = (u64, NodeId)> {
    let names = node.description.iter().flat_map(|it| [&it.hostname, &it.address]);
    names
        .filter(|name| !name.is_empty())
        .map(|name| (hash_of(name), node.id.clone()))
}

fn payload_name_key(payload: &Payload) -> (PayloadKind, u64, PayloadId) {
    (payload.spec.kind, hash_of(&payload.spec.name), payload.id.clone())
}

fn dependency_keys(service: &Service) -> impl Iterator<Item = (StackId, StartCondition, String, ServiceId)> {
    let dependencies = service.spec.depends_on.iter();
    dependencies.filter_map(|other| {
        Some((
            service.stack.clone()?,
            other.condition,
            other.service.clone(),
            service.id.clone(),
        ))
    })
}
