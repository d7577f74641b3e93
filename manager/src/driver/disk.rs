//! The thread that owns the log, and the events it sends to the driver loop.
//!
//! Batches that queue up during a sync are written together. Batches that need no sync are deferred until the
//! next one that does. A full disk is reported once, and the same batches are retried until there is space.
//! Any other failure stops the manager, since the disk's contents are then unknown. Snapshots are encoded and
//! written on other threads, so they delay no entry.

use super::metrics::ManagerMetrics;
use crate::{
    crash,
    dedicated::Priority,
    storage::{LogStore, SnapshotStore, Storage, StorageError},
};
use raft::eraftpb::Snapshot;
use shoal_machine::{Codec, PersistBatch, SLOW_WRITE_THRESHOLD, SavedSnapshot, SnapshotJob};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc as blocking,
    },
    thread,
    time::{Duration, Instant},
};
use tokio::{
    sync::mpsc,
    task::{JoinHandle, JoinSet},
};

/// Maximum number of batches per transaction. The state machine has at most this many entries in flight.
const MAX_BATCHES_PER_TXN: usize = 256;

/// The retry interval on a full disk: short enough to recover quickly, long enough to cause no load.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct DiskWriter {
    jobs: blocking::Sender<PersistBatch>,
    finished: mpsc::UnboundedSender<DiskEvent>,
    /// Unbounded, because the state machine bounds the writes in flight.
    done: mpsc::UnboundedReceiver<DiskEvent>,
    waiting_for_space: Arc<AtomicBool>,
    codec: fn() -> Box<dyn Codec>,
    writer: JoinHandle<()>,
    snapshots: SnapshotStore,
    saving: JoinSet<()>,
}

#[derive(Debug)]
pub(super) enum DiskEvent {
    /// This batch and all earlier ones are durable.
    Written {
        last: u64,
    },
    /// This batch needs no sync and was deferred. It is written with the next batch that does, so a crash can
    /// lose it. All earlier batches that need a sync are durable.
    Deferred {
        last: u64,
    },
    /// Sent once each time the writer starts waiting for space.
    Full(StorageError),
    Failed(StorageError),
    SnapshotSaved {
        index: u64,
        bytes: usize,
    },
    SnapshotEncoded(Box<Snapshot>),
    SnapshotNotSaved {
        index: u64,
        error: StorageError,
    },
}

impl DiskWriter {
    pub(super) fn start(storage: Storage, codec: fn() -> Box<dyn Codec>, metrics: ManagerMetrics) -> Self {
        let (jobs, received) = blocking::channel();
        let (finished, done) = mpsc::unbounded_channel();
        let waiting_for_space = Arc::new(AtomicBool::new(false));
        let snapshots = storage.snapshots();
        let priority = Priority::current().for_raft();
        let writer = WriterThread {
            storage,
            jobs: received,
            done: finished.clone(),
            waiting_for_space: Arc::clone(&waiting_for_space),
            metrics,
            deferred: Vec::new(),
        };
        Self {
            jobs,
            finished,
            snapshots,
            saving: JoinSet::new(),
            done,
            waiting_for_space,
            codec,
            writer: tokio::task::spawn_blocking(move || {
                // A writer that waits for the CPU looks like a hanging disk. The thread returns to a pool afterwards.
                let before = Priority::current();
                priority.apply();
                writer.run();
                before.apply();
            }),
        }
    }

    /// Closes the log and returns once it can be reopened.
    pub(super) async fn close(self) {
        drop((self.jobs, self.done));
        self.saving.join_all().await;
        if let Err(error) = self.writer.await {
            tracing::error!(%error, "log writer thread failed");
        }
    }

    /// Returns the next event. Stays pending if the writer has exited.
    pub(super) async fn next(&mut self) -> DiskEvent {
        match self.done.recv().await {
            Some(done) => done,
            None => std::future::pending().await,
        }
    }

    pub(super) fn try_next(&mut self) -> Option<DiskEvent> {
        self.done.try_recv().ok()
    }

    pub(super) fn write(&self, batch: PersistBatch) {
        // The writer exits only when this sender is dropped or after a failure that it has reported.
        if self.jobs.send(batch).is_err() {
            tracing::debug!("dropping write: the log is closed");
        }
    }

