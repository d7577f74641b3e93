//! One manager without its input and output: Raft member, store, leader loop, sessions.
//!
//! The shell (and the simulator) owns sockets, disk and clocks and calls `step` with one input at a
//! time; what comes back is done in order. Same inputs and times, same outputs: the machine names no
//! async runtime, clock, socket or file, and draws no randomness of its own.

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
mod snapshots;
#[cfg(test)]
mod tests;
mod turns;

pub use bugs::{Bug, Planted};
pub use codec::{Codec, CodecError};
pub use config::{MAX_SYSTEM_ENTRY_BYTES, MAX_USER_CHANGES, MAX_USER_ENTRY_BYTES, MachineConfig, TICK};
pub use io::{
    Input, Now, Output, PeerMessage, PersistBatch, ProposeError, ReadError, RestoreError, Restored,
    RestoredSnapshot, SnapshotJob, StopReason, Token, Write,
};
pub use members::{MemberChange, MemberProgress, MemberRefusal};
pub use planning::{CorePlanning, PlannedRequest, Planning};
pub use protobuf::ProtobufCodec;
pub use restore::{Restore, SavedSnapshot, SnapshotError, restore};

use config::LOOP_GAP;
use handover::Handover;
use leading::{Leadership, Leading};
use member::Member;
use members::Promotion;
use peers::Peers;
use propose::RequestQueue;
use reads::Reads;
use reports::{Receipt, ReportTickets};
use sessions::OpenSessions;
use shoal_core::{
    liveness,
    model::Timestamp,
    planner::PlannerInput,
    store::{Store, StoreView},
};
use snapshots::Snapshots;
use std::time::Duration;

#[derive(Debug)]
pub struct Machine {
    config: MachineConfig,
    codec: Box<dyn Codec>,
    planning: Box<dyn Planning>,
    member: Member,
    store: Store,
    leadership: Leadership,
    requests: RequestQueue,
    backlog: turns::Backlog,
    reports: ReportTickets,
    sessions: OpenSessions,
    snapshots: Snapshots,
    digests: apply::Digests,
    peers: Peers,
    promotion: Option<Promotion>,
    handover: Handover,
    reads: Reads,
    announced: Option<Announced>,
    last_step_ns: Option<u64>,
    stopping: Stopping,
    outputs: Vec<Output>,
}

/// What the shell was last told of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Announced {
    leader: Option<u64>,
    term: u64,
    established: bool,
    alone: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stopping {
    No,
    /// Leadership is being handed over, until then.
    Until(u64),
    Done,
}

impl Machine {
    /// A machine from what is on disk; `conf_state` names the first members when there is nothing else.
    pub fn new(
        config: MachineConfig,
        codec: Box<dyn Codec>,
        planning: Box<dyn Planning>,
        mut restored: Restored,
    ) -> Result<Self, RestoreError> {
        let snapshot = restored.snapshot.as_mut();
        let (bytes, store) = snapshot
            .map(|snapshot| (snapshot.bytes, std::mem::take(&mut snapshot.store)))
            .unwrap_or_default();
        let member = Member::new(&config, restored)?;
        Ok(Self {
            snapshots: Snapshots::new(store.view().index(), bytes),
            reads: Reads::new(config.raft_id, config.seed),
            sessions: OpenSessions::new(config.raft_id, config.seed),
            config,
            codec,
            planning,
            member,
            store,
            leadership: Leadership::None,
            requests: RequestQueue::default(),
            backlog: turns::Backlog::None,
            reports: ReportTickets::default(),
            digests: apply::Digests::default(),
            peers: Peers::default(),
            promotion: None,
            handover: Handover::default(),
            announced: None,
            last_step_ns: None,
            stopping: Stopping::No,
            outputs: Vec::new(),
        })
    }

    /// Takes one input; does what it leads to. Call it with `Tick` first: a sole voter leads at once.
    pub fn step(&mut self, input: Input, now: Now) -> Vec<Output> {
        if self.stopping == Stopping::Done {
            return Vec::new();
        }
        self.note_gap(now);
        self.handle(input, now);
        self.follow(now)
    }

    /// Takes users' writes that came together, each as `Input::Propose` would be: they share one batch for the disk.
    pub fn propose_all(&mut self, writes: impl IntoIterator<Item = Write>, now: Now) -> Vec<Output> {
        if self.stopping == Stopping::Done {
            return Vec::new();
        }
        self.note_gap(now);
        for Write { token, request, id } in writes {
            self.take_request(token, request, id);
        }
        self.follow(now)
    }

