//! Keeps a job from filling a disk, which it usually shares with the volumes of running tasks.

use crate::error::{Error, FileContext as _, Result};
use std::path::Path;

/// A job leaves this much free, or a twentieth of a small disk.
const RESERVE_BYTES: u64 = 256 << 20;

/// The magic numbers of Btrfs and ZFS, on which files may take much less room than their size.
const COMPRESSING_FILE_SYSTEMS: [i128; 2] = [0x9123_683e, 0x2fc1_2fc1];

/// Fails unless `bytes` fit on the disk of `dir` beside the reserve.
pub(crate) fn require(dir: &Path, bytes: u64) -> Result<()> {
    let disk = rustix::fs::statvfs(dir).context("find the free space in", dir)?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let needed = bytes.saturating_add(RESERVE_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 20));
    // Some file systems report no size.
    if free >= needed || disk.f_blocks == 0 {
        return Ok(());
    }
    Err(Error::NoRoom {
        path: dir.to_owned(),
        needed: needed.div_ceil(1_000_000),
        free: free / 1_000_000,
    })
}

/// Fails if a whole copy of this size is certain not to fit.
pub(crate) fn require_for_copy(dir: &Path, bytes: u64) -> Result<()> {
    let kind = rustix::fs::statfs(dir)
        .context("find the free space in", dir)?
        .f_type;
    require(
        dir,
        if COMPRESSING_FILE_SYSTEMS.contains(&kind.into()) {
            0
        } else {
            bytes
        },
    )
}
