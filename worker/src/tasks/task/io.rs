//! The inputs and outputs of the task state machine.
//!
//! These types are the whole interface between the machine and its runner.

use super::hooks::HookKind;
use super::origin::Origin;
use crate::data::writers::WriterObstacle;
use crate::tasks::health::{HealthPlan, ProbeResult};
use serde::{Deserialize, Serialize};
use shoal_agent_runtime::{Exit, Signal};
use shoal_core::model::TaskId;
use shoal_core::model::{DesiredState, HealthCheck, TaskReason, TaskState, WaitCode, WallTime};
use std::time::{Duration, Instant};

/// An event that the state machine handles.
#[derive(Debug)]
pub enum Input {
    /// A new desired state from the managers. `hold` is the restart delay: how long the task stays in
    /// `ready`.
    SetDesired {
        desired: DesiredState,
        hold: Duration,
    },
    /// Whether the image is present.
    ImageChecked(bool),
    /// A progress message of the fetch.
    Pulling(String),
    /// The task's data is missing, with the ways out, or it is back.
    AwaitingData(Option<String>),
    Fetched(Result<ImageFacts, Failure>),
    Inspected(ImageFacts),
    /// The container may start, or the reason why another writer of its data keeps it waiting.
    WritersChecked(Result<(), WriterObstacle>),
    PortsChecked(Result<(), Failure>),
    Created(Result<(), Failure>),
    Attached(Result<(), AttachFailure>),
    Started(Result<StartedProcess, Failure>),
    Probed(ProbeResult),
    /// The hooks of one kind have completed, or one has failed.
    HooksFinished(Result<(), Failure>),
    /// The task has been taken out of load balancing and gets no new connections.
    Withdrawn,
    /// The container has been removed from this node's network tables.
    Detached,
    /// A message about a published port that another process holds, or `None` if the conflict is over.
    PortTaken(Option<String>),
    /// The process exited. `hint` is extra context, such as a port conflict.
    Ended {
        exit: Exit,
        hint: Option<String>,
    },
    Removed(Result<(), Failure>),
    Connectivity(Connectivity),
    /// A step panicked.
    Panicked(String),
    /// A client has attached to the task's streams.
    ClientAttached,
    /// The container was paused or unpaused.
    Paused(bool),
    /// A restart after a reboot is due, but a service that the task depends on is not running on this node
    /// yet.
    DependenciesPending,
    /// A deadline has passed.
    Tick,
}

/// An action for the task runner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Execute the step and respond with the corresponding input.
    Do(Step),
    /// Cancel the running fetch or hooks.
    Cancel,
    /// Send a report to the managers. If `durable`, it must be on disk before the next output is executed.
    Report { report: Report, durable: bool },
}

/// An idempotent operation on the runtime or the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Check whether the image is present.
    CheckImage,
    /// Pull the image unless it is present.
    Fetch,
    /// Read the image settings (`ImageFacts`) of a container that an earlier daemon started.
    Inspect,
    Create,
    /// Create the container's interfaces and DNS names in the task's networks.
    Attach,
    /// Check that no undeclared writer of the task's data is running.
    CheckWriters,
    /// Check that the published ports are free.
    CheckPorts,
    Start,
    /// Return a restarted task to load balancing.
    Admit,
    /// Wait for the container to exit.
    Watch,
    Probe(HealthPlan),
    /// Run these hooks in the container.
    Hooks(HookKind),
    Signal(Signal),
    /// Apply the task's current limits to the container.
    Limit,
    /// Stop sending new connections to the task.
    Withdraw,
    /// Remove the container from this node's network tables.
    Detach,
    /// Kill the container if necessary and remove everything but its log.
    Remove,
}

/// The state of the node's connection to the managers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connectivity {
    /// A session is open.
    Session,
    /// The session was lost recently, and the managers are expected back soon.
    Lost,
    /// No manager has been reachable for a while, so the worker applies the restart policy itself.
    CutOff,
}

/// The failure of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// A message for the user: what was expected, what was found, and what to do.
    pub message: String,
    /// 126 or 127 if the command cannot be run.
    pub exit_code: Option<i32>,
}

impl Failure {
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            exit_code: None,
        }
    }
}

/// The failure for which a task that should run is being stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopCause {
    pub error: String,
    pub is_unhealthy: bool,
}

impl StopCause {
    pub(super) fn reason(&self) -> Option<TaskReason> {
        self.is_unhealthy.then_some(TaskReason::Unhealthy)
    }
}

/// A failure to create a container's network interfaces or DNS names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttachFailure {
    /// The node's network is not ready, for this reason. The step is retried.
    NotReady(String),
    Refused(Failure),
}

/// The image settings that the state machine needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageFacts {
    pub health: Option<HealthCheck>,
    /// The shell that runs a health check command. Empty for `/bin/sh -c`.
    pub shell: Vec<String>,
    pub stop_signal: Option<Signal>,
    /// The paths at which the image declares volumes.
    pub volumes: std::collections::BTreeSet<String>,
}

/// The PID and start time of a running process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartedProcess {
    pub pid: u32,
    pub started: Instant,
}

/// The latest status of a task. It is also stored on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub attempt: u32,
    pub state: TaskState,
    pub message: String,
    pub error: Option<String>,
    pub exit_code: Option<i32>,
    pub pid: Option<u32>,
    pub wait: Option<WaitCode>,
    /// When the state was reached, if known. It is stored so that a report that is resent after a daemon
    /// restart has the original time.
    #[serde(default)]
    pub at: Option<WallTime>,
    /// When the attempt's container was created, if it was.
    #[serde(default)]
    pub created: Option<WallTime>,
    #[serde(default)]
    pub hooks: HooksRun,
    #[serde(default)]
    pub reason: Option<TaskReason>,
    /// While the task waits for another writer of its data, that writer.
    #[serde(default)]
    pub blocker: Option<TaskId>,
    /// Whether the container has anonymous volumes that its replica keeps.
    #[serde(default)]
    pub has_anonymous_volumes: bool,
}

/// The last kind of hooks that has completed in this attempt, so that a later daemon does not rerun them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HooksRun {
    #[default]
    None,
    PostStart,
    PreStop,
}

impl Report {
    pub(crate) fn new(origin: &Origin) -> Self {
        let (attempt, hooks) = match origin {
            Origin::Fresh => (0, HooksRun::default()),
            Origin::Ended(report) => return report.clone(),
            Origin::Lost { attempt } | Origin::Stopped { attempt, .. } => (*attempt, HooksRun::default()),
            Origin::Adopted { attempt, hooks, .. } => (*attempt, *hooks),
        };
        Self {
            attempt,
            state: TaskState::Accepted,
            message: "accepted".to_owned(),
            error: None,
            exit_code: None,
            pid: None,
            wait: None,
            at: None,
            created: None,
            hooks,
            reason: None,
            blocker: None,
            has_anonymous_volumes: false,
        }
    }

    pub(super) fn next_attempt(&mut self) {
        *self = Self {
            attempt: self.attempt.saturating_add(1),
            state: TaskState::Accepted,
            message: "restarting in place, cut off from every manager".to_owned(),
            error: None,
            exit_code: None,
            pid: None,
            wait: None,
            at: None,
            created: None,
            hooks: HooksRun::default(),
            reason: None,
            blocker: None,
            has_anonymous_volumes: false,
        };
    }
}
