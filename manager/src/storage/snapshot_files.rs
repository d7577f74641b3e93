//! Snapshot files, each encrypted and named `<index, 20 digits>.snapshot`.
//!
//! Files are written atomically. Only the newest is used. The previous one is kept until the next save
//! because a reader may still have it open, and older ones according to the cluster's `max_snapshots`. A
//! damaged newest file is an error and is never skipped, because the log before it has been compacted.

use super::{
    StorageError, records,
    sealing::{BlobKind, DataKey, write_durably},
};
use shoal_machine::SavedSnapshot;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The minimum number of files to keep: the newest snapshot and the previous one.
const MIN_RETAINED: usize = 2;

const EXTENSION: &str = "snapshot";

/// The size of a snapshot's header: the term, then the length of the membership record.
const HEADER_BYTES: usize = 16;

#[derive(Debug)]
pub(super) struct SnapshotFiles {
    dir: PathBuf,
    key: DataKey,
    /// Number of files to keep after a save.
    retained: usize,
}

impl SnapshotFiles {
    /// Opens the directory and removes temporary files left by a crash.
    pub(super) fn open(dir: &Path, key: DataKey) -> Result<Self, StorageError> {
        fs::create_dir_all(dir).map_err(|source| StorageError::io("make", dir, source))?;
        let mut files = Self {
            dir: dir.to_owned(),
            key,
            retained: MIN_RETAINED,
        };
        for path in files
            .paths()?
            .into_iter()
            .filter(|path| path.extension().is_some_and(|end| end == "tmp"))
        {
            fs::remove_file(&path).map_err(|source| StorageError::io("remove", &path, source))?;
        }
        // Keep all existing files until the cluster's `max_snapshots` is known. A snapshot from the leader
        // may be saved before that.
        files.retained = files.indexes()?.len().max(MIN_RETAINED);
        Ok(files)
    }

    pub(super) fn keep_old(&mut self, count: u32) {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        self.retained = count.saturating_add(1).max(MIN_RETAINED);
    }

    pub(super) fn save(&self, snapshot: &SavedSnapshot) -> Result<(), StorageError> {
        let members = records::encode_members(&snapshot.conf_state);
        let parts = [
            &snapshot.term.to_be_bytes(),
            &u64::try_from(members.len()).unwrap_or(0).to_be_bytes(),
            members.as_slice(),
            snapshot.data.as_slice(),
        ];
        let sealed = self.key.seal_parts(BlobKind::Snapshot(snapshot.index), &parts);
        write_durably(&self.path(snapshot.index), &sealed)?;
        self.remove_old()
    }

    pub(super) fn newest(&self) -> Result<Option<SavedSnapshot>, StorageError> {
        let Some(index) = self.indexes()?.pop() else {
            return Ok(None);
        };
        let path = self.path(index);
        let sealed = fs::read(&path).map_err(|source| StorageError::io("read", &path, source))?;
        let plain = self.key.open(BlobKind::Snapshot(index), &sealed, &path)?;
        let too_short = || StorageError::Damaged {
            path: path.clone(),
            reason: "it is too short".to_owned(),
        };
        let (head, rest) = plain.split_at_checked(HEADER_BYTES).ok_or_else(too_short)?;
        let number = |bytes: &[u8]| bytes.try_into().map(u64::from_be_bytes).unwrap_or(0);
        let term = number(&head[..8]);
        let length = number(&head[8..]);
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let (members, data) = rest.split_at_checked(length).ok_or_else(too_short)?;
        let conf_state = records::decode_members(members, &path)?;
        Ok(Some(SavedSnapshot {
            index,
            term,
            conf_state,
            data: data.to_vec(),
        }))
    }

    fn path(&self, index: u64) -> PathBuf {
        self.dir.join(format!("{index:020}.{EXTENSION}"))
    }

    /// Returns the indexes of all snapshots in ascending order.
    fn indexes(&self) -> Result<Vec<u64>, StorageError> {
        let mut indexes: Vec<u64> = self
            .paths()?
            .iter()
            .filter(|path| path.extension().is_some_and(|end| end == EXTENSION))
            .filter_map(|path| path.file_stem()?.to_str()?.parse().ok())
            .collect();
        indexes.sort_unstable();
        Ok(indexes)
    }

    fn paths(&self) -> Result<Vec<PathBuf>, StorageError> {
        let list_error = |source| StorageError::io("list", &self.dir, source);
        fs::read_dir(&self.dir)
            .map_err(list_error)?
            .map(|entry| entry.map(|entry| entry.path()).map_err(list_error))
            .collect()
    }

    fn remove_old(&self) -> Result<(), StorageError> {
        let indexes = self.indexes()?;
        for index in &indexes[..indexes.len().saturating_sub(self.retained)] {
            let path = self.path(*index);
            fs::remove_file(&path).map_err(|source| StorageError::io("remove", &path, source))?;
        }
        Ok(())
    }
}
