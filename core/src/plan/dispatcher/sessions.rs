//! The worker sessions of one manager: tracks what each worker was last sent and computes the next diffs.
//!
//! Sessions live in memory and are rebuilt from the store when opened, so losing one loses no data. Every
//! manager's state machine feeds in the events of its applied store. A session keeps no copy of the network
//! tables that it sent, only the node's scope (the networks and services that it needs). Entries sent earlier
//! are reconstructed from the old values in the events.

use super::{
    assignment::{Assignments, Position, build, is_assigned, tasks_for},
    batch::Batch,
    names::{node_affects_names, service_affects_names},
    scope::{
        Scope, ScopeTracker, data_path_port, is_published, is_up, pools, table_network, table_node,
        table_service, tasks_in,
    },
    session_start::SessionStart,
    tables::TablesDiff,
    task_change::TaskChanges,
};
use crate::{
    data::volumes::writers::{self, WriterLimits},
    model::{
        Attachment, DesiredState, LiveLimits, Network, NetworkId, NodeId, Service, ServiceId, StopOptions,
        Task, TaskId, Timestamp, task_labels::container_name,
    },
    store::{Event, StoreView},
};
use std::collections::{BTreeMap, BTreeSet};

/// The open sessions of this manager.
#[derive(Debug, Default)]
pub struct Sessions {
    nodes: BTreeMap<NodeId, Session>,
    /// The nodes with an open session, indexed by the networks and by the services that their tasks use.
    by_network: BTreeMap<NetworkId, BTreeSet<NodeId>>,
    by_service: BTreeMap<ServiceId, BTreeSet<NodeId>>,
    /// The entry format of the last view. A newer one changes the assignments of all tasks.
    format: u32,
}

#[derive(Debug)]
struct Session {
    position: Position,
    sent: BTreeMap<TaskId, SentTask>,
    tracker: ScopeTracker,
    /// The scope that `tracker` has computed.
    scope: Scope,
}

/// The parts of a task whose changes must be sent to its worker.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SentTask {
    revision: u64,
    desired: DesiredState,
    is_disconnected: bool,
    not_before: Option<Timestamp>,
    stop: StopOptions,
    /// These change when a running container is connected to or disconnected from a network.
    attachments: Vec<Attachment>,
    /// Name and limits of a standalone container, which can change while it runs.
    standalone: Option<(String, LiveLimits)>,
    /// The service's `container_name`, which can also change without a new task.
    container_name: Option<String>,
    writer_limits: WriterLimits,
    default_pids_limit: Option<u64>,
    format: u32,
}

impl SentTask {
    fn of(view: &StoreView, task: &Task) -> Self {
        Self::of_service(view, view.service(&task.service).map(AsRef::as_ref), task)
    }

    fn of_service(view: &StoreView, service: Option<&Service>, task: &Task) -> Self {
        let spec = service.map(|service| &service.spec);
        let container = spec.filter(|spec| spec.own.is_some());
        Self {
            container_name: spec.and_then(container_name).cloned(),
            writer_limits: WriterLimits::of(view, service, task),
            default_pids_limit: view.default_pids_limit(),
            format: view.version(),
            revision: task.revision,
            desired: task.desired,
            is_disconnected: task.is_disconnected(),
            not_before: task.not_before,
            stop: task.stop.clone(),
            attachments: task.attachments.clone(),
            standalone: container.map(|spec| (spec.name.clone(), LiveLimits::of(&spec.task.container))),
        }
    }
}

/// The objects that a batch of events may have changed for one session.
#[derive(Debug, Default)]
struct Touched {
    /// Tasks assigned to the session's node.
    tasks: BTreeSet<TaskId>,
    networks: BTreeSet<NetworkId>,
    services: BTreeSet<ServiceId>,
    /// Tasks whose endpoint or placement may have changed.
    endpoints: BTreeSet<TaskId>,
    nodes: BTreeSet<NodeId>,
}