    /// Does what the inputs just taken lead to.
    fn follow(&mut self, now: Now) -> Vec<Output> {
        self.pump(now);
        self.look_at_disk(now);
        self.follow_promotion(now);
        self.work(now);
        self.ask_reads(now);
        self.pump(now);
        self.offer_snapshot();
        self.answer_member_changes();
        self.finish_reads();
        self.finish_transfer();
        self.finish_stopping(now);
        std::mem::take(&mut self.outputs)
    }

    /// The applied state.
    pub fn view(&self) -> StoreView {
        self.store.snapshot()
    }

    /// The index of the last entry applied.
    pub fn applied(&self) -> u64 {
        self.store.view().index()
    }

    /// The index up to which the log is committed, as far as this member knows.
    pub fn committed(&self) -> u64 {
        self.member.committed()
    }

    pub fn digest(&self) -> [u8; 32] {
        self.store.digest()
    }

    pub fn raft_id(&self) -> u64 {
        self.member.id()
    }

    /// The members that this one knows of, those without a vote too.
    pub fn members(&self) -> Vec<u64> {
        let conf_state = self.member.conf_state();
        conf_state
            .voters
            .iter()
            .chain(&conf_state.learners)
            .copied()
            .collect()
    }

    /// Whoever leads, as far as this member knows.
    pub fn leader(&self) -> Option<u64> {
        self.member.leader()
    }

    pub fn term(&self) -> u64 {
        self.member.term()
    }

    /// Leads and has caught up.
    pub fn is_established(&self) -> bool {
        matches!(self.leadership, Leadership::Leading(_))
    }

    /// Is this member the leader of its term, established or not?
    pub fn is_leader(&self) -> bool {
        self.member.is_leader()
    }

    /// Cluster time at a moment, while this member leads and has caught up.
    pub fn cluster_time(&self, now: Now) -> Option<Timestamp> {
        match &self.leadership {
            Leadership::Leading(leading) => Some(leading.cluster_time(now)),
            Leadership::Awaiting { .. } | Leadership::None => None,
        }
    }

    /// How often a worker shall be heard of, in a cluster of this size.
    pub fn heartbeat_period(&self) -> Duration {
        let view = self.store.view();
        let configured = view
            .cluster()
            .map_or(Duration::from_secs(1), |cluster| cluster.spec.heartbeat_period);
        liveness::period(configured, view.node_count())
    }

    /// When to call `step(Input::Wake)` at the latest, in the caller's monotonic nanoseconds; a time
    /// that has passed means at once.
    pub fn next_deadline(&self) -> Option<u64> {
        let Leadership::Leading(leading) = &self.leadership else {
            return None;
        };
        if !self.may_propose() || self.backlog_waits_for_disk() {
            return None;
        }
        // Requests that wait for the disk are looked at when it answers.
        if self.planning.has_work() || !(self.requests.is_empty() || self.member.is_writing()) {
            return Some(0);
        }
        self.planning
            .next_deadline()
            .map(|deadline| leading.mono_ns_of(deadline))
    }

