//! Container settings that only Docker's standalone containers have: cgroup tuning, namespaces, system paths
//! and the initial terminal size.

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

/// The size of a terminal in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleSize {
    pub rows: u16,
    pub columns: u16,
}