    pub(super) fn save_snapshot(&mut self, job: SnapshotJob) {
        let snapshots = self.snapshots.clone();
        let finished = self.finished.clone();
        let codec = self.codec;
        while self.saving.try_join_next().is_some() {}
        self.saving.spawn_blocking(move || {
            let cluster = job.store.view().cluster();
            snapshots.keep_old(cluster.map_or(0, |cluster| cluster.spec.max_snapshots));
            let snapshot = SavedSnapshot {
                index: job.index,
                term: job.term,
                data: codec().encode_snapshot(&job.store.export()),
                conf_state: job.conf_state,
            };
            let index = snapshot.index;
            let bytes = snapshot.data.len();
            drop(finished.send(match snapshots.save(&snapshot) {
                Ok(()) => DiskEvent::SnapshotSaved { index, bytes },
                Err(error) => DiskEvent::SnapshotNotSaved { index, error },
            }));
        });
    }

    /// Encodes a snapshot for a follower.
    pub(super) fn encode_snapshot(&self, job: SnapshotJob) {
        let finished = self.finished.clone();
        let codec = self.codec;
        tokio::task::spawn_blocking(move || {
            let snapshot = Box::new(job.encode(codec().as_ref()));
            drop(finished.send(DiskEvent::SnapshotEncoded(snapshot)));
        });
    }

    /// Returns whether a batch is being retried because the disk is full.
    pub(super) fn is_waiting_for_space(&self) -> bool {
        self.waiting_for_space.load(Ordering::Acquire)
    }
}

struct WriterThread {
    storage: Storage,
    jobs: blocking::Receiver<PersistBatch>,
    done: mpsc::UnboundedSender<DiskEvent>,
    waiting_for_space: Arc<AtomicBool>,
    metrics: ManagerMetrics,
    /// Batches that are not written yet. Those that need no sync have already been acknowledged.
    deferred: Vec<PersistBatch>,
}

impl WriterThread {
    fn run(mut self) {
        while let Ok(batch) = self.jobs.recv() {
            self.deferred.push(batch);
            let room = MAX_BATCHES_PER_TXN.saturating_sub(self.deferred.len());
            self.deferred.extend(self.jobs.try_iter().take(room));
            if !self.write_or_defer() {
                return;
            }
        }
        if !self.deferred.is_empty()
            && let Err(error) = self.storage.write(&self.deferred)
        {
            tracing::debug!(%error, "cannot write deferred batches while closing the log");
        }
    }

    /// Writes the collected batches if any needs a sync, and otherwise defers them. Most batches without a
    /// sync only advance the commit index, and a transaction for each would double the cost of a write.
    fn write_or_defer(&mut self) -> bool {
        let last = self.deferred.last().map_or(0, |batch| batch.number);
        if self.deferred.len() < MAX_BATCHES_PER_TXN && !self.deferred.iter().any(|batch| batch.sync) {
            return self.done.send(DiskEvent::Deferred { last }).is_ok();
        }
        let batches = std::mem::take(&mut self.deferred);
        self.write(&batches)
    }

    fn record_sync(&self, time: Duration) {
        let seconds = time.as_secs_f64();
        self.metrics.disk_sync.observe(seconds);
        if time >= SLOW_WRITE_THRESHOLD {
            tracing::warn!(seconds, "slow write to the Raft log");
        }
    }

    /// Writes the batches, retrying while the disk is full. Returns false if the writer must exit.
    fn write(&mut self, batches: &[PersistBatch]) -> bool {
        loop {
            crash::reached("manager.write.2-on-its-way");
            let started = Instant::now();
            match self.storage.write(batches) {
                Ok(()) => {
                    if batches.iter().any(|batch| batch.sync) {
                        self.record_sync(started.elapsed());
                    }
                    crash::reached("manager.write.3-synced");
                    self.waiting_for_space.store(false, Ordering::Release);
                    let last = batches.last().map_or(0, |batch| batch.number);
                    return self.done.send(DiskEvent::Written { last }).is_ok();
                }
                Err(error) if error.is_disk_full() => {
                    if !self.waiting_for_space.swap(true, Ordering::AcqRel)
                        && self.done.send(DiskEvent::Full(error)).is_err()
                    {
                        return false;
                    }
                    thread::park_timeout(DISK_FULL_RETRY_INTERVAL);
                    if self.done.is_closed() {
                        return false;
                    }
                }
                Err(error) => {
                    drop(self.done.send(DiskEvent::Failed(error)));
                    return false;
                }
            }
        }
    }
}
