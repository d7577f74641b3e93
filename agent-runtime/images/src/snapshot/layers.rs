//! Access to an existing container's layers, for copying, diffing and committing.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use super::lease::Lease;
use super::{Rootfs, SnapshotError, Snapshots, check_id, lower_dirs, open, view};
use crate::content::disk::DiskError;
use crate::image::{Digest, blocking};

/// The layer directories of a container, whether mounted or not.
#[derive(Debug)]
pub struct ContainerLayers {
    /// The writable layer.
    pub upper: PathBuf,
    /// The image's layers, topmost first.
    pub lowers: Vec<PathBuf>,
    /// The image's manifest digest.
    pub digest: Digest,
    empty: PathBuf,
}

impl ContainerLayers {
    /// Mounts the image's layers read-only.
    pub fn mount_image(&self) -> Result<OwnedFd, DiskError> {
        // Overlayfs needs at least two layers.
        let all: Vec<PathBuf> = self.lowers.iter().chain([&self.empty]).cloned().collect();
        view::mount_overlay(&all, None, true)
    }

    /// Mounts the container's files read-only, without its volumes and other mounts.
    pub fn mount_container(&self) -> Result<OwnedFd, DiskError> {
        let all: Vec<PathBuf> = [&self.upper].into_iter().chain(&self.lowers).cloned().collect();
        view::mount_overlay(&all, None, true)
    }
}

impl Snapshots {
    /// Returns a container's layer directories, or `None` if it has no snapshot.
    pub async fn layers(&self, container: &str) -> Result<Option<ContainerLayers>, SnapshotError> {
        let store = Arc::clone(&self.store);
        let id = container.to_owned();
        let lookup = move || {
            check_id(&id)?;
            let dir = store.containers_dir().join(id);
            let lease = Lease::read(&dir)?;
            Ok(lease.map(|lease| ContainerLayers {
                upper: dir.join("upper"),
                lowers: lower_dirs(&store, &lease),
                digest: lease.image,
                empty: store.empty_dir(),
            }))
        };
        blocking(lookup).await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Locks the snapshot of a stopped container for mounting. Returns `None` if it has none.
    pub async fn reopen(&self, container: &str) -> Result<Option<Rootfs>, SnapshotError> {
        let store = Arc::clone(&self.store);
        let id = container.to_owned();
        let opened = move || {
            check_id(&id)?;
            let dir = store.containers_dir().join(&id);
            let lease = Lease::read(&dir)?;
            lease.map(|lease| open(&store, &lease, &dir, &id)).transpose()
        };
        blocking(opened).await.unwrap_or(Err(SnapshotError::Stopped))
    }
}
