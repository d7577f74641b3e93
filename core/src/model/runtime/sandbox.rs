//! A container's user namespace, and the settings that only Docker's standalone containers have: cgroup tuning, other
//! namespaces, system paths and the initial terminal size.

use serde::{Deserialize, Serialize};

/// Cgroup settings beyond `Limits`. All can be changed while a container runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CgroupSettings {
    /// Length of a CPU scheduling period in microseconds. Defaults to 100 ms.
    pub cpu_period: Option<u64>,
    /// CPU time per period in microseconds; negative means unlimited. An alternative to `Limits::cpu`.
    pub cpu_quota: Option<i64>,
    /// The NUMA nodes whose memory the container may use: `0-1,3`.
    pub cpuset_mems: Option<String>,
    /// Soft memory limit in bytes; negative means none.
    pub memory_reservation: Option<i64>,
}

/// Deviations from the default namespaces and system paths.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sandbox {
    /// Shares the host's UTS namespace, and so its host name.
    pub host_uts: bool,
    /// Whether the container has its own cgroup namespace. By default it has one only with cgroup v2.
    pub private_cgroup_namespace: Option<bool>,
    /// Replaces the default list of masked paths.
    pub masked_paths: Option<Vec<String>>,
    /// Replaces the default list of read-only paths.
    pub read_only_paths: Option<Vec<String>>,
}

/// The user namespace of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserNamespace {
    /// The host's. It is stored only where it overrides the cluster's default for operators' stacks.
    Host,
    /// One in which no user is the host's root.
    Private,
}

impl UserNamespace {
    /// The values of `userns_mode`, `--userns` and `UsernsMode`. Podman calls a private namespace `auto`.
    pub const NAMES: [(&str, Self); 3] = [
        ("host", Self::Host),
        ("private", Self::Private),
        ("auto", Self::Private),
    ];

    pub fn from_name(name: &str) -> Option<Self> {
        let found = Self::NAMES.into_iter().find(|(known, _)| *known == name);
        found.map(|(_, mode)| mode)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Private => "private",
        }
    }
}

/// Whether a node can run containers in private user namespaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserNamespaceSupport {
    /// The reason why it cannot, as one line of at most 1024 bytes.
    pub obstacle: Option<String>,
}

/// The size of a terminal in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleSize {
    pub rows: u16,
    pub columns: u16,
}
