//! Host properties, probed once when the runtime opens.
//!
//! The worker reports them to the cluster, and the OCI spec depends on them (cgroup version, security
//! modules).

use std::path::PathBuf;

/// Properties of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostFacts {
    /// Number of CPUs available to the daemon.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// Always `linux`.
    pub os: String,
    /// Architecture as image indexes name it, such as `amd64` or `arm64`.
    pub architecture: String,
    /// The kernel's release.
    pub kernel: String,
    /// The host's name.
    pub hostname: String,
    /// The cgroup layout.
    pub cgroups: CgroupLayout,
    /// Whether AppArmor is active.
    pub apparmor: bool,
    /// Whether the daemon runs without root, in a user namespace.
    pub rootless: bool,
}

/// The cgroup hierarchies mounted on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupLayout {
    /// The cgroup version that has the controllers.
    pub version: CgroupVersion,
    /// The hierarchies that a container joins: the unified one with v2, otherwise every mounted v1 hierarchy.
    /// A rootless daemon has its delegated cgroup instead, or none.
    pub hierarchies: Vec<CgroupHierarchy>,
}

/// The cgroup version that has the controllers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupVersion {
    /// v1 only.
    V1,
    /// v2 only.
    V2,
    /// v1 controllers, and a v2 mount without any.
    Hybrid,
}

/// One mounted hierarchy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupHierarchy {
    /// The mount point.
    pub mount_point: PathBuf,
    /// The controllers (`memory`, `cpu`, …), or `name=systemd` for systemd's hierarchy.
    pub controllers: Vec<String>,
}

impl CgroupLayout {
    /// Returns whether `controller` is available.
    pub fn has(&self, controller: &str) -> bool {
        self.hierarchies
            .iter()
            .any(|h| h.controllers.iter().any(|c| c == controller))
    }
}
