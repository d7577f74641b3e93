//! Finds the containers that use some data, and freezes them for a limited time.
//!
//! The container's shim ends the freeze if the daemon does not, so a container never stays frozen.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use shoal_run_dir::layout;
use shoal_run_dir::message::{Reply, Request};
use shoal_run_dir::request::Cgroup;

use crate::container::id::ContainerId;
use crate::container::mount::{Mount, MountKind};
use crate::container::spec::ContainerSpec;
use crate::container::status::ContainerState;

use super::client::{ShimClient, unexpected};
use super::list::ListError;
use super::{Runtime, bundle, freezer};

/// The first version of the shim's protocol with `Request::GuardFreeze`.
const GUARD_PROTOCOL: u32 = 3;

/// A container that mounts one of the volumes or directories in question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataUser {
    /// The container ID.
    pub id: ContainerId,
    /// Its lifecycle state.
    pub state: ContainerState,
    /// Whether it is paused.
    pub is_paused: bool,
    /// Whether one of those mounts is writable.
    pub writes: bool,
}

/// A frozen container. Dropping this thaws it too, but with a short delay.
#[derive(Debug)]
pub struct FreezeLease {
    shim: ShimClient,
    cgroup: Cgroup,
}

impl Runtime {
    /// Returns the containers, including exited ones, that mount one of the volumes or a path in one of the
    /// directories.
    ///
    /// # Errors
    /// Fails if the containers cannot be listed.
    pub async fn data_users(
        &self,
        volumes: &BTreeSet<String>,
        dirs: &[PathBuf],
    ) -> Result<Vec<DataUser>, ListError> {
        let is_use = |mount: &&Mount| match mount.kind {
            MountKind::Volume => volumes.contains(&mount.source),
            MountKind::Bind => dirs
                .iter()
                .any(|dir| PathBuf::from(&mount.source).starts_with(dir)),
            MountKind::Tmpfs | MountKind::Image => false,
        };
        let ids = self.inner.container_ids()?;
        let statuses = self.list().await?;
        let users = ids.into_iter().filter_map(|id| {
            let spec = bundle::read_json::<ContainerSpec>(&self.inner.run_dir(&id).join(layout::SPEC));
            let mounts = spec.iter().flat_map(|spec| &spec.mounts);
            let writes = mounts.filter(is_use).map(|mount| !mount.read_only).max()?;
            // A container that is still being created has no status, but may have mounted the data.
            let status = statuses.iter().find(|status| status.id == id);
            Some(DataUser {
                writes,
                id,
                state: status.map_or(ContainerState::Created, |status| status.state.clone()),
                is_paused: status.is_some_and(|status| status.is_paused),
            })
        });
        Ok(users.collect())
    }

    /// Returns the mounts of each container that has not exited.
    ///
    /// # Errors
    /// Fails if the containers cannot be listed.
    pub async fn active_mounts(&self) -> Result<Vec<Vec<Mount>>, ListError> {
        let statuses = self.list().await?.into_iter();
        let active = statuses.filter(|status| !matches!(status.state, ContainerState::Exited(_)));
        let specs = active.flat_map(|status| {
            bundle::read_json::<ContainerSpec>(&self.inner.run_dir(&status.id).join(layout::SPEC))
        });
        Ok(specs.map(|spec| spec.mounts).collect())
    }

    /// Freezes or thaws a container without waiting, since its processes may be waiting for a disk.
    ///
    /// # Errors
    /// Fails if the container has no cgroup.
    pub fn set_frozen(&self, id: &ContainerId, is_frozen: bool) -> io::Result<()> {
        let cgroup = self.cgroup(id);
        if !is_frozen {
            return freezer::thaw(&cgroup);
        }
        std::fs::write(
            freezer::required_control_file(&cgroup)?,
            if cgroup.v2 { "1" } else { "FROZEN" },
        )
    }

    /// Freezes a running container for at most `limit`.
    ///
    /// # Errors
    /// Fails if the container has exited, cannot be frozen, or has a shim of an older release.
    pub async fn freeze_for(&self, id: &ContainerId, limit: Duration) -> io::Result<FreezeLease> {
        let entry = self.inner.entry(id);
        let _guard = entry.lock().await;
        let shim = ShimClient::connect(self.inner.run_dir(id).path()).await?;
        if shim.version() < GUARD_PROTOCOL {
            return Err(io::Error::other("an older release started it; restart it first"));
        }
        let cgroup = self.cgroup(id);
        let control = std::fs::File::options()
            .write(true)
            .open(freezer::required_control_file(&cgroup)?)?;
        let request = Request::GuardFreeze {
            after_ms: u32::try_from(limit.as_millis()).unwrap_or(u32::MAX),
            cgroup_v2: cgroup.v2,
        };
        match shim.call(&request, &[control.as_fd()]).await? {
            Reply::Done => freezer::freeze_within(&cgroup, limit).await?,
            other => return Err(unexpected(&other)),
        }
        Ok(FreezeLease { shim, cgroup })
    }
}

impl FreezeLease {
    /// Thaws the container.
    pub async fn thaw(self) {
        if freezer::thaw(&self.cgroup).is_ok() {
            let request = Request::GuardFreeze {
                after_ms: 0,
                cgroup_v2: self.cgroup.v2,
            };
            // If this fails, the shim thaws the container once more.
            drop(self.shim.call(&request, &[]).await);
        }
    }
}
