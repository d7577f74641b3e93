//! Snapshots: when to create one, how far to compact the log, and sending and receiving them.
//!
//! The state is passed to the I/O layer without copying and encoded there. A snapshot from another member is
//! decoded and verified before Raft sees the message, so an invalid one changes nothing.

use super::{
    Bug, Now, Output, SnapshotJob, StateMachine, StopReason,
    config::{
        DEFAULT_SNAPSHOT_INTERVAL, FOLLOWER_TIMEOUT, MAX_CATCH_UP_BYTES, MAX_LOG_GROWTH_FACTOR,
        MAX_RETAINED_ENTRIES,
    },
};
use raft::eraftpb::{Message, MessageType, Snapshot};
use shoal_core::store::{Object, Store};
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug)]
pub(crate) struct Snapshots {
    /// The index of the last snapshot on disk.
    saved: u64,
    /// The encoded size of that snapshot.
    saved_bytes: usize,
    /// The index of the snapshot being written.
    saving: Option<u64>,
    /// Whether a snapshot for a follower is being encoded.
    is_encoding: bool,
    /// The start time of the last snapshot, in the caller's monotonic nanoseconds.
    started_ns: u64,
    /// The index and decoded store of a received snapshot that Raft has not yet returned for installation.
    received: Option<(u64, Store)>,
    /// Members that are being sent a snapshot, with its index. They need the log from that index onward.
    followers: BTreeMap<u64, u64>,
    /// The size of the log entries that are retained only for the members in `followers`.
    catch_up_bytes: usize,
}

impl Snapshots {
    pub(crate) fn new(saved: u64, saved_bytes: usize) -> Self {
        Self {
            saved,
            saved_bytes,
            saving: None,
            is_encoding: false,
            started_ns: 0,
            received: None,
            followers: BTreeMap::new(),
            catch_up_bytes: 0,
        }
    }

    /// Records outgoing snapshot messages.
    pub(crate) fn sent(&mut self, messages: &[Message]) {
        let snapshots = messages
            .iter()
            .filter(|message| message.get_msg_type() == MessageType::MsgSnapshot);
        self.followers
            .extend(snapshots.map(|message| (message.to, message.get_snapshot().get_metadata().index)));
    }

    pub(crate) fn clear_saving(&mut self, index: u64) {
        if self.saving == Some(index) {
            self.saving = None;
        }
    }
}

impl StateMachine {
    /// Requests a snapshot if enough has been applied since the last one.
    pub(crate) fn maybe_snapshot(&mut self, now: Now) {
        if self.snapshots.saving.is_some() || self.handover.disk_is_full() {
            return;
        }
        let index = self.applied();
        let entries = index.saturating_sub(self.snapshots.saved);
        let bytes = self.member.log().bytes();
        let bytes = bytes.saturating_sub(self.snapshots.catch_up_bytes);
        let (interval, pause) = self.snapshot_interval_and_pause();
        if entries < interval && bytes < self.snapshot_every_bytes() {
            return;
        }
        let since = now.mono_ns.saturating_sub(self.snapshots.started_ns);
        if u128::from(since) < pause.as_nanos() && bytes < self.max_log_bytes() {
            return;
        }
        let Ok(term) = raft::Storage::term(self.member.log(), index) else {
            return;
        };
        self.snapshots.started_ns = now.mono_ns;
        self.snapshots.saving = Some(index);
        let job = SnapshotJob {
            index,
            term,
            conf_state: self.member.conf_state().clone(),
            store: self.store.clone(),
        };
        self.outputs.push(Output::SaveSnapshot(Box::new(job)));
    }

    /// Returns the number of entries and the minimum time between snapshots. An interval below the default
    /// shortens the time proportionally, since the time limit would otherwise override it.
    fn snapshot_interval_and_pause(&self) -> (u64, Duration) {
        let pause = self.config.snapshot_pause;
        if let Some(interval) = self.config.snapshot_every_entries {
            return (interval, pause);
        }
        let default = DEFAULT_SNAPSHOT_INTERVAL;
        let cluster = self.store.view().cluster();
        let interval = cluster.map_or(default.into(), |cluster| cluster.spec.snapshot_interval);
        let share = u32::try_from(interval).unwrap_or(default).min(default);
        (interval, pause * share / default)
    }

    /// Returns the log size at which the next snapshot is due. A snapshot contains the whole state, so a
    /// large state is saved less often.
    fn snapshot_every_bytes(&self) -> usize {
        let min_bytes = self.config.snapshot_every_bytes;
        self.snapshots.saved_bytes.clamp(min_bytes, self.max_log_bytes())
    }

    fn max_log_bytes(&self) -> usize {
        self.config
            .snapshot_every_bytes
            .saturating_mul(MAX_LOG_GROWTH_FACTOR)
    }

