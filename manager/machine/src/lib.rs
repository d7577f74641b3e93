//! The manager's state machine: Raft member, store, leader loop and sessions, without any I/O.
//!
//! The I/O layer (or the simulator) owns the sockets, disk and clocks. It calls `step` with one input at a
//! time and executes the outputs in order. The state machine is deterministic: it uses no async runtime,
//! clock, socket, file or randomness of its own.

mod apply;
mod bugs;
mod codec;
mod config;
mod formats;
mod handover;
mod io;
mod leading;
mod log;
mod member;
mod members;
mod peers;
mod planning;
mod propose;
mod protobuf;
mod reads;
mod reports;
mod restore;
mod sessions;
mod silence;
mod snapshots;
#[cfg(test)]
mod tests;
mod turns;

pub use bugs::{Bug, BugSelection};
pub use codec::{Codec, CodecError};
pub use config::{
    LAG_THRESHOLD, MAX_SYSTEM_ENTRY_BYTES, MAX_USER_CHANGES, MAX_USER_ENTRY_BYTES, MachineConfig,
    SLOW_WRITE_THRESHOLD, TICK,
};
pub use handover::HandoverCause;
pub use io::{
    Input, Now, Output, PeerMessage, PersistBatch, ProposeError, ReadError, RestoreError, RestoredSnapshot,
    RestoredState, SnapshotJob, StopReason, Token,
};
pub use members::{MemberChange, MemberChangeError, MemberProgress};
pub use planning::{CorePlanning, PlannedRequest, Planning};
pub use protobuf::ProtobufCodec;
pub use restore::{DiskState, SavedSnapshot, SnapshotError, restore};

use config::STALL_THRESHOLD;
use handover::Handover;
use leading::{LeaderContext, Leadership};
use member::RaftMember;
use members::Promotion;
use peers::Peers;
use propose::RequestQueue;
use reads::PendingReads;
use reports::{Receipt, ReportTickets};
use sessions::OpenSessions;
use shoal_core::{
    model::Timestamp,
    plan::{liveness, planner::PlannerInput},
    store::{Store, StoreView},
};
use silence::Contacts;
use snapshots::Snapshots;
use std::time::Duration;

#[derive(Debug)]
pub struct StateMachine {
    config: MachineConfig,
    codec: Box<dyn Codec>,
    planning: Box<dyn Planning>,
    member: RaftMember,
    store: Store,
    leadership: Leadership,
    requests: RequestQueue,
    backlog: turns::Backlog,
    /// Whether this leader has proposed the migration of the store, which precedes all its plans.
    is_migrated: bool,
    is_congested: bool,
    reports: ReportTickets,
    sessions: OpenSessions,
    snapshots: Snapshots,
    digests: apply::Digests,
    peers: Peers,
    contacts: Contacts,
    promotion: Option<Promotion>,
    handover: Handover,
    reads: PendingReads,
    reported_leader: Option<LeaderStatus>,
    last_step_ns: Option<u64>,
    stopping: ShutdownState,
    outputs: Vec<Output>,
}

/// The leadership status last reported to the I/O layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LeaderStatus {
    leader: Option<u64>,
    term: u64,
    established: bool,
    sole_voter: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShutdownState {
    No,
    /// Handing over leadership before stopping. Holds the deadline in monotonic nanoseconds.
    Until(u64),
    Done,
}

impl StateMachine {
    /// Creates a state machine from persisted state. For a new cluster, `restored` holds only the initial
    /// members in `conf_state`.
    pub fn new(
        config: MachineConfig,
        codec: Box<dyn Codec>,
        planning: Box<dyn Planning>,
        mut restored: RestoredState,
    ) -> Result<Self, RestoreError> {
        let snapshot = restored.snapshot.as_mut();
        let (bytes, store) = snapshot
            .map(|snapshot| (snapshot.bytes, std::mem::take(&mut snapshot.store)))
            .unwrap_or_default();
        let member = RaftMember::new(&config, restored)?;
        Ok(Self {
            snapshots: Snapshots::new(store.view().index(), bytes),
            reads: PendingReads::new(config.raft_id, config.seed),
            sessions: OpenSessions::new(config.raft_id, config.seed),
            config,
            codec,
            planning,
            member,
            store,
            leadership: Leadership::None,
            requests: RequestQueue::default(),
            backlog: turns::Backlog::None,
            is_migrated: false,
            is_congested: false,
            reports: ReportTickets::default(),
            digests: apply::Digests::default(),
            peers: Peers::default(),
            contacts: Contacts::default(),
            promotion: None,
            handover: Handover::default(),
            reported_leader: None,
            last_step_ns: None,
            stopping: ShutdownState::No,
            outputs: Vec::new(),
        })
    }

