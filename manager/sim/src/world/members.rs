//! Simulated members: their clocks and disks, and the checks run after each step.
//!
//! A member sees only what it has written or received.

use super::{Event, World};
use crate::{
    Options, PostcardCodec,
    bugs::{BuggyPlanner, PlantedBug},
    client::Operation,
    counters::Fault,
    disk::Disk,
    network::MS,
    rng::Rng,
    worker::WorkerMessage,
};
use raft::eraftpb::Message;
use shoal_core::{
    model::{IdGen, NodeId, NodeState, Timestamp, WallTime},
    store::{ENTRY_VERSION, Event as StoreEvent, Object},
};
use shoal_machine::{
    BugSelection, CorePlanning, Input, MachineConfig, Now, Output, PeerMessage, StateMachine, Token, restore,
};
use std::{
    collections::{BTreeMap, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
};

/// Number of heartbeat times retained per node. Enough to cover the longest delay of a node-down decision.
const MAX_HEARTBEAT_TIMES: usize = 16;

pub(super) struct SimMember {
    pub(super) id: u64,
    /// Whether the member is in the cluster or joining it.
    pub(super) active: bool,
    /// Whether the simulated operator has received confirmation that the member is a voter.
    pub(super) is_voter: bool,
    /// The time at which the member and its disk were permanently lost.
    pub(super) lost_at: Option<u64>,
    pub(super) machine: Option<StateMachine>,
    pub(super) incarnation: u64,
    /// The newest entry format of the release that the member runs.
    pub(super) newest_format: u32,
    pub(super) disk: Disk,
    pub(super) disk_free_at: u64,
    /// The disk is reported as full, but writes still succeed.
    pub(super) nearly_full: bool,
    /// A backup of the disk.
    pub(super) old_copy: Option<Disk>,
    /// Whether the member was restarted from the outdated backup in `old_copy`.
    pub(super) has_old_copy: bool,
    /// The initial voters of a new cluster. Empty for a member that joins.
    first_voters: Vec<u64>,
    /// The offset of the member's monotonic clock from the world's.
    pub(super) mono_offset: u64,
    pub(super) wall_offset: i64,
    pub(super) paused_until: u64,
    /// Extra latency of all messages to this member.
    pub(super) slow_by: u64,
    wake_at: Option<u64>,
    /// Whether the member loses power during its next write of entries or a vote.
    pub(super) crash_on_write: bool,
    /// Session ids, by worker.
    pub(super) sessions: BTreeMap<usize, u64>,
    pub(super) pending_writes: BTreeMap<Token, (usize, Operation)>,
    /// Pending reads and the times at which users issued them.
    pub(super) reads: BTreeMap<Token, u64>,
    /// The issue time of the latest successful read.
    pub(super) read_at: Option<u64>,
    last_token: u64,
    /// The cluster times at which this leader recently received messages from each node.
    seen_at: BTreeMap<NodeId, VecDeque<Timestamp>>,
    /// While this member leads: the cluster times at which it began to track node liveness (on election and
    /// after each stall), and its applied index on election.
    leader_since: Option<(Vec<Timestamp>, u64)>,
    last_step: u64,
    /// The index of the last checked state.
    checked_at: Option<u64>,
    bug: Option<PlantedBug>,
    seed: u64,
    /// The planner's work budget per run. Some seeds use a tiny one, so that plans are split into many
    /// pieces.
    turn_steps: usize,
}

impl SimMember {
    pub(super) fn new(index: usize, options: &Options, rng: &mut Rng) -> Self {
        let bootstraps = index == 0;
        let first_voters = if bootstraps { vec![1] } else { Vec::new() };
        let mut disk = Disk::default();
        disk.accepts_torn = options.bug == Some(PlantedBug::TornWriteAccepted);
        Self {
            id: index as u64 + 1,
            active: true,
            is_voter: bootstraps,
            lost_at: None,
            machine: None,
            incarnation: 0,
            newest_format: ENTRY_VERSION,
            disk,
            disk_free_at: 0,
            nearly_full: false,
            old_copy: None,
            has_old_copy: false,
            first_voters,
            mono_offset: rng.between(0, 1_000_000 * MS),
            wall_offset: 0,
            paused_until: 0,
            slow_by: 0,
            wake_at: None,
            crash_on_write: false,
            sessions: BTreeMap::new(),
            pending_writes: BTreeMap::new(),
            reads: BTreeMap::new(),
            read_at: None,
            last_token: 0,
            seen_at: BTreeMap::new(),
            leader_since: None,
            last_step: 0,
            checked_at: None,
            bug: options.bug,
            turn_steps: if options.seed.is_multiple_of(3) { 3 } else { 2000 },
            seed: options.seed.wrapping_mul(1009).wrapping_add(index as u64),
        }
    }

    pub(super) fn next_token(&mut self) -> Token {
        self.last_token += 1;
        Token(self.last_token)
    }

    fn clock(&self, now: u64) -> Now {
        let wall = i64::try_from(now).unwrap_or(0) + self.wall_offset + 1_700_000_000_000_000_000;
        Now {
            mono_ns: now + self.mono_offset,
            wall: WallTime(wall),
        }
    }

    /// Restores the state machine from disk, as the driver does.
    fn restore(&self) -> Result<StateMachine, String> {
        let mut restored = restore(self.disk.restore(), &self.first_voters, &PostcardCodec)
            .map_err(|error| error.to_string())?;
        if self.bug == Some(PlantedBug::MembersForgotten) && !self.first_voters.is_empty() {
            restored.conf_state.voters.clone_from(&self.first_voters);
        }
        let ids = IdGen::from_number(self.seed ^ 0xbad);
        let planning = Box::new(BuggyPlanner::new(CorePlanning::new(), self.bug, ids));
        StateMachine::new(self.config(), Box::new(PostcardCodec), planning, restored)
            .map_err(|error| error.to_string())
    }

    fn config(&self) -> MachineConfig {
        let seed = self.seed.wrapping_mul(7919).wrapping_add(self.incarnation);
        MachineConfig {
            snapshot_every_entries: Some(60),
            snapshot_pause: std::time::Duration::ZERO,
            digest_every: 8,
            turn_steps: self.turn_steps,
            newest_format: self.newest_format,
            bugs: bug_selection(self.bug),
            ..MachineConfig::new(self.id, seed, IdGen::from_number(seed))
        }
    }
}

fn bug_selection(bug: Option<PlantedBug>) -> BugSelection {
    bug.and_then(PlantedBug::machine_bug)
        .map_or_else(BugSelection::none, BugSelection::one)
}

impl World {
    pub(super) fn start_member(&mut self, index: usize) {
        if self.members[index].incarnation == 0 {
            self.members[index].newest_format = self.installed_format();
        }
        let member = &mut self.members[index];
        if member.machine.is_some() || !member.active || member.lost_at.is_some() {
            return;
        }
        member.incarnation += 1;
        let incarnation = member.incarnation;
        match member.restore() {
            Ok(machine) => {
                member.machine = Some(machine);
                member.wake_at = None;
                member.leader_since = None;
                member.last_step = self.now;
                member.checked_at = None;
                self.schedule_after(0, Event::Tick(index, incarnation));
            }
            Err(_) if member.has_old_copy => self.lose_permanently(index),
            Err(reason) => self.check(Err(format!("member {} cannot start: {reason}", index + 1))),
        }
    }

    /// Drops the state machine and all its unpersisted state.
    pub(super) fn stop_member(&mut self, index: usize) {
        let member = &mut self.members[index];
        member.machine = None;
        member.incarnation += 1;
        member.pending_writes.clear();
        member.reads.clear();
        member.seen_at.clear();
        member.disk_free_at = 0;
        let sessions = std::mem::take(&mut member.sessions);
        for (worker, session) in sessions {
            let delay = self.rng.between(MS, 500 * MS);
            self.schedule_after(delay, Event::SessionBroken { worker, session });
        }
    }

    /// Returns the ids of the voters known to this leader.
    pub(super) fn voters_of(&self, leader: usize) -> Vec<u64> {
        let member = &self.members[leader];
        let clock = member.clock(self.now);
        let progress = member
            .machine
            .as_ref()
            .and_then(|machine| machine.progress(clock));
        let voters = progress.into_iter().flatten().filter(|member| member.is_voter);
        voters.map(|member| member.raft_id).collect()
    }

    pub(super) fn is_up(&self, index: usize) -> bool {
        self.members[index].machine.is_some()
    }

    /// Returns the established leader with the highest term, if any.
    pub(super) fn established_leader(&self) -> Option<usize> {
        let leads = |member: &SimMember| member.machine.as_ref().is_some_and(StateMachine::is_established);
        let term = |member: &SimMember| member.machine.as_ref().map_or(0, StateMachine::term);
        (0..self.members.len())
            .filter(|index| leads(&self.members[*index]))
            .max_by_key(|index| term(&self.members[*index]))
    }

    pub(super) fn tick(&mut self, index: usize, incarnation: u64) {
        if self.members[index].incarnation == incarnation {
            if self.is_paused(index) {
                let until = self.members[index].paused_until;
                self.schedule_at(until, Event::Tick(index, incarnation));
            } else {
                self.step(index, Input::Tick);
                self.schedule_after(50 * MS, Event::Tick(index, incarnation));
            }
        }
    }

    pub(super) fn feed_input(&mut self, index: usize, incarnation: u64, input: Input) {
        if self.members[index].incarnation == incarnation {
            self.step(index, input);
        }
    }

    pub(super) fn wake(&mut self, index: usize, incarnation: u64) {
        let member = &mut self.members[index];
        if member.incarnation == incarnation && member.wake_at.is_some_and(|at| at <= self.now) {
            member.wake_at = None;
            self.step(index, Input::Wake);
        }
    }

    pub(super) fn deliver_raft(&mut self, to: usize, message: Box<Message>) {
        if self.is_paused(to) {
            let until = self.members[to].paused_until;
            self.schedule_at(until, Event::Raft { to, message });
        } else {
            self.step(to, Input::Raft(message));
        }
    }

    pub(super) fn deliver_peer(&mut self, to: usize, from: u64, message: Box<PeerMessage>) {
        if self.is_paused(to) {
            let until = self.members[to].paused_until;
            self.schedule_at(until, Event::Peer { to, from, message });
            return;
        }
        match message.as_ref() {
            PeerMessage::Heartbeat(node, _) => self.record_seen(to, node),
            PeerMessage::SessionsOpen(sessions) => {
                for (node, _) in sessions {
                    self.record_seen(to, node);
                }
            }
            PeerMessage::Goodbye(_) | PeerMessage::Reports { .. } | PeerMessage::ReportsTaken { .. } => {}
        }
        self.step(to, Input::Peer { from, message });
    }

    pub(super) fn record_seen(&mut self, index: usize, node: &NodeId) {
        let member = &mut self.members[index];
        let clock = member.clock(self.now);
        if let Some(at) = member
            .machine
            .as_ref()
            .and_then(|machine| machine.cluster_time(clock))
        {
            let seen_at = member.seen_at.entry(node.clone()).or_default();
            seen_at.push_back(at);
            if seen_at.len() > MAX_HEARTBEAT_TIMES {
                seen_at.pop_front();
            }
        }
    }

    pub(super) fn is_paused(&self, index: usize) -> bool {
        self.members[index].paused_until > self.now
    }

    /// Feeds one input to a member, runs all checks and executes the outputs.
    pub(super) fn step(&mut self, index: usize, input: Input) {
        if self.is_paused(index) {
            // The process is suspended, so its input is delayed.
            let incarnation = self.members[index].incarnation;
            let input = Box::new(input);
            let until = self.members[index].paused_until;
            self.schedule_at(
                until,
                Event::Feed {
                    member: index,
                    incarnation,
                    input,
                },
            );
            return;
        }
        let member = &mut self.members[index];
        let clock = member.clock(self.now);
        let Some(machine) = member.machine.as_mut() else {
            return;
        };
        self.steps += 1;
        let outputs = match catch_unwind(AssertUnwindSafe(|| machine.step(input, clock))) {
            Ok(outputs) => outputs,
            Err(panic) => {
                let reason = panic_text(panic.as_ref());
                self.check(Err(format!("member {} panicked: {reason}", index + 1)));
                return;
            }
        };
        self.inspect(index, &outputs);
        for output in outputs {
            self.perform(index, output);
        }
        self.schedule_wake(index);
    }

    fn inspect(&mut self, index: usize, outputs: &[Output]) {
        let Some(machine) = &self.members[index].machine else {
            return;
        };
        let applied = machine.applied();
        let term = machine.term();
        self.trace.add((self.now, index, applied, term, outputs.len()));
        if machine.is_leader() {
            let result = self.history.record_leader(term, index as u64 + 1);
            self.check(result);
        }
        if self.members[index].checked_at.replace(applied) != Some(applied) {
            self.inspect_state(index, outputs);
        }
        self.note_leadership(index, applied);
    }

    /// Checks a member's new state and the events that led to it.
    fn inspect_state(&mut self, index: usize, outputs: &[Output]) {
        let Some(machine) = &self.members[index].machine else {
            return;
        };
        let view = machine.view();
        let digest = machine.digest();
        self.trace.add(digest);
        if view.version() > self.members[index].newest_format {
            self.check(Err(format!(
                "member {} cannot read format {}",
                index + 1,
                view.version()
            )));
        }
        for output in outputs {
            if let Output::Events(events) = output {
                let result = self.history.check_events(events, &view, &mut self.counters);
                self.check(result);
                self.check_node_down_events(index, events);
            }
        }
        let result = self.history.record_state(view, digest);
        self.check(result);
    }

    fn note_leadership(&mut self, index: usize, at_index: u64) {
        let member = &mut self.members[index];
        let clock = member.clock(self.now);
        let at = member
            .machine
            .as_ref()
            .and_then(|machine| machine.cluster_time(clock));
        let stalled = clock.mono_ns.saturating_sub(member.last_step) >= 1000 * MS;
        member.last_step = clock.mono_ns;
        match (&mut member.leader_since, at) {
            (None, Some(at)) => {
                member.leader_since = Some((vec![at], at_index));
                member.seen_at.clear();
            }
            (Some(_), None) => {
                member.leader_since = None;
                self.counters.fault(Fault::LeadershipLost);
            }
            // The leader could not receive heartbeats during the stall, so the timeouts of all nodes start
            // again.
            (Some((since, _)), Some(at)) if stalled => since.push(at),
            (Some(_), Some(_)) | (None, None) => {}
        }
    }

    /// Checks that a leader marks a node as down only after the full heartbeat timeout.
    fn check_node_down_events(&mut self, index: usize, events: &[StoreEvent]) {
        let member = &self.members[index];
        let (Some((since, from)), Some(machine)) = (&member.leader_since, &member.machine) else {
            return;
        };
        let timeout = machine.heartbeat_period() * 3;
        let wrong = events
            .iter()
            .filter(|event| event.index > *from)
            .find_map(|event| {
                let (Object::Node(new), Some(Object::Node(old))) = (&event.object, &event.old) else {
                    return None;
                };
                let decided_at = new.status.at;
                let left_ready = new.status.state != NodeState::Ready && old.status.state == NodeState::Ready;
                // Count only messages from strictly before the decision. A member that resumes after a pause
                // receives all delayed messages at the same instant, possibly after it has decided.
                let seen_at = member.seen_at.get(&new.id).into_iter().flatten();
                let seen_at = seen_at.filter(|at| **at < decided_at);
                let seen_at = seen_at
                    .chain(since.iter().filter(|at| **at <= decided_at))
                    .max()?;
                (left_ready && decided_at.since(*seen_at) < timeout)
                    .then(|| (new.id.clone(), new.status.state, decided_at.since(*seen_at)))
            });
        if let Some((node, state, silent)) = wrong {
            self.check(Err(format!(
                "node {node} was marked {state:?} after {silent:?} of silence"
            )));
        }
    }

    fn schedule_wake(&mut self, index: usize) {
        let member = &mut self.members[index];
        let Some(deadline) = member.machine.as_ref().and_then(StateMachine::next_deadline) else {
            return;
        };
        let at = deadline
            .saturating_sub(member.mono_offset)
            .max(self.now + MS / 10)
            .max(member.paused_until);
        if member
            .wake_at
            .is_none_or(|earlier| at < earlier || earlier < self.now)
        {
            member.wake_at = Some(at);
            let incarnation = member.incarnation;
            self.schedule_at(at, Event::Wake(index, incarnation));
        }
    }

    /// Delivers a user's write to a member.
    pub(super) fn submit_write(&mut self, index: usize, user: usize, operation: Operation) {
        let member = &mut self.members[index];
        if member.machine.is_none() {
            return;
        }
        let token = member.next_token();
        let input = Input::Propose {
            token,
            request: Box::new(operation.request.clone()),
            id: Some(operation.id.clone()),
        };
        member.pending_writes.insert(token, (user, operation));
        self.step(index, input);
    }

    pub(super) fn deliver_worker_input(&mut self, index: usize, worker: usize, up: WorkerMessage) {
        let node = self.workers[worker].node.clone();
        let input = match up {
            WorkerMessage::Open(description) => {
                self.record_seen(index, &node);
                Input::SessionOpened { node, description }
            }
            WorkerMessage::Described(description) => Input::DescriptionChanged { node, description },
            WorkerMessage::Heartbeat(position) => {
                self.record_seen(index, &node);
                Input::Heartbeat {
                    node,
                    applied_tables: Some(position),
                }
            }
            WorkerMessage::Reports { sequence, reports } => Input::Reports {
                node,
                sequence,
                reports,
            },
            WorkerMessage::Resync => Input::Resync { node },
        };
        self.step(index, input);
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_default()
}
