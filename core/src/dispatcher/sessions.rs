//! The sessions of one manager: what each node's worker was last sent, and the diffs that follow.
//!
//! Kept in memory and made anew from the store whenever a session opens, so a lost session loses
//! nothing. Called by the machine of every manager with the events of its applied store. Of the network tables only
//! what a node needs is remembered: what it was sent of them is what the events say was there before.

use super::{
    assignment::{Assignments, Position, build, concerns_node, tasks_for},
    batch::Batch,
    names::{TaskContext, node_affects_names, service_affects_names},
    opening::Opening,
    reach::{
        Needs, Scope, data_path_port, home, is_published, is_reached_from, is_up, pools, table_endpoint,
        table_network, table_node, table_place, table_service, tasks_in,
    },
    tables::{TableEndpoint, TablesDiff},
};
use crate::{
    model::{
        Attachment, DesiredState, LiveLimits, Network, NetworkId, NodeId, Service, ServiceId, StopOptions,
        Task, TaskId, Timestamp,
    },
    store::{Event, StoreView},
};
use std::collections::{BTreeMap, BTreeSet};

/// Every open session of this manager.
#[derive(Debug, Default)]
pub struct Sessions {
    nodes: BTreeMap<NodeId, Session>,
    /// The sessions that need a network, and those with tasks of a service.
    of_network: BTreeMap<NetworkId, BTreeSet<NodeId>>,
    of_service: BTreeMap<ServiceId, BTreeSet<NodeId>>,
}

#[derive(Debug)]
struct Session {
    position: Position,
    sent: BTreeMap<TaskId, Sent>,
    needs: Needs,
}

/// The parts of a task whose change a worker must hear of.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Sent {
    desired: DesiredState,
    not_before: Option<Timestamp>,
    stop: StopOptions,
    /// Of a container that is connected to networks and taken from them while it runs.
    attachments: Vec<Attachment>,
    /// Of a container of the node's own, which may be renamed and get other limits.
    own: Option<(String, LiveLimits)>,
}

impl Sent {
    fn of(view: &StoreView, task: &Task) -> Self {
        let container = view.service(&task.service).map(|service| &service.spec);
        let container = container.filter(|spec| spec.own.is_some());
        Self {
            desired: task.desired,
            not_before: task.not_before,
            stop: task.stop.clone(),
            attachments: task.attachments.clone(),
            own: container.map(|spec| (spec.name.clone(), LiveLimits::of(&spec.task.container))),
        }
    }
}

/// What one session must look at after some events.
#[derive(Debug, Default)]
struct Touched {
    /// Its own tasks.
    tasks: BTreeSet<TaskId>,
    networks: BTreeSet<NetworkId>,
    services: BTreeSet<ServiceId>,
    /// Tasks that are reached in another way, or live elsewhere.
    endpoints: BTreeSet<TaskId>,
    nodes: BTreeSet<NodeId>,
}

impl Sessions {
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens a node's session, or starts it over where the worker asks for everything again. An older
    /// session of the node is forgotten: only the last one is served. `view` is the one that `handle` has come to.
    pub fn open(&mut self, view: &StoreView, node: &NodeId) -> Opening {
        self.close(node);
        let sent = tasks_for(view, node).map(|task| (task.id.clone(), Sent::of(view, task)));
        let session = Session {
            position: Position::of(view),
            sent: sent.collect(),
            needs: Needs::of(view, node),
        };
        self.insert(node, session);
        Opening {
            view: view.clone(),
            node: node.clone(),
        }
    }

