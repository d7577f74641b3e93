//! Docker's socket in containers: on a host without Docker, a container that mounts it gets Shoal's socket instead.
//!
//! So does a container that mounts the host's `/run`. The host is checked at each creation, since Docker may be installed later.

use shoal_agent_runtime::{Mount, MountKind};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

const NAME: &str = "docker.sock";

/// Where programs look for Docker.
const DOCKERS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];

/// The host's directory of Docker's socket; `/var/run` is a symlink to it.
const RUN: &str = "/run";

/// Shoal's socket for Docker's clients, which exists unless it was switched off.
#[derive(Clone, Debug)]
pub struct DockerSocket(PathBuf);

impl DockerSocket {
    pub fn new(run_dir: &Path) -> Self {
        Self(run_dir.join(NAME))
    }

    /// Returns whether Shoal's socket is mounted instead of this bind source.
    pub(crate) fn stands_in_for(&self, source: &Path) -> bool {
        DOCKERS.iter().any(|path| source == Path::new(path)) && !is_socket(source) && is_socket(&self.0)
    }

    /// Replaces Docker's socket in a container's mounts, and adds Shoal's to each bind of the host's `/run`.
    pub(crate) fn stand_in(&self, mounts: &mut Vec<Mount>) {
        let source = self.0.display().to_string();
        for mount in mounts.iter_mut() {
            if mount.kind == MountKind::Bind && self.stands_in_for(Path::new(&mount.source)) {
                mount.source.clone_from(&source);
            }
        }
        if !self.stands_in_for(&placeholder()) {
            return;
        }
        let has_socket = mounts.iter().any(|mount| mount.target.ends_with(NAME));
        let of_run = mounts.iter().filter(|mount| binds(mount, RUN));
        let added: Vec<Mount> = of_run
            .map(|run| Mount {
                kind: MountKind::Bind,
                source: source.clone(),
                target: run.target.join(NAME),
                read_only: run.read_only,
                options: Vec::new(),
            })
            .collect();
        let needs_mount_point =
            !added.is_empty() || has_socket && mounts.iter().any(|mount| binds(mount, "/"));
        if !needs_mount_point {
            return;
        }
        match self.create_placeholder() {
            Ok(()) if has_socket => {}
            Ok(()) => mounts.extend(added),
            Err(error) => tracing::warn!(%error, "cannot create /run/docker.sock as a mount point"),
        }
    }

    /// Creates the socket's mount point on the host, since a read-only bind of `/run` cannot create it. Docker replaces the
    /// file when it starts.
    fn create_placeholder(&self) -> io::Result<()> {
        match File::create_new(placeholder()) {
            Ok(mut file) => file.write_all(self.0.as_os_str().as_bytes()),
            Err(_) if placeholder().is_file() => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes the mount point `/run/docker.sock` if this node created it.
    pub fn remove_placeholder(&self) -> io::Result<()> {
        let path = placeholder();
        let is_ours = path.is_file() && fs::read(&path)? == self.0.as_os_str().as_bytes();
        if is_ours { fs::remove_file(path) } else { Ok(()) }
    }
}

fn placeholder() -> PathBuf {
    Path::new(RUN).join(NAME)
}

/// Returns whether a mount binds this directory of the host. Only paths that can name it are resolved, since another one may
/// be on a network file system that hangs.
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
