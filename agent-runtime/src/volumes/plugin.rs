//! Volumes that a plugin provides. The node keeps only their records, and containers bind the plugin's path.
//!
//! The node mounts a volume once, for all its containers. The mount's ID is stored before the call, so that a
//! crash or timeout cannot leak it. A mount that dies is never revived: the next one gets a new ID.
//! Operations hold only the volume's own lock while they wait for a plugin.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use serde::{Deserialize, Serialize};
use shoal_images::content::disk::DiskResult;
use shoal_images::error_chain;

use super::probe::{MountState, Prober};
use super::record::VolumeRecord;
use super::{Volume, VolumeError, VolumeSpec, Volumes};
use crate::plugins::{PluginError, Plugins, lock};

/// A mount that the plugin may know of, as stored in the volume's record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MountRecord {
    id: String,
    /// Set once the plugin has responded.
    pub(super) path: Option<PathBuf>,
    /// The boot ID and the path's device number. Set while containers may use the mount.
    pub(super) live: Option<(String, u64)>,
}

/// A working mount of a plugin's volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PluginMount {
    pub(crate) volume: String,
    pub(crate) plugin: String,
    pub(crate) id: String,
    pub(crate) path: PathBuf,
}

/// Keeps a plugin's volume mounted while it is used outside a container.
#[derive(Debug)]
pub(crate) struct VolumeHold {
    _count: Arc<()>,
}

#[derive(Debug, Default)]
pub(super) struct PluginState {
    plugins: Plugins,
    boot: String,
    prober: Prober,
    /// The plugin of each volume that has a `MountRecord`.
    mounted: Mutex<BTreeMap<String, String>>,
    holds: Mutex<BTreeMap<String, Weak<()>>>,
}

impl PluginState {
    pub(super) fn new(plugins: Plugins) -> Self {
        Self {
            plugins,
            boot: std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default(),
            ..Self::default()
        }
    }
}

impl Volumes {
    /// Returns the node's plugins.
    pub fn plugins(&self) -> &Plugins {
        &self.shared.plugin.plugins
    }

    /// Like [`Self::remove`], but also has a volume's plugin remove it, which may delete its data. With `force`,
    /// the node forgets the volume even if the plugin fails.
    ///
    /// # Errors
    /// Fails like `remove`, or if the plugin fails. The volume is then still listed.
    pub async fn destroy(&self, name: &str, users: &[String], force: bool) -> Result<(), VolumeError> {
        if !users.is_empty() || !self.inspect(name).await.is_ok_and(|volume| volume.is_plugin()) {
            return self.remove(name, users).await;
        }
        let lock = self.shared.mount_lock(name);
        let _guard = lock.lock().await;
        self.run_blocking(name, super::Shared::check_not_kept).await?;
        let mut record = self.record(name).await?;
        let removed = async {
            self.unmount_plugin(name, &mut record).await?;
            let driver = self.plugins().driver(&record.driver).await;
            driver
                .map_err(failed(name))?
                .remove(name)
                .await
                .map_err(failed(name))
        };
        match removed.await {
            Err(error) if force => {
                tracing::warn!(
                    error = error_chain(&error),
                    "forgetting a volume that its plugin did not remove"
                );
            }
            result => result?,
        }
        if let Some(mount) = &record.mount {
            self.detach_if_dead(mount).await;
        }
        self.remove(name, users).await?;
        self.track(name, None);
        Ok(())
    }

    pub(super) async fn ensure_plugin(
        &self,
        name: &str,
        plugin: &str,
        spec: VolumeSpec,
    ) -> Result<Volume, VolumeError> {
        let lock = self.shared.mount_lock(name);
        let _guard = lock.lock().await;
        match self.inspect(name).await {
            Err(VolumeError::NotFound { .. }) => {}
            existing => return spec.check_driver(existing?),
        }
        let driver = self.plugins().driver(plugin).await.map_err(failed(name))?;
        let scope = driver.scope().await.map_err(failed(name))?;
        driver.ensure(name, &spec.options).await.map_err(failed(name))?;
        self.run_blocking(name, move |shared, name| {
            let _guard = shared.lock();
            match shared.read(name) {
                Err(VolumeError::NotFound { .. }) => {}
                existing => return spec.check_driver(existing?),
            }
            let disk = |source| VolumeError::Disk {
                name: name.to_owned(),
                source,
            };
            // Without `_data`, no code can mistake an empty local directory for the volume.
            let no_data = |data: &std::path::Path| std::fs::remove_dir(data).on("remove", data).map_err(disk);
            let mut record = VolumeRecord::now(spec);
            scope.clone_into(&mut record.scope);
            shared.create_from(name, record, disk, |data, _record| no_data(data))
        })
        .await
    }

