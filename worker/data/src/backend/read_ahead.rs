//! Parts of packs that are held in memory, because rustic would send one request to the store for each blob.

use bytes::Bytes;
use rustic_core::Id;
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError, Weak},
};

/// The limits for the packs of directories that are kept. The newest is kept whatever its size.
const MAX_KEPT_BYTES: usize = 16 << 20;
const MAX_KEPT_PACKS: usize = 256;

#[derive(Default)]
pub(super) struct ReadAhead {
    windows: Mutex<Vec<Weak<Window>>>,
    kept: Mutex<VecDeque<Arc<Window>>>,
}

/// A part of a pack.
pub(crate) struct Window {
    pack: Id,
    offset: u32,
    bytes: Bytes,
}

impl Window {
    /// Whether this is the whole pack as it was written. A pack's id is the hash of its content.
    pub(crate) fn is_intact_pack(&self) -> bool {
        self.pack == crate::cipher::file_id(&self.bytes)
    }

    /// Returns the bytes at this offset in the pack.
    pub(crate) fn get(&self, offset: u32, length: u32) -> Option<Bytes> {
        let start = offset.checked_sub(self.offset)? as usize;
        let end = start + length as usize;
        (end <= self.bytes.len()).then(|| self.bytes.slice(start..end))
    }
}

impl ReadAhead {
    /// Adds a window that serves reads until it is dropped.
    pub(super) fn add(&self, pack: Id, offset: u32, bytes: Bytes) -> Arc<Window> {
        let window = Arc::new(Window { pack, offset, bytes });
        let mut windows = self.windows.lock().unwrap_or_else(PoisonError::into_inner);
        windows.retain(|window| window.strong_count() > 0);
        windows.push(Arc::downgrade(&window));
        window
    }

    /// Adds a whole pack, and drops the oldest ones.
    pub(super) fn keep(&self, pack: Id, bytes: Bytes) {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        let mut total = bytes.len() + kept.iter().map(|window| window.bytes.len()).sum::<usize>();
        while (total > MAX_KEPT_BYTES || kept.len() >= MAX_KEPT_PACKS)
            && let Some(oldest) = kept.pop_front()
        {
            total -= oldest.bytes.len();
        }
        kept.push_back(self.add(pack, 0, bytes));
    }

    pub(super) fn get(&self, pack: &Id, offset: u32, length: u32) -> Option<Bytes> {
        let windows = self.windows.lock().unwrap_or_else(PoisonError::into_inner);
        let windows = windows.iter().rev().filter_map(Weak::upgrade);
        windows
            .filter(|window| window.pack == *pack)
            .find_map(|window| window.get(offset, length))
    }
}
