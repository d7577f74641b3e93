//! Determines which limit made the kernel kill a container's process.
//!
//! The kernel counts a kill in the victim's cgroup, whichever limit caused it. Cgroup v2 also counts how often a
//! cgroup's own limit was the cause. Cgroup v1 has only the peak usage, which includes the file cache.

use std::path::Path;

use super::parent::{read_key, read_number};
use super::sizes::MIB;

/// How far the peak can stay below a limit that was reached. The kernel charges up to 64 pages at once, of 64 KiB at
/// most.
const PEAK_SLACK: u64 = 4 * MIB;

/// The limit at which the kernel killed a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OomCause {
    /// The container's own memory limit.
    OwnLimit,
    /// The limit that all containers share, or the host's memory.
    Node,
    /// The counters allow both causes, or cannot be read.
    Unknown,
}

impl OomCause {
    /// Reads the cause from the cgroup of a container that has had a kill. `oom_file` is the file that counts kills.
    pub(crate) fn read(oom_file: &Path) -> Self {
        let Some(directory) = oom_file.parent() else {
            return Self::Unknown;
        };
        if !oom_file.exists() {
            return Self::Unknown;
        }
        let v2 = oom_file.ends_with("memory.events");
        let is_shared_possible = || {
            directory
                .parent()
                .is_some_and(|parent| has_reached_limit(parent, v2))
        };
        if !has_reached_limit(directory, v2) {
            Self::Node
        } else if !v2 && is_shared_possible() {
            Self::Unknown
        } else {
            Self::OwnLimit
        }
    }
}

/// Returns whether a limit of this cgroup may ever have caused a kill. With cgroup v2, that includes the limits of its
/// descendants.
pub(super) fn has_reached_limit(directory: &Path, v2: bool) -> bool {
    if v2 {
        return read_key(&directory.join("memory.events"), "oom").is_some_and(|count| count > 0);
    }
    let peak = read_number(&directory.join("memory.max_usage_in_bytes"));
    peak.zip(read_number(&directory.join(limit_file(v2))))
        .is_some_and(|(peak, limit)| peak.saturating_add(PEAK_SLACK) >= limit)
}

pub(super) fn limit_file(v2: bool) -> &'static str {
    if v2 { "memory.max" } else { "memory.limit_in_bytes" }
}