    /// Returns the volume's mount, and has the plugin mount it unless a working one exists.
    pub(crate) async fn mount_plugin(&self, name: &str) -> Result<PluginMount, VolumeError> {
        let lock = self.shared.mount_lock(name);
        let _guard = lock.lock().await;
        let mut record = self.record(name).await?;
        if let Some(mount) = self.verify(name, &mut record).await? {
            return Ok(mount);
        }
        self.unmount_plugin(name, &mut record).await?;
        let plugin = record.driver.clone();
        let driver = self.plugins().driver(&plugin).await.map_err(failed(name))?;
        // A plugin that was killed or reinstalled may have forgotten the volume.
        driver.ensure(name, &record.options).await.map_err(failed(name))?;
        let id = hex::encode(rand::random::<[u8; 32]>());
        let mut mount = MountRecord {
            id: id.clone(),
            path: None,
            live: None,
        };
        self.store_mount(name, &mut record, Some(mount.clone())).await?;
        let path = driver.mount(name, &id).await.map_err(failed(name))?;
        let (path, device) = match self.shared.plugin.prober.probe(&path).await {
            MountState::Present { path, device } if path.starts_with(driver.mount_root()) => (path, device),
            MountState::Unresponsive => return Err(failed(name)(PluginError::Unresponsive { plugin, path })),
            MountState::Present { .. } | MountState::Gone => {
                return Err(failed(name)(PluginError::Malformed {
                    plugin,
                    call: "VolumeDriver.Mount",
                    problem: format!(
                        "\"{}\" is not a directory of the plugin on this node",
                        path.display()
                    ),
                }));
            }
        };
        mount.path = Some(path.clone());
        mount.live = Some((self.shared.plugin.boot.clone(), device));
        self.store_mount(name, &mut record, Some(mount)).await?;
        Ok(PluginMount {
            volume: name.to_owned(),
            plugin,
            id,
            path,
        })
    }

