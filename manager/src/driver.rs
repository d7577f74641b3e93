//! Runs the state machine: one thread owns it, another owns the disk, and all other code uses handles.
//!
//! The loop takes the waiting inputs, runs a step and executes its outputs in order. It makes no decisions. The
//! RPC services hold a `DriverHandle`; `shoald` starts the driver and waits for it to exit.

mod congestion;
mod disk;
mod events;
mod handle;
mod history;
mod inbox;
mod lag;
mod metrics;
mod probes;
pub(crate) mod proxy_reports;
mod sessions;
#[cfg(test)]
mod tests;

pub use events::{LiveEvents, NeedsResync, Subscription};
pub use handle::{DriverHandle, LeaderState, SessionFeed, SessionMessage, WriteError};
pub use history::{EventGap, EventPage};
pub use metrics::{ManagerMetrics, TaskResults};

use crate::{
    crash,
    dedicated::DedicatedRuntime,
    storage::{DiskSpace, LogStore, Storage, StorageError},
    transport::Outbox,
};
use congestion::CongestionMonitor;
use disk::{DiskEvent, DiskWriter};
use events::EventLog;
use inbox::{COMMAND_QUEUE_LEN, Inbox, RAFT_QUEUE_LEN};
use lag::LagMonitor;
use probes::HostProbes;
use sessions::SessionSenders;
use shoal_core::{
    model::{NodeState, WallTime},
    request::Response,
    store::{Event, Object, StoreView},
};
use shoal_machine::{
    Codec, Input, MachineConfig, Now, Output, Planning, ProposeError, ReadError, RestoreError, SnapshotError,
    StateMachine, StopReason, Token, restore,
};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
};

/// Ticks between free space checks: once per second. Other processes may fill the disk while the manager is
/// idle.
const SPACE_CHECK_TICKS: u32 = 20;

/// The configuration of a driver.
#[derive(Debug)]
pub struct DriverConfig {
    pub machine: MachineConfig,
    /// The initial voters of a new cluster. Members recorded on disk take precedence.
    pub first_voters: Vec<u64>,
    /// Creates codecs. The state machine and the snapshot writer each need one.
    pub codec: fn() -> Box<dyn Codec>,
    pub planning: Box<dyn Planning>,
    pub storage: Storage,
    /// Sends messages to other members.
    pub(crate) outbox: Outbox,
    /// The runtime that serves the workers' sessions.
    pub(crate) workers: Handle,
}

/// The reason why a manager cannot start from its disk.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("cannot start a thread")]
    Thread(#[source] std::io::Error),
}

