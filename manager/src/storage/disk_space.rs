//! Checks the disk's free space. The file system is queried every time, which takes about a microsecond.
//!
//! The threshold is one growth step of the log file plus a transaction of the maximum size.

use super::StorageError;
use std::path::{Path, PathBuf};

/// The required free space. A user transaction is at most 4 MiB, and redb writes it next to the pages that it
/// replaces.
const NEEDED_BYTES: u64 = 12 << 20;

/// The space that the log owns beyond its end, for removals on a full disk.
const RESERVED_BYTES: u64 = 2 << 20;

/// Checks the free space of the file system that holds a directory.
#[derive(Clone, Debug)]
pub struct DiskSpace {
    dir: PathBuf,
}

impl DiskSpace {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// Checks that there is space for a user's write. Rejecting early reserves the remaining space for the
    /// system's own entries and reports a full disk before anything fails.
    pub fn check(&self) -> Result<(), StorageError> {
        match free_bytes(&self.dir) {
            Some(free) if free < NEEDED_BYTES => Err(StorageError::DiskFull {
                path: self.dir.clone(),
                free,
                needed: NEEDED_BYTES,
            }),
            // If the free space is unknown, a full disk is detected on write.
            Some(_) | None => Ok(()),
        }
    }
}

/// Allocates the holes of the log file and some space after its end, so that no container can take that space.
pub(super) fn reserve(log: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::MetadataExt as _;
    let metadata = log.metadata()?;
    let wanted = metadata.len() + RESERVED_BYTES;
    let missing = wanted.saturating_sub(metadata.blocks() * 512);
    if missing > RESERVED_BYTES / 2 && free_bytes(log) > Some(missing + NEEDED_BYTES) {
        let file = std::fs::File::options().write(true).open(log)?;
        rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, wanted)?;
    }
    Ok(())
}

/// Returns the error for a write that failed for lack of space.
pub(super) fn disk_full_error(path: &Path) -> StorageError {
    StorageError::DiskFull {
        path: path.to_owned(),
        free: free_bytes(path).unwrap_or(0),
        needed: NEEDED_BYTES,
    }
}

pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    let stat = rustix::fs::statvfs(path).ok()?;
    Some(stat.f_bavail.saturating_mul(stat.f_frsize))
}
