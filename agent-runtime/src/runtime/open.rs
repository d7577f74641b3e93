//! Opens the runtime: probes the host, opens `shoal-spawn`, and adopts the containers of a previous daemon.
//!
//! Cleanup only removes resources that belong to no container and carry this daemon's tag, which identifies
//! its data directory.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::mount::{MountFlags, mount_remount};
use shoal_images::error_chain;
use shoal_images::image::{Images, ImagesConfig, StoreError};
use shoal_run_dir::layout::{self, CONTAINERS};

use crate::container::id::ContainerId;
use crate::host::HostFacts;
use crate::oci_spec::KernelFacts;
use crate::seccomp::{KernelVersion, SeccompFilters};
use crate::volumes::{VolumeError, Volumes};

use super::config::RuntimeConfig;
use super::sealed::SealedProgram;
use super::{Inner, Runtime, cgroup, plugin_mounts, plugins, volumes};

/// Error from opening the runtime.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The daemon is not running as root.
    #[error("containers need root: run the daemon as root, or in a user namespace")]
    NotRoot,
    /// The tag would not be safe in a path.
    #[error("{tag:?} is not a tag: expected eight hexadecimal characters")]
    Tag {
        /// The invalid tag.
        tag: String,
    },
    /// A directory or file could not be used.
    #[error("using {path}")]
    Path {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The host lacks something that containers need.
    #[error("{missing}: {advice}")]
    Host {
        /// The missing feature.
        missing: String,
        /// How to fix it.
        advice: String,
    },
    /// The image store could not be opened.
    #[error("opening the image store")]
    Images(#[source] StoreError),
    /// The volumes could not be opened.
    #[error("opening the volumes")]
    Volumes(#[source] VolumeError),
}

impl Runtime {
    /// Probes the host, opens `shoal-spawn`, and adopts the containers of a previous daemon.
    pub async fn open(mut config: RuntimeConfig) -> Result<Runtime, OpenError> {
        if !rustix::process::geteuid().is_root() {
            return Err(OpenError::NotRoot);
        }
        if config.tag.len() != 8 || !config.tag.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(OpenError::Tag { tag: config.tag });
        }
        create_dirs(&mut config)?;
        let facts = HostFacts::probe(config.delegated_cgroup.as_deref())?;
        let kernel = KernelFacts::probe(&facts.cgroups).map_err(|source| OpenError::Path {
            path: "/proc/self/status".into(),
            source,
        })?;
        let spawn = SealedProgram::open(&config.spawn).map_err(|source| OpenError::Path {
            path: config.spawn.clone(),
            source,
        })?;
        if config.favordynmods {
            favor_dynamic_modifications(&facts);
        }
        let images = Images::open(ImagesConfig {
            dir: config.state_dir.clone(),
            registries: config.registries.clone(),
        });
        let images = images.await.map_err(OpenError::Images)?;
        let seccomp = SeccompFilters::new(
            config.state_dir.join("seccomp"),
            KernelVersion::parse(&facts.kernel).unwrap_or(KernelVersion { major: 5, minor: 10 }),
        );
        let volumes = Volumes::open(&config.volumes_dir)
            .await
            .map_err(OpenError::Volumes)?;
        let runtime = Runtime {
            inner: Arc::new(Inner::new(
                config,
                facts,
                kernel,
                spawn,
                (images, volumes, seccomp),
            )),
        };
        runtime.inner.apparmor.load().await;
        runtime.adopt().await;
        tokio::spawn(super::reserve::monitor(Arc::downgrade(&runtime.inner.reserve)));
        tokio::spawn(plugin_mounts::monitor(Arc::downgrade(&runtime.inner)));
        Ok(runtime)
    }

    /// Starts monitoring the containers that a previous daemon left. Removes half-created containers, and
    /// cgroups and snapshots that have no run directory. Other daemons' resources are not touched.
    async fn adopt(&self) {
        let existing = self.inner.container_ids().unwrap_or_default();
        // Register all plugins first, because removing leftovers unmounts the directories of unknown ones.
        for id in &existing {
            plugins::adopt(&self.inner, id);
        }
        for id in &existing {
            let directory = self.inner.run_dir(id);
            let complete = [layout::INIT_PID, layout::EXIT]
                .iter()
                .any(|name| directory.join(name).exists());
            if complete {
                self.resume_after_commit(id, &directory);
                let entry = self.inner.entry(id);
                self.inner.monitor(&entry, id);
            } else {
                self.remove_leftovers(id).await;
            }
        }
        let with_cgroup = cgroup::list_containers(&self.inner.facts.cgroups, &self.inner.config.tag);
        // Persistent layers stay for their next container.
        let persistent = self.inner.snapshots.persistent_ids().await.unwrap_or_default();
        let leased = self
            .inner
            .snapshots
            .leases()
            .await
            .unwrap_or_default()
            .into_iter()
            .map(|(id, _)| id)
            .filter(|id| !persistent.contains(id));
        let leftovers: BTreeSet<String> = with_cgroup.into_iter().chain(leased).collect();
        for id in leftovers
            .iter()
            .filter_map(|id| id.parse::<ContainerId>().ok())
            .filter(|id| !existing.contains(id))
        {
            self.remove_leftovers(&id).await;
        }
        volumes::release_unused(&self.inner).await;
        tokio::spawn(self.clone().adopt_logs(existing));
        if let Err(error) = plugins::unshare_unused(&self.inner).await {
            tracing::warn!(%error, "failed to unmount the directory of a removed plugin");
        }
    }

    async fn remove_leftovers(&self, id: &ContainerId) {
        match self.tear_down(id).await {
            Ok(()) => tracing::info!(container = %id, "removed leftovers of an incomplete container"),
            Err(error) => {
                tracing::warn!(container = %id, error = %error_chain(&error), "failed to remove leftovers of a container");
            }
        }
    }
}

/// Creates missing directories and canonicalizes all paths, because the shim has a different working
/// directory.
fn create_dirs(config: &mut RuntimeConfig) -> Result<(), OpenError> {
    let containers = config.run_dir.join(CONTAINERS);
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| OpenError::Path { path, source }
    };
    for path in [
        &containers,
        &config.state_dir,
        &config.logs_dir,
        &config.volumes_dir,
    ] {
        let created = fs::DirBuilder::new().recursive(true).mode(0o711).create(path);
        created.map_err(failed(path))?;
    }
    let paths = [
        &mut config.run_dir,
        &mut config.state_dir,
        &mut config.logs_dir,
        &mut config.volumes_dir,
        &mut config.shim,
    ];
    for path in paths {
        *path = fs::canonicalize(&*path).map_err(failed(path))?;
    }
    Ok(())
}