impl Sessions {
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens a node's session, replacing any existing one. Also used when a worker requests a full resync.
    /// `view` must be the last one passed to `handle`.
    pub fn open(&mut self, view: &StoreView, node: &NodeId) -> SessionStart {
        self.close(node);
        let sent = tasks_for(view, node).map(|task| (task.id.clone(), SentTask::of(view, task)));
        let session = Session {
            position: Position::of(view),
            sent: sent.collect(),
            tracker: ScopeTracker::of(view, node),
            scope: Scope::default(),
        };
        self.insert(node, session);
        SessionStart {
            view: view.clone(),
            node: node.clone(),
        }
    }

    /// Returns the diff for a worker at position `held` that has missed the changes in `batch`.
    pub(super) fn replay(
        view: &StoreView,
        node: &NodeId,
        held: Position,
        batch: &Batch,
    ) -> Option<Assignments> {
        let mut session = Session {
            position: held,
            sent: BTreeMap::new(),
            tracker: ScopeTracker::default(),
            scope: Scope::default(),
        };
        let current = view.tasks_on_node(node).map(|task| &task.id);
        let ids = current.chain(batch.tasks().map(|(id, _)| id));
        let earlier = ids.filter_map(|id| batch.task(view, id));
        for task in earlier.filter(|task| task.node.as_ref() == Some(node) && is_assigned(task)) {
            let sent = SentTask::of_service(view, batch.service(view, &task.service), task);
            if session.sent.insert(task.id.clone(), sent).is_none() {
                session.tracker.add(view, node, task);
            }
        }
        let mut sessions = Self::new();
        sessions.insert(node, session);
        sessions.diffs(view, batch).pop().map(|(_, diff)| diff)
    }

    fn insert(&mut self, node: &NodeId, mut session: Session) {
        session.scope = session.tracker.scope();
        self.index(node, &Scope::default(), &session.scope);
        self.nodes.insert(node.clone(), session);
    }

    pub fn close(&mut self, node: &NodeId) {
        if let Some(session) = self.nodes.remove(node) {
            self.index(node, &session.scope, &Scope::default());
        }
    }

    pub fn is_open(&self, node: &NodeId) -> bool {
        self.nodes.contains_key(node)
    }

    /// Returns the store position up to which a node's network tables are current, given the position that it
    /// `reported`. A node is sent only the changes that concern it, so if it has applied the last diff sent,
    /// it is current up to `view`. `view` must be the last one passed to `handle`.
    pub fn applied_position(&self, view: &StoreView, node: &NodeId, reported: Position) -> Position {
        match self.nodes.get(node) {
            Some(session) if reported >= session.position => Position::of(view),
            Some(_) | None => reported,
        }
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.nodes.keys()
    }

    /// Returns the diffs to send. `events` must be all events since the last call, and `view` the state after
    /// them. The cost is proportional to the objects changed, and only each object's latest state is sent.
    pub fn handle(&mut self, view: &StoreView, events: &[Event]) -> Vec<(NodeId, Assignments)> {
        self.diffs(view, &Batch::from_events(events))
    }

    fn diffs(&mut self, view: &StoreView, batch: &Batch) -> Vec<(NodeId, Assignments)> {
        let mut touched: BTreeMap<NodeId, Touched> = BTreeMap::new();
        let mut changes = TaskChanges::new(view, batch);
        self.mark_tasks(view, batch, &mut changes, &mut touched);
        self.mark_services(view, batch, &mut touched);
        self.mark_writers(view, batch, &mut touched);
        self.mark_networks(view, batch, &mut touched);
        self.mark_nodes(view, batch, &mut touched);
        let is_finalised = std::mem::replace(&mut self.format, view.version()) != view.version();
        let affects_tasks = batch.pids_limit_changed || is_finalised;
        if batch.pools_changed || affects_tasks {
            for node in self.nodes.keys() {
                let tasks = view.tasks_on_node(node).take_while(|_| affects_tasks);
                let touched = touched.entry(node.clone()).or_default();
                touched.tasks.extend(tasks.map(|task| task.id.clone()));
            }
        }
        let mut sent = Vec::new();
        for (node, touched) in touched {
            let Some(session) = self.nodes.get_mut(&node) else {
                continue;
            };
            for task in &touched.tasks {
                session.tracker.update_task(view, &node, task);
            }
            // Only the node's own tasks change its scope.
            let has_own_tasks = !touched.tasks.is_empty();
            let before =
                has_own_tasks.then(|| std::mem::replace(&mut session.scope, session.tracker.scope()));
            let tables = diff_tables(
                view,
                &node,
                &touched,
                batch,
                (before.as_ref(), &session.scope),
                &mut changes,
            );
            if let Some(before) = before {
                update_index(
                    &mut self.by_network,
                    &node,
                    &before.networks,
                    &session.scope.networks,
                );
                update_index(
                    &mut self.by_service,
                    &node,
                    &before.services,
                    &session.scope.services,
                );
            }
            if let Some(assignments) = session.diff(view, &node, touched.tasks, tables) {
                sent.push((node, assignments));
            }
        }
        sent
    }

