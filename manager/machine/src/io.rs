//! The inputs and outputs of the state machine.
//!
//! The I/O layer turns socket, disk and clock events into inputs and executes the outputs in order. The
//! simulator does the same with a seeded world. These two enums are the entire interface.

use super::{
    codec::Codec,
    config::READ_TIMEOUT,
    members::{MemberChange, MemberChangeError},
};
use raft::eraftpb::{ConfState, Entry as RaftEntry, HardState, Message, Snapshot, SnapshotMetadata};
use shoal_core::{
    model::{NodeDescription, NodeId, RequestId, WallTime},
    plan::dispatcher::{Assignments, Position, SessionStart, TaskReport},
    request::{Request, Response, rejection::Rejection},
    store::{DropReason, Event, Store},
};
use std::time::Duration;

/// The current time on the caller's monotonic and wall clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Monotonic nanoseconds since an arbitrary, process-specific origin.
    pub mono_ns: u64,
    pub wall: WallTime,
}

impl Now {
    /// Returns the time since `earlier`, which is in monotonic nanoseconds.
    pub(crate) fn since(self, earlier: u64) -> Duration {
        Duration::from_nanos(self.mono_ns.saturating_sub(earlier))
    }
}

/// A caller-chosen id that matches a reply to its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

#[derive(Debug)]
pub enum Input {
    /// Sent every `TICK`. Ticks missed during a stall are not replayed.
    Tick,
    /// The time returned by `next_deadline` has been reached.
    Wake,
    /// A Raft message from another member. `MsgPropose` is ignored.
    Raft(Box<Message>),
    /// The batch with this number and all earlier batches are on disk.
    Persisted { number: u64 },
    /// The snapshot requested by `SaveSnapshot` is on disk. `bytes` is its encoded size.
    SnapshotSaved { index: u64, bytes: usize },
    /// The snapshot could not be written. The state machine retries later.
    SnapshotNotSaved { index: u64 },
    /// The result of `EncodeSnapshot`.
    SnapshotEncoded(Box<Snapshot>),
    /// The I/O layer is overloaded, so workers' heartbeats and connections may be waiting in it.
    Lagging,
    /// The I/O layer has fallen behind with sending, or has caught up. The planner's backlog waits in between.
    Congestion { congested: bool },
    /// A message to this member could not be sent.
    Unreachable { member: u64 },
    /// The host of a member in `StateMachine::silent_members` has accepted a connection.
    HostAlive { member: u64 },
    /// The delivery result of a snapshot message to this member.
    SnapshotSent { member: u64, delivered: bool },
    /// A user's write. Produces exactly one `Reply`.
    Propose {
        token: Token,
        request: Box<Request>,
        id: Option<RequestId>,
    },
    /// A worker opened a session on this manager. Produces an `Opening`.
    SessionOpened {
        node: NodeId,
        description: Box<NodeDescription>,
    },
    /// The node's description changed.
    DescriptionChanged {
        node: NodeId,
        description: Box<NodeDescription>,
    },
    SessionClosed {
        node: NodeId,
        /// Whether the node is shutting down gracefully.
        goodbye: bool,
    },
    /// The worker cannot apply a diff and requests full assignments.
    Resync { node: NodeId },
    Heartbeat {
        node: NodeId,
        /// The version of the cluster's network state that the node has programmed into its kernel. Older
        /// nodes do not report it.
        applied_tables: Option<Position>,
    },
    /// Task reports. Produces `ReportsTaken` once they are durable or redundant; the worker resends them
    /// until then.
    Reports {
        node: NodeId,
        sequence: u64,
        reports: Vec<TaskReport>,
    },
    /// A message from another manager's state machine.
    Peer { from: u64, message: Box<PeerMessage> },
    /// The disk became full, or has space again.
    Disk { full: bool },
    /// Changes one member at a time. Produces a `Reply`.
    ChangeMembers {
        token: Token,
        change: MemberChange,
        /// Apply the change even if the responsive voters would no longer form a quorum.
        force: bool,
    },
    /// Transfers leadership to `to`, or to the best candidate. Produces a `Reply` once another member leads.
    TransferLeadership { token: Token, to: Option<u64> },
    /// A linearizable read. Produces `Output::Read` once the local state includes every write acknowledged
    /// anywhere before this input.
    Read { token: Token },
    /// Another manager rejected this one because the cluster was force-recovered without it. Each recovery
    /// increases the cluster's epoch, which is now `epoch`.
    NewerEpoch { epoch: u64 },
    /// Hands over leadership, then produces `Stopped`.
    Stop,
}

