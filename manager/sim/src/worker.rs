//! A fake worker that accepts assignments, advances tasks through their states, and sends reports and
//! heartbeats.
//!
//! Like the real worker, it rejects stale assignments, requests a resync when a diff does not apply, resends
//! unacknowledged reports, and keeps its tasks and assignments across a restart.

mod fake_disk;
mod fake_task;
mod fake_volume;

pub(super) use fake_task::Process;

use super::{counters::Counters, network::MS, operator::DiskAction, rng::Rng};
use fake_disk::FakeDisk;
use fake_task::FakeTask;
use fake_volume::FakeVolume;
use ipnet::{IpNet, Ipv4Net};
use shoal_core::{
    model::{
        Bytes, CpuNanos, DesiredState, Labels, NodeDescription, NodeEncryption, NodeId, Platform, PublicKey,
        Resources, TaskId, TaskState,
    },
    plan::dispatcher::{Assignments, NetworkTables, Position, TablesDiff, TaskAssignment, TaskReport},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

const HEARTBEAT_INTERVAL: u64 = 1000 * MS;
/// Unacknowledged reports are resent after this time.
const REPORT_RETRY_INTERVAL: u64 = 1500 * MS;
/// A session that makes no progress for this long is abandoned.
const SESSION_TIMEOUT: u64 = 4000 * MS;

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) node: NodeId,
    pub(super) description: NodeDescription,
    pub(super) session: Option<Session>,
    /// The session counter, used to recognize messages of old sessions.
    pub(super) sessions: u64,
    pub(super) running: bool,
    pub(super) incarnation: u64,
    pub(super) held: Option<Position>,
    /// The worker's view of networks, VIPs and endpoints, at the log position `held`.
    pub(super) tables: NetworkTables,
    pub(super) tasks: BTreeMap<TaskId, FakeTask>,
    /// Tasks that were unassigned. A correct manager never assigns them again.
    unassigned: BTreeSet<TaskId>,
    dirty: BTreeSet<TaskId>,
    volume: FakeVolume,
    disk: FakeDisk,
    /// The processes that have started since the world last checked.
    pub(super) started: Vec<Process>,
    sequence: u64,
    next_heartbeat: u64,
    /// A planted bug: stale assignments are accepted.
    pub(super) accepts_stale: bool,
    /// A planted bug: the network tables of stale assignments are accepted.
    pub(super) accepts_stale_tables: bool,
    /// A planted bug: tasks start regardless of other writers.
    pub(super) ignores_writers: bool,
    /// Until this time, the machine's processes are frozen and its messages wait.
    pub(super) frozen_until: u64,
    /// Until this time, each step of a task waits for a slow disk.
    pub(super) slow_until: u64,
    /// Whether tasks fail at random.
    pub(super) fails_tasks: bool,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: u64,
    pub(super) member: usize,
    /// The sequence number and send time of the unacknowledged reports.
    unacknowledged: Option<(u64, u64)>,
    pub(super) opened: bool,
}

/// A message from a worker to a manager.
#[derive(Clone, Debug)]
pub(super) enum WorkerMessage {
    Open(Box<NodeDescription>),
    Described(Box<NodeDescription>),
    /// Carries the log position up to which the worker has applied network changes.
    Heartbeat(Position),
    Reports {
        sequence: u64,
        reports: Vec<TaskReport>,
    },
    Resync,
}

/// A message from a manager to a worker.
#[derive(Clone, Debug)]
pub(super) enum ManagerMessage {
    Assignments(Box<Assignments>),
    ReportsTaken(u64),
}

impl Worker {
    pub(super) fn new(node: NodeId, rng: &mut Rng, number: usize) -> Self {
        let zone = if number.is_multiple_of(2) { "a" } else { "b" };
        let labels: Labels = [("zone".to_owned(), zone.to_owned())].into();
        Self {
            node,
            description: NodeDescription {
                hostname: format!("worker-{number}"),
                platform: Platform {
                    os: "linux".to_owned(),
                    arch: "amd64".to_owned(),
                },
                resources: Resources {
                    cpu: CpuNanos(rng.between(2, 5) * 1_000_000_000),
                    memory: Bytes(rng.between(2, 5) << 30),
                },
                engine_version: "0.1.0".to_owned(),
                engine_labels: labels,
                model_version: shoal_core::store::ENTRY_VERSION,
                user_namespaces: Some(Default::default()),
                volumes: ["data".to_owned()].into(),
                encryption: Some(NodeEncryption {
                    key: PublicKey([7; 32]),
                    next_key: None,
                    userspace: false,
                }),
                // Worker 0 has a route in the default pool's second subnet. Worker 1 is in a VPN whose routes
                // cover everything, including the whole pool.
                routes: match number {
                    0 => vec![host_subnet()],
                    1 => ["0.0.0.0/1", "128.0.0.0/1", "10.128.0.0/9"]
                        .iter()
                        .filter_map(|route| route.parse().ok())
                        .collect(),
                    _ => Vec::new(),
                },
                ..NodeDescription::default()
            },
            session: None,
            sessions: 0,
            running: true,
            incarnation: 0,
            held: None,
            tables: NetworkTables::default(),
            tasks: BTreeMap::new(),
            unassigned: BTreeSet::new(),
            dirty: BTreeSet::new(),
            volume: FakeVolume::new(number),
            disk: FakeDisk::new(number),
            started: Vec::new(),
            sequence: 0,
            next_heartbeat: 0,
            accepts_stale: false,
            accepts_stale_tables: false,
            ignores_writers: false,
            frozen_until: 0,
            slow_until: 0,
            fails_tasks: true,
        }
    }

