//! What it takes to keep a sled database usable on a disk that fills up: it refuses everything after its first failed write,
//! and has to be opened anew.
//!
//! For the records of images and for the worker's state.

use std::fs::File;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use rustix::fs::FlockOperation;

/// What one change may need: two of sled's segments of 512 KiB.
pub(crate) const ROOM_BYTES: u64 = 1 << 20;

/// Much longer than sled's threads take to end what they were doing.
const RELEASE_LIMIT: Duration = Duration::from_secs(5);

/// Has the disk of this database room for a change of so many bytes? To be asked first: a large page goes into a file of its
/// own, and after failing to write that sled waits for ever in its next flush.
pub fn has_room(path: &Path, bytes: usize) -> bool {
    // A page is written again when it is split.
    let needed = ROOM_BYTES.saturating_add((bytes as u64).saturating_mul(2));
    !crate::content::disk::free_bytes(path).is_ok_and(|free| free < needed)
}

/// Opens a database without a background flusher. [`crate::sled_sync::SledSync`] makes its changes durable.
///
/// # Errors
/// Those of sled.
pub fn open(path: &Path, cache_bytes: u64) -> sled::Result<sled::Db> {
    remove_unfinished_snapshots(path)?;
    let config = sled::Config::new().path(path).cache_capacity(cache_bytes);
    config.flush_every_ms(None).open()
}

/// sled writes a snapshot when it opens. If that is cut short, every later open reads the partial file and reports a corrupt
/// database.
fn remove_unfinished_snapshots(path: &Path) -> std::io::Result<()> {
    let Ok(file) = File::open(path.join("db")) else {
        return Ok(());
    };
    if rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        // It is in use, as opening it will say.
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

/// sled's own threads may hold a database that failed, and its lock, for a moment after it was dropped; its kind of
/// lock can be waited for. Who holds it longer is found out when it is opened.
pub fn wait_until_released(path: &Path) {
    let (told, heard) = mpsc::channel();
    let Ok(file) = File::open(path.join("db")) else {
        return;
    };
    let waiting = std::thread::Builder::new().spawn(move || {
        let locked = rustix::fs::flock(&file, FlockOperation::LockExclusive);
        // Closing is not enough: until its exec, a process that is just being started has the file open too.
        let released = rustix::fs::flock(&file, FlockOperation::Unlock);
        let _nobody_waits = told.send(locked.and(released));
    });
    if waiting.is_ok() {
        let _in_time = heard.recv_timeout(RELEASE_LIMIT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_that_a_full_disk_cut_short_is_not_read() {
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