    /// The diff that a session would have been sent for `batch`, had it been open at `held`.
    pub(super) fn replay(
        view: &StoreView,
        node: &NodeId,
        held: Position,
        batch: &Batch,
    ) -> Option<Assignments> {
        let mut session = Session {
            position: held,
            sent: BTreeMap::new(),
            needs: Needs::default(),
        };
        let current = view.tasks_on_node(node).map(|task| &task.id);
        let ids = current.chain(batch.tasks().map(|(id, _)| id));
        let earlier = ids.filter_map(|id| batch.task(view, id));
        for task in earlier.filter(|task| task.node.as_ref() == Some(node) && concerns_node(task)) {
            if session
                .sent
                .insert(task.id.clone(), Sent::of(view, task))
                .is_none()
            {
                session.needs.add(view, node, task);
            }
        }
        let mut sessions = Self::new();
        sessions.insert(node, session);
        sessions.diffs(view, batch).pop().map(|(_, diff)| diff)
    }

    fn insert(&mut self, node: &NodeId, session: Session) {
        self.index(node, &Scope::default(), &session.needs.scope());
        self.nodes.insert(node.clone(), session);
    }

    pub fn close(&mut self, node: &NodeId) {
        if let Some(session) = self.nodes.remove(node) {
            self.index(node, &session.needs.scope(), &Scope::default());
        }
    }

    pub fn is_open(&self, node: &NodeId) -> bool {
        self.nodes.contains_key(node)
    }

    /// The position up to which a node's tables are in force, given that it reports `said`. A node is sent only the changes that
    /// concern it, so if it has the last one sent, it is current up to `view`. `view` must be the last one given to `handle`.
    pub fn in_force(&self, view: &StoreView, node: &NodeId, said: Position) -> Position {
        match self.nodes.get(node) {
            Some(session) if said >= session.position => Position::of(view),
            Some(_) | None => said,
        }
    }