    /// Opens a new session on `member`.
    pub(super) fn connect(&mut self, member: usize) -> Vec<WorkerMessage> {
        self.sessions += 1;
        self.description.data = self.volume.report(self.sessions);
        self.session = Some(Session {
            id: self.sessions,
            member,
            unacknowledged: None,
            opened: false,
        });
        self.dirty.extend(self.tasks.keys().cloned());
        vec![WorkerMessage::Open(self.describe())]
    }

    fn describe(&mut self) -> Box<NodeDescription> {
        let mut description = Box::new(self.description.clone());
        self.disk.describe(&mut description);
        self.disk.has_changed = false;
        description
    }

    /// Reports this condition from now on, or none.
    pub(super) fn set_condition(&mut self, condition: Option<shoal_core::model::NodeCondition>) {
        self.description.conditions = condition.into_iter().collect();
        self.disk.has_changed = true;
    }

    /// Stops the machine. Its containers are lost.
    pub(super) fn power_off(&mut self) {
        self.restart();
        self.running = false;
        self.tasks.values_mut().for_each(FakeTask::lose);
    }

    /// Carries out a job of the leader. Returns false if the node is not connected.
    pub(super) fn run_job(&mut self, action: DiskAction) -> bool {
        let is_connected = self.running && self.session.as_ref().is_some_and(|session| session.opened);
        if is_connected {
            self.disk.apply(action);
        }
        is_connected
    }

    /// Returns whether the worker runs the last release.
    pub(super) fn is_outdated(&self) -> bool {
        self.description.model_version < shoal_core::store::ENTRY_VERSION
    }

    /// Restarts the process with the release whose newest format is given.
    pub(super) fn install(&mut self, format: u32) {
        self.description.model_version = format;
        self.description.user_namespaces = (!self.is_outdated()).then(Default::default);
        self.restart();
    }

    /// Returns the processes that are running.
    pub(super) fn processes(&self) -> impl Iterator<Item = &Process> {
        self.tasks.values().filter_map(FakeTask::running_process)
    }

    /// Restarts the process. Containers and persisted assignments survive.
    pub(super) fn restart(&mut self) {
        self.session = None;
        self.incarnation += 1;
        self.dirty.extend(self.tasks.keys().cloned());
    }

    /// Handles a message from a manager. Returns the responses, or the violated invariant.
    pub(super) fn receive(
        &mut self,
        message: ManagerMessage,
        now: u64,
    ) -> Result<Vec<WorkerMessage>, String> {
        match message {
            ManagerMessage::ReportsTaken(sequence) => {
                if let Some(session) = &mut self.session
                    && session.unacknowledged.is_some_and(|(sent, _)| sent <= sequence)
                {
                    session.unacknowledged = None;
                }
                Ok(Vec::new())
            }
            ManagerMessage::Assignments(assignments) => self.apply_assignments(*assignments, now),
        }
    }

    fn apply_assignments(
        &mut self,
        assignments: Assignments,
        now: u64,
    ) -> Result<Vec<WorkerMessage>, String> {
        let stale = self.held.is_some_and(|held| assignments.position < held);
        if stale && !self.accepts_stale {
            if self.accepts_stale_tables {
                self.apply_tables(assignments.prev, &assignments.tables);
            }
            return Ok(Vec::new());
        }
        if let Some(session) = &mut self.session {
            session.opened = true;
        }
        match assignments.prev {
            Some(prev) if Some(prev) != self.held => return Ok(vec![WorkerMessage::Resync]),
            Some(_) => {}
            None => {
                let listed: BTreeSet<&TaskId> = assignments.tasks.iter().map(|task| &task.task.id).collect();
                let missing = self
                    .tasks
                    .keys()
                    .filter(|id| !listed.contains(id))
                    .cloned()
                    .collect::<Vec<_>>();
                for id in missing {
                    self.forget(&id);
                }
            }
        }
        self.volume.check(&assignments)?;
        // Apply the tables first, so that a task gets no new connections once it is asked to stop.
        self.apply_tables(assignments.prev, &assignments.tables);
        for assignment in &assignments.tasks {
            let task = &assignment.task;
            if task.node.as_ref() != Some(&self.node) {
                return Err(format!(
                    "task {} was assigned to {}, not its node",
                    task.id, self.node
                ));
            }
            let hold = u64::try_from(assignment.hold.as_nanos()).unwrap_or(u64::MAX);
            self.assign(assignment, now.saturating_add(hold), now)?;
        }
        for id in &assignments.removed {
            self.forget(id);
        }
        self.held = Some(assignments.position);
        self.check_stopping()?;
        Ok(Vec::new())
    }

