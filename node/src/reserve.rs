//! Blocks and inodes that are set aside so that the daemon can start on a full disk, where only it can free room.
//!
//! Opening a database writes a new snapshot of it.

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use std::{fs, io, path::Path};

const DIR: &str = "reserve";

/// A start creates fewer files than this, and writes at most a few of sled's 512 KiB segments.
const FILES: u64 = 32;
const FILE_BYTES: u64 = 128 << 10;

/// Frees the reserve if the disk has less room than that.
pub(crate) fn release_if_needed(state_dir: &Path) {
    let is_full = statvfs(state_dir).is_ok_and(|disk| {
        disk.f_bavail.saturating_mul(disk.f_frsize) < FILES * FILE_BYTES
            || (disk.f_files > 0 && disk.f_favail < FILES)
    });
    if is_full && fs::remove_dir_all(state_dir.join(DIR)).is_ok() {
        tracing::warn!("the disk is full; starting with the reserved space");
    }
}

/// Takes the reserve, or as much of it as is free.
pub(crate) fn refill(state_dir: &Path) {
    let dir = state_dir.join(DIR);
    let allocate = |number: u64| -> io::Result<()> {
        let file = fs::File::options()
            .append(true)
            .create(true)
            .open(dir.join(number.to_string()))?;
        Ok(fallocate(file, FallocateFlags::empty(), 0, FILE_BYTES)?)
    };
    if let Err(error) = fs::create_dir_all(&dir).and_then(|()| (0..FILES).try_for_each(allocate)) {
        tracing::debug!(%error, "cannot reserve space for the next start");
    }
}
