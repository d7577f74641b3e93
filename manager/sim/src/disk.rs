//! A member's simulated disk, which separates durable data from unsynced writes.
//!
//! It mirrors `Storage`, and `tests` compares the two. A batch is atomic. An unsynced batch is lost in a
//! crash unless a later one was synced. A snapshot's file is written before the batch that contains it.

#[cfg(test)]
mod tests;

use super::{
    codec::PostcardCodec,
    counters::{Counters, Fault},
    rng::Rng,
};
use raft::eraftpb::{Entry, EntryType};
use shoal_machine::{Codec as _, DiskState, PersistBatch, SavedSnapshot, SnapshotJob};
use std::collections::VecDeque;

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// The data that survives a crash.
    durable: DiskState,
    /// Batches acknowledged without a sync.
    unsynced: VecDeque<PersistBatch>,
    /// Batches not yet acknowledged.
    pending: VecDeque<PersistBatch>,
    /// Writes fail.
    pub(super) full: bool,
    /// Writes never complete.
    pub(super) hung: bool,
    /// Extra latency of each sync.
    pub(super) stall: u64,
    /// A planted bug: a torn write is accepted as complete.
    pub(super) accepts_torn: bool,
}

impl Disk {
    pub(super) fn write(&mut self, batch: PersistBatch) {
        self.pending.push_back(batch);
    }

    /// Completes batch `number` and all earlier ones.
    pub(super) fn complete_writes(&mut self, number: u64) {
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
            apply_batch(&mut self.durable, batch);
        }
    }

    /// Returns the number of the newest pending write.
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

    /// Simulates a clean shutdown, which syncs the log.
    pub(super) fn close(&mut self) {
        self.unsynced.append(&mut self.pending);
        self.sync();
    }

    /// Simulates a kill or power loss. Some pending writes may have reached the disk.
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
            if let Some(snapshot) = &batch.snapshot
                && rng.chance(500)
            {
                keep_newest(&mut self.durable, SavedSnapshot::from_raft(snapshot));
            } else if !batch.entries.is_empty() && rng.chance(500) {
                // The write is torn. The real log detects that with checksums, so the batch is discarded
                // unless the planted bug is enabled.
                counters.fault(Fault::WriteTorn);
                if self.accepts_torn {
                    tear(&mut batch);
                    apply_batch(&mut self.durable, batch);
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

    /// Returns a backup of the disk, as if a running member's files were copied: it has only the durable
    /// data.
    pub(super) fn copy(&self) -> Self {
        Self {
            durable: self.durable.clone(),
            accepts_torn: self.accepts_torn,
            ..Self::default()
        }
    }

    pub(super) fn accepts_writes(&self) -> bool {
        !self.full && !self.hung
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.accepts_writes() && self.stall == 0
    }

    /// Returns the data of a random transaction entry on this disk.
    pub(super) fn any_entry(&self, rng: &mut Rng) -> Option<Vec<u8>> {
        let transactions = self.durable.entries.iter().filter(|entry| is_transaction(entry));
        let entries: Vec<&Entry> = transactions.collect();
        rng.pick(&entries).map(|entry| entry.data.clone())
    }

    /// Returns the state that a starting member reads.
    pub(super) fn restore(&self) -> DiskState {
        self.durable.clone()
    }
}

fn apply_batch(durable: &mut DiskState, batch: PersistBatch) {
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

fn keep_newest(durable: &mut DiskState, saved: SavedSnapshot) {
    let newest = durable.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
    if saved.index >= newest {
        durable.snapshot = Some(saved);
    }
}

fn is_transaction(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty()
}

/// Truncates a batch the way a torn write appears to a reader without checksums.
fn tear(batch: &mut PersistBatch) {
    let keep = batch.entries.len().div_ceil(2);
    batch.entries.truncate(keep);
    if let Some(last) = batch.entries.last_mut() {
        last.data.truncate(last.data.len() / 2);
    }
}
