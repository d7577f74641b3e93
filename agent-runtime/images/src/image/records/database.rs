//! A wrapper around sled with durable writes that survives a full disk.
//!
//! After one failed write, sled rejects all operations until it is reopened. This wrapper reopens it on the
//! next write and serves reads from an in-memory copy (a few hundred kilobytes). A ballast file is deleted to
//! make room for removals on a full disk, since removing images is how space is recovered.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::RecordError;
use crate::content::disk::{DiskError, DiskResult, free_bytes, is_full};
use crate::reopening::{self, MIN_FREE_BYTES, wait_until_released};
use crate::sled_sync::SledSync;

/// sled's cache size. The default is 1 GiB, but all records take only a few hundred kilobytes.
const CACHE_BYTES: u64 = 2 << 20;

/// Size of the ballast file, which reserves disk space so that removals can be recorded on a full disk.
const BALLAST_BYTES: u64 = 2 << 20;

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

/// A batch of insertions and removals.
#[derive(Debug, Default)]
pub(super) struct Batch(Vec<(Vec<u8>, Option<Vec<u8>>)>);

impl Batch {
    pub(super) fn insert(&mut self, key: &str, value: Vec<u8>) {
        self.0.push((key.as_bytes().to_vec(), Some(value)));
    }

    pub(super) fn remove(&mut self, key: &str) {
        self.0.push((key.as_bytes().to_vec(), None));
    }
}

/// A database that reopens itself after a failed write.
#[derive(Debug)]
pub(super) struct Database {
    path: PathBuf,
    ballast: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The open database. `None` after a failed write, until the next write reopens it.
    db: Option<(sled::Db, SledSync)>,
    /// In-memory copy of the durable records.
    contents: Contents,
}

impl Database {
    pub(super) fn open(path: &Path) -> Result<Self, RecordError> {
        let existed = path.join("db").exists();
        let db = open(path)?;
        // sled silently starts afresh if it cannot read its log.
        if existed && !db.0.was_recovered() {
            return Err(RecordError::Emptied {
                path: path.to_owned(),
            });
        }
        let contents = read_all(path, &db.0)?;
        let state = Mutex::new(State {
            db: Some(db),
            contents,
        });
        let database = Self {
            path: path.to_owned(),
            ballast: path.with_extension("ballast"),
            state,
        };
        database.restore_ballast();
        Ok(database)
    }

    pub(super) fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.lock().contents.get(key.as_bytes()).cloned()
    }

    /// Returns the records whose key starts with `prefix`, sorted by key.
    pub(super) fn scan(&self, prefix: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
        let state = self.lock();
        let from = state.contents.range(prefix.as_bytes().to_vec()..);
        let matching = from.take_while(|(key, _)| key.starts_with(prefix.as_bytes()));
        matching
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    }

    /// Applies a batch durably. Fails without writing if the disk is nearly full.
    pub(super) fn apply(&self, batch: Batch) -> Result<(), RecordError> {
        if free_bytes(&self.path)? < MIN_FREE_BYTES {
            return Err(DiskError::new("write", &self.path, rustix::io::Errno::NOSPC).into());
        }
        self.write(batch)
    }

    /// Applies a batch that will free space, deleting the ballast if the disk is nearly full.
    pub(super) fn apply_removal(&self, batch: Batch) -> Result<(), RecordError> {
        if free_bytes(&self.path)? < MIN_FREE_BYTES {
            match std::fs::remove_file(&self.ballast) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                result => result.on("remove", &self.ballast)?,
            }
        }
        self.write(batch)
    }

    /// Recreates the ballast file if there is enough space. A failure is only logged, since the file is
    /// needed only for removals on a full disk.
    pub(super) fn restore_ballast(&self) {
        let size = std::fs::metadata(&self.ballast)
            .map(|metadata| metadata.len())
            .unwrap_or(0);
        let free = free_bytes(&self.path).unwrap_or(0);
        if size == BALLAST_BYTES || free < 4 * BALLAST_BYTES {
            return;
        }
        let flags = rustix::fs::FallocateFlags::empty();
        let created = File::create(&self.ballast)
            .and_then(|file| Ok(rustix::fs::fallocate(&file, flags, 0, BALLAST_BYTES)?))
            .on("create", &self.ballast);
        if let Err(error) = created {
            tracing::debug!(
                error = &error as &dyn std::error::Error,
                "cannot create the image store's ballast file"
            );
        }
    }

    fn write(&self, batch: Batch) -> Result<(), RecordError> {
        let mut state = self.lock();
        if state.db.is_none() {
            wait_until_released(&self.path);
            let db = open(&self.path)?;
            // Reload the in-memory copy: the failed write may still have reached the disk.
            state.contents = read_all(&self.path, &db.0)?;
            state.db = Some(db);
        }
        let mut changes = sled::Batch::default();
        for (key, value) in &batch.0 {
            match value {
                Some(value) => changes.insert(key.as_slice(), value.as_slice()),
                None => changes.remove(key.as_slice()),
            }
        }
        let written = state.db.as_mut().map_or(Ok(()), |(db, sync)| {
            db.apply_batch(changes)?;
            sync.flush(db)
        });
        if let Err(source) = written {
            state.db = None;
            return Err(to_record_error(&self.path, source));
        }
        for (key, value) in batch.0 {
            match value {
                Some(value) => state.contents.insert(key, value),
                None => state.contents.remove(&key),
            };
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Database {
    /// Waits until the file lock is released, so that the database can be reopened at once.
    fn drop(&mut self) {
        self.lock().db = None;
        wait_until_released(&self.path);
    }
}

fn read_all(path: &Path, db: &sled::Db) -> Result<Contents, RecordError> {
    let entries = db
        .iter()
        .map(|entry| entry.map(|(key, value)| (key.to_vec(), value.to_vec())));
    entries
        .collect::<sled::Result<Contents>>()
        .map_err(|source| to_record_error(path, source))
}

fn open(path: &Path) -> Result<(sled::Db, SledSync), RecordError> {
    let opened = reopening::open(path, CACHE_BYTES).and_then(|db| Ok((db, SledSync::new(path)?)));
    opened.map_err(|source| match source {
        sled::Error::Io(source) if source.to_string().contains("could not acquire lock") => {
            RecordError::Locked {
                path: path.to_owned(),
            }
        }
        source => to_record_error(path, source),
    })
}

fn to_record_error(path: &Path, source: sled::Error) -> RecordError {
    match source {
        sled::Error::Io(source) if is_full(&source) => DiskError::new("write", path, source).into(),
        source => RecordError::Database {
            path: path.to_owned(),
            source,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// Dropping the database must release its file lock even while processes are spawned. A forked child
    /// holds copies of all descriptors, and thus their locks, until it calls `exec`.
    #[test]
    fn reopens_while_processes_are_spawned() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    assert!(Command::new("true").status().expect("true").success());
                }
            });
            let opened: Vec<_> = (0..100)
                .map(|_| Database::open(&scratch.path().join("meta")).map(drop))
                .collect();
            done.store(true, Ordering::Relaxed);
            for result in opened {
                result.expect("the lock should be released on drop");
            }
        });
    }
}
