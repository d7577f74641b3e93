//! This member's Raft: a `RawNode`, kept to the order persist, send, apply, advance.
//!
//! Messages that promise something wait here until what they promise is on disk. Election timeouts come
//! from the caller's seed: Raft's own draw is overwritten after everything that may have drawn.

use super::{
    bugs::{Bug, Planted},
    config::{
        ELECTION_TICKS, HEARTBEAT_TICKS, MAX_APPEND_BYTES, MAX_APPENDS_IN_FLIGHT, MAX_ELECTION_TICKS,
        MachineConfig,
    },
    io::{PersistBatch, RestoreError, Restored},
    log::MemoryLog,
};
use raft::{
    Config, RawNode, ReadState, StateRole,
    eraftpb::{ConfState, Entry, EntryType, Message, MessageType, Snapshot},
    prelude::ConfChangeV2,
};
use std::collections::VecDeque;

pub(crate) struct Member {
    node: RawNode<MemoryLog>,
    /// Batches not yet on disk.
    unsynced: VecDeque<Unsynced>,
    /// Committed entries that are not handed out yet: a change of members waits until its commit is on disk. A restart would
    /// otherwise bring back members that are gone for good, and wait for their votes.
    committed: VecDeque<Entry>,
    commits: Commits,
    /// Messages that wait for all batches up to a number.
    held: VecDeque<(u64, Vec<Message>)>,
    /// The number of the last ready.
    last_ready: u64,
    timeouts: Timeouts,
    bugs: Planted,
    /// To be written with the next batch.
    compact_to: Option<u64>,
    /// Applied, and not on disk yet.
    applied_early: Option<u64>,
    /// The index at which the members became what they are, or a later one.
    members_since: u64,
}

#[derive(Debug)]
struct Unsynced {
    number: u64,
    commit: Option<u64>,
    sync: bool,
}

/// How far the disk knows the log to be committed.
#[derive(Debug)]
struct Commits {
    /// Whatever happens.
    durable: u64,
    /// If the next sync comes through: a batch without one may be lost.
    written: u64,
    /// By a batch with a sync that is on its way.
    promised: u64,
}

/// Index and term of the entry before the first one kept. A cluster begins with its members at index 1,
/// as if in a snapshot: whoever joins later must be sent one, since no entry names them.
fn base_of(restored: &Restored) -> (u64, u64) {
    match &restored.snapshot {
        Some(snapshot) => (snapshot.index, snapshot.term),
        None if restored.conf_state.voters.is_empty() => (0, 0),
        None => (1, 1),
    }
}

/// What Raft wants done next.
#[derive(Debug, Default)]
pub(crate) struct Work {
    pub(crate) persist: Option<PersistBatch>,
    pub(crate) send: Vec<Message>,
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) committed: Vec<Entry>,
    /// Answers to `read_index`.
    pub(crate) reads: Vec<ReadState>,
}

impl Member {
    /// `base` is the index and term of the snapshot that the store was restored from.
    pub(crate) fn new(config: &MachineConfig, restored: Restored) -> Result<Self, RestoreError> {
        let base = base_of(&restored);
        let mut hard_state = restored.hard_state;
        let commit = hard_state.commit;
        hard_state.commit = hard_state.commit.max(base.0);
        hard_state.term = hard_state.term.max(base.1);
        let entries: Vec<Entry> = restored
            .entries
            .into_iter()
            .filter(|entry| entry.index > base.0)
            .collect();
        check_gapless(base.0, &entries)?;
        let last = entries.last().map_or(base.0, |entry| entry.index);
        if last < hard_state.commit {
            return Err(RestoreError::CommittedMissing {
                last,
                commit: hard_state.commit,
            });
        }
        let mut log = MemoryLog::new(hard_state, restored.conf_state, base);
        log.append(&entries);
        let raft = Config {
            id: config.raft_id,
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            min_election_tick: ELECTION_TICKS,
            max_election_tick: MAX_ELECTION_TICKS,
            applied: base.0,
            max_size_per_msg: MAX_APPEND_BYTES,
            max_inflight_msgs: MAX_APPENDS_IN_FLIGHT,
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        let failed = |error: raft::Error| RestoreError::Raft {
            reason: error.to_string(),
        };
        let node = RawNode::new(&raft, log, &config.logger).map_err(failed)?;
        let mut member = Self {
            node,
            unsynced: VecDeque::new(),
            committed: VecDeque::new(),
            commits: Commits {
                durable: commit,
                written: commit,
                promised: commit,
            },
            held: VecDeque::new(),
            last_ready: 0,
            timeouts: Timeouts {
                seed: config.seed,
                drawn: 0,
                key: None,
                ticks: ELECTION_TICKS,
            },
            bugs: config.bugs,
            compact_to: None,
            applied_early: None,
            members_since: base.0,
        };
        member.settle();
        member.lead_alone();
        Ok(member)
    }

    pub(crate) fn id(&self) -> u64 {
        self.node.raft.id
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|id| *id != 0)
    }

