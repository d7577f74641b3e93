//! The final settings of a container's init process or of an exec.
//!
//! `libcontainer` creates the process as root, and `shoal-spawn` applies these settings just before `execve`.
//! The daemon writes them as JSON to `process.json`.

use serde::{Deserialize, Serialize};

use crate::id_range::IdRange;

/// The version of [`FinalProcess`] that this build writes and reads.
pub const VERSION: u32 = 1;

/// The fully resolved settings of a process in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalProcess {
    /// [`VERSION`].
    pub version: u32,
    /// The command line; `args[0]` is looked up in the `PATH` of `env`, inside the container.
    pub args: Vec<String>,
    /// The complete environment, as `NAME=value`.
    pub env: Vec<String>,
    /// Absolute working directory. Created if missing, owned by root as in Docker.
    pub cwd: String,
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// File mode creation mask.
    pub umask: u32,
    /// Resource limits. A hard limit that cannot be raised is clamped to the inherited one.
    pub rlimits: Vec<Rlimit>,
    /// Capability sets.
    pub capabilities: Capabilities,
    /// `PR_SET_NO_NEW_PRIVS`.
    pub no_new_privileges: bool,
    /// The AppArmor profile to change to on `execve`.
    pub apparmor: Option<String>,
    /// The SELinux label to change to on `execve`.
    pub selinux: Option<String>,
    /// Written to `/proc/self/oom_score_adj`.
    pub oom_score_adj: i32,
    /// Whether to run the program under a minimal init that forwards signals and reaps orphans.
    #[serde(default)]
    pub init: bool,
    /// Whether the process has a controlling terminal.
    pub terminal: bool,
    /// Whether to load the container's `seccomp.bpf`.
    pub seccomp: bool,
    /// `SECCOMP_FILTER_FLAG_*` flags for loading the filter.
    #[serde(default)]
    pub seccomp_flags: u32,
    /// The host's IDs of the container's user namespace, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_range: Option<IdRange>,
}

/// One resource limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    /// `RLIMIT_*`, the kernel's number.
    pub resource: u32,
    /// The soft limit; `u64::MAX` is unlimited.
    pub soft: u64,
    /// The hard limit; `u64::MAX` is unlimited.
    pub hard: u64,
}

/// The five capability sets as bit masks: bit n is capability n.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities {
    /// Upper bound on the capabilities that can be gained.
    pub bounding: u64,
    /// Capabilities that the kernel checks.
    pub effective: u64,
    /// Capabilities that can be made effective.
    pub permitted: u64,
    /// Capabilities preserved across `execve` of a file that has them as inheritable too.
    pub inheritable: u64,
    /// Capabilities preserved across `execve` of an unprivileged file.
    pub ambient: u64,
}
