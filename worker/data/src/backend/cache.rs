//! Index and snapshot files that have been read, because rustic reads them again for each step of a job.

use super::lock;
use bytes::Bytes;
use rustic_core::Id;
use std::{collections::HashMap, sync::Mutex};

/// Enough for the index of 40 GB in fixed blocks, or for 40,000 snapshots. Further files are read each time.
pub(super) const MAX_BYTES: usize = 32 << 20;

/// The files and their total size.
#[derive(Default)]
pub(crate) struct FileCache(Mutex<(HashMap<Id, Bytes>, usize)>);

impl FileCache {
    pub(crate) fn get(&self, id: &Id) -> Option<Bytes> {
        lock(&self.0).0.get(id).cloned()
    }

    pub(crate) fn insert(&self, id: Id, bytes: Bytes) {
        let (files, total) = &mut *lock(&self.0);
        let size = bytes.len();
        if *total + size <= MAX_BYTES && files.insert(id, bytes).is_none() {
            *total += size;
        }
    }
}