    pub(crate) fn committed(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    pub(crate) fn log(&self) -> &MemoryLog {
        self.node.store()
    }

    pub(crate) fn conf_state(&self) -> &ConfState {
        &self.node.store().conf_state
    }

    /// Entries are on their way to the disk. What is proposed meanwhile could only be written after them.
    pub(crate) fn is_writing(&self) -> bool {
        self.unsynced.iter().any(|batch| batch.sync)
    }

    /// Leadership is being handed over: nothing may be proposed meanwhile.
    pub(crate) fn hands_over(&self) -> bool {
        self.node.raft.lead_transferee.is_some()
    }

    /// While a snapshot is on its way to the disk, Raft could not campaign: it would look for entries that
    /// the snapshot has replaced.
    pub(crate) fn tick(&mut self) {
        if self.applied_early.is_none() {
            self.node.tick();
            self.settle();
        }
    }

    /// The last entry that the leader knows this member to have, if the log here ends before it or has another one in its
    /// place. Over the first Raft would panic, the second it would take for certain. Nothing that was acknowledged is ever
    /// lost, so that this log is a copy from an earlier time.
    pub(crate) fn acknowledged_and_lost(&self, message: &Message) -> Option<u64> {
        let counts = message.get_msg_type() == MessageType::MsgHeartbeat
            && message.to == self.id()
            && message.term >= self.term();
        let is_another = |index: u64| {
            let own = self.node.raft.raft_log.term(index);
            // A leader of an earlier release does not say the term; of what went into a snapshot the log may not know it.
            message.log_term != 0 && own.is_ok_and(|own| own != 0 && own != message.log_term)
        };
        Some(message.commit).filter(|commit| counts && (*commit > self.last_index() || is_another(*commit)))
    }

    /// Raft's heartbeats say up to where the receiver's log is certain, but not of which term its entry there is.
    fn with_terms(&self, mut messages: Vec<Message>) -> Vec<Message> {
        for message in &mut messages {
            if message.get_msg_type() == MessageType::MsgHeartbeat {
                message.log_term = self.node.raft.raft_log.term(message.commit).unwrap_or(0);
            }
        }
        messages
    }

    /// A message from another member. What Raft refuses is a message that came too late to matter.
    pub(crate) fn receive(&mut self, message: Message) {
        let kind = message.get_msg_type();
        let would_campaign = kind == MessageType::MsgTimeoutNow && self.applied_early.is_some();
        if kind != MessageType::MsgPropose && !would_campaign && message.to == self.id() {
            self.node.step(message).ok();
            self.settle();
        }
    }

    /// Appends an entry; returns its index, or `None` if nothing can be proposed now.
    pub(crate) fn propose(&mut self, data: Vec<u8>) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        self.node.propose(Vec::new(), data).ok()?;
        Some(self.last_index())
    }

    /// Appends a membership change; `None` if an earlier one is not applied yet, or nothing can be proposed.
    pub(crate) fn propose_members(&mut self, change: ConfChangeV2) -> Option<u64> {
        if self.node.raft.has_pending_conf() {
            return None;
        }
        self.node.propose_conf_change(Vec::new(), change).ok()?;
        Some(self.last_index())
    }

    /// Is a change of members proposed and not applied yet? It may also say so for a moment after an election.
    pub(crate) fn changes_members(&self) -> bool {
        self.node.raft.has_pending_conf()
    }

    /// The last entry that a member is known to have on its disk, while this one leads.
    pub(crate) fn acknowledged(&self, member: u64) -> Option<u64> {
        Some(self.node.raft.prs().get(member)?.matched)
    }

    /// Asks the leader how far the log is committed; the answer comes with `Work`, or never.
    pub(crate) fn read_index(&mut self, context: Vec<u8>) {
        self.node.read_index(context);
        self.settle();
    }

