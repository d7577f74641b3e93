//! Tracks which containers use which mounts of plugin volumes, and monitors plugins and mounts.
//!
//! A container's bind of a dead mount cannot be repaired, so the monitor kills the container, and its restart
//! policy replaces it. The monitor also retries the unmounts that failed. It never waits for a plugin.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shoal_images::error_chain;
use shoal_run_dir::layout::{self, RunDir};

use crate::container::id::ContainerId;
use crate::container::signal::Signal;
use crate::volumes::{PluginMount, VolumeError};

use super::list::ListError;
use super::{Inner, Runtime, bundle, unblock, volumes};

/// File in the run directory that lists the container's `PluginMount`s.
const MOUNTS_FILE: &str = "plugin-mounts.json";

/// File in the run directory with the reason why the monitor killed the container.
const LOST_FILE: &str = "lost-volume";

/// Interval between scans for plugins and probes of mounts.
const MONITOR_INTERVAL: Duration = Duration::from_secs(2);

/// How long a container's exit or removal waits for unmounts. Slower ones continue in the background.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

impl Runtime {
    /// Unmounts the plugin volumes of an exited container, unless others use them, so that another node can
    /// mount them.
    pub async fn release_plugin_volumes(&self, id: &ContainerId) {
        let used = read(&self.inner.run_dir(id)).into_iter();
        release(&self.inner, &used.map(|mount| mount.volume).collect()).await;
    }

    /// Returns a message if the container was killed because it lost a plugin's volume.
    pub fn lost_volume(&self, id: &ContainerId) -> Option<String> {
        std::fs::read_to_string(self.inner.run_dir(id).join(LOST_FILE)).ok()
    }

    async fn check_plugin_mounts(&self) {
        let mounted = self.inner.volumes.plugin_mounts();
        if mounted.is_empty() {
            return;
        }
        let inner = Arc::clone(&self.inner);
        let Ok(used) = unblock(move || in_use(&inner).map_err(io::Error::other)).await else {
            return;
        };
        for (id, mount) in &used {
            if self.inner.volumes.is_lost(mount).await {
                self.kill_for_lost_mount(id, mount).await;
            }
        }
        for name in mounted
            .into_keys()
            .filter(|name| !self.inner.volumes.is_busy(name))
        {
            if used.iter().any(|(_, mount)| mount.volume == name) {
                let volumes = self.inner.volumes.clone();
                tokio::spawn(async move { log_failure(volumes.check_plugin_mount(&name).await) });
            } else {
                let releasing = release_one(&self.inner, name);
                tokio::spawn(async move { log_failure(releasing.await) });
            }
        }
    }

    async fn kill_for_lost_mount(&self, id: &ContainerId, mount: &PluginMount) {
        let PluginMount { volume, plugin, .. } = mount;
        let reason =
            format!("killed because volume {volume:?} was lost: plugin {plugin:?} stopped or unmounted it");
        if let Err(error) = std::fs::write(self.inner.run_dir(id).join(LOST_FILE), reason) {
            tracing::warn!(container = %id, %error, "cannot record why a container is killed");
        }
        // A container that is still being created is killed in a later round.
        if self.kill(id, Signal::KILL).await.is_ok() {
            tracing::warn!(container = %id, volume, plugin, "killed a container that lost its volume");
        }
    }
}

/// Runs until the runtime is dropped.
pub(super) async fn monitor(runtime: Weak<Inner>) {
    while let Some(inner) = runtime.upgrade() {
        inner.volumes.plugins().poll().await;
        Runtime { inner }.check_plugin_mounts().await;
        tokio::time::sleep(MONITOR_INTERVAL).await;
    }
}

/// Records the mounts that a new container binds.
pub(super) fn write(directory: &RunDir, mounts: &[PluginMount]) -> io::Result<()> {
    std::fs::write(directory.join(MOUNTS_FILE), serde_json::to_vec(mounts)?)
}

/// Returns the mounts of the containers that have not exited. Blocks.
pub(super) fn in_use(inner: &Inner) -> Result<Vec<(ContainerId, PluginMount)>, ListError> {
    let mut used = Vec::new();
    for id in inner.container_ids()? {
        let directory = inner.run_dir(&id);
        for mount in read(&directory) {
            if !has_exited(&directory) {
                used.push((id.clone(), mount));
            }
        }
    }
    Ok(used)
}

/// Unmounts those of the volumes that a plugin has mounted and that are unused.
pub(super) async fn release(inner: &Arc<Inner>, names: &BTreeSet<String>) {
    let mounted = inner.volumes.plugin_mounts().into_keys();
    let releases = mounted.filter(|name| names.contains(name)).map(|name| {
        let releasing = release_one(inner, name);
        tokio::spawn(async move {
            if let Err(error) = releasing.await {
                tracing::warn!(
                    error = error_chain(&error),
                    "cannot unmount a plugin's volume; will retry"
                );
            }
        })
    });
    drop(tokio::time::timeout(RELEASE_TIMEOUT, futures::future::join_all(releases)).await);
}

/// Returns a future that does not keep the runtime open while it waits for the plugin.
fn release_one(inner: &Arc<Inner>, name: String) -> impl Future<Output = Result<(), VolumeError>> + use<> {
    let runtime = Arc::downgrade(inner);
    let volumes = inner.volumes.clone();
    let volume = name.clone();
    // Check the specs, which also cover the containers that are being created.
    let is_used = move || {
        let Some(inner) = runtime.upgrade() else {
            return true;
        };
        let uses = |directory: RunDir| {
            !has_exited(&directory) && volumes::volume_names(&directory).contains(&volume)
        };
        let ids = inner.container_ids();
        ids.map_or(true, |ids| ids.iter().any(|id| uses(inner.run_dir(id))))
    };
    async move { volumes.release_plugin(&name, is_used).await }
}

fn read(directory: &RunDir) -> Vec<PluginMount> {
    bundle::read_json(&directory.join(MOUNTS_FILE)).unwrap_or_default()
}

fn has_exited(directory: &RunDir) -> bool {
    directory.join(layout::EXIT).exists()
}

/// Logs at a low level, because the next round repeats the operation.
fn log_failure(result: Result<(), VolumeError>) {
    if let Err(error) = result {
        tracing::debug!(
            error = error_chain(&error),
            "cannot check or release a plugin's mount"
        );
    }
}
