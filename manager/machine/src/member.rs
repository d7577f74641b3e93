//! Wraps this member's `RawNode` and enforces the order persist, send, apply, advance.
//!
//! Messages that depend on persisted state are held until that state is on disk. Election timeouts derive
//! from the caller's seed, so Raft's own random timeout is overwritten after every call that may reset it.

use super::{
    bugs::{Bug, BugSelection},
    config::{
        ELECTION_TICKS, HEARTBEAT_TICKS, MAX_APPEND_BYTES, MAX_APPENDS_IN_FLIGHT, MAX_ELECTION_TICKS,
        MAX_WRITE_TICKS, MachineConfig,
    },
    io::{PersistBatch, RestoreError, RestoredState},
    log::MemoryLog,
};
use raft::{
    Config, RawNode, ReadState, StateRole,
    eraftpb::{ConfState, Entry, EntryType, Message, MessageType, Snapshot},
    prelude::ConfChangeV2,
};
use std::collections::VecDeque;

pub(crate) struct RaftMember {
    node: RawNode<MemoryLog>,
    /// Batches not yet on disk.
    unsynced: VecDeque<UnsyncedBatch>,
    /// Committed entries not yet released for applying. A membership change waits until its commit index is
    /// on disk. Otherwise a restart could bring back removed members and wait for their votes.
    committed: VecDeque<Entry>,
    commits: CommitIndexes,
    /// Messages held until all batches up to the given number are on disk.
    held: VecDeque<(u64, Vec<Message>)>,
    /// Ticks since the current synced write began.
    write_ticks: usize,
    /// The ticks since the last one that reached Raft.
    skipped_ticks: u32,
    /// The number of the last `Ready`.
    last_ready: u64,
    timeouts: ElectionTimeouts,
    bugs: BugSelection,
    /// The index up to which the on-disk log is to be compacted with the next batch.
    compact_to: Option<u64>,
    /// The index of a received snapshot that is applied in memory but not yet on disk.
    applied_early: Option<u64>,
    /// The index of the latest membership change, or of a snapshot that includes it.
    members_since: u64,
}

#[derive(Debug)]
struct UnsyncedBatch {
    number: u64,
    commit: Option<u64>,
    sync: bool,
}

/// The commit index at each stage of being persisted.
#[derive(Debug)]
struct CommitIndexes {
    /// Synced to disk.
    durable: u64,
    /// Written, but it may be lost until the next sync completes.
    written: u64,
    /// Contained in an in-flight batch that will be synced.
    syncing: u64,
}

/// Returns the index and term of the entry before the first retained one.
///
/// A cluster starts with its initial members at index 1, as if from a snapshot. No entry lists them, so every
/// member that joins later must receive a snapshot.
fn log_base(restored: &RestoredState) -> (u64, u64) {
    match &restored.snapshot {
        Some(snapshot) => (snapshot.index, snapshot.term),
        None if restored.conf_state.voters.is_empty() => (0, 0),
        None => (1, 1),
    }
}

/// The pending work from one Raft `Ready`.
#[derive(Debug, Default)]
pub(crate) struct RaftWork {
    pub(crate) persist: Option<PersistBatch>,
    pub(crate) send: Vec<Message>,
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) committed: Vec<Entry>,
    /// Responses to `read_index`.
    pub(crate) reads: Vec<ReadState>,
}

