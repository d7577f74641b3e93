//! Creates, mounts and populates a container's volumes, and unmounts them after their last use.
//!
//! Named volumes are never removed here. A volume's users are derived from the run directories, so they
//! survive a daemon restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_images::error_chain;
use shoal_images::image::Digest;
use shoal_images::snapshot::Rootfs;
use shoal_run_dir::layout::{self, RunDir};

use crate::container::id::ContainerId;
use crate::container::mount::{Mount, MountKind};
use crate::container::spec::ContainerSpec;
use crate::container::status::ContainerState;
use crate::files::mounts::HostMount;
use crate::plugins::plugin_name;
use crate::volumes::{PopulateError, SeedSource, VolumeError};

use super::create::CreateError;
use super::list::ListError;
use super::{Inner, Runtime, bundle, plugin_mounts};

impl Runtime {
    /// Maps each volume to the containers that mount it and have not exited, including volumes declared by
    /// images.
    ///
    /// # Errors
    /// Fails if the containers cannot be listed.
    pub async fn volume_users(&self) -> Result<BTreeMap<String, Vec<ContainerId>>, ListError> {
        let mut users: BTreeMap<String, Vec<ContainerId>> = BTreeMap::new();
        for status in self.list().await? {
            if matches!(status.state, ContainerState::Exited(_)) {
                continue;
            }
            for volume in volume_names(&self.inner.run_dir(&status.id)) {
                users.entry(volume).or_default().push(status.id.clone());
            }
        }
        Ok(users)
    }

    /// Returns the names of the volumes that a container mounts. There are none once it has been removed.
    pub fn volumes_of(&self, id: &ContainerId) -> BTreeSet<String> {
        volume_names(&self.inner.run_dir(id))
    }

