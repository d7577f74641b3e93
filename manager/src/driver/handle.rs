//! The services' handle to the driver, for writes, reads, subscriptions and sessions.
//!
//! Cheap to clone. Callers bound every wait with their own deadline.

use super::{
    events::{EventLog, NeedsResync, Subscription},
    history::{EventGap, EventPage},
    metrics::ManagerMetrics,
    proxy_reports::ProxyReports,
};
use shoal_core::{
    model::{NodeDescription, NodeId, RequestId, Timestamp, WallTime},
    plan::dispatcher::{Assignments, Position, SessionStart, TaskReport},
    request::{Request, Response},
    review::{Gate, Review},
    store::StoreView,
};
use shoal_machine::{Input, MemberChange, MemberProgress, ProposeError, ReadError};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use tokio::sync::{mpsc, oneshot, watch};

/// Capacity of a session's outgoing queue. Further diffs are merged.
const SESSION_QUEUE_LEN: usize = 4;

/// The reason why a write failed or has an unknown outcome.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WriteError {
    #[error(transparent)]
    Propose(ProposeError),
    /// A write that was already in progress may still take effect once there is space.
    #[error("{0}")]
    DiskFull(String),
    #[error("the manager has stopped")]
    Stopped,
}

/// The leadership status known to this manager.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderState {
    pub leader: Option<u64>,
    pub term: u64,
    /// Whether this manager is the leader and has applied all earlier entries, so that it can accept writes.
    pub established: bool,
    /// Whether this manager is the leader and the only voter.
    pub sole_voter: bool,
}

/// A message from the manager to a worker's session.
#[derive(Debug)]
pub enum SessionMessage {
    Opening(Box<SessionStart>),
    Assignments(Box<Assignments>),
    /// Reports up to this sequence number are durable or redundant.
    ReportsTaken {
        sequence: u64,
    },
}

#[derive(Debug)]
pub(super) enum Command {
    Propose {
        request: Box<Request>,
        id: Option<RequestId>,
        reply: oneshot::Sender<Result<Response, WriteError>>,
    },
    OpenSession {
        node: NodeId,
        description: Box<NodeDescription>,
        number: u64,
        messages: mpsc::Sender<SessionMessage>,
    },
    CloseSession {
        node: NodeId,
        number: u64,
        goodbye: bool,
    },
    Reports {
        node: NodeId,
        /// The session number.
        number: u64,
        sequence: u64,
        reports: Vec<TaskReport>,
    },
    ChangeMembers {
        change: MemberChange,
        force: bool,
        reply: oneshot::Sender<Result<Response, WriteError>>,
    },
    TransferLeadership {
        to: Option<u64>,
        reply: oneshot::Sender<Result<Response, WriteError>>,
    },
    Members {
        reply: oneshot::Sender<Option<Vec<MemberProgress>>>,
    },
    Read {
        reply: oneshot::Sender<Result<StoreView, ReadError>>,
    },
    Input(Box<Input>),
}

#[derive(Clone, Debug)]
pub struct DriverHandle {
    requests: mpsc::Sender<Command>,
    session_messages: mpsc::Sender<Command>,
    raft: mpsc::Sender<Input>,
    events: Arc<EventLog>,
    leader: watch::Receiver<LeaderState>,
    sessions: Arc<AtomicU64>,
    pub(crate) proxy_reports: ProxyReports,
    /// The conditions that nodes last reported to this manager. A leader with a broken disk cannot store them.
    pub(crate) conditions: watch::Sender<shoal_core::report::problems::ReportedConditions>,
    /// The services whose autoscaling a quota stops, while this manager leads.
    pub(crate) held_by_quotas:
        watch::Sender<std::collections::BTreeMap<shoal_core::model::ServiceId, String>>,
    metrics: ManagerMetrics,
}

/// An open session. It receives the manager's messages and submits the worker's.
#[derive(Debug)]
pub struct SessionFeed {
    handle: DriverHandle,
    node: NodeId,
    number: u64,
    messages: mpsc::Receiver<SessionMessage>,
}

impl DriverHandle {
    pub(super) fn new(
        requests: mpsc::Sender<Command>,
        session_messages: mpsc::Sender<Command>,
        raft: mpsc::Sender<Input>,
        events: Arc<EventLog>,
        leader: watch::Receiver<LeaderState>,
        metrics: ManagerMetrics,
    ) -> Self {
        Self {
            requests,
            session_messages,
            raft,
            events,
            leader,
            sessions: Arc::new(AtomicU64::new(0)),
            proxy_reports: ProxyReports::default(),
            conditions: watch::Sender::default(),
            held_by_quotas: watch::Sender::default(),
            metrics,
        }
    }

