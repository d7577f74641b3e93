//! The sled database under the records: durable writes, room to write on a full disk, and a fresh start after a
//! failure.
//!
//! sled refuses everything after the first failed write, so a disk that was full for a moment would stop the store
//! until a restart. Here the database is opened anew for the next write, and reads are served from a copy in memory
//! meanwhile (all records of a node are a few hundred kilobytes). A ballast file gives its room to removals when
//! nothing else is free: removing images is how a full disk gets room again.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::RecordError;
use crate::content::disk::{DiskError, DiskResult, free_bytes, is_full};
use crate::reopening::{self, ROOM_BYTES, wait_until_released};
use crate::sled_sync::SledSync;

/// sled's default cache is 1 GiB; all records of a node are a few hundred kilobytes.
const CACHE_BYTES: u64 = 2 << 20;

/// Given up by removals on a full disk.
const BALLAST_BYTES: u64 = 2 << 20;

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

/// A change of several records.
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

/// An open database that opens itself again.
#[derive(Debug)]
pub(super) struct Database {
    path: PathBuf,
    ballast: PathBuf,
    open: Mutex<Open>,
}

#[derive(Debug)]
struct Open {
    /// None after a failed write, until the next one.
    db: Option<(sled::Db, SledSync)>,
    /// What is durable in it.
    contents: Contents,
}

impl Database {
    pub(super) fn open(path: &Path) -> Result<Self, RecordError> {
        let db = open(path)?;
        let contents = read_all(path, &db.0)?;
        let open = Mutex::new(Open {
            db: Some(db),
            contents,
        });
        let database = Self {
            path: path.to_owned(),
            ballast: path.with_extension("ballast"),
            open,
        };
        database.restore_ballast();
        Ok(database)
    }

    pub(super) fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.lock().contents.get(key.as_bytes()).cloned()
    }

    /// The records whose key starts with `prefix`, by key.
    pub(super) fn scan(&self, prefix: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
        let open = self.lock();
        let from = open.contents.range(prefix.as_bytes().to_vec()..);
        let found = from.take_while(|(key, _)| key.starts_with(prefix.as_bytes()));
        found.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Applies changes and makes them durable. Refuses beforehand what the disk has no room for.
    pub(super) fn apply(&self, batch: Batch) -> Result<(), RecordError> {
        if free_bytes(&self.path)? < ROOM_BYTES {
            return Err(DiskError::new("write", &self.path, rustix::io::Errno::NOSPC).into());
        }
        self.write(batch)
    }

    /// Applies changes that free room elsewhere, on a full disk too.
    pub(super) fn apply_removal(&self, batch: Batch) -> Result<(), RecordError> {
        if free_bytes(&self.path)? < ROOM_BYTES {
            match std::fs::remove_file(&self.ballast) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                result => result.on("remove", &self.ballast)?,
            }
        }
        self.write(batch)
    }

    /// Makes the ballast again once there is room. Without it removals on a full disk may fail, nothing else.
    pub(super) fn restore_ballast(&self) {
        let size = std::fs::metadata(&self.ballast)
            .map(|metadata| metadata.len())
            .unwrap_or(0);
        let room = free_bytes(&self.path).unwrap_or(0);
        if size == BALLAST_BYTES || room < 4 * BALLAST_BYTES {
            return;
        }
        let flags = rustix::fs::FallocateFlags::empty();
        let made = File::create(&self.ballast)
            .and_then(|file| Ok(rustix::fs::fallocate(&file, flags, 0, BALLAST_BYTES)?))
            .on("create", &self.ballast);
        if let Err(error) = made {
            tracing::debug!(
                error = &error as &dyn std::error::Error,
                "the image store has no reserve for removals on a full disk"
            );
        }
    }

    fn write(&self, batch: Batch) -> Result<(), RecordError> {
        let mut open = self.lock();
        if open.db.is_none() {
            wait_until_released(&self.path);
            let db = self::open(&self.path)?;
            // A write that failed may have reached the disk after all.
            open.contents = read_all(&self.path, &db.0)?;
            open.db = Some(db);
        }
        let mut changes = sled::Batch::default();
        for (key, value) in &batch.0 {
            match value {
                Some(value) => changes.insert(key.as_slice(), value.as_slice()),
                None => changes.remove(key.as_slice()),
            }
        }
        let written = open.db.as_mut().map_or(Ok(()), |(db, sync)| {
            db.apply_batch(changes)?;
            sync.flush(db)
        });
        if let Err(source) = written {
            open.db = None;
            return Err(failed(&self.path, source));
        }
        for (key, value) in batch.0 {
            match value {
                Some(value) => open.contents.insert(key, value),
                None => open.contents.remove(&key),
            };
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Database {
    /// Whoever opens it next finds it free.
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
        .map_err(|source| failed(path, source))
}

fn open(path: &Path) -> Result<(sled::Db, SledSync), RecordError> {
    let opened = reopening::open(path, CACHE_BYTES).and_then(|db| Ok((db, SledSync::new(path)?)));
    opened.map_err(|source| match source {
        sled::Error::Io(source) if source.to_string().contains("could not acquire lock") => {
            RecordError::Locked {
                path: path.to_owned(),
            }
        }
        source => failed(path, source),
    })
}

fn failed(path: &Path, source: sled::Error) -> RecordError {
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

    /// Until its exec, a process that is being started holds copies of all files, and with them their locks.
    #[test]
    fn it_opens_again_beside_processes_that_are_started() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let ended = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !ended.load(Ordering::Relaxed) {
                    assert!(Command::new("true").status().expect("true").success());
                }
            });
            let opened: Vec<_> = (0..100)
                .map(|_| Database::open(&scratch.path().join("meta")).map(drop))
                .collect();
            ended.store(true, Ordering::Relaxed);
            for result in opened {
                result.expect("free after the last one was dropped");
            }
        });
    }
}