impl RaftMember {
    /// Creates the Raft node from persisted state.
    pub(crate) fn new(config: &MachineConfig, restored: RestoredState) -> Result<Self, RestoreError> {
        let base = log_base(&restored);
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
        let to_restore_error = |error: raft::Error| RestoreError::Raft {
            reason: error.to_string(),
        };
        let node = RawNode::new(&raft, log, &config.logger).map_err(to_restore_error)?;
        let mut member = Self {
            node,
            unsynced: VecDeque::new(),
            committed: VecDeque::new(),
            commits: CommitIndexes {
                durable: commit,
                written: commit,
                syncing: commit,
            },
            held: VecDeque::new(),
            write_ticks: 0,
            skipped_ticks: 0,
            last_ready: 0,
            timeouts: ElectionTimeouts {
                seed: config.seed,
                draws: 0,
                key: None,
                ticks: ELECTION_TICKS,
            },
            bugs: config.bugs,
            compact_to: None,
            applied_early: None,
            members_since: base.0,
        };
        member.override_election_timeout();
        member.campaign_if_sole_voter();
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

    /// Returns whether a synced write is in progress. Entries proposed now could only be written after it.
    pub(crate) fn is_writing(&self) -> bool {
        self.unsynced.iter().any(|batch| batch.sync)
    }

    /// Returns whether a leadership transfer is in progress, during which nothing may be proposed.
    pub(crate) fn is_transferring(&self) -> bool {
        self.node.raft.lead_transferee.is_some()
    }

    /// Advances Raft's clock, except while a snapshot is being written. Raft cannot campaign then, because it
    /// would look up entries that the snapshot has replaced.
    pub(crate) fn tick(&mut self, slowdown: u32) {
        self.skipped_ticks = (self.skipped_ticks + 1) % slowdown;
        if self.skipped_ticks > 0 {
            return;
        }
        self.write_ticks += usize::from(self.is_writing());
        if self.applied_early.is_none() {
            self.node.tick();
            self.override_election_timeout();
        }
    }

    /// Returns the commit index in a heartbeat if the local log lacks that entry or has a different one
    /// there.
    ///
    /// The leader only sends an index that this member has acknowledged, and acknowledged entries are never
    /// lost, so the local log must be an outdated copy. Raft would panic on the missing entry and treat the
    /// different one as committed.
    pub(crate) fn lost_acknowledged_index(&self, message: &Message) -> Option<u64> {
        let is_current_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat
            && message.to == self.id()
            && message.term >= self.term();
        let conflicts = |index: u64| {
            let local_term = self.node.raft.raft_log.term(index);
            // A term of 0 means unknown and is not a conflict: either log may have compacted the entry.
            message.log_term != 0
                && local_term.is_ok_and(|local_term| local_term != 0 && local_term != message.log_term)
        };
        Some(message.commit)
            .filter(|commit| is_current_heartbeat && (*commit > self.last_index() || conflicts(*commit)))
    }

    /// Adds the term of the entry at the commit index to each heartbeat. Raft itself sends only the index.
    fn with_terms(&self, mut messages: Vec<Message>) -> Vec<Message> {
        for message in &mut messages {
            if message.get_msg_type() == MessageType::MsgHeartbeat {
                message.log_term = self.node.raft.raft_log.term(message.commit).unwrap_or(0);
            }
        }
        messages
    }

    /// Handles a message from another member. Errors are ignored: Raft rejects only messages that are too
    /// late to matter.
    pub(crate) fn receive(&mut self, message: Message) {
        let kind = message.get_msg_type();
        let would_campaign = kind == MessageType::MsgTimeoutNow && self.applied_early.is_some();
        if kind != MessageType::MsgPropose && !would_campaign && message.to == self.id() {
            self.node.step(message).ok();
            self.override_election_timeout();
        }
    }

    /// Appends an entry and returns its index, or `None` if nothing can be proposed now.
    pub(crate) fn propose(&mut self, data: Vec<u8>) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        self.node.propose(Vec::new(), data).ok()?;
        Some(self.last_index())
    }

    /// Appends a membership change. Returns `None` if an earlier one is not applied yet or nothing can be
    /// proposed.
    pub(crate) fn propose_members(&mut self, change: ConfChangeV2) -> Option<u64> {
        if self.node.raft.has_pending_conf() {
            return None;
        }
        self.node.propose_conf_change(Vec::new(), change).ok()?;
        Some(self.last_index())
    }

    /// Returns whether a membership change is proposed but not applied. May also be true briefly after an
    /// election.
    pub(crate) fn has_pending_member_change(&self) -> bool {
        self.node.raft.has_pending_conf()
    }

    /// Returns the last index that `member` is known to have persisted. Valid only on the leader.
    pub(crate) fn acknowledged(&self, member: u64) -> Option<u64> {
        Some(self.node.raft.prs().get(member)?.matched)
    }

    /// Requests the commit index from the leader. The response arrives in `RaftWork`, or not at all.
    pub(crate) fn read_index(&mut self, context: Vec<u8>) {
        self.node.read_index(context);
        self.override_election_timeout();
    }

