//! What it takes to open a sled database anew, which refuses everything after its first failed write.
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

/// Has the disk of this database room for a change?
pub fn has_room(path: &Path) -> bool {
    crate::content::disk::free_bytes(path).is_ok_and(|free| free >= ROOM_BYTES)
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
