//! JSON requests to `shoal-spawn`: `create.json` in the run directory, or a descriptor passed for an exec.
//!
//! The daemon writes them and `shoal-spawn` reads them. The shim passes them on without parsing.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::process::FinalProcess;

/// Container settings that the OCI bundle ([`crate::layout::BUNDLE`]) does not cover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateRequest {
    /// [`crate::VERSION`].
    pub version: u32,
    /// Layer directories, topmost first.
    pub lowers: Vec<PathBuf>,
    /// The overlay's upper directory: the container's writable layer.
    pub upper: PathBuf,
    /// The overlay's work directory.
    pub work: PathBuf,
    /// Whether `upper` outlives the container, so that `fsync` has to reach the disk.
    #[serde(default)]
    pub durable: bool,
    /// The container's cgroup.
    pub cgroup: Cgroup,
    /// Whether secrets and configs are passed with the request.
    #[serde(default)]
    pub payloads: bool,
    /// `linux.resources` of the OCI specification, as JSON text.
    pub resources: String,
    /// Whether the container has its own network namespace, whose loopback device must be brought up.
    pub own_network: bool,
    /// Whether to mount the container's cgroup v1 subtree at `/sys/fs/cgroup`.
    pub mount_cgroups: bool,
    /// Whether that mount is writable.
    #[serde(default)]
    pub writable_cgroups: bool,
    /// Bind mounts that need options beyond the OCI configuration.
    #[serde(default)]
    pub binds: Vec<Bind>,
    /// Whether the container has a terminal.
    pub terminal: bool,
    /// Whether to create `/.dockerenv` and `/etc/mtab`.
    #[serde(default)]
    pub marker_files: bool,
    /// Whether the daemon runs in a user namespace.
    #[serde(default)]
    pub rootless: bool,
}

/// The option of a bind mount whose files have the same owners in a container's user namespace as on the disk.
pub const IDMAP: &str = "idmap";

/// Bind mount options that `libcontainer` does not implement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// The mount's destination in the OCI configuration.
    pub target: PathBuf,
    /// Path within the source to mount. Symlinks cannot escape the source.
    pub subpath: Option<PathBuf>,
    /// Mount propagation. `None` for a mount that only has a subpath.
    pub propagation: Option<Propagation>,
    /// Another container's mount namespace. If set, the file at the same destination there replaces the
    /// source.
    #[serde(default)]
    pub namespace: Option<PathBuf>,
    /// Image layers, topmost first. If non-empty, they are mounted read-only in place of the source.
    #[serde(default)]
    pub layers: Vec<PathBuf>,
}

/// The propagation mode of a bind mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Propagation {
    /// Mounts do not propagate.
    Private,
    /// Mounts propagate from the host to the container.
    Slave,
    /// Mounts propagate in both directions.
    Shared,
}

/// A request to run an additional process in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecRequest {
    /// [`crate::VERSION`].
    pub version: u32,
    /// The process to run.
    pub process: FinalProcess,
    /// The container's cgroup, which the process joins.
    pub cgroup: Cgroup,
    /// Whether stdin is connected. Otherwise it is `/dev/null`.
    pub stdin: bool,
    /// Terminal size as (columns, rows).
    pub terminal_size: Option<(u16, u16)>,
}

/// The location of a container's cgroup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cgroup {
    /// Absolute path within each hierarchy: `/shoal-<tag>/<id>`. The tag identifies the daemon, and the ID
    /// the container.
    pub path: String,
    /// Whether the controllers use cgroup v2.
    pub v2: bool,
    /// The hierarchies to join.
    pub hierarchies: Vec<Hierarchy>,
}

/// A mounted cgroup hierarchy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hierarchy {
    /// Mount point of the hierarchy.
    pub mount_point: PathBuf,
    /// Controllers of the hierarchy; `name=systemd` for systemd's.
    pub controllers: Vec<String>,
}

impl Cgroup {
    /// Returns the container's directory in each hierarchy.
    pub fn directories(&self) -> impl Iterator<Item = PathBuf> + '_ {
        self.hierarchies
            .iter()
            .map(|h| h.mount_point.join(self.path.trim_start_matches('/')))
    }

    /// Returns the container's directory in the hierarchy that has `controller`.
    pub fn directory(&self, controller: &str) -> Option<PathBuf> {
        let hierarchy = self
            .hierarchies
            .iter()
            .find(|h| h.controllers.iter().any(|c| c == controller));
        hierarchy.map(|h| h.mount_point.join(self.path.trim_start_matches('/')))
    }
}
