//! The observed status of a container.
//!
//! Never stored: it is derived from the run directory and the kernel on each request.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use super::id::ContainerId;
use super::signal::Signal;
use crate::reserve::OomCause;

/// Status of one of this daemon's containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerStatus {
    /// The container ID.
    pub id: ContainerId,
    /// Labels from the spec. Empty if the spec is unreadable.
    pub labels: BTreeMap<String, String>,
    /// Stop signal from the spec or else the image. `None` means SIGTERM.
    pub stop_signal: Option<Signal>,
    /// Stop grace period from the spec.
    pub stop_grace: Option<Duration>,
    /// Lifecycle state.
    pub state: ContainerState,
    /// Whether the container is paused.
    pub is_paused: bool,
    /// Host PID of the main process, while it is alive.
    pub pid: Option<u32>,
    /// Time at which the program started. Survives daemon restarts.
    pub started_at: Option<SystemTime>,
}

/// Lifecycle state of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerState {
    /// The container is set up, but its program has not started.
    Created,
    /// The program is running.
    Running,
    /// The program has exited or failed to start.
    Exited(Exit),
}

/// A container's exit status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exit {
    /// The exit code, or 128 plus the signal number if a signal killed the process.
    pub code: i32,
    /// The signal that killed the process.
    pub signal: Option<i32>,
    /// Whether the OOM killer killed any process in the container.
    pub oom_killed: bool,
    /// The limit that caused it, if `oom_killed` is set.
    pub oom_cause: OomCause,
    /// The cause of the exit.
    pub reason: ExitReason,
    /// Time at which the exit was observed.
    pub at: SystemTime,
}

/// The cause of a container's exit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExitReason {
    /// The main process exited.
    Exited,
    /// The shim was killed, which also killed the container.
    ShimLost,
    /// The program could not be started.
    NeverStarted {
        /// Error message for the user.
        message: String,
    },
}