    fn apply_tables(&mut self, prev: Option<Position>, tables: &TablesDiff) {
        if prev.is_none() {
            self.tables = NetworkTables::default();
        }
        self.tables.apply(tables);
    }

    /// Checks that stopping tasks receive no new connections.
    fn check_stopping(&self) -> Result<(), String> {
        let stopping = self
            .tasks
            .iter()
            .filter(|(_, held)| held.desired >= DesiredState::Shutdown);
        for (id, _) in stopping {
            if self
                .tables
                .endpoints
                .get(id)
                .is_some_and(|endpoint| !endpoint.draining)
            {
                return Err(format!("task {id} is stopping but still gets new connections"));
            }
        }
        Ok(())
    }

    fn assign(&mut self, assignment: &TaskAssignment, hold_until: u64, now: u64) -> Result<(), String> {
        let id = &assignment.task.id;
        let desired = assignment.task.desired;
        if self.unassigned.contains(id) {
            return Err(format!("task {id} was assigned again after it was unassigned"));
        }
        if let Some(held) = self.tasks.get_mut(id) {
            if desired < held.desired && held.desired >= DesiredState::Shutdown {
                return Err(format!(
                    "task {id} was asked to run again after it was asked to stop"
                ));
            }
            held.update(assignment, hold_until);
            self.dirty.extend(assignment.awaits_report.then(|| id.clone()));
            return Ok(());
        }
        self.tasks
            .insert(id.clone(), FakeTask::new(assignment, hold_until, now));
        Ok(())
    }

    fn forget(&mut self, id: &TaskId) {
        if self.tasks.remove(id).is_some() {
            self.dirty.remove(id);
            self.unassigned.insert(id.clone());
        }
    }

    /// Advances the tasks and returns the messages that are due.
    pub(super) fn advance(&mut self, now: u64, rng: &mut Rng, counters: &mut Counters) -> Vec<WorkerMessage> {
        let connected = self.session.as_ref().is_some_and(|session| session.opened);
        let due = self
            .tasks
            .iter()
            .filter(|(_, held)| held.next_move <= now && !held.state.is_terminal());
        for id in Vec::from_iter(due.map(|(id, _)| id.clone())) {
            let blocker = self.blocker(&id);
            let Some(held) = self.tasks.get_mut(&id) else {
                continue;
            };
            let was_running = held.running_process().is_some();
            let has_new_blocker = std::mem::replace(&mut held.blocker, blocker) != held.blocker;
            if held.advance(
                now,
                (connected, self.fails_tasks),
                &mut self.disk,
                (rng, counters),
            ) || has_new_blocker
            {
                self.dirty.insert(id);
                if !was_running {
                    self.started.extend(held.running_process().cloned());
                }
            }
            if now < self.slow_until {
                held.next_move += rng.between(0, 2000 * MS);
            }
        }
        self.due_messages(now)
    }

    /// Returns a task whose process keeps this one from starting.
    fn blocker(&self, id: &TaskId) -> Option<TaskId> {
        let task = self
            .tasks
            .get(id)
            .filter(|task| task.state == TaskState::Ready && !self.ignores_writers)?;
        let (blocker, _) = self.tasks.iter().find(|(_, other)| task.must_wait_for(other))?;
        Some(blocker.clone())
    }

    fn due_messages(&mut self, now: u64) -> Vec<WorkerMessage> {
        let is_outdated = self.disk.has_changed && self.session.is_some();
        let mut messages = Vec::from_iter(is_outdated.then(|| WorkerMessage::Described(self.describe())));
        let Some(session) = &mut self.session else {
            return messages;
        };
        if now >= self.next_heartbeat {
            self.next_heartbeat = now + HEARTBEAT_INTERVAL;
            messages.push(WorkerMessage::Heartbeat(self.held.unwrap_or_default()));
        }
        if session
            .unacknowledged
            .is_some_and(|(_, since)| now >= since + REPORT_RETRY_INTERVAL)
        {
            session.unacknowledged = None;
            self.dirty.extend(self.tasks.keys().cloned());
        }
        if session.unacknowledged.is_none() && !self.dirty.is_empty() {
            self.sequence += 1;
            session.unacknowledged = Some((self.sequence, now));
            let dirty = std::mem::take(&mut self.dirty);
            let reports = dirty
                .iter()
                .filter_map(|id| Some(self.tasks.get(id)?.report(id, now)))
                .collect();
            messages.push(WorkerMessage::Reports {
                sequence: self.sequence,
                reports,
            });
        }
        messages
    }

    /// Returns whether the session has timed out.
    pub(super) fn session_timed_out(&self, now: u64, opened_at: u64) -> bool {
        self.session.as_ref().is_some_and(|session| {
            let silent = session
                .unacknowledged
                .is_some_and(|(_, since)| now >= since + SESSION_TIMEOUT);
            silent || (!session.opened && now >= opened_at + SESSION_TIMEOUT)
        })
    }
}

fn host_subnet() -> IpNet {
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(10, 128, 4, 0), 24))
}
