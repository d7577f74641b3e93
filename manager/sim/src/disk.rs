//! A member's simulated disk: what is durable, what was only written, and what a crash leaves of it.
//!
//! It keeps to what `Storage` does on a real one, and `tests` holds the two against each other: a batch is there
//! whole or not at all, one that asked for no sync is lost with the process unless a later one was synced, and a
//! snapshot's file is there before the batch that it came with.

#[cfg(test)]
mod tests;

use super::{
    codec::PostcardCodec,
    counters::{Counters, Fault},
    rng::Rng,
};
use raft::eraftpb::{Entry, EntryType};
use shoal_machine::{Codec as _, PersistBatch, Restore, SavedSnapshot, SnapshotJob};
use std::collections::VecDeque;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// What a crash leaves.
    durable: Restore,
    /// Answered without a sync.
    unsynced: VecDeque<PersistBatch>,
    /// Not answered yet.
    pending: VecDeque<PersistBatch>,
    /// Nothing can be written.
    pub(super) full: bool,
    /// Writes do not end.
    pub(super) hung: bool,
    /// Syncs take this much longer.
    pub(super) stall: u64,
    /// A planted bug: a torn write is taken for a whole one.
    pub(super) accepts_torn: bool,
}

impl Disk {
    pub(super) fn write(&mut self, batch: PersistBatch) {
        self.pending.push_back(batch);
    }

    /// The batch of this number and all before it are answered.
    pub(super) fn written(&mut self, number: u64) {
        while let Some(batch) = self.pending.pop_front_if(|batch| batch.number <= number) {
            let syncs = batch.sync;
            self.unsynced.push_back(batch);
            if syncs {
                self.sync();
            }
        }
    }

    fn sync(&mut self) {
        for batch in std::mem::take(&mut self.unsynced) {
            take(&mut self.durable, batch);
        }
    }

    /// The number of the newest write that waits for its answer.
    pub(super) fn newest_pending(&self) -> Option<u64> {
        self.pending.back().map(|batch| batch.number)
    }

    /// Returns the snapshot's encoded size.
    pub(super) fn save_snapshot(&mut self, job: &SnapshotJob) -> usize {
        let saved = SavedSnapshot {
            index: job.index,
            term: job.term,
            conf_state: job.conf_state.clone(),
            data: PostcardCodec.encode_snapshot(&job.store.export()),
        };
        let bytes = saved.data.len();
        keep_newest(&mut self.durable, saved);
        bytes
    }

    /// The process ends in order: the log is closed, which syncs it.
    pub(super) fn close(&mut self) {
        self.unsynced.append(&mut self.pending);
        self.sync();
    }

    /// The process is killed, or the power goes. Some of the writes that were on their way may have arrived.
    pub(super) fn crash(&mut self, rng: &mut Rng, counters: &mut Counters) {
        (self.full, self.hung, self.stall) = (false, false, 0);
        while let Some(mut batch) = self.pending.pop_front() {
            if rng.chance(400) {
                let syncs = batch.sync;
                self.unsynced.push_back(batch);
                if syncs {
                    self.sync();
                }
                continue;
            }
            counters.fault(Fault::UnsyncedLost);
            if let Some(snapshot) = batch.snapshot.as_ref().filter(|_| rng.chance(500)) {
                keep_newest(&mut self.durable, SavedSnapshot::from_raft(snapshot));
            } else if !batch.entries.is_empty() && rng.chance(500) {
                // The real log notices by its checksums.
                counters.fault(Fault::WriteTorn);
                if self.accepts_torn {
                    tear(&mut batch);
                    take(&mut self.durable, batch);
                }
            }
            break;
        }
        self.pending.clear();
        if !self.unsynced.is_empty() {
            counters.fault(Fault::CommitIndexLost);
            self.unsynced.clear();
        }
    }

    /// What somebody who copies the files of a running member gets.
    pub(super) fn copy(&self) -> Self {
        Self {
            durable: self.durable.clone(),
            accepts_torn: self.accepts_torn,
            ..Self::default()
        }
    }

    pub(super) fn takes_writes(&self) -> bool {
        !self.full && !self.hung
    }

    pub(super) fn is_well(&self) -> bool {
        self.takes_writes() && self.stall == 0
    }

    /// An entry that was once written here.
    pub(super) fn any_entry(&self, rng: &mut Rng) -> Option<Vec<u8>> {
        let transactions = self.durable.entries.iter().filter(|entry| is_transaction(entry));
        let entries: Vec<&Entry> = transactions.collect();
        rng.pick(&entries).map(|entry| entry.data.clone())
    }

    /// What a starting member finds.
    pub(super) fn restore(&self) -> Restore {
        self.durable.clone()
    }
}

fn take(durable: &mut Restore, batch: PersistBatch) {
    if let Some(snapshot) = &batch.snapshot {
        keep_newest(durable, SavedSnapshot::from_raft(snapshot));
        durable.entries.clear();
        durable.conf_state = snapshot.get_metadata().get_conf_state().clone();
    }
    if let Some(first) = batch.entries.first().map(|first| first.index) {
        let kept = durable.entries.partition_point(|entry| entry.index < first);
        durable.entries.truncate(kept);
    }
    durable.entries.extend(batch.entries);
    if let Some(hard_state) = batch.hard_state {
        durable.hard_state = hard_state;
    }
    if let Some(conf_state) = batch.conf_state {
        durable.conf_state = conf_state;
    }
    if let Some(last) = batch.compact_to {
        let dropped = durable.entries.partition_point(|entry| entry.index <= last);
        durable.entries.drain(..dropped);
    }
}

fn keep_newest(durable: &mut Restore, saved: SavedSnapshot) {
    let newest = durable.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
    if saved.index >= newest {
        durable.snapshot = Some(saved);
    }
}

fn is_transaction(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty()
}

/// What a torn write looks like to a reader that checks nothing.
fn tear(batch: &mut PersistBatch) {
    let keep = batch.entries.len().div_ceil(2);
    batch.entries.truncate(keep);
    if let Some(last) = batch.entries.last_mut() {
        last.data.truncate(last.data.len() / 2);
    }
}
