//! Snapshots: when to make one, what a saved one allows to forget, sending and taking them in.
//!
//! The state is carried to the shell as it is, without a copy, and encoded there. A snapshot from
//! another member is decoded and checked before Raft sees the message: a bad one changes nothing.

use super::{
    Bug, Machine, Now, Output, SnapshotJob, StopReason,
    config::{DEFAULT_SNAPSHOT_INTERVAL, ENTRIES_KEPT, FOLLOWER_PATIENCE, MAX_HELD_BYTES, MOST_BYTES_FACTOR},
};
use raft::eraftpb::{Message, MessageType, Snapshot, SnapshotMetadata};
use shoal_core::store::{Export, Object, Store};
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug)]
pub(crate) struct Snapshots {
    /// The last snapshot on disk.
    saved: u64,
    /// Its encoded size.
    saved_bytes: usize,
    /// The one being written.
    saving: Option<u64>,
    /// When the last one was begun, in the caller's monotonic nanoseconds.
    begun_ns: u64,
    /// Decoded from a message that Raft has not handed back yet.
    arrived: Option<(u64, Store)>,
    /// Members that are sent a snapshot, with its index: they need the log from there on.
    followers: BTreeMap<u64, u64>,
    /// Bytes of entries that are kept for them alone.
    held_bytes: usize,
}

impl Snapshots {
    pub(crate) fn new(saved: u64, saved_bytes: usize) -> Self {
        Self {
            saved,
            saved_bytes,
            saving: None,
            begun_ns: 0,
            arrived: None,
            followers: BTreeMap::new(),
            held_bytes: 0,
        }
    }

    /// Takes note of snapshots that leave.
    pub(crate) fn sent(&mut self, messages: &[Message]) {
        let snapshots = messages
            .iter()
            .filter(|message| message.get_msg_type() == MessageType::MsgSnapshot);
        self.followers
            .extend(snapshots.map(|message| (message.to, message.get_snapshot().get_metadata().index)));
    }

    pub(crate) fn not_saved(&mut self, index: u64) {
        if self.saving == Some(index) {
            self.saving = None;
        }
    }
}

impl Machine {
    /// Asks for a snapshot once enough was applied since the last.
    pub(crate) fn consider_snapshot(&mut self, now: Now) {
        if self.snapshots.saving.is_some() || self.handover.disk_is_full() {
            return;
        }
        let index = self.applied();
        let entries = index.saturating_sub(self.snapshots.saved);
        let bytes = self.member.log().bytes();
        let bytes = bytes.saturating_sub(self.snapshots.held_bytes);
        let (interval, pause) = self.snapshot_interval_and_pause();
        if entries < interval && bytes < self.snapshot_every_bytes() {
            return;
        }
        let since = now.mono_ns.saturating_sub(self.snapshots.begun_ns);
        if u128::from(since) < pause.as_nanos() && bytes < self.most_bytes() {
            return;
        }
        let Ok(term) = raft::Storage::term(self.member.log(), index) else {
            return;
        };
        self.snapshots.begun_ns = now.mono_ns;
        self.snapshots.saving = Some(index);
        let job = SnapshotJob {
            index,
            term,
            conf_state: self.member.conf_state().clone(),
            store: self.store.clone(),
        };
        self.outputs.push(Output::SaveSnapshot(Box::new(job)));
    }

    /// An interval below the default shortens the pause in proportion; otherwise it would have hardly any effect.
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

    /// The size of the log at which the next snapshot is due. A snapshot contains the whole state, so a large state is saved
    /// less often.
    fn snapshot_every_bytes(&self) -> usize {
        let least = self.config.snapshot_every_bytes;
        self.snapshots.saved_bytes.clamp(least, self.most_bytes())
    }

    fn most_bytes(&self) -> usize {
        self.config.snapshot_every_bytes.saturating_mul(MOST_BYTES_FACTOR)
    }

