//! Persistent writable layers, which outlive a container so that its successor can reuse them.
//!
//! A layer stays, even across daemon restarts, until the worker removes it.

use std::path::PathBuf;

use shoal_images::snapshot::SnapshotError;
use shoal_run_dir::layout;

use crate::container::id::ContainerId;
use crate::container::spec::ContainerSpec;

use super::{Runtime, bundle};

impl Runtime {
    /// Returns all persistent layers, whether or not a container is using them.
    ///
    /// # Errors
    /// Fails if the layers cannot be listed.
    pub async fn persistent_layers(&self) -> Result<Vec<ContainerId>, SnapshotError> {
        let kept = self.inner.snapshots.persistent_ids().await?;
        Ok(kept.into_iter().filter_map(|id| id.parse().ok()).collect())
    }

    /// Removes a layer. Idempotent.
    ///
    /// # Errors
    /// Fails if a container is still using the layer, or on a disk error.
    pub async fn remove_layer(&self, layer: &ContainerId) -> Result<(), SnapshotError> {
        self.inner.snapshots.release(layer.as_str()).await
    }

    /// Returns the ID under which a container's files are stored: that of its persistent layer if it has one,
    /// and otherwise `id`. So `id` may also be the ID of a layer.
    pub(super) fn snapshot_id(&self, id: &ContainerId) -> ContainerId {
        let directory = self.inner.run_dir(id);
        let spec = bundle::read_json::<ContainerSpec>(&directory.join(layout::SPEC));
        spec.ok()
            .and_then(|spec| spec.layer)
            .unwrap_or_else(|| id.clone())
    }

    /// Returns the paths of the files that are mounted at the container's `/etc/hostname`, `/etc/hosts` and
    /// `/etc/resolv.conf`.
    pub fn network_file_paths(&self, id: &ContainerId) -> [PathBuf; 3] {
        let upper = self.upper_dir(id);
        [layout::HOSTNAME, layout::HOSTS, layout::RESOLV_CONF].map(|name| upper.with_file_name(name))
    }

    /// Returns the container's overlay upper directory.
    pub(super) fn upper_dir(&self, id: &ContainerId) -> PathBuf {
        self.inner.snapshots.upper_dir(self.snapshot_id(id).as_str())
    }
}
