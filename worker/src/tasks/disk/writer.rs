//! The thread that writes the worker's state and recovers from failed writes.
//!
//! sled rejects everything after its first failed write, so the database is reopened once the disk has space.
//! Part of a failed write may have reached the disk; it is rolled back, because the worker continues from its
//! previous state.

use super::{DiskError, Op, QUEUE_CAPACITY, TREES, Tree, Write};
use crate::crash;
use shoal_images::reopening::{self, has_room, wait_until_released};
use shoal_images::sled_sync::SledSync;
use sled::IVec;
use sled::transaction::{TransactionError, Transactional};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

/// Size of sled's page cache. The default is a gigabyte.
const CACHE_BYTES: u64 = 4 * 1024 * 1024;

/// A tree, a key, and the key's new value.
type Change<'a> = (Tree, &'a str, Option<&'a [u8]>);

pub(super) struct Database {
    db: sled::Db,
    sync: SledSync,
    pub(super) trees: Vec<sled::Tree>,
}

pub(super) struct Writer {
    path: PathBuf,
    /// `None` after a failed write, until a later write finds enough disk space.
    open: Option<Database>,
    /// Undo log: the previous value of each key written since the last flush.
    undo: BTreeMap<(Tree, String), Option<IVec>>,
}

pub(super) fn open(path: &Path) -> sled::Result<Database> {
    let db = reopening::open(path, CACHE_BYTES)?;
    let trees = TREES.iter().map(|name| db.open_tree(name));
    let trees = trees.collect::<sled::Result<_>>()?;
    let sync = SledSync::new(path)?;
    Ok(Database { db, sync, trees })
}

impl Database {
    /// Sets or removes keys atomically, so that a crash cannot store an update's version without its tasks.
    fn apply<'a>(&self, changes: impl Iterator<Item = Change<'a>> + Clone) -> sled::Result<()> {
        let applied = self.trees.as_slice().transaction(|trees| {
            for (tree, key, value) in changes.clone() {
                match value {
                    Some(value) => trees[tree as usize].insert(key, value)?,
                    None => trees[tree as usize].remove(key)?,
                };
            }
            Ok(())
        });
        applied.map_err(|error: TransactionError<Infallible>| match error {
            TransactionError::Storage(error) => error,
            TransactionError::Abort(never) => match never {},
        })
    }
}

impl Writer {
    pub(super) fn new(path: &Path, open: Database) -> Self {
        Self {
            path: path.to_owned(),
            open: Some(open),
            undo: BTreeMap::new(),
        }
    }

    pub(super) fn run(mut self, mut queue: mpsc::Receiver<Write>) {
        while let Some(first) = queue.blocking_recv() {
            let mut batch = vec![first];
            while batch.len() < QUEUE_CAPACITY {
                let Ok(next) = queue.try_recv() else { break };
                batch.push(next);
            }
            let needs_flush = batch.iter().any(|write| write.done.is_some());
            let result = self.write(batch.iter().flat_map(|write| &write.ops), needs_flush);
            crash::reached("worker.disk.2-flushed");
            for done in batch.into_iter().filter_map(|write| write.done) {
                // The caller may have stopped waiting.
                drop(done.send(result.clone().map_err(DiskError::Write)));
            }
        }
    }

    /// Writes a batch. After a sled error the database stays closed until the next write.
    fn write<'a>(&mut self, ops: impl Iterator<Item = &'a Op> + Clone, flush: bool) -> sled::Result<()> {
        let bytes = ops.clone().filter_map(|op| op.value.as_ref()).map(Vec::len).sum();
        if !has_room(&self.path, bytes) {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        let mut open = match self.open.take() {
            Some(open) => open,
            None => self.reopen()?,
        };
        for op in ops.clone() {
            let before = open.trees[op.tree as usize].get(&op.key)?;
            self.undo.entry((op.tree, op.key.clone())).or_insert(before);
        }
        open.apply(ops.map(|op| (op.tree, op.key.as_str(), op.value.as_deref())))?;
        crash::reached("worker.disk.1-written");
        if flush {
            open.sync.flush(&open.db)?;
            self.undo.clear();
        }
        self.open = Some(open);
        Ok(())
    }

    fn reopen(&self) -> sled::Result<Database> {
        wait_until_released(&self.path);
        let open = open(&self.path)?;
        let before = self.undo.iter();
        open.apply(before.map(|((tree, key), value)| (*tree, key.as_str(), value.as_deref())))?;
        Ok(open)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::disk::{put, remove};

    #[test]
    fn rolls_back_failed_write() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = Writer::new(dir.path(), open(dir.path()).unwrap());
        let first = [put(Tree::Tasks, "changed", &1), put(Tree::Tasks, "removed", &1)];
        writer.write(first.iter(), true).unwrap();
        let failed = [
            put(Tree::Tasks, "changed", &2),
            put(Tree::Tasks, "changed", &3),
            put(Tree::Tasks, "added", &2),
            remove(Tree::Tasks, "removed"),
        ];
        writer.write(failed.iter(), false).unwrap();
        // Simulate a flush that reported an error although everything reached the disk.
        writer.open.take().unwrap().db.flush().unwrap();

        writer
            .write([put(Tree::Tasks, "later", &4)].iter(), true)
            .unwrap();
        let tasks = &writer.open.as_ref().unwrap().trees[Tree::Tasks as usize];
        let found: Vec<_> = tasks.iter().map(Result::unwrap).collect();
        let expected = [("changed", "1"), ("later", "4"), ("removed", "1")];
        assert_eq!(found, expected.map(|(key, value)| (key.into(), value.into())));
    }
}