    /// Does a majority of the voters know that they are the voters? If not, the loss of one member may leave the others
    /// with the voters of before, without a majority.
    pub(crate) fn members_are_known(&self) -> bool {
        let progress = self.node.raft.prs();
        let knows = |voter: &&u64| {
            let progress = progress.get(**voter);
            progress.is_some_and(|progress| progress.committed_index >= self.members_since)
        };
        let voters = &self.conf_state().voters;
        voters.iter().filter(knows).count() > voters.len() / 2
    }

    /// The membership change committed at this index takes effect here.
    pub(crate) fn apply_members(&mut self, index: u64, change: &ConfChangeV2) -> Result<(), raft::Error> {
        self.members_since = index;
        // Not written by itself: a restart begins with the members of its snapshot and applies this again.
        self.node.mut_store().conf_state = self.node.apply_conf_change(change)?;
        self.settle();
        Ok(())
    }

    /// Asks a voter to take over.
    pub(crate) fn transfer(&mut self, voter: u64) {
        self.node.transfer_leader(voter);
        self.settle();
    }

    /// A member that is not preferred is elected only if it has more of the log than others.
    pub(crate) fn prefer(&mut self, preferred: bool) {
        self.node.set_priority(if preferred { 0 } else { -1 });
    }

    pub(crate) fn unreachable(&mut self, member: u64) {
        self.node.report_unreachable(member);
        self.settle();
    }

    pub(crate) fn snapshot_sent(&mut self, member: u64, arrived: bool) {
        let status = if arrived {
            raft::SnapshotStatus::Finish
        } else {
            raft::SnapshotStatus::Failure
        };
        self.node.report_snapshot(member, status);
        self.settle();
    }

    pub(crate) fn offer_snapshot(&mut self, snapshot: Snapshot) {
        self.node.mut_store().offer_snapshot(snapshot);
    }

    pub(crate) fn compact(&mut self, index: u64) {
        self.node.mut_store().compact(index);
        self.compact_to = Some(index);
    }

    /// The batch of this number and all before it are on disk: what waited for them may go out.
    pub(crate) fn persisted(&mut self, number: u64) -> Vec<Message> {
        while let Some(batch) = self.unsynced.pop_front_if(|first| first.number <= number) {
            self.commits.written = batch.commit.unwrap_or(self.commits.written);
            if batch.sync {
                self.commits.durable = self.commits.written;
            }
        }
        let synced = self
            .unsynced
            .front()
            .map_or(self.last_ready, |first| first.number - 1);
        self.node.on_persist_ready(synced);
        self.settle();
        if let Some(index) = self.applied_early.take() {
            self.applied(index);
        }
        let mut send = Vec::new();
        while self.held.front().is_some_and(|(number, _)| *number <= synced) {
            if let Some((_, messages)) = self.held.pop_front() {
                send.extend(messages);
            }
        }
        send
    }

    /// The next work, if there is any. Apply what it commits, then say so with `applied`.
    pub(crate) fn work(&mut self) -> Option<Work> {
        if !self.node.has_ready() && self.compact_to.is_none() && !self.has_released() {
            return None;
        }
        let mut ready = self.node.ready();
        self.last_ready = ready.number();
        let mut work = Work {
            send: self.with_terms(ready.take_messages()),
            reads: ready.take_read_states(),
            ..Work::default()
        };
        let mut promises = ready.take_persisted_messages();
        let committed = ready.take_committed_entries();
        let mut batch = PersistBatch {
            number: ready.number(),
            hard_state: ready.hs().cloned(),
            compact_to: self.compact_to.take(),
            sync: ready.must_sync(),
            ..PersistBatch::default()
        };
        if !ready.snapshot().is_empty() {
            let snapshot = ready.snapshot().clone();
            let meta = snapshot.get_metadata();
            let conf_state = meta.get_conf_state().clone();
            self.members_since = meta.index;
            self.node
                .mut_store()
                .replace((meta.index, meta.term), conf_state.clone());
            batch.conf_state = Some(conf_state);
            batch.snapshot = Some(snapshot.clone());
            work.snapshot = Some(snapshot);
            // It holds them all.
            self.committed.clear();
        }
        self.committed.extend(committed);
        batch.entries = ready.take_entries();
        self.node.mut_store().append(&batch.entries);
        if let Some(hard_state) = &batch.hard_state {
            self.node.mut_store().hard_state = hard_state.clone();
        }
        self.node.advance_append_async(ready);
        work.committed = self.release();
        if let Some(change) = self.committed.front() {
            // Others must not hear of the change either before it is certain here.
            promises.append(&mut work.send);
            if change.index > self.commits.promised {
                let hard_state = self.node.store().hard_state.clone();
                self.commits.promised = hard_state.commit;
                batch.hard_state = Some(hard_state);
                batch.sync = true;
            }
        }
        self.hold(batch, promises, &mut work);
        self.settle();
        Some(work)
    }