    /// Renames a local volume, also in the specs of the containers that mount it. Calling it again completes an
    /// interrupted call.
    ///
    /// # Errors
    /// Fails if both names exist, or on a disk error.
    pub async fn rename_volume(&self, name: &str, new: &str) -> io::Result<()> {
        if self.inner.volumes.directory(name).exists() {
            self.inner
                .volumes
                .rename(name, new)
                .await
                .map_err(io::Error::other)?;
        }
        for id in self.inner.container_ids().map_err(io::Error::other)? {
            let path = self.inner.run_dir(&id).join(layout::SPEC);
            let Ok(mut spec) = bundle::read_json::<ContainerSpec>(&path) else {
                continue;
            };
            let mut mounts = Vec::from_iter(spec.mounts.iter_mut());
            mounts.retain(|mount| mount.kind == MountKind::Volume && mount.source == name);
            if mounts.is_empty() {
                continue;
            }
            mounts
                .into_iter()
                .for_each(|mount| new.clone_into(&mut mount.source));
            let temporary = path.with_extension("new");
            match bundle::write_json(&temporary, &spec).and_then(|()| std::fs::rename(&temporary, &path)) {
                // The container has been removed meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
        Ok(())
    }
}

/// Prepares the spec's volumes and returns their directories by name.
pub(super) async fn ensure(
    inner: &Inner,
    spec: &ContainerSpec,
    rootfs: &Rootfs,
) -> Result<BTreeMap<String, PathBuf>, CreateError> {
    inner.volumes.await_installs().await;
    let mut directories = BTreeMap::new();
    let mut from_plugins = Vec::new();
    for (index, mount) in spec
        .mounts
        .iter()
        .enumerate()
        .filter(|(_, mount)| mount.kind == MountKind::Volume)
    {
        let failed = |error: &dyn std::error::Error| CreateError::Spec {
            field: format!("mounts[{index}].source"),
            message: error_chain(error),
        };
        let name = &mount.source;
        let volume_spec = spec.volumes.get(name).cloned().unwrap_or_default();
        if let (Some(seed), None) = (&volume_spec.seed, plugin_name(&volume_spec.driver)) {
            let image: Digest = seed.image.parse().map_err(|error| failed(&error))?;
            let of_volume = spec.mounts.iter().filter(|other| other.source == *name);
            let source = SeedSource {
                lowers: rootfs.mounted.get(&image).cloned().unwrap_or_default(),
                path: seed.path.clone(),
                chosen_at: seed.chosen_at,
                subpaths: of_volume.filter_map(subpath).map(Path::to_owned).collect(),
            };
            let seeded = inner.volumes.seed(name, volume_spec.clone(), source).await;
            seeded.map_err(|error| failed(&error))?;
        }
        let volume = inner.volumes.ensure(name, volume_spec.clone()).await;
        let mut volume = volume.map_err(|error| failed(&error))?;
        if volume.is_plugin() {
            let mounted = inner.volumes.mount_plugin(name).await;
            let mounted = mounted.map_err(|error| failed(&error))?;
            volume.mountpoint.clone_from(&mounted.path);
            from_plugins.push(mounted);
            // Record the mount at once, so that the monitor checks it.
            plugin_mounts::write(&inner.run_dir(&spec.id), &from_plugins).map_err(|error| failed(&error))?;
        } else {
            if volume_spec.is_project && volume.options.is_empty() {
                let subpath = subpath(mount).map(Path::to_owned);
                let nested = nested_targets(spec, mount);
                let prepared = inner
                    .volumes
                    .prepare_project_mount(name, subpath.unwrap_or_default(), nested);
                prepared.await.map_err(|error| failed(&error))?;
            }
            // If the spec sets different options, update the volume. A spec without options uses it unchanged.
            if !volume_spec.options.is_empty() && volume_spec.options != volume.options {
                let changed = inner.volumes.set_options(name, volume_spec).await;
                changed.map_err(|error| failed(&error))?;
            }
            inner.volumes.mount(name).await.map_err(|error| failed(&error))?;
        }
        populate(inner, mount, rootfs)
            .await
            .map_err(|error| failed(&error))?;
        directories.insert(name.clone(), volume.mountpoint);
    }
    Ok(directories)
}

/// Copies the image's files at the mount's target into its volume if that is empty, unless the mount has `nocopy`.
async fn populate(inner: &Inner, mount: &Mount, rootfs: &Rootfs) -> Result<(), PopulateError> {
    let volumes = &inner.volumes;
    let name = &mount.source;
    let lowers = &rootfs.lowers;
    match subpath(mount) {
        _ if mount.options.iter().any(|option| option == "nocopy") => Ok(()),
        Some(subpath) => {
            volumes
                .populate_subpath((name, subpath), lowers, &mount.target)
                .await
        }
        None => volumes.populate(name, lowers, &mount.target).await,
    }
}

/// Returns the targets of the container's other mounts that lie below `mount`, relative to it.
fn nested_targets(spec: &ContainerSpec, mount: &Mount) -> Vec<PathBuf> {
    let payloads = spec.payloads.iter().map(|file| &file.target);
    let targets = spec.mounts.iter().map(|other| &other.target).chain(payloads);
    let below = targets.filter_map(|target| target.strip_prefix(&mount.target).ok());
    below
        .filter(|path| !path.as_os_str().is_empty())
        .map(Path::to_owned)
        .collect()
}

/// Returns the host paths of a stopped container's binds and existing volumes, and mounts those volumes. The
/// caller must `release` them.
pub(super) async fn host_mounts(inner: &Inner, mounts: &[Mount]) -> Result<Vec<HostMount>, VolumeError> {
    let mut resolved = Vec::new();
    for mount in mounts {
        let source = match mount.kind {
            MountKind::Tmpfs | MountKind::Image => continue,
            MountKind::Bind => PathBuf::from(&mount.source),
            MountKind::Volume => match inner.volumes.mount(&mount.source).await {
                Err(VolumeError::NotFound { .. }) => continue,
                Err(error) => return Err(error),
                Ok(()) => inner.volumes.inspect(&mount.source).await?.mountpoint,
            },
        };
        resolved.push(HostMount {
            source,
            subpath: subpath(mount).map(Path::to_owned),
            target: mount.target.clone(),
            read_only: mount.read_only,
            is_recursive: !mount
                .options
                .iter()
                .any(|option| option == "bind-recursive=disabled"),
        });
    }
    Ok(resolved)
}

pub(super) fn subpath(mount: &Mount) -> Option<&Path> {
    let mut options = mount.options.iter();
    options.find_map(|option| option.strip_prefix("volume-subpath=").map(Path::new))
}

/// Returns the volume names in a container's stored spec.
pub(super) fn volume_names(directory: &RunDir) -> BTreeSet<String> {
    let spec = bundle::read_json::<ContainerSpec>(&directory.join(layout::SPEC));
    let names = spec.iter().flat_map(ContainerSpec::volume_names);
    names.map(str::to_owned).collect()
}

/// Unmounts each of the given volumes that no container uses.
pub(super) async fn release(inner: &Arc<Inner>, names: BTreeSet<String>) {
    plugin_mounts::release(inner, &names).await;
    for name in names {
        let runtime = Arc::clone(inner);
        let volume = name.clone();
        let is_used = move || {
            // If the containers cannot be listed, assume that the volume is in use.
            let ids = runtime.container_ids();
            ids.map_or(true, |ids| {
                ids.iter()
                    .any(|id| volume_names(&runtime.run_dir(id)).contains(&volume))
            })
        };
        if let Err(error) = inner.volumes.release(&name, is_used).await {
            tracing::warn!(volume = name, error = %error_chain(&error), "failed to unmount volume");
        }
    }
}

/// Unmounts unused local volumes that a previous daemon left mounted. Plugins' mounts are only adopted, and only
/// now, so that the daemon's start never waits for a plugin.
pub(super) async fn release_unused(inner: &Arc<Inner>) {
    let listed = inner.volumes.list().await.unwrap_or_default();
    let (of_plugins, local): (Vec<_>, Vec<_>) =
        listed.into_iter().partition(crate::volumes::Volume::is_plugin);
    let mounted = local.into_iter().filter(|volume| !volume.options.is_empty());
    release(inner, mounted.map(|volume| volume.name).collect()).await;
    for volume in of_plugins {
        inner.volumes.adopt_plugin_mount(&volume.name).await;
    }
}