/// Remounts cgroup2 with `favordynmods` (Linux 6.0 and later). This cuts the cost of a cgroup migration from
/// 13 ms to 0.3 ms on the whole machine, with no measurable cost for fork and exit.
fn favor_dynamic_modifications(facts: &HostFacts) {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let outcome = match mounts.lines().find_map(favoring_remount) {
        Some((mount_point, flags, options)) => {
            mount_remount(mount_point, flags, options.as_str()).map_err(io::Error::from)
        }
        None => Err(io::ErrorKind::NotFound.into()),
    };
    if let Err(error) = outcome {
        tracing::warn!(%error, kernel = facts.kernel, "cgroup2 cannot be remounted with favordynmods");
    }
}

/// Returns the mount point, flags and options that add `favordynmods` to a cgroup2 line of mountinfo. A remount
/// clears whatever it does not repeat, such as `nosuid` and `nsdelegate`.
fn favoring_remount(line: &str) -> Option<(&str, MountFlags, String)> {
    let (mount, file_system) = line.split_once(" - cgroup2 ")?;
    let mut fields = mount.split(' ').skip(4);
    let mount_point = fields.next()?;
    let flags = fields.next()?.split(',').map(|name| match name {
        "ro" => MountFlags::RDONLY,
        "nosuid" => MountFlags::NOSUID,
        "nodev" => MountFlags::NODEV,
        "noexec" => MountFlags::NOEXEC,
        _ => MountFlags::empty(),
    });
    let options = file_system.rsplit(' ').next()?.split(',');
    let kept = options.filter(|name| !["rw", "ro", "seclabel", "favordynmods"].contains(name));
    let options: Vec<_> = kept.chain(["favordynmods"]).collect();
    Some((mount_point, flags.collect(), options.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remount_keeps_the_hosts_flags_and_options() {
        let line = "35 24 0:30 / /sys/fs/cgroup rw,nosuid,nodev,noexec,relatime shared:9 - cgroup2 cgroup2 \
                    rw,nsdelegate,memory_recursiveprot";
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        let options = "nsdelegate,memory_recursiveprot,favordynmods".to_owned();
        assert_eq!(favoring_remount(line), Some(("/sys/fs/cgroup", flags, options)));
        assert_eq!(favoring_remount("36 24 0:31 / /run rw - tmpfs tmpfs rw"), None);
    }
}
