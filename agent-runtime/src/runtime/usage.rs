//! Disk usage of containers' writable layers and logs, for `system df` and `system prune`.

use std::path::PathBuf;
use std::time::SystemTime;

use shoal_images::image::blocking;

use crate::container::id::ContainerId;
use crate::volumes::usage::bytes_on_disk;

use super::Runtime;

/// The log of a removed container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OrphanedLog {
    pub id: ContainerId,
    pub bytes: u64,
    /// Time of the last write to the log.
    pub last_write: SystemTime,
}

/// Usage of the file system that holds this node's images, as df(1) reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes in use.
    pub used: u64,
    /// Bytes available.
    pub free: u64,
}

impl Runtime {
    /// Returns the usage of the file system that holds the images.
    ///
    /// # Errors
    /// Fails if `statvfs` fails.
    pub fn disk_space(&self) -> std::io::Result<DiskSpace> {
        let stats = rustix::fs::statvfs(&self.config().state_dir)?;
        let used = stats.f_blocks.saturating_sub(stats.f_bfree);
        Ok(DiskSpace {
            used: used.saturating_mul(stats.f_frsize),
            free: stats.f_bavail.saturating_mul(stats.f_frsize),
        })
    }

    /// Returns the logs of removed containers, in arbitrary order.
    ///
    /// # Errors
    /// Fails if the logs or the containers cannot be listed.
    pub async fn orphaned_logs(&self) -> std::io::Result<Vec<OrphanedLog>> {
        // List logs first: a new container gets its run directory before its log, so it is never mistaken for
        // a removed one.
        let logged = self.containers_with_logs().await?;
        let existing = self.inner.container_ids().map_err(std::io::Error::other)?;
        let removed = logged
            .into_iter()
            .filter(|id| existing.binary_search(id).is_err());
        let dirs: Vec<_> = removed.map(|id| (self.log_dir(&id), id)).collect();
        let measured = blocking(move || {
            let measured = dirs.into_iter().filter_map(|(dir, id)| {
                let current = shoal_run_dir::log::file(&dir, id.as_str(), 0);
                let metadata = current.metadata().or_else(|_none| dir.metadata());
                let last_write = metadata.and_then(|metadata| metadata.modified());
                Some(OrphanedLog {
                    bytes: bytes_on_disk(&dir),
                    last_write: last_write.ok()?,
                    id,
                })
            });
            measured.collect()
        });
        Ok(measured.await.unwrap_or_default())
    }

    /// Returns the bytes used by the log of container `id`, plus the writable layer whose container or layer
    /// ID is `files`. Missing directories count as zero.
    pub async fn disk_usage(&self, id: &ContainerId, files: Option<&ContainerId>) -> u64 {
        let files = files.map(|files| self.upper_dir(files));
        let dirs: Vec<PathBuf> = files.into_iter().chain([self.log_dir(id)]).collect();
        let measured = blocking(move || dirs.iter().map(|dir| bytes_on_disk(dir)).sum());
        measured.await.unwrap_or_default()
    }

    fn log_dir(&self, id: &ContainerId) -> PathBuf {
        self.config().logs_dir.join(id.as_str())
    }
}