    /// Proposes the write of a caller, and returns once it is durably applied or has failed.
    pub(crate) async fn propose(
        &self,
        gate: Gate,
        request: Request,
        id: Option<RequestId>,
    ) -> Result<(Response, Review), WriteError> {
        let request = Box::new(request);
        self.propose_unattended(Request::Gated { gate, request }, id)
            .await
            .map(Response::into_parts)
    }

    /// Proposes a write of the cluster itself, whose review nobody would read.
    pub async fn propose_unattended(
        &self,
        request: Request,
        id: Option<RequestId>,
    ) -> Result<Response, WriteError> {
        let (reply, reply_rx) = oneshot::channel();
        self.command(Command::Propose {
            request: Box::new(request),
            id,
            reply,
        })
        .await?;
        reply_rx.await.unwrap_or(Err(WriteError::Stopped))
    }

    /// Returns a state that includes every write acknowledged by any manager before this call. A sole voter
    /// returns immediately; other managers query the leader.
    pub async fn read_index(&self) -> Result<StoreView, ReadError> {
        // The only voter's state is always current, since it publishes every write before acknowledging it. A
        // second voter cannot acknowledge anything before `sole_voter` is cleared here.
        if self.leader.borrow().sole_voter {
            return Ok(self.view());
        }
        let (reply, reply_rx) = oneshot::channel();
        let sent = self.command(Command::Read { reply }).await;
        sent.or(Err(ReadError::Stopping))?;
        reply_rx.await.unwrap_or(Err(ReadError::Stopping))
    }

    /// Applies one membership change and returns once it is in effect and on this manager's disk. With
    /// `force`, the change is made even if the responsive voters would no longer form a quorum.
    pub async fn change_members(&self, change: MemberChange, force: bool) -> Result<(), WriteError> {
        let (reply, reply_rx) = oneshot::channel();
        self.command(Command::ChangeMembers { change, force, reply })
            .await?;
        reply_rx.await.unwrap_or(Err(WriteError::Stopped)).map(|_| ())
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter, and returns once another member leads.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<(), WriteError> {
        let (reply, reply_rx) = oneshot::channel();
        self.command(Command::TransferLeadership { to, reply }).await?;
        reply_rx.await.unwrap_or(Err(WriteError::Stopped)).map(|_| ())
    }

    /// Returns the progress of every member, or `None` if this manager is not the leader.
    pub async fn members(&self) -> Result<Option<Vec<MemberProgress>>, WriteError> {
        let (reply, reply_rx) = oneshot::channel();
        self.command(Command::Members { reply }).await?;
        reply_rx.await.or(Err(WriteError::Stopped))
    }

    /// Returns the applied state.
    pub fn view(&self) -> StoreView {
        self.events.view()
    }

    /// Returns the applied state and its hash.
    pub fn digest(&self) -> (StoreView, [u8; 32]) {
        self.events.digest()
    }

    /// Returns an estimate of the cluster time, for displaying ages. Decisions use the leader's clock.
    pub fn now(&self) -> Timestamp {
        self.events.now()
    }

    /// Subscribes to events after the given index, or from now on. The result includes the state after the
    /// missed events.
    pub fn subscribe(&self, after: Option<u64>) -> Result<Subscription, NeedsResync> {
        self.events.subscribe(after)
    }

    /// Like `subscribe`, but the live events omit the batches that cannot concern the node's event journal.
    pub fn subscribe_node(&self, node: &NodeId, after: Option<u64>) -> Result<Subscription, NeedsResync> {
        self.events.subscribe_node(node, after)
    }

    /// Returns a fingerprint of the log up to `index`, for detecting a restore from a backup. Returns `None`
    /// if the events at that index are not retained.
    pub fn history_at(&self, index: u64) -> Option<u64> {
        self.events.history_at(index)
    }

    /// Returns the position from which to read user-facing events: after the current state, or since the
    /// given time.
    pub fn position_since(&self, since: Option<WallTime>) -> (Position, Option<EventGap>) {
        self.events.position_since(since)
    }

    /// Returns about `limit` user-facing events after `index`, never splitting an entry.
    pub fn cluster_events_after(&self, index: u64, limit: usize) -> Result<EventPage, EventGap> {
        self.events.cluster_events_after(index, limit)
    }

    /// Returns a receiver for the index of the published state.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.events.applied()
    }

