//! Disk usage of volumes, for `volume prune`.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{VolumeError, Volumes};

/// Unit of `st_blocks`, regardless of the file system's block size.
const BLOCK_BYTES: u64 = 512;

impl Volumes {
    /// Returns a volume's size on disk. A volume with a plugin or driver options is a mount of another file system and
    /// counts as zero.
    ///
    /// # Errors
    /// Fails if the volume does not exist.
    pub async fn disk_usage(&self, name: &str) -> Result<u64, VolumeError> {
        self.run_blocking(name, |shared, name| {
            let volume = shared.read(name)?;
            let is_local = volume.options.is_empty() && !volume.is_plugin();
            Ok(if is_local {
                bytes_on_disk(&volume.mountpoint)
            } else {
                0
            })
        })
        .await
    }
}

/// Returns the disk usage below `root`. Unreadable or vanished files are skipped, and hard links count once
/// per name.
pub(crate) fn bytes_on_disk(root: &Path) -> u64 {
    let mut total = 0_u64;
    let mut dirs = vec![root.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            total = total.saturating_add(metadata.blocks());
            if metadata.is_dir() {
                dirs.push(entry.path());
            }
        }
    }
    total.saturating_mul(BLOCK_BYTES)
}