    /// Records in `touched` which nodes each changed task concerns: the task's own node, and every node whose
    /// tables list the task's endpoint or addresses, if those changed.
    fn mark_tasks(
        &self,
        view: &StoreView,
        batch: &Batch,
        changes: &mut TaskChanges<'_>,
        touched: &mut BTreeMap<NodeId, Touched>,
    ) {
        for (id, before) in batch.tasks() {
            let sides = [before, view.task(id).map(AsRef::as_ref)];
            for node in sides.iter().flatten().filter_map(|task| task.node.as_ref()) {
                touched.entry(node.clone()).or_default().tasks.insert(id.clone());
            }
            if changes.get(id).is_empty() {
                continue;
            }
            for task in sides.into_iter().flatten() {
                self.mark_endpoint(view, batch, task, touched);
            }
        }
    }

    /// Adds the task to `touched` for every node that has or needs its endpoint.
    fn mark_endpoint(
        &self,
        view: &StoreView,
        batch: &Batch,
        task: &Task,
        touched: &mut BTreeMap<NodeId, Touched>,
    ) {
        for node in self.interested_nodes(view, batch, task) {
            let touched = touched.entry(node.clone()).or_default();
            touched.endpoints.insert(task.id.clone());
        }
    }

    /// Records in `touched` the changed node entries, which every node receives, and the tasks of nodes that
    /// went down, came back or changed their host name or platform.
    fn mark_nodes(&self, view: &StoreView, batch: &Batch, touched: &mut BTreeMap<NodeId, Touched>) {
        for (id, before) in batch.nodes() {
            let sides = [before, view.node(id).map(AsRef::as_ref)];
            let [was, is] = sides.map(|node| node.and_then(table_node));
            if was != is {
                for node in self.nodes.keys() {
                    touched.entry(node.clone()).or_default().nodes.insert(id.clone());
                }
            }
            let [was, is] = sides.map(|node| node.is_some_and(is_up));
            let affects_tasks = was != is || node_affects_names(sides);
            for task in view.tasks_on_node(id).take_while(|_| affects_tasks) {
                self.mark_endpoint(view, batch, task, touched);
            }
        }
    }

    fn mark_services(&self, view: &StoreView, batch: &Batch, touched: &mut BTreeMap<NodeId, Touched>) {
        for (id, before) in batch.services() {
            let sides = [before, view.service(id).map(AsRef::as_ref)];
            let standalone = sides[1].and_then(|service| service.spec.own.as_ref());
            if let Some(standalone) =
                standalone.filter(|standalone| self.nodes.contains_key(&standalone.node))
            {
                let touched = touched.entry(standalone.node.clone()).or_default();
                let tasks = view.tasks_of_service(id).map(|task| task.id.clone());
                touched.tasks.extend(tasks);
            }
            let [old_name, new_name] = sides.map(|service| container_name(&service?.spec));
            for task in view.tasks_of_service(id).take_while(|_| old_name != new_name) {
                if let Some(node) = task.node.as_ref().filter(|node| self.nodes.contains_key(*node)) {
                    let touched = touched.entry(node.clone()).or_default();
                    touched.tasks.insert(task.id.clone());
                }
            }
            let [moved_were, moved_are] = sides.map(|service| {
                service
                    .map(|it| (it.revision, crate::routing::routes::moved_ports(it)))
                    .filter(|it| !it.1.is_empty())
            });
            if service_affects_names(sides) || moved_were != moved_are {
                for task in view.tasks_of_service(id) {
                    self.mark_endpoint(view, batch, task, touched);
                }
            }
            if sides[0].map(table_service) == sides[1].map(table_service) {
                continue;
            }
            let mut audience: BTreeSet<&NodeId> = self.by_service.get(id).into_iter().flatten().collect();
            for service in sides.into_iter().flatten() {
                for used in &service.endpoint.networks {
                    audience.extend(self.by_network.get(&used.network).into_iter().flatten());
                }
            }
            let [was, is] = sides.map(|service| service.is_some_and(is_published));
            if was || is {
                audience.extend(self.nodes.keys());
            }
            for node in audience {
                touched
                    .entry(node.clone())
                    .or_default()
                    .services
                    .insert(id.clone());
            }
            // Recheck the service's endpoints if it gained or lost ingress ports, since all nodes must then
            // add or drop them. Also if its ports changed, since endpoints of older revisions must then list
            // their own.
            let [ports_were, ports_are] = sides.map(|service| service.map(|service| &service.endpoint.ports));
            let affects_endpoints = was != is || ports_were != ports_are;
            if affects_endpoints {
                for task in view.tasks_of_service(id) {
                    self.mark_endpoint(view, batch, task, touched);
                }
            }
        }
    }