/// The reason why a manager exited.
#[derive(Debug, thiserror::Error)]
pub enum DriverExit {
    #[error(transparent)]
    Stopped(#[from] StopReason),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Restores the state machine and starts its loop. The task exits after `DriverHandle::stop` or on a fatal
/// error.
pub fn start(mut config: DriverConfig) -> Result<(DriverHandle, JoinHandle<DriverExit>), StartError> {
    let codec = (config.codec)();
    let restored = restore(config.storage.restore()?, &config.first_voters, codec.as_ref())?;
    let machine = StateMachine::new(config.machine, codec, config.planning, restored)?;
    let events = Arc::new(EventLog::new(machine.view(), machine.digest()));
    let thread = DedicatedRuntime::for_raft("shoald-driver").map_err(StartError::Thread)?;
    let (requests, request_rx) = mpsc::channel(COMMAND_QUEUE_LEN);
    let (sessions, session_rx) = mpsc::channel(COMMAND_QUEUE_LEN);
    let (raft, raft_rx) = mpsc::channel(RAFT_QUEUE_LEN);
    let inbox = Inbox {
        raft: raft_rx,
        sessions: session_rx,
        requests: request_rx,
    };
    let (leader, leader_rx) = watch::channel(LeaderState::default());
    let space = config.storage.space();
    let metrics = ManagerMetrics::default();
    let driver = Driver {
        events: Arc::clone(&events),
        disk: DiskWriter::start(config.storage, config.codec, metrics.clone()),
        outbox: config.outbox,
        sessions: SessionSenders::default(),
        writers: BTreeMap::new(),
        readers: BTreeMap::new(),
        next_token: 0,
        ticks: 0,
        next_tick: Instant::now(),
        lag: LagMonitor::start([&Handle::current(), &config.workers]),
        congestion: CongestionMonitor::new(config.workers),
        probes: HostProbes::default(),
        clock_origin: Instant::now(),
        leader,
        space,
        full: None,
        cleanup_until: None,
        published: machine.applied(),
        metrics: metrics.clone(),
        machine,
    };
    let task = tokio::spawn(thread.run(driver.run(inbox)));
    Ok((
        DriverHandle::new(requests, sessions, raft, events, leader_rx, metrics),
        task,
    ))
}

#[derive(Debug)]
struct Driver {
    machine: StateMachine,
    disk: DiskWriter,
    events: Arc<EventLog>,
    outbox: Outbox,
    sessions: SessionSenders,
    writers: BTreeMap<Token, oneshot::Sender<Result<Response, WriteError>>>,
    readers: BTreeMap<Token, oneshot::Sender<Result<StoreView, ReadError>>>,
    next_token: u64,
    ticks: u32,
    next_tick: Instant,
    lag: LagMonitor,
    congestion: CongestionMonitor,
    probes: HostProbes,
    /// The origin of the monotonic clock passed to the state machine.
    clock_origin: Instant,
    leader: watch::Sender<LeaderState>,
    space: DiskSpace,
    /// The disk-full error message, if the disk is full. Writes are rejected with it.
    full: Option<String>,
    /// Until when the log's reserved space is used to carry out a removal on a full disk.
    cleanup_until: Option<Instant>,
    /// The index of the state that readers see.
    published: u64,
    metrics: ManagerMetrics,
}

impl Driver {
    async fn run(mut self, inbox: Inbox) -> DriverExit {
        let exit = self.run_loop(inbox).await;
        self.disk.close().await;
        exit
    }

    fn tick(&mut self, now: Instant) -> Option<DriverExit> {
        self.sessions.tick();
        if let Some(cause) = self.machine.take_handover_cause() {
            tracing::warn!(?cause, "this leader is handing over to another manager");
        }
        self.ticks = self.ticks.wrapping_add(1);
        let checks_space = self.ticks.is_multiple_of(SPACE_CHECK_TICKS);
        let exit = self.lag.check(now).then(|| self.step(Input::Lagging)).flatten();
        exit.or_else(|| checks_space.then(|| self.check_space()).flatten())
            .or_else(|| self.probe_silent_members())
            .or_else(|| self.step(Input::Tick))
    }

    fn probe_silent_members(&mut self) -> Option<DriverExit> {
        let silent = self.machine.silent_members(self.now());
        let mut alive = self.probes.poll(&silent, &self.outbox).into_iter();
        alive.find_map(|member| self.step(Input::HostAlive { member }))
    }

    fn report_congestion(&mut self) -> Option<DriverExit> {
        let congested = self
            .congestion
            .update(self.machine.has_backlog(), Instant::now())?;
        self.step(Input::Congestion { congested })
    }

    fn next_token(&mut self) -> Token {
        self.next_token += 1;
        Token(self.next_token)
    }

    fn await_reply(&mut self, reply: oneshot::Sender<Result<Response, WriteError>>) -> Token {
        let token = self.next_token();
        self.writers.insert(token, reply);
        token
    }

    fn handle_disk_event(&mut self, event: DiskEvent) -> Option<DriverExit> {
        match event {
            DiskEvent::Written { last } => {
                if self.full.take().is_some() {
                    tracing::info!("disk has free space again; accepting writes");
                    if let Some(exit) = self.step(Input::Disk { full: false }) {
                        return Some(exit);
                    }
                }
                self.step(Input::Persisted { number: last })
            }
            DiskEvent::Deferred { last } => self.step(Input::Persisted { number: last }),
            DiskEvent::Full(error) => {
                let message = error.to_string();
                for (_, reply) in std::mem::take(&mut self.writers) {
                    let message =
                        format!("{message}; this write was already in progress and may still take effect");
                    drop(reply.send(Err(WriteError::DiskFull(message))));
                }
                self.mark_disk_full(&error)
            }
            DiskEvent::Failed(error) => Some(DriverExit::Storage(error)),
            DiskEvent::SnapshotSaved { index, bytes } => self.step(Input::SnapshotSaved { index, bytes }),
            DiskEvent::SnapshotEncoded(snapshot) => self.step(Input::SnapshotEncoded(snapshot)),
            DiskEvent::SnapshotNotSaved { index, error } => {
                tracing::warn!(index, %error, "cannot save snapshot; will retry");
                self.step(Input::SnapshotNotSaved { index })
            }
        }
    }

    /// Detects a full disk before a write fails, so that another manager can take over in time.
    fn check_space(&mut self) -> Option<DriverExit> {
        match self.space.check() {
            Err(error) if !self.is_cleaning_up() => self.mark_disk_full(&error),
            // There is space again. If the writer is still retrying a batch, `DiskEvent::Written` clears
            // `full` instead.
            _ if self.full.is_some() && !self.disk.is_waiting_for_space() => {
                self.full = None;
                self.step(Input::Disk { full: false })
            }
            Ok(()) | Err(_) => None,
        }
    }

    /// Lets a removal through although the disk is full, and rejects other requests while it is carried out.
    fn admit(&mut self, request: &shoal_core::request::Request) -> Result<(), WriteError> {
        /// Long enough for the tasks of a stack to stop one after another.
        const CLEANUP_TIME: Duration = Duration::from_secs(60);
        if request.frees_space() && self.space.check().is_err() {
            self.cleanup_until = Some(Instant::now() + CLEANUP_TIME);
        } else if self.is_cleaning_up() {
            self.space
                .check()
                .map_err(|error| WriteError::DiskFull(error.to_string()))?;
            self.cleanup_until = None;
        }
        Ok(())
    }

    fn is_cleaning_up(&self) -> bool {
        self.cleanup_until.is_some_and(|until| Instant::now() < until)
    }

    fn mark_disk_full(&mut self, error: &StorageError) -> Option<DriverExit> {
        if self.full.replace(error.to_string()).is_some() {
            return None;
        }
        tracing::warn!(%error, "disk is full; handing over leadership or rejecting writes");
        self.step(Input::Disk { full: true })
    }

    fn step(&mut self, input: Input) -> Option<DriverExit> {
        let outputs = self.machine.step(input, self.now());
        self.perform_all(outputs)
    }

    fn perform_all(&mut self, outputs: Vec<Output>) -> Option<DriverExit> {
        let is_reply = |output: &Output| matches!(output, Output::Reply { .. } | Output::Read { .. });
        let (replies, others): (Vec<_>, Vec<_>) = outputs.into_iter().partition(is_reply);
        let mut exit = None;
        for output in others {
            exit = self.perform(output).or(exit);
        }
        self.publish_applied_index();
        // Replies go last, so that their callers see the applied state even if its entries caused no events.
        for reply in replies {
            exit = self.perform(reply).or(exit);
        }
        exit.map(DriverExit::Stopped)
    }

    /// Publishes the applied index. Entries without changes produce no events, but readers must still see the
    /// index advance.
    fn publish_applied_index(&mut self) {
        self.metrics.set_committed(self.machine.committed());
        if self.machine.applied() != self.published {
            let newly_applied = self.machine.applied().saturating_sub(self.published);
            self.metrics.applied_entries.inc_by(newly_applied);
            self.published = self.machine.applied();
            self.events.advance(self.machine.view(), self.machine.digest());
        }
    }

    fn now(&self) -> Now {
        Now {
            mono_ns: self.mono_ns(),
            wall: wall_now(),
        }
    }

    fn perform(&mut self, output: Output) -> Option<StopReason> {
        match output {
            Output::Persist(batch) => self.disk.write(*batch),
            Output::SaveSnapshot(job) => self.disk.save_snapshot(*job),
            Output::EncodeSnapshot(job) => self.disk.encode_snapshot(*job),
            Output::Send(messages) => self.outbox.send(messages),
            Output::Peer { to, message } => self.outbox.send_peer(to, *message),
            Output::Reply { token, result } => self.send_reply(token, result),
            Output::Read { token, result } => {
                if let Some(reply) = self.readers.remove(&token) {
                    drop(reply.send(result.map(|()| self.machine.view())));
                }
            }
            Output::Events(events) => self.publish(events),
            Output::Resync => self.events.reset(self.machine.view(), self.machine.digest()),
            Output::Opening { node, opening } => self.sessions.send(&node, SessionMessage::Opening(opening)),
            Output::Assignments { node, assignments } => {
                crash::reached("manager.assign.1-made");
                self.sessions
                    .send(&node, SessionMessage::Assignments(assignments));
            }
            Output::ReportsTaken { node, sequence } => {
                crash::reached("manager.report.1-durable");
                self.sessions
                    .send(&node, SessionMessage::ReportsTaken { sequence });
            }
            Output::Dropped { index, reason } => {
                tracing::warn!(index, ?reason, "committed entry had no effect");
            }
            Output::Leader {
                leader,
                term,
                established,
                sole_voter,
            } => {
                if established && !self.leader.borrow().established {
                    tracing::info!(term, "this manager became the leader");
                }
                self.leader.send_replace(LeaderState {
                    leader,
                    term,
                    established,
                    sole_voter,
                });
            }
            Output::Stopped(reason) => return Some(reason),
        }
        None
    }

    fn publish(&self, events: Vec<Event>) {
        crash::reached("manager.write.4-applied");
        if self.machine.is_established() {
            events.iter().for_each(log_node_failure);
        }
        self.events
            .publish(events, self.machine.view(), self.machine.digest());
        crash::reached("manager.write.5-published");
    }

    fn send_reply(&mut self, token: Token, result: Result<Response, ProposeError>) {
        // The caller is gone if the client disconnected or the disk became full in the meantime.
        if let Some(reply) = self.writers.remove(&token) {
            let result = result.map_err(|error| match (error, &self.full) {
                (ProposeError::DiskFull, Some(message)) => WriteError::DiskFull(message.clone()),
                (error, _) => WriteError::Propose(error),
            });
            drop(reply.send(result));
            crash::reached("manager.write.6-answered");
        }
    }

    fn mono_ns(&self) -> u64 {
        u64::try_from(self.clock_origin.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn instant(&self, mono_ns: u64) -> Instant {
        self.clock_origin + Duration::from_nanos(mono_ns)
    }
}

/// Logs that a node was declared down, or has returned.
fn log_node_failure(event: &Event) {
    let (Object::Node(node), Some(Object::Node(old))) = (&event.object, &event.old) else {
        return;
    };
    let hostname = node.description.as_ref().map(|description| &description.hostname);
    match (old.status.state, node.status.state) {
        (NodeState::Ready | NodeState::Unknown, NodeState::Down) => {
            tracing::warn!(node = %node.id, hostname, reason = node.status.message, "node is down");
        }
        (NodeState::Down, NodeState::Ready) => {
            tracing::info!(node = %node.id, hostname, "node is ready again");
        }
        _ => {}
    }
}

/// Sleeps until the wall time `time`, or forever if it is `None`.
pub(crate) async fn sleep_until_wall(time: Option<WallTime>) {
    let Some(time) = time else {
        return std::future::pending().await;
    };
    let remaining = time.0.saturating_sub(wall_now().0);
    tokio::time::sleep(Duration::from_nanos(u64::try_from(remaining).unwrap_or(0))).await;
}

pub(crate) fn wall_now() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}
