//! Helpers for using sled on a disk that may fill up. After a failed write, sled rejects all operations until
//! it is reopened.
//!
//! Used for the image metadata and for the worker's state.

use std::fs::File;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use rustix::fs::FlockOperation;

/// Free space that one write may need: two of sled's 512 KiB segments.
pub(crate) const MIN_FREE_BYTES: u64 = 1 << 20;

/// Timeout for sled to release its lock. Far longer than its threads need to finish.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the disk has space for a write of `bytes` bytes. Check this first: sled stores a large
/// page in a separate file, and if writing that fails, its next flush hangs forever.
pub fn has_room(path: &Path, bytes: usize) -> bool {
    // Allow twice the size, since sled writes a page again when it splits it.
    let needed = MIN_FREE_BYTES.saturating_add((bytes as u64).saturating_mul(2));
    !crate::content::disk::free_bytes(path).is_ok_and(|free| free < needed)
}

/// Opens a database without a background flusher. [`crate::sled_sync::SledSync`] makes its changes durable.
///
/// # Errors
/// Fails if sled cannot open the database.
pub fn open(path: &Path, cache_bytes: u64) -> sled::Result<sled::Db> {
    remove_unfinished_snapshots(path)?;
    let config = sled::Config::new().path(path).cache_capacity(cache_bytes);
    config.flush_every_ms(None).open()
}

/// Removes partial snapshots. sled writes a snapshot on open; if that is interrupted, every later open
/// reports a corrupt database.
fn remove_unfinished_snapshots(path: &Path) -> std::io::Result<()> {
    let Ok(file) = File::open(path.join("db")) else {
        return Ok(());
    };
    if rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        // The database is in use. Opening it will report that.
        return Ok(());
    }
    let removed = std::fs::read_dir(path).and_then(|entries| {
        let paths = entries.flatten().map(|entry| entry.path());
        let mut unfinished = paths.filter(|path| path.extension().is_some_and(|end| end == "generating"));
        unfinished.try_for_each(std::fs::remove_file)
    });
    rustix::fs::flock(&file, FlockOperation::Unlock)?;
    removed
}

/// Waits up to [`RELEASE_TIMEOUT`] for the database's file lock to be free. sled's threads may hold it
/// briefly after the database is dropped. If the lock is still held after the timeout, the next `open` fails.
pub fn wait_until_released(path: &Path) {
    let (sender, receiver) = mpsc::channel();
    let Ok(file) = File::open(path.join("db")) else {
        return;
    };
    let waiting = std::thread::Builder::new().spawn(move || {
        let locked = rustix::fs::flock(&file, FlockOperation::LockExclusive);
        // Unlock explicitly: a forked child shares the open file until its `exec`, so closing is not enough.
        let released = rustix::fs::flock(&file, FlockOperation::Unlock);
        let _ignored = sender.send(locked.and(released));
    });
    if waiting.is_ok() {
        let _in_time = receiver.recv_timeout(RELEASE_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_ignores_partial_snapshot() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let db = open(scratch.path(), 1 << 20).expect("a new database");
        db.insert("key", "value").expect("written");
        db.flush().expect("flushed");
        drop(db);
        wait_until_released(scratch.path());
        std::fs::write(scratch.path().join("snap.00000000FFFFFFFF.generating"), "").expect("written");

        let db = open(scratch.path(), 1 << 20).expect("opened again");
        assert_eq!(db.get("key").expect("read"), Some("value".into()));
    }
}
