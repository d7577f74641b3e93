//! Limits the bytes that an archive writes, by its size limit and by the free disk space.

use std::path::Path;

use rustix::io::Errno;

use super::{UnpackError, UnpackLimits};
use crate::content::disk::{DiskError, free_bytes};

/// Maximum bytes written between free space checks. Fewer when the disk is nearly full.
const SPACE_CHECK_BYTES: u64 = 64 << 20;

/// Space left free so that the daemon can still write its own state. At most 1% of the disk.
const RESERVE_BYTES: u64 = 64 << 20;

/// Minimum disk usage of a file.
const BLOCK_BYTES: u64 = 4096;

/// Tracks the bytes written into one tree.
pub(super) struct SpaceBudget<'a> {
    dest: &'a Path,
    limits: UnpackLimits,
    bytes: u64,
    /// Bytes that may be written before the next free space check.
    allowance: u64,
}

impl<'a> SpaceBudget<'a> {
    pub(super) fn new(dest: &'a Path, limits: UnpackLimits) -> Self {
        // A zero allowance makes the first file check the free space.
        Self {
            dest,
            limits,
            bytes: 0,
            allowance: 0,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Accounts for a file before it is written. Fails if it exceeds the limit or the free space.
    pub(super) fn charge(&mut self, stored: u64, real_size: u64) -> Result<(), UnpackError> {
        self.bytes = self.bytes.saturating_add(stored);
        if self.bytes > self.limits.bytes || real_size > self.limits.bytes {
            return Err(UnpackError::TooLarge {
                limit: self.limits.bytes,
            });
        }
        if let Some(left) = self.allowance.checked_sub(stored.max(BLOCK_BYTES)) {
            self.allowance = left;
            return Ok(());
        }
        let total = rustix::fs::statvfs(self.dest)
            .map(|stat| stat.f_blocks.saturating_mul(stat.f_frsize))
            .unwrap_or(u64::MAX);
        let needed = stored.saturating_add(RESERVE_BYTES.min(total / 100));
        let Some(spare) = free_bytes(self.dest)?.checked_sub(needed) else {
            return Err(DiskError::new("write", self.dest, Errno::NOSPC).into());
        };
        self.allowance = SPACE_CHECK_BYTES.min(spare / 2);
        Ok(())
    }
}