    pub fn metrics(&self) -> &ManagerMetrics {
        &self.metrics
    }

    pub fn leader(&self) -> watch::Receiver<LeaderState> {
        self.leader.clone()
    }

    fn record_conditions(&self, node: &NodeId, description: &NodeDescription) {
        self.conditions
            .send_modify(|all| drop(all.insert(node.clone(), description.conditions.clone())));
    }

    /// Opens a session, replacing the node's previous one. Its first message is an `Opening`.
    pub async fn open_session(
        &self,
        node: NodeId,
        description: NodeDescription,
    ) -> Result<SessionFeed, WriteError> {
        let number = self.sessions.fetch_add(1, Ordering::Relaxed);
        let (messages, received) = mpsc::channel(SESSION_QUEUE_LEN);
        self.record_conditions(&node, &description);
        let description = Box::new(description);
        self.session_command(Command::OpenSession {
            node: node.clone(),
            description,
            number,
            messages,
        })
        .await?;
        Ok(SessionFeed {
            handle: self.clone(),
            node,
            number,
            messages: received,
        })
    }

    /// Hands over leadership if another member can take it, then stops the driver.
    pub async fn stop(&self) {
        drop(self.command(Command::Input(Box::new(Input::Stop))).await);
    }

    /// Submits a Raft message from another member, or the delivery result of a message to it.
    pub(crate) async fn member_input(&self, input: Input) -> Result<(), WriteError> {
        self.raft.send(input).await.or(Err(WriteError::Stopped))
    }

    /// Submits a message of a worker's session on this or another manager.
    pub(crate) async fn session_input(&self, input: Input) -> Result<(), WriteError> {
        self.session_command(Command::Input(Box::new(input))).await
    }

    async fn session_command(&self, command: Command) -> Result<(), WriteError> {
        self.session_messages
            .send(command)
            .await
            .or(Err(WriteError::Stopped))
    }

    async fn command(&self, command: Command) -> Result<(), WriteError> {
        self.requests.send(command).await.or(Err(WriteError::Stopped))
    }
}

impl SessionFeed {
    pub fn handle(&self) -> &DriverHandle {
        &self.handle
    }

    /// Returns the next message, or `None` if the session was replaced or fell behind. Its stream must then
    /// end.
    pub async fn next(&mut self) -> Option<SessionMessage> {
        self.messages.recv().await
    }

    pub async fn heartbeat(&self, applied_tables: Option<Position>) -> Result<(), WriteError> {
        let node = self.node.clone();
        self.handle
            .session_input(Input::Heartbeat { node, applied_tables })
            .await
    }

    pub async fn update_description(&self, description: NodeDescription) -> Result<(), WriteError> {
        self.handle.record_conditions(&self.node, &description);
        let node = self.node.clone();
        let description = Box::new(description);
        self.handle
            .session_input(Input::DescriptionChanged { node, description })
            .await
    }

    /// Requests full assignments because the worker could not apply a diff.
    pub async fn resync(&self) -> Result<(), WriteError> {
        self.handle
            .session_input(Input::Resync {
                node: self.node.clone(),
            })
            .await
    }

    /// Submits task reports. They are acknowledged by `ReportsTaken` with this or a later sequence number.
    pub async fn reports(&self, sequence: u64, reports: Vec<TaskReport>) -> Result<(), WriteError> {
        self.handle
            .session_command(Command::Reports {
                node: self.node.clone(),
                number: self.number,
                sequence,
                reports,
            })
            .await
    }

    /// Closes the session. `goodbye` means that the node is shutting down gracefully.
    pub async fn close(self, goodbye: bool) {
        let node = self.node.clone();
        let number = self.number;
        drop(
            self.handle
                .session_command(Command::CloseSession {
                    node,
                    number,
                    goodbye,
                })
                .await,
        );
    }
}

#[cfg(test)]
impl DriverHandle {
    /// Returns the handle of a stopped driver with this final state, and a function that publishes other
    /// states to it.
    pub(crate) fn stopped(view: StoreView, leader: LeaderState) -> (Self, impl Fn(StoreView) + Send) {
        let events = Arc::new(EventLog::new(view, [0; 32]));
        let leader = watch::channel(leader).1;
        let handle = Self::new(
            mpsc::channel(1).0,
            mpsc::channel(1).0,
            mpsc::channel(1).0,
            Arc::clone(&events),
            leader,
            ManagerMetrics::default(),
        );
        (handle, move |view| events.advance(view, [0; 32]))
    }
}
