//! On a host without Docker, substitutes Shoal's Docker API socket in containers that mount Docker's.
//!
//! This includes containers that mount the host's `/run`. The host is checked for each new container, since
//! Docker may be installed later.

use shoal_agent_runtime::{Mount, MountKind, Runtime};
use shoal_core::error_chain;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use tokio::sync::{RwLock, RwLockReadGuard};

const NAME: &str = "docker.sock";

/// The standard paths of Docker's socket.
const DOCKER_SOCKET_PATHS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// The host directory that contains Docker's socket. `/var/run` is a symlink to it.
const RUN: &str = "/run";

/// Guards the host's `/run/docker.sock`. Held for reading while a container that needs it is being created, because
/// removing a mount point detaches the mounts on it.
static PLACEHOLDER_LOCK: RwLock<()> = RwLock::const_new(());

/// Shoal's Docker API socket, which exists unless it is disabled.
#[derive(Clone, Debug)]
pub struct DockerSocket(PathBuf);

impl DockerSocket {
    pub fn new(run_dir: &Path) -> Self {
        Self(run_dir.join(NAME))
    }

    /// Returns whether Shoal's socket is mounted instead of this bind source.
    pub(crate) fn substitutes_for(&self, source: &Path) -> bool {
        DOCKER_SOCKET_PATHS.iter().any(|path| source == Path::new(path))
            && !is_socket(source)
            && is_socket(&self.0)
    }

    /// Replaces Docker's socket in a container's mounts, and adds Shoal's to each bind of the host's `/run`.
    /// The caller holds the returned guard until the container exists.
    pub(crate) async fn substitute(&self, mounts: &mut Vec<Mount>) -> Option<RwLockReadGuard<'static, ()>> {
        let source = self.0.display().to_string();
        for mount in mounts.iter_mut() {
            if mount.kind == MountKind::Bind && self.substitutes_for(Path::new(&mount.source)) {
                mount.source.clone_from(&source);
            }
        }
        if !needs_placeholder(mounts) || !self.substitutes_for(&placeholder()) {
            return None;
        }
        let guard = PLACEHOLDER_LOCK.read().await;
        if let Err(error) = self.create_placeholder() {
            tracing::warn!(%error, "cannot create /run/docker.sock as a mount point");
            return None;
        }
        let run_binds = mounts
            .iter()
            .filter(|mount| binds(mount, RUN) && !has_socket(mounts));
        let added: Vec<Mount> = run_binds
            .map(|run| Mount {
                kind: MountKind::Bind,
                source: source.clone(),
                target: run.target.join(NAME),
                read_only: run.read_only,
                options: Vec::new(),
            })
            .collect();
        mounts.extend(added);
        Some(guard)
    }

    /// Removes the mount point `/run/docker.sock` if no container needs it any more.
    pub(crate) async fn release_placeholder(&self, runtime: &Runtime) {
        if !self.owns_placeholder().unwrap_or(false) {
            return;
        }
        // A container that is being created needs it, and releases it later.
        let Ok(_guard) = PLACEHOLDER_LOCK.try_write() else {
            return;
        };
        let removed = match runtime.active_mounts().await {
            Ok(active) if active.iter().any(|mounts| needs_placeholder(mounts)) => Ok(()),
            Ok(_) => self.remove_placeholder().map_err(|error| error_chain(&error)),
            Err(error) => Err(error_chain(&error)),
        };
        if let Err(error) = removed {
            tracing::warn!(error, "cannot remove the mount point /run/docker.sock");
        }
    }

    /// Creates a regular file at the host's `/run/docker.sock` as a mount point for the socket. It cannot be
    /// created inside a container that mounts `/run` read-only. If Docker starts later, it replaces the file.
    fn create_placeholder(&self) -> io::Result<()> {
        match File::create_new(placeholder()) {
            Ok(mut file) => file.write_all(self.0.as_os_str().as_bytes()),
            Err(_) if placeholder().is_file() => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes the mount point `/run/docker.sock` if this node created it.
    pub fn remove_placeholder(&self) -> io::Result<()> {
        if self.owns_placeholder()? {
            fs::remove_file(placeholder())
        } else {
            Ok(())
        }
    }

    fn owns_placeholder(&self) -> io::Result<bool> {
        let path = placeholder();
        Ok(path.is_file() && fs::read(&path)? == self.0.as_os_str().as_bytes())
    }
}

/// Returns whether a container with these mounts may have a socket mounted on the host's `/run/docker.sock`.
fn needs_placeholder(mounts: &[Mount]) -> bool {
    let is_bound = |directory| mounts.iter().any(|mount| binds(mount, directory));
    is_bound(RUN) || has_socket(mounts) && is_bound("/")
}

fn has_socket(mounts: &[Mount]) -> bool {
    mounts.iter().any(|mount| mount.target.ends_with(NAME))
}

fn placeholder() -> PathBuf {
    Path::new(RUN).join(NAME)
}

/// Returns whether a mount binds this host directory. Only the sources `/`, `/run` and `/var/run` are
/// canonicalized, since any other path may be on a hung network file system.
fn binds(mount: &Mount, directory: &str) -> bool {
    let source = Path::new(&mount.source);
    mount.kind == MountKind::Bind
        && ["/", RUN, "/var/run"]
            .iter()
            .any(|path| source == Path::new(path))
        && source
            .canonicalize()
            .is_ok_and(|path| path == Path::new(directory))
}

fn is_socket(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.file_type().is_socket())
}