    pub fn nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.nodes.keys()
    }

    /// What to send after `view` was reached by `events`, which are all since this was last called. Costs what the
    /// events touch. Several entries may be applied before one call; only the latest state of an object is sent.
    pub fn handle(&mut self, view: &StoreView, events: &[Event]) -> Vec<(NodeId, Assignments)> {
        self.diffs(view, &Batch::of(events))
    }

    fn diffs(&mut self, view: &StoreView, batch: &Batch) -> Vec<(NodeId, Assignments)> {
        let mut touched: BTreeMap<NodeId, Touched> = BTreeMap::new();
        self.spread_tasks(view, batch, &mut touched);
        self.spread_services(view, batch, &mut touched);
        self.spread_networks(view, batch, &mut touched);
        self.spread_nodes(view, batch, &mut touched);
        if batch.pools {
            for node in self.nodes.keys() {
                touched.entry(node.clone()).or_default();
            }
        }
        let mut sent = Vec::new();
        for (node, touched) in touched {
            let Some(session) = self.nodes.get_mut(&node) else {
                continue;
            };
            let before = session.needs.scope();
            for task in &touched.tasks {
                session.needs.task(view, &node, task);
            }
            let scopes = (before, session.needs.scope());
            if let Some(assignments) = session.diff(view, &node, touched, batch, &scopes) {
                sent.push((node.clone(), assignments));
            }
            self.index(&node, &scopes.0, &scopes.1);
        }
        sent
    }

    /// Tasks whose nodes must hear of them, and those that others reach in another way than before.
    fn spread_tasks(&self, view: &StoreView, batch: &Batch, touched: &mut BTreeMap<NodeId, Touched>) {
        for (id, before) in batch.tasks() {
            let sides = [before, view.task(id).map(AsRef::as_ref)];
            for node in sides.iter().flatten().filter_map(|task| task.node.as_ref()) {
                touched.entry(node.clone()).or_default().tasks.insert(id.clone());
            }
            let was =
                sides[0].and_then(|task| table_endpoint(view, task, batch.service(view, &task.service)));
            let is = sides[1].and_then(|task| endpoint_now(view, task));
            let nobody = NodeId::LOWEST;
            let lived = sides[0].and_then(|task| table_place(view, &nobody, batch.context(view, task)));
            let lives = sides[1].and_then(|task| table_place(view, &nobody, TaskContext::of(view, task)));
            if was == is && lived == lives {
                continue;
            }
            for task in sides.into_iter().flatten() {
                self.tell_of(view, batch, task, touched);
            }
        }
    }

    /// Those who know of a task must look at it.
    fn tell_of(&self, view: &StoreView, batch: &Batch, task: &Task, touched: &mut BTreeMap<NodeId, Touched>) {
        for node in self.audience_of(view, batch, task) {
            let touched = touched.entry(node.clone()).or_default();
            touched.endpoints.insert(task.id.clone());
        }
    }

    /// Nodes that are reached in another way, and tasks that leave all tables with their node, or come back.
    fn spread_nodes(&self, view: &StoreView, batch: &Batch, touched: &mut BTreeMap<NodeId, Touched>) {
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
                self.tell_of(view, batch, task, touched);
            }
        }
    }

    fn spread_services(&self, view: &StoreView, batch: &Batch, touched: &mut BTreeMap<NodeId, Touched>) {
        for (id, before) in batch.services() {
            let sides = [before, view.service(id).map(AsRef::as_ref)];
            let own = sides[1].and_then(|service| service.spec.own.as_ref());
            if let Some(own) = own.filter(|own| self.nodes.contains_key(&own.node)) {
                let touched = touched.entry(own.node.clone()).or_default();
                let tasks = view.tasks_of_service(id).map(|task| task.id.clone());
                touched.tasks.extend(tasks);
            }
            if service_affects_names(sides) {
                for task in view.tasks_of_service(id) {
                    self.tell_of(view, batch, task, touched);
                }
            }
            if sides[0].map(table_service) == sides[1].map(table_service) {
                continue;
            }
            let mut audience: BTreeSet<&NodeId> = self.of_service.get(id).into_iter().flatten().collect();
            for service in sides.into_iter().flatten() {
                for used in &service.endpoint.networks {
                    audience.extend(self.of_network.get(&used.network).into_iter().flatten());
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
            // Its endpoints become known everywhere, or unknown where nothing else needs them; and those of older tasks
            // say which ports they have.
            let [ports_were, ports_are] = sides.map(|service| service.map(|service| &service.endpoint.ports));
            let turns = was != is || ports_were != ports_are;
            for task in view.tasks_of_service(id).filter(|_| turns) {
                self.tell_of(view, batch, task, touched);
            }
        }
    }

    /// Who knows of a task, or shall.
    fn audience_of<'a>(&'a self, view: &StoreView, batch: &Batch, task: &'a Task) -> BTreeSet<&'a NodeId> {
        let mut audience: BTreeSet<&NodeId> = task.node.iter().collect();
        for place in &task.attachments {
            audience.extend(self.of_network.get(&place.network).into_iter().flatten());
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

    fn spread_networks(&self, view: &StoreView, batch: &Batch, touched: &mut BTreeMap<NodeId, Touched>) {
        for (id, before) in batch.networks() {
            let sides = [before, view.network(id).map(AsRef::as_ref)];
            if sides[0].map(table_network) == sides[1].map(table_network) {
                continue;
            }
            let ingress = |network: &Network| network.spec.ingress;
            let mut audience: BTreeSet<&NodeId> = self.of_network.get(id).into_iter().flatten().collect();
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
        change(&mut self.of_network, node, &before.networks, &after.networks);
        change(&mut self.of_service, node, &before.services, &after.services);
    }
}

fn change<K: Ord + Clone>(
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
    /// `scopes`: what the node needed before, and what it needs now.
    fn diff(
        &mut self,
        view: &StoreView,
        node: &NodeId,
        touched: Touched,
        batch: &Batch,
        scopes: &(Scope, Scope),
    ) -> Option<Assignments> {
        let mut assignments = Assignments {
            prev: Some(self.position),
            position: Position::of(view),
            tasks: Vec::new(),
            removed: Vec::new(),
            tables: tables(view, node, &touched, batch, scopes),
        };
        for id in touched.tasks {
            let task = view
                .task(&id)
                .filter(|task| task.node.as_ref() == Some(node) && concerns_node(task));
            let Some(task) = task else {
                if self.sent.remove(&id).is_some() {
                    assignments.removed.push(id);
                }
                continue;
            };
            let now = Sent::of(view, task);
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

/// How what the node is told of networks differs from what it was told.
fn tables(
    view: &StoreView,
    node: &NodeId,
    touched: &Touched,
    batch: &Batch,
    (before, after): &(Scope, Scope),
) -> TablesDiff {
    let mut diff = TablesDiff {
        pools: batch.pools.then(|| pools(view)),
        data_path_port: data_path_port(view).filter(|_| batch.pools),
        ..TablesDiff::default()
    };
    let turned: Vec<&NetworkId> = before.networks.symmetric_difference(&after.networks).collect();
    let networks = touched.networks.iter().chain(turned.iter().copied());
    for id in networks {
        let known = |scope: &Scope, network: Option<&Network>| {
            network
                .filter(|network| scope.has_network(network))
                .map(table_network)
        };
        let is = known(after, view.network(id).map(AsRef::as_ref));
        note(
            &mut diff.networks,
            id,
            &known(before, batch.network(view, id)),
            is,
        );
    }
    let mut services: BTreeSet<&ServiceId> = touched.services.iter().collect();
    services.extend(before.services.symmetric_difference(&after.services));
    let mut endpoints: BTreeSet<&TaskId> = touched.endpoints.iter().collect();
    for network in turned {
        services.extend(view.services_of_network(network).map(|service| &service.id));
        endpoints.extend(tasks_in(view, network));
    }
    for id in services {
        let known = |scope: &Scope, service: Option<&Service>| {
            service
                .filter(|service| scope.has_service(service))
                .map(table_service)
        };
        let is = known(after, view.service(id).map(AsRef::as_ref));
        note(
            &mut diff.services,
            id,
            &known(before, batch.service(view, id)),
            is,
        );
    }
    for id in endpoints {
        task(view, node, batch, (before, after), id, &mut diff);
    }
    for id in &touched.nodes {
        let was = batch.node(view, id).and_then(table_node);
        let is = view.node(id).and_then(|node| table_node(node));
        note(&mut diff.nodes, id, &was, is);
    }
    diff
}

/// How one task is reached, and where it lives.
fn task(
    view: &StoreView,
    node: &NodeId,
    batch: &Batch,
    (before, after): (&Scope, &Scope),
    id: &TaskId,
    diff: &mut TablesDiff,
) {
    let was = batch.task(view, id).filter(|task| {
        let home = task.node.as_ref().and_then(|home| batch.node(view, home));
        before.has_endpoint(node, task, batch.service(view, &task.service))
            && is_reached_from(node, task, home)
    });
    let is = view.task(id).map(AsRef::as_ref).filter(|task| {
        let service = view.service(&task.service).map(AsRef::as_ref);
        after.has_endpoint(node, task, service) && is_reached_from(node, task, home(view, task))
    });
    let lived = was.and_then(|task| table_place(view, node, batch.context(view, task)));
    note(
        &mut diff.places,
        id,
        &lived,
        is.and_then(|task| table_place(view, node, TaskContext::of(view, task))),
    );
    let was = was.and_then(|task| table_endpoint(view, task, batch.service(view, &task.service)));
    note(
        &mut diff.endpoints,
        id,
        &was,
        is.and_then(|task| endpoint_now(view, task)),
    );
}

fn endpoint_now(view: &StoreView, task: &Task) -> Option<TableEndpoint> {
    table_endpoint(view, task, view.service(&task.service).map(AsRef::as_ref))
}

fn note<K: Ord + Clone, V: PartialEq>(
    diff: &mut BTreeMap<K, Option<V>>,
    key: &K,
    was: &Option<V>,
    is: Option<V>,
) {
    if *was != is {
        diff.insert(key.clone(), is);
    }
}