    fn handle(&mut self, input: Input, now: Now) {
        match input {
            Input::Tick => {
                self.member.tick();
                self.consider_snapshot(now);
            }
            Input::Wake => self.resume_backlog(),
            Input::Raft(message) => self.receive(*message, now),
            Input::Persisted { number } => {
                self.handover.write_ended(number);
                let messages = self.member.persisted(number);
                self.send(messages, now);
            }
            Input::SnapshotSaved { index, bytes } => self.snapshot_saved(index, bytes, now),
            Input::SnapshotNotSaved { index } => self.snapshots.not_saved(index),
            Input::Unreachable { member } => self.member.unreachable(member),
            Input::SnapshotSent { member, arrived } => self.member.snapshot_sent(member, arrived),
            Input::Propose { token, request, id } => self.take_request(token, request, id),
            Input::SessionOpened { node, description } => self.open_session(node, *description, now),
            Input::Described { node, description } => self.describe(node, *description, now),
            Input::SessionClosed { node, goodbye } => self.close_session(&node, goodbye, now),
            Input::Resync { node } => self.resync_session(&node),
            Input::Heartbeat { node, in_force } => self.heartbeat(node, in_force, now),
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
                    self.take_reports(None, receipt, reports, now);
                }
            }
            Input::Peer { from, message } => self.hear_peer(from, *message, now),
            Input::Disk { full } => self.set_disk(full),
            Input::ChangeMembers { token, change, force } => self.change_members(token, change, force, now),
            Input::TransferLeadership { token, to } => self.transfer_leadership(token, to, now),
            Input::Read { token } => self.take_read(token, now),
            Input::NewerEpoch { epoch } => self.hear_of_epoch(epoch),
            Input::Stop => self.begin_stopping(now),
        }
    }

    /// Carries out whatever Raft wants done, until it wants nothing more.
    fn pump(&mut self, now: Now) {
        while self.stopping != Stopping::Done {
            let Some(work) = self.member.work() else { break };
            if let Some(snapshot) = work.snapshot {
                self.install(snapshot);
            }
            if let Some(batch) = work.persist {
                self.handover.write_begins(batch.number, now);
                self.outputs.push(Output::Persist(Box::new(batch)));
            }
            self.send(work.send, now);
            self.take_read_states(work.reads);
            self.follow_leadership(now);
            self.apply_committed(&work.committed, now);
        }
        self.announce(now);
    }

    fn send(&mut self, messages: Vec<raft::eraftpb::Message>, now: Now) {
        if !messages.is_empty() {
            self.peers.sent(&messages, now);
            self.snapshots.sent(&messages);
            self.outputs.push(Output::Send(messages));
        }
    }

    /// Notices that Raft's idea of who leads has changed.
    fn follow_leadership(&mut self, now: Now) {
        let (leads, term) = (self.member.is_leader(), self.member.term());
        let stale = match &self.leadership {
            Leadership::None => false,
            Leadership::Awaiting { term: of } => !leads || *of != term,
            Leadership::Leading(leading) => !leads || leading.term != term,
        };
        if stale {
            self.lose_leadership();
        }
        if leads && matches!(self.leadership, Leadership::None) {
            self.leadership = Leadership::Awaiting { term };
            if self.config.bugs.has(Bug::PlansBeforeEmptyEntry) {
                self.establish(now);
            }
        }
    }

    /// The own term's empty entry is applied: everything before it is too. From here on this member plans.
    fn establish(&mut self, now: Now) {
        let leading = Leading::new(self.member.term(), self.store.snapshot(), now);
        let (view, at) = (&leading.overlay, leading.cluster_time(now));
        if self.config.bugs.has(Bug::LivenessNotRestarted) {
            self.planning.replan(view, at);
        } else {
            self.planning.lead(view, at);
        }
        for (node, description) in self.sessions.alive(self.heartbeat_period(), now) {
            let description = Box::new(description);
            // Refused only for a node that the cluster does not have: nothing is owed to it.
            self.planning
                .handle(view, PlannerInput::Opened { node, description }, at)
                .ok();
        }
        self.leadership = Leadership::Leading(Box::new(leading));
    }

    /// Throws away what was planned. Whoever waits for an answer is told how much is known.
    fn lose_leadership(&mut self) {
        let leadership = std::mem::replace(&mut self.leadership, Leadership::None);
        if let Leadership::Leading(leading) = leadership {
            let in_flight = leading.in_flight.into_iter().flat_map(|entry| entry.waiting);
            for waiting in in_flight.chain(leading.changing_members) {
                self.answer_lost(waiting);
            }
        }
        self.reports.clear();
        self.refuse_queued();
    }

    fn announce(&mut self, now: Now) {
        let state = Announced {
            leader: self.member.leader(),
            term: self.member.term(),
            established: self.is_established(),
            alone: self.leads_alone(),
        };
        if self.announced == Some(state) {
            return;
        }
        let leader_changed = self.announced.map(|before| before.leader) != Some(state.leader);
        self.announced = Some(state);
        let Announced {
            leader,
            term,
            established,
            alone,
        } = state;
        self.outputs.push(Output::Leader {
            leader,
            term,
            established,
            alone,
        });
        if leader_changed {
            self.announce_sessions(now);
        }
        if leader != Some(self.member.id()) && !self.member.is_leader() {
            self.refuse_queued();
        }
    }

    fn note_gap(&mut self, now: Now) {
        let last = self.last_step_ns.replace(now.mono_ns);
        let gap = last.map_or(0, |last| now.mono_ns.saturating_sub(last));
        if u128::from(gap) < LOOP_GAP.as_nanos() {
            return;
        }
        self.handover.restart_patience(now);
        if let Leadership::Leading(leading) = &self.leadership {
            self.planning
                .restart_liveness(&leading.overlay, leading.cluster_time(now));
        }
    }

    /// A member that has no state yet belongs to no epoch.
    fn hear_of_epoch(&mut self, epoch: u64) {
        let view = self.store.view();
        if view.cluster().is_some() && epoch > view.epoch() {
            self.lose_leadership();
            self.halt(StopReason::Superseded { epoch });
        }
    }

    fn halt(&mut self, reason: StopReason) {
        self.stopping = Stopping::Done;
        self.refuse_reads();
        self.outputs.push(Output::Stopped(reason));
    }
}