    /// Records in `touched` the tasks whose `WriterLimits` may have changed.
    fn mark_writers(&self, view: &StoreView, batch: &Batch, touched: &mut BTreeMap<NodeId, Touched>) {
        let mut services = BTreeSet::new();
        let mut stacks = BTreeSet::new();
        for (id, before) in batch.services() {
            let after = view.service(id).map(AsRef::as_ref);
            let mut revisions = view.revisions_of_service(id);
            if writers::affects_limits([before, after])
                && revisions.any(|revision| writers::writes(&revision.task.container))
            {
                services.insert(id);
                stacks.extend(after.and_then(|service| service.stack.as_ref()));
            }
        }
        // The same deploy may have dropped a service without replicas from the file, which leaves that service unchanged.
        let others = stacks.into_iter().flat_map(|stack| view.services_of_stack(stack));
        services.extend(
            others
                .filter(|other| writers::is_scaled_to_zero(other))
                .map(|other| &other.id),
        );
        for task in services.into_iter().flat_map(|id| view.tasks_of_service(id)) {
            if let Some(node) = task.node.as_ref().filter(|node| self.is_open(node)) {
                touched
                    .entry(node.clone())
                    .or_default()
                    .tasks
                    .insert(task.id.clone());
            }
        }
    }

    /// Returns the nodes that have or need the task's endpoint.
    fn interested_nodes<'a>(
        &'a self,
        view: &StoreView,
        batch: &Batch,
        task: &'a Task,
    ) -> BTreeSet<&'a NodeId> {
        let mut audience: BTreeSet<&NodeId> = task.node.iter().collect();
        for attachment in &task.attachments {
            audience.extend(self.by_network.get(&attachment.network).into_iter().flatten());
        }
        let services = [
            batch.service(view, &task.service),
            view.service(&task.service).map(AsRef::as_ref),
        ];
        if services.into_iter().flatten().any(is_published) {
            audience.extend(self.nodes.keys());
        }
        audience
    }

    fn mark_networks(&self, view: &StoreView, batch: &Batch, touched: &mut BTreeMap<NodeId, Touched>) {
        for (id, before) in batch.networks() {
            let sides = [before, view.network(id).map(AsRef::as_ref)];
            if sides[0].map(table_network) == sides[1].map(table_network) {
                continue;
            }
            let ingress = |network: &Network| network.spec.ingress;
            let mut audience: BTreeSet<&NodeId> = self.by_network.get(id).into_iter().flatten().collect();
            if sides.into_iter().flatten().any(ingress) {
                audience.extend(self.nodes.keys());
            }
            for node in audience {
                touched
                    .entry(node.clone())
                    .or_default()
                    .networks
                    .insert(id.clone());
            }
        }
    }

    fn index(&mut self, node: &NodeId, before: &Scope, after: &Scope) {
        update_index(&mut self.by_network, node, &before.networks, &after.networks);
        update_index(&mut self.by_service, node, &before.services, &after.services);
    }
}

