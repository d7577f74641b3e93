//! Finds out which data a container can write to.
//!
//! Different names can lead to the same files, through symlinks or bind mounts, so the container's own mount table is
//! consulted too. Reading it does not touch the data, whose file system may hang.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use shoal_run_dir::layout;

use crate::container::id::ContainerId;
use crate::container::mount::{Mount, MountKind};
use crate::container::spec::ContainerSpec;

use super::{Runtime, bundle, unblock};

/// The writable data of a container that has processes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerWrites {
    /// Whether the container's program has been started.
    pub has_started: bool,
    /// The writable volumes and bind mounts.
    pub mounts: Vec<WritableMount>,
}

/// A writable volume or bind mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WritableMount {
    /// The absolute path on the host, or the volume's name followed by its subpath.
    pub source: PathBuf,
    /// The path in the container.
    pub target: PathBuf,
    /// The file system's device number followed by the path within it, if the mount table has the target.
    pub location: Option<PathBuf>,
}

impl WritableMount {
    /// Returns whether one of the mounts contains the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        let is_nested = |one: &Path, other: &Path| one.starts_with(other) || other.starts_with(one);
        let locations = self.location.as_ref().zip(other.location.as_ref());
        is_nested(&self.source, &other.source) || locations.is_some_and(|(one, other)| is_nested(one, other))
    }

    fn new(mount: &Mount, mountinfo: &str) -> Option<Self> {
        let subpath = mount
            .options
            .iter()
            .find_map(|option| option.strip_prefix("volume-subpath="));
        (matches!(mount.kind, MountKind::Bind | MountKind::Volume) && !mount.read_only).then(|| Self {
            source: [mount.source.as_str()].into_iter().chain(subpath).collect(),
            target: mount.target.clone(),
            location: location(mountinfo, &mount.target),
        })
    }
}

impl Runtime {
    /// Returns the IDs of all containers except internal ones. Unlike `list`, it reads none of their files.
    ///
    /// # Errors
    /// Fails if the containers cannot be listed.
    pub async fn container_ids(&self) -> io::Result<Vec<ContainerId>> {
        let inner = Arc::clone(&self.inner);
        let mut ids = unblock(move || inner.container_ids().map_err(io::Error::other)).await?;
        let internal = self.inner.internal();
        ids.retain(|id| !internal.contains(id));
        Ok(ids)
    }

    /// Returns the data that a container can write to, which is none once its last process has exited. In a shared PID
    /// namespace, other processes can outlive the main one.
    ///
    /// # Errors
    /// Fails if the container has processes and its spec cannot be read.
    pub async fn writes(&self, id: &ContainerId) -> io::Result<ContainerWrites> {
        let directory = self.inner.run_dir(id);
        let inner = Arc::clone(&self.inner);
        let id = id.clone();
        unblock(move || {
            let processes = inner.members(&id);
            if processes.is_empty() {
                return Ok(ContainerWrites::default());
            }
            let spec: ContainerSpec =
                bundle::read_json(&directory.join(layout::SPEC)).map_err(io::Error::other)?;
            let table = processes
                .iter()
                .find_map(|pid| fs::read(format!("/proc/{pid}/mountinfo")).ok());
            let table = String::from_utf8_lossy(table.as_deref().unwrap_or_default());
            Ok(ContainerWrites {
                has_started: directory.join(layout::STARTED).exists(),
                mounts: spec
                    .mounts
                    .iter()
                    .filter_map(|mount| WritableMount::new(mount, &table))
                    .collect(),
            })
        })
        .await
    }
}

/// Returns the device and the root of the topmost mount at `target`. They are fields 3 and 4 of proc_pid_mountinfo(5).
fn location(mountinfo: &str, target: &Path) -> Option<PathBuf> {
    mountinfo.lines().rev().find_map(|line| {
        let mut fields = line.split(' ').skip(2);
        let device = fields.next()?;
        let root = fields.next()?;
        let point = fields.next()?;
        (Path::new(&point.replace("\\040", " ")) == target).then(|| format!("{device}{root}").into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mounted(source: &str, device_and_root: &str) -> WritableMount {
        let mount = Mount {
            kind: MountKind::Bind,
            source: source.to_owned(),
            target: "/my data/".into(),
            read_only: false,
            options: Vec::new(),
        };
        let table =
            format!("1 0 0:40 / / rw\n\n2 1\n3 1 {device_and_root} /my\\040data rw - ext4 /dev/vda rw\n");
        WritableMount::new(&mount, &table).unwrap()
    }

    #[test]
    fn mounts_overlap_by_name_or_by_their_place_in_a_file_system() {
        let database = mounted("/srv/db", "8:1 /srv/db");
        for (source, location, overlaps) in [
            ("/link", "8:1 /srv/db", true),
            ("volume", "8:1 /srv/db/wal", true),
            ("/mnt/disk", "8:1 /", true),
            ("/srv/db/disk", "8:2 /", true),
            ("/srv/db2", "8:1 /srv/db2", false),
            ("/mnt/srv/db", "8:11 /srv/db", false),
        ] {
            let other = mounted(source, location);
            assert_eq!(
                (database.overlaps(&other), other.overlaps(&database)),
                (overlaps, overlaps),
                "{source}"
            );
        }
    }
}
