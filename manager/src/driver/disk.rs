//! The thread that owns the log, and the events it sends to the driver loop.
//!
//! Batches that queue up during a sync are written together. Batches that need no sync are deferred until the
//! next one that does. A full disk is reported once, and the same batches are retried until there is space.
//! Any other failure stops the manager, since the disk's contents are then unknown.

use super::metrics::ManagerMetrics;
use crate::{
    crash,
    storage::{LogStore, Storage, StorageError},
};
use shoal_machine::{Codec, PersistBatch, SavedSnapshot, SnapshotJob};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc as blocking,
    },
    thread,
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, task::JoinHandle};

/// Maximum number of batches per transaction. The state machine has at most this many entries in flight.
const MAX_BATCHES_PER_TXN: usize = 256;

/// The retry interval on a full disk: short enough to recover quickly, long enough to cause no load.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct DiskWriter {
    jobs: blocking::Sender<Job>,
    /// Unbounded, because the state machine bounds the writes in flight.
    done: mpsc::UnboundedReceiver<DiskEvent>,
    waiting_for_space: Arc<AtomicBool>,
    codec: fn() -> Box<dyn Codec>,
    writer: JoinHandle<()>,
}

#[derive(Debug)]
enum Job {
    Write(PersistBatch),
    Snapshot {
        snapshot: SavedSnapshot,
        max_snapshots: u32,
    },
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
        let writer = WriterThread {
            storage,
            jobs: received,
            done: finished,
            waiting_for_space: Arc::clone(&waiting_for_space),
            metrics,
            deferred: Vec::new(),
        };
        Self {
            jobs,
            done,
            waiting_for_space,
            codec,
            writer: tokio::task::spawn_blocking(move || writer.run()),
        }
    }

    /// Closes the log and returns once it can be reopened.
    pub(super) async fn close(self) {
        drop((self.jobs, self.done));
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

    pub(super) fn write(&self, batch: PersistBatch) {
        self.send(Job::Write(batch));
    }

    /// Encodes the snapshot off the driver loop, then queues it for writing.
    pub(super) fn save_snapshot(&self, job: SnapshotJob) {
        let (jobs, codec) = (self.jobs.clone(), self.codec);
        tokio::task::spawn_blocking(move || {
            let data = codec().encode_snapshot(&job.store.export());
            let (index, term, conf_state) = (job.index, job.term, job.conf_state);
            let snapshot = SavedSnapshot {
                index,
                term,
                conf_state,
                data,
            };
            let cluster = job.store.view().cluster();
            let max_snapshots = cluster.map_or(0, |cluster| cluster.spec.max_snapshots);
            drop(jobs.send(Job::Snapshot {
                snapshot,
                max_snapshots,
            }));
        });
    }

    /// Returns whether a batch is being retried because the disk is full.
    pub(super) fn is_waiting_for_space(&self) -> bool {
        self.waiting_for_space.load(Ordering::Acquire)
    }

    fn send(&self, job: Job) {
        // The writer exits only when this sender is dropped or after a failure that it has reported.
        if self.jobs.send(job).is_err() {
            tracing::debug!("dropping write: the log is closed");
        }
    }
}

struct WriterThread {
    storage: Storage,
    jobs: blocking::Receiver<Job>,
    done: mpsc::UnboundedSender<DiskEvent>,
    waiting_for_space: Arc<AtomicBool>,
    metrics: ManagerMetrics,
    /// Batches that are not written yet. Those that need no sync have already been acknowledged.
    deferred: Vec<PersistBatch>,
}

impl WriterThread {
    fn run(mut self) {
        let mut next_job = None;
        while let Some(job) = next_job.take().or_else(|| self.jobs.recv().ok()) {
            match job {
                Job::Write(batch) => {
                    next_job = self.gather(batch);
                    if !self.write_or_defer() {
                        return;
                    }
                }
                Job::Snapshot {
                    snapshot,
                    max_snapshots,
                } => {
                    self.storage.keep_old_snapshots(max_snapshots);
                    let (index, bytes) = (snapshot.index, snapshot.data.len());
                    let done = match self.storage.save_snapshot(&snapshot) {
                        Ok(()) => DiskEvent::SnapshotSaved { index, bytes },
                        Err(error) => DiskEvent::SnapshotNotSaved { index, error },
                    };
                    drop(self.done.send(done));
                }
            }
        }
        if !self.deferred.is_empty()
            && let Err(error) = self.storage.write(&self.deferred)
        {
            tracing::debug!(%error, "cannot write deferred batches while closing the log");
        }
    }

    /// Collects all queued batches up to the next job of another kind, and returns that job.
    fn gather(&mut self, first: PersistBatch) -> Option<Job> {
        self.deferred.push(first);
        while self.deferred.len() < MAX_BATCHES_PER_TXN {
            match self.jobs.try_recv() {
                Ok(Job::Write(batch)) => self.deferred.push(batch),
                Ok(other) => return Some(other),
                Err(_) => break,
            }
        }
        None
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

    /// Writes the batches, retrying while the disk is full. Returns false if the writer must exit.
    fn write(&mut self, batches: &[PersistBatch]) -> bool {
        loop {
            crash::reached("manager.write.2-on-its-way");
            let started = Instant::now();
            match self.storage.write(batches) {
                Ok(()) => {
                    if batches.iter().any(|batch| batch.sync) {
                        self.metrics.disk_sync.observe(started.elapsed().as_secs_f64());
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