#[derive(Debug)]
pub enum Output {
    /// Write the batch atomically, then send `Persisted`. Later batches may be written together.
    Persist(Box<PersistBatch>),
    /// Write a snapshot in parallel with the log, then send `SnapshotSaved` or `SnapshotNotSaved`.
    SaveSnapshot(Box<SnapshotJob>),
    /// Call `SnapshotJob::encode` for a follower outside the state machine's loop, then send `SnapshotEncoded`.
    EncodeSnapshot(Box<SnapshotJob>),
    /// Send these Raft messages in order, each to the member in its `to` field.
    Send(Vec<Message>),
    /// Send a message to another manager's state machine.
    Peer {
        to: u64,
        message: Box<PeerMessage>,
    },
    Reply {
        token: Token,
        result: Result<Response, ProposeError>,
    },
    /// The result of `Input::Read`. On success, `StateMachine::view` is now recent enough to serve the read.
    Read {
        token: Token,
        result: Result<(), ReadError>,
    },
    /// Events applied on this member, in order. `StateMachine::view` is the state after them.
    Events(Vec<Event>),
    /// A snapshot replaced the state, so watchers must resync.
    Resync,
    /// A worker's session starts or restarts. The caller computes its initial assignments.
    Opening {
        node: NodeId,
        opening: Box<SessionStart>,
    },
    /// Send assignments to a worker's session.
    Assignments {
        node: NodeId,
        assignments: Box<Assignments>,
    },
    ReportsTaken {
        node: NodeId,
        sequence: u64,
    },
    /// A committed entry had no effect. This deserves a warning, since a leader should not plan such entries.
    Dropped {
        index: u64,
        reason: DropReason,
    },
    Leader {
        /// The leader known to this member.
        leader: Option<u64>,
        term: u64,
        /// Whether this member is the leader, has caught up and is planning.
        established: bool,
        /// Whether this member is the leader and the only voter. If so, its state includes every acknowledged
        /// write.
        sole_voter: bool,
    },
    /// The state machine has stopped permanently.
    Stopped(StopReason),
}

/// Data that must be on disk before Raft may rely on it. It must be written atomically.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PersistBatch {
    /// An increasing batch number, returned in `Persisted`.
    pub number: u64,
    /// If set, replaces the whole log.
    pub snapshot: Option<Snapshot>,
    /// Entries to append. Existing entries from the first one's index onward are replaced.
    pub entries: Vec<RaftEntry>,
    pub hard_state: Option<HardState>,
    /// The membership as of `snapshot`.
    pub conf_state: Option<ConfState>,
    /// Entries up to this index can be deleted because a saved snapshot covers them.
    pub compact_to: Option<u64>,
    /// If false, the write may be acknowledged before it is synced.
    pub sync: bool,
}

/// A snapshot to encode and write outside the state machine's loop.
#[derive(Clone, Debug)]
pub struct SnapshotJob {
    pub index: u64,
    pub term: u64,
    pub conf_state: ConfState,
    /// A cheap clone that shares its data with the applied state. Write `store.export()`.
    pub store: Store,
}

impl SnapshotJob {
    /// Encodes the state as a Raft snapshot.
    pub fn encode(self, codec: &dyn Codec) -> Snapshot {
        Snapshot {
            data: codec.encode_snapshot(&self.store.export()),
            metadata: Some(SnapshotMetadata {
                conf_state: Some(self.conf_state),
                index: self.index,
                term: self.term,
            }),
        }
    }
}