    pub(crate) fn snapshot_saved(&mut self, index: u64, bytes: usize, now: Now) {
        self.snapshots.not_saved(index);
        self.snapshots.saved = self.snapshots.saved.max(index);
        self.snapshots.saved_bytes = bytes;
        // The cluster's interval does not shorten the log: followers that are slightly behind would need snapshots.
        let fixed_interval = self.config.snapshot_every_entries;
        let entries = fixed_interval.map_or(ENTRIES_KEPT, |interval| ENTRIES_KEPT.min(interval / 2));
        let bytes = self.snapshot_every_bytes() / 2;
        let surplus = self.member.log().surplus(index, entries, bytes);
        let compact = surplus.min(self.needed_by_followers(surplus, entries, now));
        if compact >= self.member.log().first() {
            self.member.compact(compact);
        }
        self.snapshots.held_bytes = self.member.log().bytes_to(surplus);
    }

    /// Up to where followers that are sent a snapshot need nothing. Without what comes after it they would need another
    /// snapshot once they have this one, and under load another after that.
    fn needed_by_followers(&mut self, surplus: u64, entries: u64, now: Now) -> u64 {
        let last = self.member.last_index();
        let mut followers = std::mem::take(&mut self.snapshots.followers);
        followers.retain(|member, index| {
            *index = self.member.acknowledged(*member).unwrap_or(0).max(*index);
            let silence = self.peers.silence(*member, now);
            self.member.is_leader()
                && silence.is_some_and(|silence| silence < FOLLOWER_PATIENCE)
                && self.members().contains(member)
                && *index + entries < last
        });
        let needed = followers.values().copied().min().unwrap_or(u64::MAX);
        if self.member.log().bytes_to(surplus) - self.member.log().bytes_to(needed.min(surplus))
            > MAX_HELD_BYTES
        {
            return u64::MAX;
        }
        self.snapshots.followers = followers;
        needed
    }

    /// Makes the snapshot that Raft asked for on behalf of a follower far behind.
    pub(crate) fn offer_snapshot(&mut self) {
        if !self.member.log().snapshot_wanted() {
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
        let snapshot = Snapshot {
            data: self.codec.encode_snapshot(&self.export()),
            metadata: Some(SnapshotMetadata {
                conf_state: Some(conf_state),
                index,
                term,
            }),
        };
        self.member.offer_snapshot(snapshot);
    }

    /// A Raft message; a snapshot in it must be whole before anything else happens.
    pub(crate) fn receive(&mut self, message: Message, now: Now) {
        if let Some(acknowledged) = self.member.acknowledged_and_lost(&message)
            && !self.config.bugs.has(Bug::OldCopyNotNoticed)
        {
            self.halt(StopReason::OldCopy { acknowledged });
            return;
        }
        self.peers.received(&message, now);
        if message.get_msg_type() == MessageType::MsgSnapshot {
            let Ok(export) = self.codec.decode_snapshot(&message.get_snapshot().data) else {
                return;
            };
            let Ok(store) = Store::import(export) else { return };
            self.snapshots.arrived = Some((message.get_snapshot().get_metadata().index, store));
        }
        self.member.receive(message);
    }

    /// Raft has accepted a snapshot: it takes the place of the state.
    pub(crate) fn install(&mut self, snapshot: Snapshot) {
        let index = snapshot.get_metadata().index;
        let arrived = self.snapshots.arrived.take().filter(|(at, _)| *at == index);
        let Some((_, mut store)) = arrived else {
            self.halt(StopReason::Raft {
                reason: format!("the snapshot at {index} was never checked"),
            });
            return;
        };
        store.skip(index);
        self.store = store;
        self.snapshots.saved = index;
        self.snapshots.saved_bytes = snapshot.data.len();
        self.snapshots.saving = None;
        self.snapshots.held_bytes = 0;
        self.member.applied(index);
        self.outputs.push(Output::Resync);
        self.resync_all_sessions();
    }

    fn export(&self) -> Export {
        let mut export = self.store.export();
        if self.config.bugs.has(Bug::SnapshotMissesTable) {
            export.objects.retain(|object| !matches!(object, Object::Task(_)));
            export.digest_version = 0;
        }
        export
    }
}