    /// Everything up to this index is applied. A snapshot is applied before it is on disk; Raft is told
    /// when it is.
    pub(crate) fn applied(&mut self, index: u64) {
        let log = &self.node.raft.raft_log;
        if index > log.persisted {
            self.applied_early = Some(index);
        } else if index > log.applied {
            self.node.advance_apply_to(index);
            self.settle();
            self.lead_alone();
        }
    }

    /// Committed entries up to the first change of members that a restart might not know to be committed.
    fn release(&mut self) -> Vec<Entry> {
        let durable = self.durable_commit();
        let withheld = |entry: &Entry| changes_members(entry) && entry.index > durable;
        let released = self.committed.iter().position(withheld);
        self.committed
            .drain(..released.unwrap_or(self.committed.len()))
            .collect()
    }

    /// The commit index that a restart finds.
    fn durable_commit(&self) -> u64 {
        if self.bugs.has(Bug::MemberChangeNotSynced) {
            u64::MAX
        } else {
            self.commits.durable
        }
    }

    fn has_released(&self) -> bool {
        let first = self.committed.front();
        first.is_some_and(|entry| !changes_members(entry) || entry.index <= self.durable_commit())
    }

    /// The only voter need not wait for the election timeout: nobody else could win.
    fn lead_alone(&mut self) {
        let raft = &self.node.raft;
        let whole = raft.raft_log.persisted == raft.raft_log.last_index();
        if self.is_sole_voter() && raft.state == StateRole::Follower && whole {
            // Refused while a committed change of members is not applied yet; it is tried again after that.
            self.node.campaign().ok();
            self.settle();
        }
    }

    /// Sends promises at once if nothing is left to be synced, else keeps them.
    fn hold(&mut self, batch: PersistBatch, promises: Vec<Message>, work: &mut Work) {
        let empty = PersistBatch {
            number: batch.number,
            ..PersistBatch::default()
        };
        let number = batch.number;
        if batch != empty {
            self.unsynced.push_back(Unsynced {
                number,
                commit: batch.hard_state.as_ref().map(|state| state.commit),
                sync: batch.sync,
            });
            work.persist = Some(batch);
        }
        if !promises.is_empty() {
            self.held.push_back((number, promises));
        }
        if self.unsynced.is_empty() || self.bugs.has(Bug::AcknowledgedBeforeSync) {
            let sent = self.persisted(number);
            work.send.extend(sent);
        }
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        let conf_state = self.conf_state();
        conf_state.voters == [self.id()] && conf_state.voters_outgoing.is_empty()
    }

    /// Puts the caller's election timeout in the place of whatever Raft has drawn.
    fn settle(&mut self) {
        let raft = &mut self.node.raft;
        let ticks = self.timeouts.ticks((raft.term, raft.state, raft.leader_id));
        raft.set_randomized_election_timeout(ticks);
    }
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member")
            .field("id", &self.id())
            .field("term", &self.term())
            .field("role", &self.node.raft.state)
            .finish_non_exhaustive()
    }
}

/// Election timeouts from a seed: a new one whenever term, role or leader change, as Raft draws them.
#[derive(Debug)]
struct Timeouts {
    seed: u64,
    drawn: u64,
    key: Option<(u64, StateRole, u64)>,
    ticks: usize,
}

impl Timeouts {
    fn ticks(&mut self, key: (u64, StateRole, u64)) -> usize {
        if self.key != Some(key) {
            self.key = Some(key);
            self.drawn += 1;
            let span = MAX_ELECTION_TICKS - ELECTION_TICKS;
            let draw = mix(self
                .seed
                .wrapping_add(self.drawn.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
            self.ticks = ELECTION_TICKS + usize::try_from(draw % span as u64).unwrap_or(0);
        }
        self.ticks
    }
}

/// The finaliser of SplitMix64: neighbouring numbers give unrelated ones.
pub(crate) fn mix(number: u64) -> u64 {
    let a = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let b = (a ^ (a >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    b ^ (b >> 31)
}

fn changes_members(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}

fn check_gapless(base: u64, entries: &[Entry]) -> Result<(), RestoreError> {
    for (entry, expected) in entries.iter().zip(base + 1..) {
        if entry.index != expected {
            return Err(RestoreError::Gap {
                expected,
                found: entry.index,
            });
        }
    }
    Ok(())
}