    /// Returns whether a quorum of voters knows that the current membership is committed. Until then, losing
    /// one member could leave the others with the old membership and no quorum.
    pub(crate) fn quorum_knows_members(&self) -> bool {
        let progress = self.node.raft.prs();
        let knows = |voter: &&u64| {
            let progress = progress.get(**voter);
            progress.is_some_and(|progress| progress.committed_index >= self.members_since)
        };
        let voters = &self.conf_state().voters;
        voters.iter().filter(knows).count() > voters.len() / 2
    }

    /// Applies the membership change committed at `index`.
    pub(crate) fn apply_members(&mut self, index: u64, change: &ConfChangeV2) -> Result<(), raft::Error> {
        self.members_since = index;
        // Not persisted separately: a restart begins with the snapshot's membership and applies this change
        // again.
        self.node.mut_store().conf_state = self.node.apply_conf_change(change)?;
        self.override_election_timeout();
        Ok(())
    }

    /// Starts a leadership transfer to `voter`.
    pub(crate) fn transfer(&mut self, voter: u64) {
        self.node.transfer_leader(voter);
        self.override_election_timeout();
    }

    /// Sets the election priority. A member that is not preferred wins only if its log is longer than the
    /// others'.
    pub(crate) fn set_preferred(&mut self, preferred: bool) {
        self.node.set_priority(if preferred { 0 } else { -1 });
    }

    pub(crate) fn unreachable(&mut self, member: u64) {
        self.node.report_unreachable(member);
        self.override_election_timeout();
    }

    /// Keeps Raft from timing out on `member`, as a heartbeat or a response from it would.
    pub(crate) fn keep_waiting_for(&mut self, member: u64) {
        let raft = &mut self.node.raft;
        if raft.leader_id == member {
            raft.election_elapsed = 0;
        } else if let Some(progress) = raft.mut_prs().get_mut(member) {
            progress.recent_active = true;
        }
    }

    pub(crate) fn snapshot_sent(&mut self, member: u64, delivered: bool) {
        let status = if delivered {
            raft::SnapshotStatus::Finish
        } else {
            raft::SnapshotStatus::Failure
        };
        self.node.report_snapshot(member, status);
        self.override_election_timeout();
    }

    pub(crate) fn offer_snapshot(&mut self, snapshot: Snapshot) {
        self.node.mut_store().offer_snapshot(snapshot);
    }

    pub(crate) fn compact(&mut self, index: u64) {
        self.node.mut_store().compact(index);
        self.compact_to = Some(index);
    }

    /// Records that batch `number` and all earlier ones are on disk, and returns the messages that were held
    /// for them.
    pub(crate) fn persisted(&mut self, number: u64) -> Vec<Message> {
        while let Some(batch) = self.unsynced.pop_front_if(|first| first.number <= number) {
            self.commits.written = batch.commit.unwrap_or(self.commits.written);
            if batch.sync {
                self.commits.durable = self.commits.written;
                self.write_ticks = 0;
            }
        }
        let synced = self
            .unsynced
            .front()
            .map_or(self.last_ready, |first| first.number - 1);
        self.node.on_persist_ready(synced);
        self.override_election_timeout();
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

    /// Returns the pending work, if any. The caller applies its committed entries and then calls `applied`.
    pub(crate) fn take_work(&mut self) -> Option<RaftWork> {
        if !self.node.has_ready() && self.compact_to.is_none() && !self.has_releasable() {
            return None;
        }
        let mut ready = self.node.ready();
        self.last_ready = ready.number();
        let mut work = RaftWork {
            send: self.with_terms(ready.take_messages()),
            reads: ready.take_read_states(),
            ..RaftWork::default()
        };
        let mut after_persist = ready.take_persisted_messages();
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
            // The snapshot covers all committed entries that were waiting to be applied.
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
            // A membership change is waiting for its commit index to be synced. Hold back all messages, so
            // that other members do not learn of the commit before it is durable here.
            after_persist.append(&mut work.send);
            if change.index > self.commits.syncing {
                let hard_state = self.node.store().hard_state.clone();
                self.commits.syncing = hard_state.commit;
                batch.hard_state = Some(hard_state);
                batch.sync = true;
            }
        }
        self.hold(batch, after_persist, &mut work);
        self.override_election_timeout();
        Some(work)
    }

