//! Seccomp profiles and the BPF programs compiled from them.
//!
//! Each (profile, capabilities, architecture) is compiled once with libseccomp, cached in memory and on disk,
//! and passed as bytes to `shoal-spawn`, which loads it. `libcontainer`'s seccomp support is not used: it
//! mishandles the rule that masks the flags of `clone`, and would let a container create user namespaces.

mod cache;
mod compile;
mod docker_default;
mod docker_json;
mod profile;
mod prologue;

use std::fmt;
use std::sync::{Arc, LazyLock};

use thiserror::Error;

pub use cache::SeccompFilters;
pub use profile::{Action, Arch, ArgTest, Compare, Conditions, KernelVersion, Profile, Rule};

/// `SECCOMP_FILTER_FLAG_LOG`: the kernel logs denied calls.
pub const FLAG_LOG: u32 = 1 << 1;
/// `SECCOMP_FILTER_FLAG_SPEC_ALLOW`: does not force speculation mitigations. runc sets it by default.
pub const FLAG_SPEC_ALLOW: u32 = 1 << 2;

/// Returns Docker's default profile.
pub fn docker_default() -> &'static Profile {
    static PROFILE: LazyLock<Profile> = LazyLock::new(docker_default::profile);
    &PROFILE
}

/// A container's choice of profile.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum SeccompProfile {
    /// Docker's default profile.
    #[default]
    Default,
    /// No filter.
    Unconfined,
    /// A user-supplied profile.
    Custom(Arc<Profile>),
}

impl SeccompProfile {
    /// Parses a profile in Docker's JSON format.
    pub fn from_docker_json(json: &[u8]) -> Result<Self, SeccompError> {
        Ok(Self::Custom(Arc::new(docker_json::parse(json)?)))
    }
}

/// A compiled filter: an array of `struct sock_filter` in this machine's byte order.
#[derive(Clone, PartialEq, Eq)]
pub struct Filter {
    program: Arc<[u8]>,
    load_flags: u32,
}

impl Filter {
    /// The size of `struct sock_filter`.
    pub const INSTRUCTION_BYTES: usize = 8;

    fn new(program: Vec<u8>, load_flags: u32) -> Self {
        Self {
            program: program.into(),
            load_flags,
        }
    }

    /// Returns the program, for `seccomp(SECCOMP_SET_MODE_FILTER)`.
    pub fn program(&self) -> &[u8] {
        &self.program
    }

    /// Returns the number of instructions. The kernel accepts at most 4,096.
    pub fn instructions(&self) -> usize {
        self.program.len() / Self::INSTRUCTION_BYTES
    }

    /// Returns the flags to load the filter with.
    pub fn load_flags(&self) -> u32 {
        self.load_flags
    }
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Filter")
            .field("instructions", &self.instructions())
            .field("load_flags", &self.load_flags)
            .finish()
    }
}

/// Error from parsing or compiling a profile.
#[derive(Debug, Error)]
pub enum SeccompError {
    /// The JSON is not a valid profile.
    #[error("the seccomp profile is not valid: {reason}")]
    Json {
        /// The validation error.
        reason: String,
    },
    /// A rule cannot be compiled.
    #[error("the seccomp rule for {syscall} cannot be compiled: {reason}")]
    Rule {
        /// The system call as named in the profile.
        syscall: String,
        /// The cause.
        reason: String,
    },
    /// A libseccomp call failed.
    #[error("libseccomp failed to {step}")]
    Library {
        /// The step that failed.
        step: &'static str,
        #[source]
        /// The library's error.
        source: libseccomp::error::SeccompError,
    },
    /// The compiled program could not be read back.
    #[error("the compiled seccomp program cannot be read back")]
    ReadBack {
        #[source]
        /// The underlying error.
        source: std::io::Error,
    },
    /// The program exceeds the kernel's size limit.
    #[error("the seccomp profile compiles to {found} instructions; the kernel takes at most {limit}")]
    TooLarge {
        /// Number of instructions in the program.
        found: usize,
        /// The kernel's limit.
        limit: usize,
    },
    /// The host's architecture is unsupported.
    #[error("seccomp filters are not supported on this machine's architecture")]
    Architecture,
}

#[cfg(test)]
mod interpret;
#[cfg(test)]
mod tests;