    /// Handles one input and returns the resulting outputs. Call it with `Tick` first, so that a sole voter
    /// becomes leader immediately.
    pub fn step(&mut self, input: Input, now: Now) -> Vec<Output> {
        self.step_all([input], now)
    }

    /// Handles several writes, reads or session messages at once, so that they share one planner run and one disk
    /// batch. Raft messages need a step each.
    pub fn step_all(&mut self, inputs: impl IntoIterator<Item = Input>, now: Now) -> Vec<Output> {
        if self.stopping == ShutdownState::Done {
            return Vec::new();
        }
        self.detect_stall(now);
        for input in inputs {
            self.handle(input, now);
        }
        self.advance(now)
    }

    /// Performs all work that follows from the inputs just handled, and returns the outputs.
    fn advance(&mut self, now: Now) -> Vec<Output> {
        self.process_raft_work(now);
        self.check_disk_health(now);
        self.advance_promotion(now);
        self.run_leader_work(now);
        self.request_read_index(now);
        self.process_raft_work(now);
        self.prepare_requested_snapshot();
        self.reply_to_member_changes();
        self.finish_reads();
        self.finish_transfer();
        self.finish_stopping(now);
        std::mem::take(&mut self.outputs)
    }

    /// Returns the applied state.
    pub fn view(&self) -> StoreView {
        self.store.snapshot()
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.store.view().index()
    }

    /// Returns the commit index known to this member.
    pub fn committed(&self) -> u64 {
        self.member.committed()
    }

    pub fn digest(&self) -> [u8; 32] {
        self.store.digest()
    }

    pub fn raft_id(&self) -> u64 {
        self.member.id()
    }

    /// Returns all known members, including learners.
    pub fn members(&self) -> Vec<u64> {
        let conf_state = self.member.conf_state();
        conf_state
            .voters
            .iter()
            .chain(&conf_state.learners)
            .copied()
            .collect()
    }

    /// Returns the leader known to this member.
    pub fn leader(&self) -> Option<u64> {
        self.member.leader()
    }

    pub fn term(&self) -> u64 {
        self.member.term()
    }

    /// Returns whether this member is the leader and has caught up.
    pub fn is_established(&self) -> bool {
        matches!(self.leadership, Leadership::Leading(_))
    }

    /// Returns whether this member is the leader of its term, even if it has not caught up.
    pub fn is_leader(&self) -> bool {
        self.member.is_leader()
    }

    /// Returns the cluster time at `now`, or `None` unless this member is the leader and has caught up.
    pub fn cluster_time(&self, now: Now) -> Option<Timestamp> {
        match &self.leadership {
            Leadership::Leading(leading) => Some(leading.cluster_time(now)),
            Leadership::Awaiting { .. } | Leadership::None => None,
        }
    }

    /// Returns the worker heartbeat period for the current cluster size.
    pub fn heartbeat_period(&self) -> Duration {
        let view = self.store.view();
        let configured = view
            .cluster()
            .map_or(Duration::from_secs(1), |cluster| cluster.spec.heartbeat_period);
        liveness::period(configured, view.node_count())
    }

    /// Returns the factor by which a long heartbeat period stretches Raft's timeouts.
    pub(crate) fn slowdown(&self) -> u32 {
        let seconds = self
            .store
            .view()
            .cluster()
            .map_or(1, |it| it.spec.heartbeat_period.as_secs());
        u32::try_from(seconds)
            .unwrap_or(u32::MAX)
            .clamp(1, config::MAX_SLOWDOWN)
    }