    /// Tells Raft that all entries up to `index` are applied. For a snapshot that is applied but not yet on
    /// disk, this is deferred until the write completes.
    pub(crate) fn applied(&mut self, index: u64) {
        let log = &self.node.raft.raft_log;
        if index > log.persisted {
            self.applied_early = Some(index);
        } else if index > log.applied {
            self.node.advance_apply_to(index);
            self.override_election_timeout();
            self.campaign_if_sole_voter();
        }
    }

    /// Removes and returns the committed entries before the first membership change whose commit is not yet
    /// durable.
    fn release(&mut self) -> Vec<Entry> {
        let durable = self.durable_commit();
        let withheld = |entry: &Entry| is_member_change(entry) && entry.index > durable;
        let released = self.committed.iter().position(withheld);
        self.committed
            .drain(..released.unwrap_or(self.committed.len()))
            .collect()
    }

    /// Returns the commit index that survives a restart.
    fn durable_commit(&self) -> u64 {
        if self.bugs.has(Bug::MemberChangeNotSynced) {
            u64::MAX
        } else {
            self.commits.durable
        }
    }

    fn has_releasable(&self) -> bool {
        let first = self.committed.front();
        first.is_some_and(|entry| !is_member_change(entry) || entry.index <= self.durable_commit())
    }

    /// Campaigns immediately if this member is the only voter, since no other member could win.
    fn campaign_if_sole_voter(&mut self) {
        let raft = &self.node.raft;
        let fully_persisted = raft.raft_log.persisted == raft.raft_log.last_index();
        if self.is_sole_voter() && raft.state == StateRole::Follower && fully_persisted {
            // This fails while a committed membership change is not yet applied. `applied` then tries again.
            self.node.campaign().ok();
            self.override_election_timeout();
        }
    }

    /// Queues `batch` for writing and holds `after_persist` until it is on disk. If no write is pending, the
    /// messages are sent immediately.
    fn hold(&mut self, batch: PersistBatch, mut after_persist: Vec<Message>, work: &mut RaftWork) {
        let empty = PersistBatch {
            number: batch.number,
            ..PersistBatch::default()
        };
        let number = batch.number;
        if batch != empty {
            self.unsynced.push_back(UnsyncedBatch {
                number,
                commit: batch.hard_state.as_ref().map(|state| state.commit),
                sync: batch.sync,
            });
            work.persist = Some(batch);
        }
        if self.is_writing() && self.write_ticks < MAX_WRITE_TICKS {
            // A heartbeat response acknowledges no entry, so it need not wait if its commit index is durable.
            let is_response =
                |message: &mut Message| message.get_msg_type() == MessageType::MsgHeartbeatResponse;
            for mut response in after_persist.extract_if(.., is_response) {
                response.commit = response.commit.min(self.commits.durable);
                work.send.push(response);
            }
        }
        if !after_persist.is_empty() {
            self.held.push_back((number, after_persist));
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

    /// Overwrites Raft's random election timeout with the seeded one.
    fn override_election_timeout(&mut self) {
        let raft = &mut self.node.raft;
        let ticks = self.timeouts.ticks((raft.term, raft.state, raft.leader_id));
        raft.set_randomized_election_timeout(ticks);
    }
}

impl std::fmt::Debug for RaftMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftMember")
            .field("id", &self.id())
            .field("term", &self.term())
            .field("role", &self.node.raft.state)
            .finish_non_exhaustive()
    }
}

/// Seeded election timeouts. Like Raft, it draws a new one whenever the term, role or leader changes.
#[derive(Debug)]
struct ElectionTimeouts {
    seed: u64,
    draws: u64,
    key: Option<(u64, StateRole, u64)>,
    ticks: usize,
}

impl ElectionTimeouts {
    fn ticks(&mut self, key: (u64, StateRole, u64)) -> usize {
        if self.key != Some(key) {
            self.key = Some(key);
            self.draws += 1;
            let span = MAX_ELECTION_TICKS - ELECTION_TICKS;
            let draw = mix(self
                .seed
                .wrapping_add(self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
            self.ticks = ELECTION_TICKS + usize::try_from(draw % span as u64).unwrap_or(0);
        }
        self.ticks
    }
}

/// Scrambles `number` with the SplitMix64 finalizer, so that adjacent inputs give unrelated outputs.
pub(crate) fn mix(number: u64) -> u64 {
    let a = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let b = (a ^ (a >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    b ^ (b >> 31)
}

fn is_member_change(entry: &Entry) -> bool {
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