fn update_index<K: Ord + Clone>(
    index: &mut BTreeMap<K, BTreeSet<NodeId>>,
    node: &NodeId,
    before: &BTreeSet<K>,
    after: &BTreeSet<K>,
) {
    for key in before.difference(after) {
        if let Some(nodes) = index.get_mut(key) {
            nodes.remove(node);
            if nodes.is_empty() {
                index.remove(key);
            }
        }
    }
    for key in after.difference(before) {
        index.entry(key.clone()).or_default().insert(node.clone());
    }
}

impl Session {
    /// Computes this session's diff from the changed tasks of its node and the diff of its tables.
    fn diff(
        &mut self,
        view: &StoreView,
        node: &NodeId,
        tasks: BTreeSet<TaskId>,
        tables: TablesDiff,
    ) -> Option<Assignments> {
        let mut assignments = Assignments {
            prev: Some(self.position),
            position: Position::of(view),
            tasks: Vec::new(),
            removed: Vec::new(),
            tables,
        };
        for id in tasks {
            let task = view
                .task(&id)
                .filter(|task| task.node.as_ref() == Some(node) && is_assigned(task));
            let Some(task) = task else {
                if self.sent.remove(&id).is_some() {
                    assignments.removed.push(id);
                }
                continue;
            };
            let now = SentTask::of(view, task);
            if self.sent.get(&id) != Some(&now) {
                assignments.tasks.extend(build(view, task, view.now()));
                self.sent.insert(id, now);
            }
        }
        if assignments.tasks.is_empty() && assignments.removed.is_empty() && assignments.tables.is_empty() {
            return None;
        }
        self.position = assignments.position;
        Some(assignments)
    }
}

/// Computes the diff of a node's network tables. `after` is the node's scope, and `before` its scope before the
/// batch if that may differ.
fn diff_tables(
    view: &StoreView,
    node: &NodeId,
    touched: &Touched,
    batch: &Batch,
    (before, after): (Option<&Scope>, &Scope),
    changes: &mut TaskChanges<'_>,
) -> TablesDiff {
    let mut diff = TablesDiff {
        pools: batch.pools_changed.then(|| pools(view)),
        data_path_port: if batch.pools_changed {
            data_path_port(view)
        } else {
            None
        },
        ..TablesDiff::default()
    };
    let changed_networks = before
        .iter()
        .flat_map(|before| before.networks.symmetric_difference(&after.networks));
    let changed_networks: Vec<&NetworkId> = changed_networks.collect();
    let mut services: BTreeSet<&ServiceId> = touched.services.iter().collect();
    services.extend(
        before
            .iter()
            .flat_map(|before| before.services.symmetric_difference(&after.services)),
    );
    let before = before.unwrap_or(after);
    let networks = touched.networks.iter().chain(changed_networks.iter().copied());
    for id in networks {
        let entry = |scope: &Scope, network: Option<&Network>| {
            network
                .filter(|network| scope.has_network(network))
                .map(table_network)
        };
        let is = entry(after, view.network(id).map(AsRef::as_ref));
        record_change(
            &mut diff.networks,
            id,
            &entry(before, batch.network(view, id)),
            is,
        );
    }
    let mut endpoints: BTreeSet<&TaskId> = touched.endpoints.iter().collect();
    for network in changed_networks {
        services.extend(view.services_of_network(network).map(|service| &service.id));
        endpoints.extend(tasks_in(view, network));
    }
    for id in services {
        let entry = |scope: &Scope, service: Option<&Service>| {
            service
                .filter(|service| scope.has_service(service))
                .map(table_service)
        };
        let is = entry(after, view.service(id).map(AsRef::as_ref));
        record_change(
            &mut diff.services,
            id,
            &entry(before, batch.service(view, id)),
            is,
        );
    }
    for id in endpoints {
        changes.get(id).add_to(id, node, [before, after], &mut diff);
    }
    for id in &touched.nodes {
        let was = batch.node(view, id).and_then(table_node);
        let is = view.node(id).and_then(|node| table_node(node));
        record_change(&mut diff.nodes, id, &was, is);
    }
    diff
}

fn record_change<K: Ord + Clone, V: PartialEq>(
    diff: &mut BTreeMap<K, Option<V>>,
    key: &K,
    was: &Option<V>,
    is: Option<V>,
) {
    if *was != is {
        diff.insert(key.clone(), is);
    }
}