    /// Has the plugin unmount the volume, unless it is held or `is_used` returns `true`.
    pub(crate) async fn release_plugin(
        &self,
        name: &str,
        is_used: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<(), VolumeError> {
        let volume_lock = self.shared.mount_lock(name);
        let _guard = volume_lock.lock().await;
        let is_held = lock(&self.shared.plugin.holds)
            .get(name)
            .is_some_and(|hold| hold.strong_count() > 0);
        if is_held || self.run_blocking(name, |_, _| Ok(is_used())).await? {
            return Ok(());
        }
        match self.record(name).await {
            Err(VolumeError::NotFound { .. }) => self.track(name, None),
            record => self.unmount_plugin(name, &mut record?).await?,
        }
        Ok(())
    }

    /// Probes the volume's mount, and records it if the mount is lost.
    pub(crate) async fn check_plugin_mount(&self, name: &str) -> Result<(), VolumeError> {
        let lock = self.shared.mount_lock(name);
        let _guard = lock.lock().await;
        self.verify(name, &mut self.record(name).await?).await.map(drop)
    }

    /// Returns whether the volume's record shows that this mount no longer works.
    pub(crate) async fn is_lost(&self, used: &PluginMount) -> bool {
        let is_current = |mount: MountRecord| mount.id == used.id && mount.live.is_some();
        let record = self.record(&used.volume).await;
        record.is_ok_and(|record| !record.mount.is_some_and(is_current))
    }

    /// Returns whether an operation on the volume is in progress.
    pub(crate) fn is_busy(&self, name: &str) -> bool {
        self.shared.mount_lock(name).try_lock().is_err()
    }

    /// Returns the volumes that a plugin may have mounted, each with its plugin.
    pub(crate) fn plugin_mounts(&self) -> BTreeMap<String, String> {
        lock(&self.shared.plugin.mounted).clone()
    }

    /// Adds a mount that an earlier daemon recorded to [`Self::plugin_mounts`].
    pub(crate) async fn adopt_plugin_mount(&self, name: &str) {
        if let Ok(record) = self.record(name).await {
            self.track(name, record.mount.map(|_| record.driver));
        }
    }

    pub(crate) fn hold(&self, name: &str) -> VolumeHold {
        let mut holds = lock(&self.shared.plugin.holds);
        holds.retain(|_, hold| hold.strong_count() > 0);
        let count = holds.get(name).and_then(Weak::upgrade).unwrap_or_default();
        holds.insert(name.to_owned(), Arc::downgrade(&count));
        VolumeHold { _count: count }
    }

    /// Returns the recorded mount if it works, and otherwise marks it as lost.
    async fn verify(
        &self,
        name: &str,
        record: &mut VolumeRecord,
    ) -> Result<Option<PluginMount>, VolumeError> {
        let Some(MountRecord {
            id,
            path: Some(path),
            live: Some((boot, device)),
        }) = record.mount.clone()
        else {
            return Ok(None);
        };
        let state = &self.shared.plugin;
        let plugin = record.driver.clone();
        match state.prober.probe(&path).await {
            // Another device means that the plugin has unmounted or replaced the file system.
            MountState::Present { device: found, .. } if found == device && boot == state.boot => {
                let volume = name.to_owned();
                Ok(Some(PluginMount {
                    volume,
                    plugin,
                    id,
                    path,
                }))
            }
            MountState::Unresponsive => Err(failed(name)(PluginError::Unresponsive { plugin, path })),
            MountState::Present { .. } | MountState::Gone => {
                tracing::warn!(volume = name, plugin, "a plugin's mount is lost");
                state.plugins.suspect(&plugin);
                self.retire(name, record).await.map(|()| None)
            }
        }
    }

    /// Ends the recorded mount. It stays recorded until the plugin responds.
    async fn unmount_plugin(&self, name: &str, record: &mut VolumeRecord) -> Result<(), VolumeError> {
        let Some(mount) = record.mount.clone() else {
            return Ok(());
        };
        self.retire(name, record).await?;
        let driver = self
            .plugins()
            .driver(&record.driver)
            .await
            .map_err(failed(name))?;
        // Detach only once the plugin is back. It then starts under the same conditions as with Docker, and does
        // not restore a mount that nothing uses.
        self.detach_if_dead(&mount).await;
        match driver.unmount(name, &mount.id).await {
            // The plugin may never have completed the mount, or may have restarted since.
            Err(error @ PluginError::Rejected { .. }) => {
                tracing::info!(
                    volume = name,
                    error = error_chain(&error),
                    "dropping a plugin's mount"
                );
            }
            result => result.map_err(failed(name))?,
        }
        self.store_mount(name, record, None).await
    }

    async fn detach_if_dead(&self, mount: &MountRecord) {
        if let Some(path) = &mount.path {
            self.shared.plugin.prober.detach_if_dead(path).await;
        }
    }

    /// Records that containers must not use the mount.
    async fn retire(&self, name: &str, record: &mut VolumeRecord) -> Result<(), VolumeError> {
        let retired = record
            .mount
            .clone()
            .map(|mount| MountRecord { live: None, ..mount });
        self.store_mount(name, record, retired).await
    }

    async fn store_mount(
        &self,
        name: &str,
        record: &mut VolumeRecord,
        mount: Option<MountRecord>,
    ) -> Result<(), VolumeError> {
        if record.mount == mount {
            return Ok(());
        }
        record.mount = mount;
        let stored = record.clone();
        self.run_blocking(name, move |shared, name| {
            stored
                .write(&shared.dir.join(name))
                .map_err(|source| VolumeError::Disk {
                    name: name.to_owned(),
                    source,
                })
        })
        .await?;
        self.track(name, record.mount.as_ref().map(|_| record.driver.clone()));
        Ok(())
    }

    fn track(&self, name: &str, plugin: Option<String>) {
        let mut mounted = lock(&self.shared.plugin.mounted);
        match plugin {
            Some(plugin) => mounted.insert(name.to_owned(), plugin),
            None => mounted.remove(name),
        };
    }

    async fn record(&self, name: &str) -> Result<VolumeRecord, VolumeError> {
        self.run_blocking(name, super::Shared::read_record).await
    }
}

fn failed(name: &str) -> impl Fn(PluginError) -> VolumeError {
    move |source| VolumeError::Plugin {
        name: name.to_owned(),
        source,
    }
}