    /// Returns the latest time at which to call `step(Input::Wake)`, in the caller's monotonic nanoseconds. A
    /// time in the past means immediately.
    pub fn next_deadline(&self) -> Option<u64> {
        let Leadership::Leading(leading) = &self.leadership else {
            return None;
        };
        if !self.may_propose() || self.planner_must_wait() {
            return None;
        }
        // Wake at once if there is work. Requests that wait for a disk write do not count, since
        // `Input::Persisted` triggers them.
        if self.planning.has_work() || !(self.requests.is_empty() || self.member.is_writing()) {
            return Some(0);
        }
        self.planning
            .next_deadline()
            .map(|deadline| leading.to_mono_ns(deadline))
    }

    fn handle(&mut self, input: Input, now: Now) {
        match input {
            Input::Tick => {
                self.member.tick(self.slowdown());
                self.excuse_relayed_nodes(now);
                self.maybe_snapshot(now);
            }
            Input::Wake => self.resume_backlog(),
            Input::Raft(message) => self.receive(*message, now),
            Input::Persisted { number } => {
                self.handover.write_finished(number, now);
                let messages = self.member.persisted(number);
                self.send(messages, now);
            }
            Input::SnapshotSaved { index, bytes } => self.snapshot_saved(index, bytes, now),
            Input::SnapshotNotSaved { index } => self.snapshots.clear_saving(index),
            Input::SnapshotEncoded(snapshot) => self.offer_snapshot(*snapshot),
            Input::Lagging => {
                self.handover.record_delay(LAG_THRESHOLD, now);
                self.vouch_for_sessions(now);
                self.restart_liveness(now);
            }
            Input::Congestion { congested } => self.is_congested = congested,
            Input::Unreachable { member } => self.member.unreachable(member),
            Input::HostAlive { member } => self.host_alive(member, now),
            Input::SnapshotSent { member, delivered } => self.member.snapshot_sent(member, delivered),
            Input::Propose { token, request, id } => self.enqueue_request(token, request, id),
            Input::SessionOpened { node, description } => self.open_session(node, *description, now),
            Input::DescriptionChanged { node, description } => {
                self.update_description(node, *description, now);
            }
            Input::SessionClosed { node, goodbye } => self.close_session(&node, goodbye, now),
            Input::Resync { node } => self.resync_session(&node),
            Input::Heartbeat { node, applied_tables } => self.heartbeat(node, applied_tables, now),
            Input::Reports {
                node,
                sequence,
                reports,
            } => {
                if let Some(session) = self.sessions.number(&node) {
                    let receipt = Receipt {
                        node,
                        session,
                        sequence,
                    };
                    self.handle_reports(None, receipt, reports, now);
                }
            }
            Input::Peer { from, message } => self.handle_peer_message(from, *message, now),
            Input::Disk { full } => self.set_disk_full(full),
            Input::ChangeMembers { token, change, force } => self.change_members(token, change, force, now),
            Input::TransferLeadership { token, to } => self.transfer_leadership(token, to, now),
            Input::Read { token } => self.enqueue_read(token, now),
            Input::NewerEpoch { epoch } => self.handle_newer_epoch(epoch),
            Input::Stop => self.begin_stopping(now),
        }
    }

    /// Processes Raft's pending work until there is none left.
    fn process_raft_work(&mut self, now: Now) {
        while self.stopping != ShutdownState::Done {
            let Some(work) = self.member.take_work() else {
                break;
            };
            if let Some(snapshot) = work.snapshot {
                self.install(snapshot);
            }
            if let Some(batch) = work.persist {
                self.handover.write_started(batch.number, now);
                self.outputs.push(Output::Persist(Box::new(batch)));
            }
            self.send(work.send, now);
            self.handle_read_states(work.reads);
            self.update_leadership(now);
            self.apply_committed(&work.committed, now);
        }
        self.report_leader_status(now);
    }

    fn send(&mut self, mut messages: Vec<raft::eraftpb::Message>, now: Now) {
        if !messages.is_empty() {
            self.handover.report_delays(&mut messages);
            self.peers.sent(&messages, now);
            self.snapshots.sent(&messages);
            self.outputs.push(Output::Send(messages));
        }
    }

