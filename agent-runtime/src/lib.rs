//! Containers and volumes of one node. Their images and root file systems come from `shoal-images`.
//!
//! [`Runtime`] is the entry point: the worker passes it a [`ContainerSpec`] and gets a container that
//! outlives the daemon. This crate knows nothing about services, tasks or clusters. It reaches containers
//! only through their run directories and shims (`shoal-run-dir`), so a restarted daemon recovers all state
//! from disk.

mod apparmor;
mod attach;
pub mod caps;
mod cdi;
mod container;
mod exec;
mod files;
mod host;
pub mod logs;
pub mod oci_spec;
mod payloads;
pub mod plugins;
pub mod priority;
mod reserve;
mod runtime;
pub mod seccomp;
pub mod stats;
mod sys;
pub mod user;
pub mod volumes;

pub use apparmor::{HostProblem, PROFILE as APPARMOR_PROFILE};
pub use attach::{AttachControl, AttachError, AttachSession, AttachSpec, AttachStream};
pub use container::device::Device;
pub use container::id::{ContainerId, ContainerIdError};
pub use container::limits::{BlockIo, DeviceIo, Limits, LogLimits, Ulimit};
pub use container::mount::{Mount, MountKind};
pub use container::signal::{Signal, SignalError};
pub use container::spec::{ContainerSpec, Dns, Network, PinnedImage};
pub use container::status::{ContainerState, ContainerStatus, Exit, ExitReason};
pub use exec::{
    ExecControl, ExecError, ExecExit, ExecOutput, ExecSession, ExecSpec, ExecStdin, ExecStream, TerminalSize,
};
pub use files::{Change, ChangeKind, FilesError, PathStat};
pub use host::{CgroupHierarchy, CgroupLayout, CgroupVersion, HostFacts};
pub use logs::{LogError, LogFilter, LogQuery, LogRecord, LogStream};
pub use payloads::{Contents, PayloadFile, PayloadFiles};
pub use reserve::OomCause;
pub use runtime::Runtime;
pub use runtime::commit::{CommitError, CommitSpec};
pub use runtime::config::{CDI_DIRS, RuntimeConfig};
pub use runtime::create::CreateError;
pub use runtime::data_users::{DataUser, FreezeLease};
pub use runtime::files::{FileStream, FilesRoot, PutFiles};
pub use runtime::internal::InternalContainer;
pub use runtime::kill::{KillError, KillFailure};
pub use runtime::limits::LimitsError;
pub use runtime::list::ListError;
pub use runtime::namespace::NamespaceError;
pub use runtime::open::OpenError;
pub use runtime::pause::PauseError;
pub use runtime::remove::RemoveError;
pub use runtime::start::{StartError, StartInfo};
pub use runtime::top::{ProcessTable, TopError};
pub use runtime::usage::{DiskSpace, OrphanedLog};
pub use runtime::wait::WaitError;
pub use runtime::writers::{ContainerWrites, WritableMount};
pub use shoal_run_dir::log as log_files;
pub use shoal_run_dir::pid::{has_ended, is_host_root};
pub use shoal_run_dir::request::IDMAP;
pub use stats::detailed::{BlockCount, DetailedStats, Interface, Throttling};
pub use stats::{Stats, StatsError};

/// Crash injection points for test builds. The daemon defines additional ones.
pub use shoal_run_dir::crash;
