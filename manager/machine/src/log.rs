//! The in-memory Raft log, from the last snapshot onward.
//!
//! Entries are added before they are on disk; Raft tracks which ones are durable through `Persisted`.
//! Snapshots bound the log's size. The state machine creates snapshots for followers on demand.

use raft::{
    Error, GetEntriesContext, RaftState, Result, Storage, StorageError,
    eraftpb::{ConfState, Entry, HardState, Snapshot},
};
use std::{cell::Cell, collections::VecDeque};

#[derive(Debug, Default)]
pub(crate) struct MemoryLog {
    pub(crate) hard_state: HardState,
    pub(crate) conf_state: ConfState,
    /// Index and term of the last compacted entry.
    base: (u64, u64),
    entries: VecDeque<Entry>,
    bytes: usize,
    /// The snapshot to send to followers, if one was requested.
    outgoing: Option<Snapshot>,
    /// Whether Raft requested a snapshot that was not available.
    snapshot_requested: Cell<bool>,
}

impl MemoryLog {
    pub(crate) fn new(hard_state: HardState, conf_state: ConfState, base: (u64, u64)) -> Self {
        Self {
            hard_state,
            conf_state,
            base,
            ..Self::default()
        }
    }

    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        while self.entries.back().is_some_and(|last| last.index >= first.index) {
            if let Some(removed) = self.entries.pop_back() {
                self.bytes -= removed.data.len();
            }
        }
        self.bytes += entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
    }

    /// Replaces the whole log with a snapshot at `base`.
    pub(crate) fn replace(&mut self, base: (u64, u64), conf_state: ConfState) {
        *self = Self::new(self.hard_state.clone(), conf_state, base);
    }

    /// Drops the entries up to `index`, which a saved snapshot covers.
    pub(crate) fn compact(&mut self, index: u64) {
        while self.entries.front().is_some_and(|first| first.index <= index) {
            if let Some(removed) = self.entries.pop_front() {
                self.base = (removed.index, removed.term);
                self.bytes -= removed.data.len();
            }
        }
        if self
            .outgoing
            .as_ref()
            .is_some_and(|snapshot| snapshot.get_metadata().index < self.base.0)
        {
            self.outgoing = None;
        }
    }

    /// Returns the index up to which the log can be compacted after a snapshot at index `saved`. The newest
    /// entries that the snapshot covers are kept, up to `entries` entries and `bytes` bytes.
    pub(crate) fn compaction_index(&self, saved: u64, entries: u64, bytes: usize) -> u64 {
        let covered = self.entries.iter().rev().filter(|entry| entry.index <= saved);
        let mut remaining = bytes;
        let mut compaction_index = saved;
        for entry in covered.take_while(|entry| entry.index + entries > saved) {
            let Some(rest) = remaining.checked_sub(entry.data.len()) else {
                break;
            };
            remaining = rest;
            compaction_index = entry.index - 1;
        }
        compaction_index
    }

    /// Returns the total size of the retained entries.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the total size of the retained entries up to `index`.
    pub(crate) fn bytes_to(&self, index: u64) -> usize {
        let covered = self.entries.iter().take_while(|entry| entry.index <= index);
        covered.map(|entry| entry.data.len()).sum()
    }

    pub(crate) fn first(&self) -> u64 {
        self.base.0 + 1
    }

    pub(crate) fn last(&self) -> u64 {
        self.entries.back().map_or(self.base.0, |last| last.index)
    }

    pub(crate) fn take_snapshot_request(&self) -> bool {
        self.snapshot_requested.replace(false)
    }

    pub(crate) fn offer_snapshot(&mut self, snapshot: Snapshot) {
        self.outgoing = Some(snapshot);
    }

    fn position(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.first())?).ok()
    }
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState {
            hard_state: self.hard_state.clone(),
            conf_state: self.conf_state.clone(),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let (Some(from), Some(to)) = (self.position(low), self.position(high)) else {
            return Err(Error::Store(StorageError::Compacted));
        };
        if to > self.entries.len() {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let mut remaining = max_size.into().unwrap_or(u64::MAX);
        let mut selected = Vec::new();
        for entry in self.entries.range(from..to) {
            let size = u64::try_from(entry.data.len() + ENTRY_OVERHEAD).unwrap_or(u64::MAX);
            if size > remaining && !selected.is_empty() {
                break;
            }
            remaining = remaining.saturating_sub(size);
            selected.push(entry.clone());
        }
        Ok(selected)
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        let position = self
            .position(index)
            .ok_or(Error::Store(StorageError::Compacted))?;
        let entry = self
            .entries
            .get(position)
            .ok_or(Error::Store(StorageError::Unavailable))?;
        Ok(entry.term)
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    /// Returns the cached snapshot if it is recent enough and lists `to` as a member. A follower rejects a
    /// snapshot that omits it, so a member added later needs a fresh one.
    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        let is_usable = |snapshot: &&Snapshot| {
            let metadata = snapshot.get_metadata();
            let members = metadata.get_conf_state();
            metadata.index >= request_index.max(self.base.0)
                && (members.voters.contains(&to) || members.learners.contains(&to))
        };
        match self.outgoing.as_ref().filter(is_usable) {
            Some(snapshot) => Ok(snapshot.clone()),
            None => {
                self.snapshot_requested.set(true);
                Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}

/// The encoded size of an entry's index, term and type.
const ENTRY_OVERHEAD: usize = 16;