    pub(crate) fn snapshot_saved(&mut self, index: u64, bytes: usize, now: Now) {
        self.snapshots.clear_saving(index);
        self.snapshots.saved = self.snapshots.saved.max(index);
        self.snapshots.saved_bytes = bytes;
        // Only a fixed interval from the machine's configuration reduces the number of retained entries. The
        // cluster's `snapshot_interval` does not, or slightly lagging followers would need snapshots.
        let fixed_interval = self.config.snapshot_every_entries;
        let entries = fixed_interval.map_or(MAX_RETAINED_ENTRIES, |interval| {
            MAX_RETAINED_ENTRIES.min(interval / 2)
        });
        let bytes = self.snapshot_every_bytes() / 2;
        let compactable = self.member.log().compaction_index(index, entries, bytes);
        let compact = compactable.min(self.follower_compaction_limit(compactable, entries, now));
        if compact >= self.member.log().first() {
            self.member.compact(compact);
        }
        self.snapshots.catch_up_bytes = self.member.log().bytes_to(compactable);
    }

    /// Returns the highest index that can be compacted without dropping entries needed by followers that are
    /// receiving a snapshot. Without those entries they would need another snapshot afterwards, and under
    /// load that would repeat indefinitely.
    fn follower_compaction_limit(&mut self, compactable: u64, entries: u64, now: Now) -> u64 {
        let last = self.member.last_index();
        let mut followers = std::mem::take(&mut self.snapshots.followers);
        followers.retain(|member, index| {
            *index = self.member.acknowledged(*member).unwrap_or(0).max(*index);
            let silence = self.peers.silence(*member, now);
            self.member.is_leader()
                && silence.is_some_and(|silence| silence < FOLLOWER_TIMEOUT)
                && self.members().contains(member)
                && *index + entries < last
        });
        let needed = followers.values().copied().min().unwrap_or(u64::MAX);
        if self.member.log().bytes_to(compactable) - self.member.log().bytes_to(needed.min(compactable))
            > MAX_CATCH_UP_BYTES
        {
            return u64::MAX;
        }
        self.snapshots.followers = followers;
        needed
    }

    /// Has the I/O layer encode the snapshot that Raft requested for a lagging follower. Encoding a large state
    /// here would delay heartbeats.
    pub(crate) fn prepare_requested_snapshot(&mut self) {
        if !self.member.log().take_snapshot_request() || self.snapshots.is_encoding {
            return;
        }
        let index = self.store.view().index();
        let Ok(term) = raft::Storage::term(self.member.log(), index) else {
            return;
        };
        let mut conf_state = self.member.conf_state().clone();
        if self.config.bugs.has(Bug::SnapshotWithoutLearners) {
            conf_state.learners.clear();
        }
        let job = SnapshotJob {
            index,
            term,
            conf_state,
            store: self.store_for_follower(),
        };
        self.snapshots.is_encoding = true;
        self.outputs.push(Output::EncodeSnapshot(Box::new(job)));
    }

    pub(crate) fn offer_snapshot(&mut self, snapshot: Snapshot) {
        self.snapshots.is_encoding = false;
        self.member.offer_snapshot(snapshot);
    }

    /// Handles a Raft message. A snapshot is verified before Raft sees it.
    pub(crate) fn receive(&mut self, message: Message, now: Now) {
        if let Some(acknowledged) = self.member.lost_acknowledged_index(&message)
            && !self.config.bugs.has(Bug::OldCopyNotNoticed)
        {
            self.halt(StopReason::OldCopy { acknowledged });
            return;
        }
        self.peers.received(&message, now);
        self.record_contact(&message, now);
        if message.get_msg_type() == MessageType::MsgSnapshot {
            let Ok(export) = self.codec.decode_snapshot(&message.get_snapshot().data) else {
                return;
            };
            let Ok(store) = Store::import(export) else { return };
            self.snapshots.received = Some((message.get_snapshot().get_metadata().index, store));
        }
        self.member.receive(message);
    }

    /// Replaces the state with a snapshot that Raft has accepted.
    pub(crate) fn install(&mut self, snapshot: Snapshot) {
        let index = snapshot.get_metadata().index;
        let received = self.snapshots.received.take().filter(|(at, _)| *at == index);
        let Some((_, mut store)) = received else {
            self.halt(StopReason::Raft {
                reason: format!("the snapshot at index {index} was never verified"),
            });
            return;
        };
        store.skip(index);
        self.store = store;
        self.snapshots.saved = index;
        self.snapshots.saved_bytes = snapshot.data.len();
        self.snapshots.saving = None;
        self.snapshots.catch_up_bytes = 0;
        self.member.applied(index);
        self.outputs.push(Output::Resync);
        self.resync_all_sessions();
    }

    fn store_for_follower(&self) -> Store {
        if !self.config.bugs.has(Bug::SnapshotMissesTable) {
            return self.store.clone();
        }
        let mut export = self.store.export();
        export.objects.retain(|object| !matches!(object, Object::Task(_)));
        export.digest_version = 0;
        Store::import(export).unwrap_or_default()
    }
}
