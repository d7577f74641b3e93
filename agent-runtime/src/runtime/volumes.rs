//! The volumes of a container, by name: made on first use, mounted while containers use them, filled from the image.
//!
//! Called while a container is created and removed; never removes a named volume. Who uses a volume is read from the run
//! directories, so that a restart of the daemon changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use shoal_run_dir::layout::{self, RunDir};

use crate::container::id::ContainerId;
use crate::container::mount::MountKind;
use crate::container::spec::ContainerSpec;
use crate::container::status::ContainerState;
use crate::image::Digest;
use crate::snapshot::Rootfs;

use super::create::{CreateError, chain};
use super::list::ListError;
use super::{Inner, Runtime, bundle};

impl Runtime {
    /// The containers that have not ended and name a volume, those of their image included, by volume.
    ///
    /// # Errors
    /// When the containers cannot be listed.
    pub async fn volume_users(&self) -> Result<BTreeMap<String, Vec<ContainerId>>, ListError> {
        let mut users: BTreeMap<String, Vec<ContainerId>> = BTreeMap::new();
        for status in self.list().await? {
            if matches!(status.state, ContainerState::Exited(_)) {
                continue;
            }
            for volume in named_in(&self.inner.run_dir(&status.id)) {
                users.entry(volume).or_default().push(status.id.clone());
            }
        }
        Ok(users)
    }
}

/// The directory of each volume that a spec names.
pub(super) async fn ensure(
    inner: &Inner,
    spec: &ContainerSpec,
    rootfs: &Rootfs,
) -> Result<BTreeMap<String, PathBuf>, CreateError> {
    let mut directories = BTreeMap::new();
    for (index, mount) in spec
        .mounts
        .iter()
        .enumerate()
        .filter(|(_, mount)| mount.kind == MountKind::Volume)
    {
        let failed = |error: &dyn std::error::Error| CreateError::Spec {
            field: format!("mounts[{index}].source"),
            message: chain(error),
        };
        let name = &mount.source;
        let wanted = spec.volumes.get(name).cloned().unwrap_or_default();
        if let Some(seed) = &wanted.seed {
            let image: Digest = seed.image.parse().map_err(|error| failed(&error))?;
            let lowers = rootfs.mounted.get(&image).map_or(&[][..], Vec::as_slice);
            let seeded = inner.volumes.seed(name, wanted.clone(), lowers, &seed.path).await;
            seeded.map_err(|error| failed(&error))?;
        }
        let volume = inner.volumes.ensure(name, wanted.clone()).await;
        let volume = volume.map_err(|error| failed(&error))?;
        // A mount without options uses the volume as it is.
        if !wanted.options.is_empty() && wanted.options != volume.options {
            let changed = inner.volumes.set_options(name, wanted).await;
            changed.map_err(|error| failed(&error))?;
        }
        inner.volumes.mount(name).await.map_err(|error| failed(&error))?;
        let options = &mount.options;
        // A folder of a volume is not what the image has there.
        if !options
            .iter()
            .any(|option| option == "nocopy" || option.starts_with("volume-subpath="))
        {
            inner
                .volumes
                .populate(name, &rootfs.lowers, &mount.target)
                .await
                .map_err(|error| failed(&error))?;
        }
        directories.insert(name.clone(), volume.mountpoint);
    }
    Ok(directories)
}

/// The volumes that a container names in its run directory.
pub(super) fn named_in(directory: &RunDir) -> BTreeSet<String> {
    let spec = bundle::read_json::<ContainerSpec>(&directory.join(layout::SPEC));
    let names = spec.iter().flat_map(ContainerSpec::volume_names);
    names.map(str::to_owned).collect()
}

/// Unmounts those of these volumes that no container names any more.
pub(super) async fn release(inner: &Arc<Inner>, names: BTreeSet<String>) {
    for name in names {
        let (asked, wanted) = (Arc::clone(inner), name.clone());
        let is_used = move || {
            // Where the containers cannot be listed, nothing is taken from them.
            let known = asked.known();
            known.map_or(true, |known| {
                known
                    .iter()
                    .any(|id| named_in(&asked.run_dir(id)).contains(&wanted))
            })
        };
        if let Err(error) = inner.volumes.release(&name, is_used).await {
            tracing::warn!(volume = name, error = %chain(&error), "a volume stays mounted for now");
        }
    }
}

/// Unmounts what an earlier daemon could not.
pub(super) async fn release_unused(inner: &Arc<Inner>) {
    let listed = inner.volumes.list().await.unwrap_or_default();
    let mounted = listed.into_iter().filter(|volume| !volume.options.is_empty());
    release(inner, mounted.map(|volume| volume.name).collect()).await;
}