    /// Updates `leadership` to match Raft's state.
    fn update_leadership(&mut self, now: Now) {
        let is_leader = self.member.is_leader();
        let term = self.member.term();
        let stale = match &self.leadership {
            Leadership::None => false,
            Leadership::Awaiting { term: awaited_term } => !is_leader || *awaited_term != term,
            Leadership::Leading(leading) => !is_leader || leading.term != term,
        };
        if stale {
            self.lose_leadership();
        }
        if is_leader && matches!(self.leadership, Leadership::None) {
            self.leadership = Leadership::Awaiting { term };
            if self.config.bugs.has(Bug::PlansBeforeEmptyEntry) {
                self.establish(now);
            }
        }
    }

    /// Starts planning as leader. Called once this term's empty entry, and therefore every earlier entry, is
    /// applied.
    fn establish(&mut self, now: Now) {
        let leading = LeaderContext::new(self.member.term(), self.store.snapshot(), now);
        let view = &leading.overlay;
        let at = leading.cluster_time(now);
        if self.config.bugs.has(Bug::LivenessNotRestarted) {
            self.planning.replan(view, at);
        } else {
            self.planning.lead(view, at);
        }
        self.leadership = Leadership::Leading(Box::new(leading));
        self.is_migrated = false;
        self.suspect_predecessor(now);
        for (node, description) in self.sessions.alive(self.heartbeat_period(), now) {
            let description = Box::new(description);
            // Fails only for a node that is not in the cluster, which can be ignored.
            self.notify_planner(PlannerInput::Opened { node, description }, now);
        }
    }

    /// Discards the leader state and fails all waiting callers.
    fn lose_leadership(&mut self) {
        let leadership = std::mem::replace(&mut self.leadership, Leadership::None);
        if let Leadership::Leading(leading) = leadership {
            let in_flight = leading.in_flight.into_iter().flat_map(|entry| entry.waiters);
            for waiting in in_flight.chain(leading.member_change_waiters) {
                self.fail_waiter(waiting);
            }
        }
        self.reports.clear();
        self.reject_queued();
    }

    fn report_leader_status(&mut self, now: Now) {
        let state = LeaderStatus {
            leader: self.member.leader(),
            term: self.member.term(),
            established: self.is_established(),
            sole_voter: self.is_sole_leader(),
        };
        if self.reported_leader == Some(state) {
            return;
        }
        let leader_changed = self.reported_leader.map(|before| before.leader) != Some(state.leader);
        self.reported_leader = Some(state);
        let LeaderStatus {
            leader,
            term,
            established,
            sole_voter,
        } = state;
        self.outputs.push(Output::Leader {
            leader,
            term,
            established,
            sole_voter,
        });
        if leader_changed {
            self.announce_sessions(now);
        }
        if leader != Some(self.member.id()) && !self.member.is_leader() {
            self.reject_queued();
        }
    }

    fn detect_stall(&mut self, now: Now) {
        let last = self.last_step_ns.replace(now.mono_ns);
        let gap = last.map(|last| now.since(last)).unwrap_or_default();
        // A sole voter gets no ticks while it is idle.
        self.handover.record_delay(
            if self.is_sole_leader() {
                Duration::ZERO
            } else {
                gap
            },
            now,
        );
        if gap < STALL_THRESHOLD {
            return;
        }
        self.handover.restart_write_timers(now);
        self.restart_liveness(now);
    }

    /// Gives every node a new grace period, because this leader may have missed heartbeats.
    fn restart_liveness(&mut self, now: Now) {
        if let Leadership::Leading(leading) = &self.leadership {
            self.planning
                .restart_liveness(&leading.overlay, leading.cluster_time(now));
        }
    }

    /// Stops the member if the cluster was force-recovered without it, which a higher `epoch` indicates. A
    /// member that has no cluster state yet keeps running.
    fn handle_newer_epoch(&mut self, epoch: u64) {
        let view = self.store.view();
        if view.cluster().is_some() && epoch > view.epoch() {
            self.lose_leadership();
            self.halt(StopReason::Superseded { epoch });
        }
    }

    fn halt(&mut self, reason: StopReason) {
        self.stopping = ShutdownState::Done;
        self.reject_reads();
        self.outputs.push(Output::Stopped(reason));
    }
}
