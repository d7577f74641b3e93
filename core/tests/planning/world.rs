//! An in-memory test cluster: store, planner, sessions and simulated workers.
//!
//! Every plan is applied at once and checked against the invariants. Time advances only on request, from
//! deadline to deadline.

#[path = "world/invariants.rs"]
mod invariants;

use shoal_core::{
    model::*,
    plan::{
        dispatcher::{Assignments, NetworkTables, Position, Sessions, TaskAssignment, TaskReport},
        planner::{Planner, PlannerInput, TurnContext},
    },
    report::problems,
    request::{self, Request, RequestContext, Response, rejection::Rejection},
    review::{Finding, Gate, Review},
    store::{ApplyOutcome, Change, ENTRY_VERSION, Entry, Event, Object, Store, StoreView, format},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

pub(crate) const TERM: u64 = 1;

/// The ends of the names of images that no node can pull, that download until `Worker::is_downloading` ends, and whose program
/// listens on no port.
pub(crate) const MISSING: &str = "-missing";
pub(crate) const SLOW: &str = "-slow";
pub(crate) const DEAF: &str = "-deaf";

pub(crate) struct World {
    pub(crate) store: Store,
    pub(crate) planner: Planner,
    pub(crate) sessions: Sessions,
    pub(crate) workers: BTreeMap<NodeId, Worker>,
    pub(crate) ids: IdGen,
    pub(crate) now: Timestamp,
    /// The wall clock minus cluster time, in nanoseconds.
    pub(crate) wall_offset: i64,
    pub(crate) budget: usize,
    /// The newest Raft log entry format that every manager supports.
    pub(crate) version: u32,
    /// Every wait code seen on any task.
    pub(crate) waits_seen: BTreeSet<WaitCode>,
    pub(crate) changes: usize,
    /// Whether to check invariants. The checks scan the whole cluster, so large tests disable them.
    pub(crate) checked: bool,
    /// Whether to drop the next plan.
    pub(crate) lose_next: bool,
    /// Number of entries to apply before delivering events to the sessions.
    pub(crate) delayed_entries: u8,
    undelivered: Vec<Event>,
    absence: crate::resuming::Absence,
    /// Unacknowledged report batches by ticket, resent after a lost plan or a change of leader.
    unacknowledged: BTreeMap<u64, (NodeId, Vec<TaskReport>)>,
    /// When each address was last released by a service or an assigned task.
    released_at: BTreeMap<IpAddr, Timestamp>,
    ticket: u64,
    index: u64,
}

/// A simulated worker.
#[derive(Default)]
pub(crate) struct Worker {
    pub(crate) tasks: BTreeMap<TaskId, TaskAssignment>,
    /// The current state of each task.
    pub(crate) states: BTreeMap<TaskId, TaskState>,
    pub(crate) tables: NetworkTables,
    pub(crate) silent: bool,
    /// The log position of the last assignments received.
    position: Position,
    /// If set, heartbeats report this position, as if the worker no longer applied network updates.
    stuck_at: Option<Position>,
    /// The volumes on the node's disk.
    pub(crate) volumes: BTreeSet<String>,
    pub(crate) is_downloading: bool,
    /// Whether a pull has failed since the last heartbeat. A pull takes time, so only one fails in a second.
    has_failed_pull: bool,
}

impl World {
    /// Returns the titles of the cluster's problems.
    pub(crate) fn problems(&self) -> Vec<String> {
        let seen = problems::Observations {
            now: self.now,
            ..Default::default()
        };
        problems::list(self.view(), &seen)
            .iter()
            .map(problems::Problem::title)
            .collect()
    }

    pub(crate) fn new(seed: u64) -> Self {
        let v6 = Some("fd12:3456:789a::/48".parse().unwrap());
        let pools = AddressPools::default();
        Self::with_pools(seed, &AddressPools { v6, ..pools })
    }

    pub(crate) fn with_pools(seed: u64, pools: &AddressPools) -> Self {
        Self::of_version(seed, pools, ENTRY_VERSION)
    }

    pub(crate) fn of_version(seed: u64, pools: &AddressPools, version: u32) -> Self {
        let mut world = Self {
            store: Store::new(),
            planner: Planner::new(),
            sessions: Sessions::new(),
            workers: BTreeMap::new(),
            ids: IdGen::from_number(seed),
            now: Timestamp(1),
            wall_offset: 0,
            budget: 2000,
            version,
            waits_seen: BTreeSet::new(),
            changes: 0,
            checked: true,
            lose_next: false,
            delayed_entries: 0,
            undelivered: Vec::new(),
            absence: Default::default(),
            unacknowledged: BTreeMap::new(),
            released_at: BTreeMap::new(),
            ticket: 0,
            index: 0,
        };
        let cluster = Cluster {
            id: ClusterId::mint(&mut world.ids),
            meta: Meta::default(),
            spec: ClusterSpec {
                pools: pools.clone(),
                ..ClusterSpec::default()
            },
            status: ClusterStatus::default(),
        };
        world.bootstrap(cluster);
        let now = world.now;
        world.planner.lead(world.store.view(), now);
        world
    }

    /// Bootstraps the cluster without its first node, so that scripts have only the nodes that they create.
    fn bootstrap(&mut self, cluster: Cluster) {
        let mut ids = IdGen::from_number(u64::MAX);
        let (node, _) = node(&mut ids, "first");
        let request = Request::Bootstrap {
            cluster: Box::new(cluster),
            node: Box::new(node),
        };
        let wall = self.wall();
        let mut ctx = RequestContext {
            ids: &mut ids,
            now: self.now,
            table_progress: self.planner.table_progress(self.store.view(), self.now),
            wall,
            version: self.version,
        };
        let (changes, _) = request::plan(self.store.view(), &request, &mut ctx).unwrap();
        let others = changes
            .into_iter()
            .filter(|change| !matches!(change, Change::Put(Object::Node(_))));
        self.apply(others.collect());
    }

    /// Migrates the store as a new leader does, and returns the number of changes.
    pub(crate) fn migrate(&mut self) -> usize {
        let wall = self.wall();
        let mut ctx = RequestContext {
            ids: &mut self.ids,
            now: self.now,
            table_progress: self.planner.table_progress(self.store.view(), self.now),
            wall,
            version: self.version,
        };
        let changes = request::migrate(self.store.view(), &mut ctx);
        self.apply(changes).len()
    }

    pub(crate) fn view(&self) -> &StoreView {
        self.store.view()
    }

    pub(crate) fn wall(&self) -> WallTime {
        WallTime(i64::try_from(self.now.0).unwrap() + self.wall_offset)
    }

    /// Applies changes as one entry and delivers its events to the sessions.
    pub(crate) fn apply(&mut self, changes: Vec<Change>) -> Vec<Event> {
        if changes.is_empty() {
            return Vec::new();
        }
        let version = self.version.max(self.view().version());
        for change in &changes {
            if let Change::Put(object) = change {
                assert_eq!(
                    format::reduce(object.clone(), version),
                    *object,
                    "in format {version}"
                );
                assert!(
                    format::required(object) <= version.max(format::PREVIOUS_RELEASE),
                    "{object:?} in format {version}"
                );
            }
        }
        self.index += 1;
        self.changes += changes.len();
        let entry = Entry {
            min_version: self.version,
            term: TERM,
            planned_after: self.store.view().last_effective_index(),
            at: self.now,
            wall: self.wall(),
            changes,
            ..Entry::default()
        };
        let ApplyOutcome::Applied(events) = self.store.apply(self.index, TERM, entry) else {
            panic!("dropped");
        };
        self.undelivered.extend(events.iter().cloned());
        if self.delayed_entries == 0 {
            self.deliver();
        }
        self.delayed_entries = self.delayed_entries.saturating_sub(1);
        self.check_events(&events);
        if self.checked {
            self.check_state();
        }
        events
    }

    /// Delivers all pending events to the sessions.
    pub(crate) fn deliver(&mut self) {
        let view = self.store.snapshot();
        if self.checked {
            self.absence.record(&view, &self.undelivered);
        }
        for (node, assignments) in self
            .sessions
            .handle(&view, &std::mem::take(&mut self.undelivered))
        {
            self.workers
                .get_mut(&node)
                .unwrap()
                .apply_assignments(assignments);
        }
    }

    pub(crate) fn request(&mut self, request: &Request) -> Result<Response, Rejection> {
        let wall = self.wall();
        let mut ctx = RequestContext {
            ids: &mut self.ids,
            now: self.now,
            table_progress: self.planner.table_progress(self.store.view(), self.now),
            wall,
            version: self.version,
        };
        let view = self.store.snapshot();
        let (changes, response) = request::plan(&view, request, &mut ctx)?;
        let events = self.apply(changes);
        let view = self.store.snapshot();
        self.planner.observe(&view, &events);
        Ok(response)
    }

    /// Carries out a request behind a gate that admits everything, and returns its review.
    pub(crate) fn reviewed(&mut self, request: &Request) -> (Response, Review) {
        let gated = Request::Gated {
            gate: Gate::default(),
            request: Box::new(request.clone()),
        };
        self.request(&gated).unwrap().into_parts()
    }

    pub(crate) fn findings(&mut self, request: &Request) -> Vec<Finding> {
        self.reviewed(request).1.findings
    }

    /// Runs the planner until nothing is left to plan.
    pub(crate) fn settle(&mut self) {
        // The bound suits small worlds, which need a few hundred steps, and large ones with a large budget.
        for _ in 0..50 + 20_000 / self.budget {
            if !self.turn() {
                return;
            }
        }
        panic!("planning does not terminate");
    }

    pub(crate) fn turn(&mut self) -> bool {
        let wall = self.wall();
        let view = self.store.snapshot();
        let plan = self.planner.turn(
            &view,
            TurnContext {
                ids: &mut self.ids,
                now: self.now,
                wall,
                budget: self.budget,
            },
        );
        if std::mem::take(&mut self.lose_next) {
            self.planner.replan(&view, self.now);
            for ticket in plan.reports_taken {
                let (node, reports) = self.unacknowledged.remove(&ticket).unwrap();
                self.send(&node, reports);
            }
            return true;
        }
        self.apply(plan.changes);
        for ticket in plan.reports_taken {
            self.unacknowledged.remove(&ticket).unwrap();
        }
        plan.more
    }

    /// Simulates a new leader. Workers resend their unacknowledged reports.
    pub(crate) fn take_over(&mut self) {
        let view = self.store.snapshot();
        self.planner.lead(&view, self.now);
        for (node, reports) in std::mem::take(&mut self.unacknowledged).into_values() {
            self.send(&node, reports);
        }
    }

    /// Advances time, stopping at every deadline. Workers that are not silent send a heartbeat every second.
    pub(crate) fn pass(&mut self, duration: Duration) {
        let end = self.now.after(duration);
        let mut beat = self.now;
        let mut loops = 0;
        loop {
            let deadline = self.planner.next_deadline().unwrap_or(end);
            let next = deadline.max(self.now).min(beat).min(end);
            self.now = next;
            if next >= beat {
                self.heartbeats();
                beat = next.after(Duration::from_secs(1));
            }
            self.settle();
            loops += 1;
            assert!(
                loops < 100_000,
                "{:?} {:?} {:?}",
                self.now,
                end,
                self.planner.next_deadline()
            );
            if self.now >= end {
                return;
            }
            if deadline <= self.now && self.planner.next_deadline().is_some_and(|at| at <= self.now) {
                panic!("the planner keeps an expired deadline");
            }
        }
    }

    pub(crate) fn heartbeats(&mut self) {
        self.workers
            .values_mut()
            .for_each(|worker| worker.has_failed_pull = false);
        let view = self.store.snapshot();
        let connected: Vec<_> = self
            .workers
            .iter()
            .filter(|(_, worker)| !worker.silent)
            .map(|(node, worker)| (node.clone(), worker.stuck_at.unwrap_or(worker.position)))
            .collect();
        for (node, reported) in connected {
            // The large-cluster tests open no sessions, so their heartbeats carry no position.
            let is_open = self.sessions.is_open(&node);
            let in_force = is_open.then(|| self.sessions.applied_position(&view, &node, reported));
            // Heartbeats of removed nodes are rejected.
            let _known = self.planner.handle(
                &view,
                PlannerInput::Heartbeat {
                    node,
                    applied_tables: in_force,
                },
                self.now,
            );
        }
    }

    pub(crate) fn add_node(&mut self, node: Node, description: NodeDescription) {
        let id = node.id.clone();
        self.request(&add_node_request(node)).unwrap();
        self.open_session(&id, description);
    }

    pub(crate) fn open_session(&mut self, id: &NodeId, mut description: NodeDescription) {
        let view = self.store.snapshot();
        let worker = self.workers.entry(id.clone()).or_default();
        description.volumes.clone_from(&worker.volumes);
        let input = PlannerInput::Opened {
            node: id.clone(),
            description: Box::new(description),
        };
        self.planner.handle(&view, input, self.now).unwrap();
        self.deliver();
        let assignments = self.sessions.open(&view, id).full();
        let worker = self.workers.entry(id.clone()).or_default();
        worker.silent = false;
        worker.apply_assignments(assignments);
    }

    /// Advances each task of every connected worker by one state. Returns whether any changed.
    pub(crate) fn step_workers(&mut self) -> bool {
        let mut moved = false;
        let nodes: Vec<_> = self.workers.keys().cloned().collect();
        for node in nodes {
            let worker = self.workers.get_mut(&node).unwrap();
            if worker.silent {
                continue;
            }
            let before = worker.volumes.len();
            let reports = worker.step();
            moved |= !reports.is_empty();
            let has_new = worker.volumes.len() != before;
            self.report(&node, reports);
            if has_new {
                self.report_volumes(&node);
            }
        }
        moved
    }

    /// Resends the node's description with its current volumes.
    pub(crate) fn report_volumes(&mut self, node: &NodeId) {
        let view = self.store.snapshot();
        let described = view.node(node).and_then(|node| node.description.clone());
        let Some(mut description) = described else {
            return;
        };
        description.volumes.clone_from(&self.workers[node].volumes);
        let node = node.clone();
        let input = PlannerInput::Opened {
            node,
            description: Box::new(description),
        };
        self.planner.handle(&view, input, self.now).unwrap();
    }

    pub(crate) fn run_workers(&mut self) {
        self.delayed_entries = 0;
        self.deliver();
        self.settle();
        while self.step_workers() {
            self.settle();
        }
    }

    pub(crate) fn report(&mut self, node: &NodeId, reports: Vec<(TaskId, TaskState)>) {
        let reports: Vec<_> = reports
            .into_iter()
            .map(|(task, state)| {
                let mut report = task_report(task, state);
                report.status.has_anonymous_volumes = self.has_anonymous_volumes(&report.task);
                if state == TaskState::Running {
                    report.status.listening = self.listening(&report.task).unwrap_or_default();
                }
                report
            })
            .collect();
        self.send(node, reports);
    }

    fn listening(&self, task: &TaskId) -> Option<BTreeMap<u16, bool>> {
        let view = self.view();
        let task = view.task(task)?;
        let revision = view.revision(&task.revision_key())?;
        let routes = &view.service(&task.service)?.spec.routing.routes;
        let ports = routes
            .iter()
            .map(|route| route.port)
            .chain(revision.ports.iter().map(|port| port.target));
        let is_open = !revision.task.container.image.ends_with(DEAF);
        Some(ports.map(|port| (port, is_open)).collect())
    }

    fn has_anonymous_volumes(&self, task: &TaskId) -> bool {
        use shoal_core::data::volumes::anonymous::{are_kept, is_replica_mount};
        let view = self.view();
        let task = view.task(task);
        let found = task.and_then(|task| Some((task, view.service(&task.service)?)));
        found.is_some_and(|(task, service)| {
            let mut mounts = service.spec.task.container.mounts.iter();
            are_kept(view, service, &task.slot) && mounts.any(|mount| is_replica_mount(&mount.source))
        })
    }

    /// Sends reports. Those of a removed node are rejected and not resent.
    pub(crate) fn send(&mut self, node: &NodeId, reports: Vec<TaskReport>) {
        self.ticket += 1;
        let view = self.store.snapshot();
        let input = PlannerInput::Reports {
            node: node.clone(),
            ticket: self.ticket,
            reports: reports.clone(),
        };
        if self.planner.handle(&view, input, self.now).is_ok() {
            self.unacknowledged.insert(self.ticket, (node.clone(), reports));
        } else {
            assert!(
                view.node(node).is_none(),
                "reports of an existing node were rejected"
            );
        }
    }

    /// Makes a task exit on its own.
    pub(crate) fn end(&mut self, task: &TaskId, state: TaskState) {
        let node = self.view().task(task).and_then(|task| task.node.clone()).unwrap();
        self.workers
            .get_mut(&node)
            .unwrap()
            .states
            .insert(task.clone(), state);
        self.report(&node, vec![(task.clone(), state)]);
    }
}

pub(crate) fn task_report(task: TaskId, state: TaskState) -> TaskReport {
    let failed = matches!(state, TaskState::Failed | TaskState::Rejected);
    let health = state == TaskState::Starting;
    let container = Some(format!("container-{task}"));
    TaskReport {
        task,
        status: TaskStatus {
            state,
            attempt: 0,
            message: state.name().to_owned(),
            error: failed.then(|| "it went wrong".to_owned()),
            exit_code: failed.then_some(1),
            container,
            pid: health.then_some(1),
            at: Timestamp::ZERO,
            wall: WallTime(0),
            started: None,
            reason: None,
            oom_kills: 0,
            has_anonymous_volumes: false,
            listening: Default::default(),
        },
        wait: None,
    }
}

impl Worker {
    pub(crate) fn set_stuck(&mut self, stuck: bool) {
        self.stuck_at = stuck.then_some(self.position);
    }

    fn apply_assignments(&mut self, assignments: Assignments) {
        self.position = assignments.position;
        if assignments.prev.is_none() {
            self.tables = NetworkTables::default();
            let named: BTreeSet<_> = assignments.tasks.iter().map(|t| t.task.id.clone()).collect();
            self.tasks.retain(|id, _| named.contains(id));
        }
        self.tables.apply(&assignments.tables);
        for removed in assignments.removed {
            self.tasks.remove(&removed);
            self.states.remove(&removed);
        }
        for assignment in assignments.tasks {
            let id = assignment.task.id.clone();
            self.states
                .entry(id.clone())
                .or_insert(assignment.task.status.state);
            self.tasks.insert(id, assignment);
        }
    }

    fn step(&mut self) -> Vec<(TaskId, TaskState)> {
        let mut reports = Vec::new();
        for (id, assignment) in &mut self.tasks {
            let state = self.states.get_mut(id).unwrap();
            let awaits_report = std::mem::take(&mut assignment.awaits_report);
            let image = &assignment.spec.container.image;
            let next = match (assignment.task.desired, *state) {
                (_, state) if awaits_report => state,
                (_, state) if state.is_terminal() => continue,
                (DesiredState::Shutdown | DesiredState::Remove, _) => TaskState::Shutdown,
                (_, TaskState::New | TaskState::Pending | TaskState::Assigned) => TaskState::Accepted,
                (_, TaskState::Accepted) => TaskState::Preparing,
                (_, TaskState::Preparing) if image.ends_with(MISSING) => {
                    if std::mem::replace(&mut self.has_failed_pull, true) {
                        continue;
                    }
                    TaskState::Rejected
                }
                (_, TaskState::Preparing) if image.ends_with(SLOW) && self.is_downloading => continue,
                (_, TaskState::Preparing) => TaskState::Ready,
                (DesiredState::Running, TaskState::Ready) => TaskState::Starting,
                (DesiredState::Running, TaskState::Starting) => TaskState::Running,
                (DesiredState::Ready | DesiredState::Running, _) => continue,
            };
            *state = next;
            if next == TaskState::Ready {
                let mounts = assignment.spec.container.mounts.iter();
                self.volumes
                    .extend(mounts.filter_map(|mount| match &mount.source {
                        MountSource::Volume { name, .. } => name.clone(),
                        _ => None,
                    }));
            }
            reports.push((id.clone(), next));
        }
        reports
    }
}

pub(crate) fn add_node_request(node: Node) -> Request {
    Request::AddNode {
        node: Box::new(node),
        hostname: String::new(),
        address: String::new(),
    }
}

pub(crate) fn node(ids: &mut IdGen, hostname: &str) -> (Node, NodeDescription) {
    let node = Node {
        id: NodeId::mint(ids),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: Role::Worker,
            availability: Availability::Active,
        },
        description: None,
        status: NodeStatus {
            state: NodeState::Unknown,
            message: String::new(),
            since: WallTime(0),
            at: Timestamp::ZERO,
            avoided: false,
            awaits_managers: false,
        },
        manager: None,
        key_digest: None,
        root_step: 0,
    };
    let description = NodeDescription {
        hostname: hostname.to_owned(),
        platform: Platform {
            os: "linux".to_owned(),
            arch: "amd64".to_owned(),
        },
        resources: Resources {
            cpu: CpuNanos(4_000_000_000),
            memory: Bytes(8 << 30),
        },
        encryption: Some(NodeEncryption {
            key: PublicKey([7; 32]),
            next_key: None,
            userspace: false,
        }),
        model_version: ENTRY_VERSION,
        user_namespaces: Some(Default::default()),
        ..NodeDescription::default()
    };
    (node, description)
}

pub(crate) fn service(name: &str, mode: Mode) -> ServiceSpec {
    let mut task = TaskSpec::default();
    task.container.image = "web:1".to_owned();
    ServiceSpec {
        name: name.to_owned(),
        labels: Labels::new(),
        mode,
        task,
        ports: Vec::new(),
        ..ServiceSpec::default()
    }
}
