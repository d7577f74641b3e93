//! A manager's persistent storage: the Raft log in redb and snapshot files next to it, both encrypted.
//!
//! The driver executes the state machine's `Persist` and `SaveSnapshot` outputs here and reports when they
//! are durable. Nothing else writes to the directory. A full disk is an ordinary error: the caller retries
//! the same batch, and the log recovers once there is space.

mod disk_space;
mod error;
mod log_store;
mod records;
mod redb_log;
mod sealing;
mod snapshot_files;
#[cfg(test)]
mod tests;

pub use disk_space::DiskSpace;
pub(crate) use disk_space::free_bytes;
pub use error::StorageError;
pub use log_store::LogStore;
pub use sealing::{ClusterKey, StorageOwner, WrappingKey};

use redb_log::RedbLog;
use sealing::DataKey;
use shoal_machine::{DiskState, PersistBatch, SavedSnapshot};
use snapshot_files::SnapshotFiles;
use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The file name of the log.
pub(crate) const LOG_FILE: &str = "log.redb";

/// The log and the snapshots of one manager, in `<state>/raft`.
#[derive(Debug)]
pub struct Storage {
    log: RedbLog,
    snapshots: SnapshotStore,
    space: DiskSpace,
}

/// The snapshot files of a `Storage`, which one thread can write while another writes the log. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotStore(Arc<Mutex<SnapshotFiles>>);

impl SnapshotStore {
    pub(crate) fn keep_old(&self, count: u32) {
        self.lock().keep_old(count);
    }

    pub(crate) fn save(&self, snapshot: &SavedSnapshot) -> Result<(), StorageError> {
        self.lock().save(snapshot)
    }

    /// Locks the files. Ignoring poisoning is safe: each file is written atomically.
    fn lock(&self) -> MutexGuard<'_, SnapshotFiles> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Storage {
    /// Opens or creates the directory. `owner` is authenticated with every encrypted record, so data of
    /// another cluster or member is rejected.
    pub fn open(dir: &Path, owner: StorageOwner, wrapping: &WrappingKey) -> Result<Self, StorageError> {
        fs::create_dir_all(dir).map_err(|source| StorageError::io("make", dir, source))?;
        let key = DataKey::load_or_create(&dir.join("key"), owner, wrapping)?;
        Ok(Self {
            log: RedbLog::open(&dir.join(LOG_FILE), key.clone())?,
            snapshots: SnapshotStore(Arc::new(Mutex::new(SnapshotFiles::open(
                &dir.join("snapshots"),
                key,
            )?))),
            space: DiskSpace::new(dir),
        })
    }

    /// Re-encrypts the data key with a new wrapping key, when the node's key changes.
    pub fn rewrap(
        dir: &Path,
        owner: StorageOwner,
        old: &WrappingKey,
        new: &WrappingKey,
    ) -> Result<(), StorageError> {
        DataKey::load_or_create(&dir.join("key"), owner, old)?.store(&dir.join("key"), new)
    }

    /// Returns a free space checker that can be used from any thread.
    pub fn space(&self) -> DiskSpace {
        self.space.clone()
    }

    pub(crate) fn snapshots(&self) -> SnapshotStore {
        self.snapshots.clone()
    }

    /// Sets how many snapshots besides the newest are kept after the next save. At least one older snapshot
    /// is always kept.
    pub fn keep_old_snapshots(&mut self, count: u32) {
        self.snapshots.keep_old(count);
    }

    /// Durably writes a snapshot and then deletes older ones.
    pub fn save_snapshot(&mut self, snapshot: &SavedSnapshot) -> Result<(), StorageError> {
        self.snapshots.save(snapshot)
    }
}

impl LogStore for Storage {
    fn restore(&mut self) -> Result<DiskState, StorageError> {
        Ok(DiskState {
            snapshot: self.snapshots.lock().newest()?,
            ..self.log.read()?
        })
    }

    fn write(&mut self, batches: &[PersistBatch]) -> Result<(), StorageError> {
        for snapshot in batches.iter().filter_map(|batch| batch.snapshot.as_ref()) {
            self.snapshots.save(&SavedSnapshot::from_raft(snapshot))?;
        }
        self.log.write(batches)
    }
}
