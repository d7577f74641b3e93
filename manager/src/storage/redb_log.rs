//! The Raft log in redb: a table of encrypted entries by index, and a table with the hard state and the
//! membership.
//!
//! redb calls fdatasync when a durable transaction commits. After an I/O error it rejects all operations
//! until it is reopened, so the file is closed and the next write reopens it.

use super::{
    StorageError, records,
    sealing::{BlobKind, DataKey},
};
use raft::eraftpb::ConfState;
use redb::{Database, Durability, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction};
use shoal_machine::{DiskState, PersistBatch};
use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
const STATES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("states");
const HARD_STATE: &str = "hard-state";
const MEMBERS: &str = "members";

/// The page cache size. The log is compacted and mostly appended to, so redb's default of 1 GiB would waste
/// memory.
const CACHE_BYTES: usize = 1 << 20;

/// How long to wait for the file lock. After we close the file, a child forked by another thread still holds
/// the lock until it execs. If another shoald holds it, the wait times out.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) struct RedbLog {
    path: PathBuf,
    key: DataKey,
    /// `None` after a failed write.
    database: Option<Database>,
}

impl RedbLog {
    pub(super) fn open(path: &Path, key: DataKey) -> Result<Self, StorageError> {
        let mut log = Self {
            path: path.to_owned(),
            key,
            database: None,
        };
        // Create the tables now, so that reads never find them missing.
        log.write(&[PersistBatch {
            sync: true,
            ..PersistBatch::default()
        }])?;
        Ok(log)
    }

    pub(super) fn read(&mut self) -> Result<DiskState, StorageError> {
        self.catch_corruption(Self::try_read)
    }

    /// Runs `work` and converts a panic into a `Damaged` error. redb does not verify a file that was closed
    /// cleanly, and panics when it reads a corrupt page.
    fn catch_corruption<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let result = catch_unwind(AssertUnwindSafe(|| work(self)));
        result.unwrap_or_else(|_| {
            let database = self.database.take();
            // Closing may panic on the same page, and there is nothing left to save.
            drop(catch_unwind(AssertUnwindSafe(|| drop(database))));
            Err(StorageError::Damaged {
                path: self.path.clone(),
                reason: "its pages are inconsistent".to_owned(),
            })
        })
    }

    fn try_read(&mut self) -> Result<DiskState, StorageError> {
        let mut restore = DiskState::default();
        let transaction = self
            .database()?
            .begin_read()
            .map_err(|error| self.storage_error(error))?;
        let states = transaction
            .open_table(STATES)
            .map_err(|error| self.storage_error(error))?;
        if let Some(sealed) = states
            .get(HARD_STATE)
            .map_err(|error| self.storage_error(error))?
        {
            let plain = self.key.open(BlobKind::HardState, sealed.value(), &self.path)?;
            restore.hard_state = records::decode_hard_state(&plain, &self.path)?;
        }
        if let Some(sealed) = states.get(MEMBERS).map_err(|error| self.storage_error(error))? {
            let plain = self.key.open(BlobKind::Members, sealed.value(), &self.path)?;
            restore.conf_state = records::decode_members(&plain, &self.path)?;
        }
        let entries = transaction
            .open_table(ENTRIES)
            .map_err(|error| self.storage_error(error))?;
        for row in entries.iter().map_err(|error| self.storage_error(error))? {
            let (index, sealed) = row.map_err(|error| self.storage_error(error))?;
            let plain = self
                .key
                .open(BlobKind::Entry(index.value()), sealed.value(), &self.path)?;
            restore.entries.push(records::decode_entry(&plain, &self.path)?);
        }
        Ok(restore)
    }

    pub(super) fn write(&mut self, batches: &[PersistBatch]) -> Result<(), StorageError> {
        let written = self.catch_corruption(|log| log.try_write(batches));
        if written.is_err() {
            self.database = None;
        }
        // Not every file system can allocate in advance.
        drop(super::disk_space::reserve(&self.path));
        written
    }

    fn try_write(&mut self, batches: &[PersistBatch]) -> Result<(), StorageError> {
        self.database()?;
        let Some(database) = &self.database else {
            return Ok(());
        };
        let mut transaction = database
            .begin_write()
            .map_err(|error| self.storage_error(error))?;
        let durability = if batches.iter().any(|batch| batch.sync) {
            Durability::Immediate
        } else {
            Durability::None
        };
        transaction
            .set_durability(durability)
            .map_err(|error| self.storage_error(error))?;
        self.write_batches(&transaction, batches)
            .map_err(|error| self.storage_error(error))?;
        transaction.commit().map_err(|error| self.storage_error(error))
    }

    fn write_batches(
        &self,
        transaction: &WriteTransaction,
        batches: &[PersistBatch],
    ) -> Result<(), redb::Error> {
        let mut entries = transaction.open_table(ENTRIES)?;
        let mut states = transaction.open_table(STATES)?;
        for batch in batches {
            self.write_entries(&mut entries, batch)?;
        }
        // Write only the last hard state and the last membership of all batches.
        if let Some(state) = batches.iter().rev().find_map(|batch| batch.hard_state.as_ref()) {
            let sealed = self
                .key
                .seal(BlobKind::HardState, &records::encode_hard_state(state));
            states.insert(HARD_STATE, sealed.as_slice())?;
        }
        if let Some(members) = batches.iter().rev().find_map(batch_members) {
            let sealed = self
                .key
                .seal(BlobKind::Members, &records::encode_members(members));
            states.insert(MEMBERS, sealed.as_slice())?;
        }
        Ok(())
    }

    fn write_entries(
        &self,
        entries: &mut Table<'_, u64, &'static [u8]>,
        batch: &PersistBatch,
    ) -> Result<(), redb::Error> {
        if batch.snapshot.is_some() {
            entries.retain(|_, _| false)?;
        }
        if let Some(first) = batch.entries.first()
            && entries
                .last()?
                .is_some_and(|(last, _)| last.value() >= first.index)
        {
            entries.retain_in(first.index.., |_, _| false)?;
        }
        for entry in &batch.entries {
            let sealed = self
                .key
                .seal(BlobKind::Entry(entry.index), &records::encode_entry(entry));
            entries.insert(entry.index, sealed.as_slice())?;
        }
        if let Some(last) = batch.compact_to {
            entries.retain_in(..=last, |_, _| false)?;
        }
        Ok(())
    }

    fn database(&mut self) -> Result<&Database, StorageError> {
        if self.database.is_none() {
            self.database = Some(self.open_file()?);
        }
        self.database.as_ref().ok_or_else(|| StorageError::Damaged {
            path: self.path.clone(),
            reason: "it did not open".to_owned(),
        })
    }

    fn open_file(&self) -> Result<Database, StorageError> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            let opened = Database::builder().set_cache_size(CACHE_BYTES).create(&self.path);
            let error = match opened {
                Ok(database) => return Ok(database),
                Err(error) => StorageError::log(&self.path, error),
            };
            if !matches!(error, StorageError::InUse { .. }) || Instant::now() > deadline {
                return Err(error);
            }
            thread::park_timeout(LOCK_RETRY_INTERVAL);
        }
    }

    fn storage_error(&self, error: impl Into<redb::Error>) -> StorageError {
        StorageError::log(&self.path, error)
    }
}

/// Returns the membership that a batch sets, if any.
fn batch_members(batch: &PersistBatch) -> Option<&ConfState> {
    let from_snapshot = batch.snapshot.as_ref();
    let from_snapshot = from_snapshot.map(|snapshot| snapshot.get_metadata().get_conf_state());
    batch.conf_state.as_ref().or(from_snapshot)
}