/// The persisted state with which a member starts.
#[derive(Clone, Debug, Default)]
pub struct RestoredState {
    pub hard_state: HardState,
    pub conf_state: ConfState,
    /// The newest snapshot, decoded by the caller, with its index and term.
    pub snapshot: Option<RestoredSnapshot>,
    /// The log, in ascending order and without gaps. Entries covered by the snapshot may be missing.
    pub entries: Vec<RaftEntry>,
}

#[derive(Clone, Debug)]
pub struct RestoredSnapshot {
    pub index: u64,
    pub term: u64,
    /// The encoded size.
    pub bytes: usize,
    pub store: Store,
}

/// A message forwarded from a manager to the leader, or the leader's response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// Sessions open on the sender. All of them are sent after a leader change.
    SessionsOpen(Vec<(NodeId, NodeDescription)>),
    Goodbye(NodeId),
    /// A worker's heartbeat, with the version of the network state that it has applied, if it reported one.
    Heartbeat(NodeId, Option<Position>),
    Reports {
        node: NodeId,
        /// A globally unique session id, needed because report sequence numbers restart in each session.
        session: u64,
        sequence: u64,
        reports: Vec<TaskReport>,
    },
    ReportsTaken {
        node: NodeId,
        session: u64,
        sequence: u64,
    },
}

/// The reason why a write failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error(transparent)]
    Refused(#[from] Rejection),
    #[error(transparent)]
    Members(#[from] MemberChangeError),
    /// The write was not proposed. Retry on the leader.
    #[error("this manager does not lead the cluster")]
    NotLeader { leader: Option<u64> },
    /// The write may or may not have taken effect. Retrying with the same request id is safe.
    #[error("leadership changed before the outcome was known")]
    OutcomeUnknown,
    #[error("{waiting} requests are waiting already; try again")]
    Busy { waiting: usize },
    #[error("the manager's disk is full: writes are refused until there is room")]
    DiskFull,
    #[error("the manager is stopping")]
    Stopping,
}

/// The reason why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error(
        "no leader has answered within {} s: a majority of the managers must run and reach each other",
        READ_TIMEOUT.as_secs()
    )]
    NoLeader,
    #[error("{waiting} reads are waiting already; try again")]
    Busy { waiting: usize },
    #[error("the manager is stopping: ask another one")]
    Stopping,
}

/// The reason why a state machine stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    #[error("shutdown was requested")]
    Requested,
    #[error(
        "entry {index} needs version {min_version} of the entry format, this is {ours}: upgrade this manager"
    )]
    TooOld { index: u64, min_version: u32, ours: u32 },
    #[error("entry {index} cannot be read: {reason}")]
    Undecodable { index: u64, reason: String },
    #[error("the state at index {index} differs from the leader's: restore this manager from the others")]
    Diverged { index: u64 },
    #[error("this manager was removed from the cluster")]
    Removed,
    #[error(
        "the cluster was recovered without this manager and goes on in epoch {epoch}: this node becomes a worker of it; if \
         it does not, run `shoal cluster leave --force` here and join again"
    )]
    Superseded { epoch: u64 },
    #[error(
        "the data directory is an older copy: this manager has acknowledged entry {acknowledged}, which its log does not \
         have; remove this manager from the cluster, and join it again with an empty data directory"
    )]
    OldCopy { acknowledged: u64 },
    #[error("Raft failed: {reason}")]
    Raft { reason: String },
}

/// The reason why a state machine cannot start from its persisted state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("the log has a gap: entry {expected} is missing, the next one is {found}")]
    Gap { expected: u64, found: u64 },
    #[error("the log ends at {last}, but {commit} was committed")]
    CommittedMissing { last: u64, commit: u64 },
    #[error("Raft rejected the persisted state: {reason}")]
    Raft { reason: String },
}
