//! Probes kernel features and the daemon's own capabilities, once when the runtime opens.

use std::fs;
use std::path::Path;

use crate::caps::CapabilitySet;
use crate::host::{CgroupLayout, CgroupVersion};

/// Features allowed by the kernel and by the daemon's own confinement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KernelFacts {
    /// Capabilities that the daemon can grant: its own bounding set.
    pub capabilities: CapabilitySet,
    /// Whether swap can be limited.
    pub swap_limit: bool,
}

/// Maximum child cgroups searched for the swap limit file, which the root cgroup lacks.
const MAX_PROBED_CGROUPS: usize = 64;

impl KernelFacts {
    /// Reads the facts from `/proc` and the cgroup file system.
    pub fn probe(layout: &CgroupLayout) -> std::io::Result<Self> {
        let status = fs::read_to_string("/proc/self/status")?;
        let capabilities = CapabilitySet::parse_bounding(&status)
            .ok_or_else(|| std::io::Error::other("no bounding set in /proc/self/status"))?;
        Ok(Self {
            capabilities,
            swap_limit: swap_limit(layout),
        })
    }
}

fn swap_limit(layout: &CgroupLayout) -> bool {
    let memory = layout
        .hierarchies
        .iter()
        .find(|hierarchy| hierarchy.controllers.iter().any(|name| name == "memory"));
    let Some(memory) = memory else {
        return false;
    };
    let root = memory.mount_point.as_path();
    match layout.version {
        CgroupVersion::V1 | CgroupVersion::Hybrid => root.join("memory.memsw.limit_in_bytes").exists(),
        // If no cgroup has the memory controller yet, fall back to whether the kernel supports swap.
        CgroupVersion::V2 => any_group_limits_swap(root).unwrap_or_else(|| Path::new("/proc/swaps").exists()),
    }
}

/// Returns whether cgroups with the memory controller support a swap limit, or `None` if there is no such
/// cgroup.
fn any_group_limits_swap(root: &Path) -> Option<bool> {
    let groups = fs::read_dir(root).ok()?.take(MAX_PROBED_CGROUPS).flatten();
    groups
        .map(|group| group.path())
        .find(|group| group.join("memory.max").exists())
        .map(|group| group.join("memory.swap.max").exists())
}
