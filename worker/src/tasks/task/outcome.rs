//! A task's final state and the messages that describe it to the user.
//!
//! Pure. An out-of-memory kill is reported with the limit that was hit, and a signal by its name.

use super::io::{Failure, Report, StopCause};
use crate::clock::to_wall;
use shoal_agent_runtime::{Exit, ExitReason, OomCause, Signal};
use shoal_core::model::{
    Bytes, TaskReason, TaskState, WallTime,
    reason_texts::{CONTAINER_LOST, KILLED_BY_USER, OUT_OF_MEMORY, STOPPED_WITH_NODE, UNHEALTHY},
};

/// Maximum number of characters of a failed health check's output in the task's error.
const MAX_OUTPUT_CHARS: usize = 512;

/// A terminal state and the details reported with it.
#[derive(Debug)]
pub(super) struct TaskOutcome {
    state: TaskState,
    message: &'static str,
    reason: Option<TaskReason>,
    error: Option<String>,
    exit_code: Option<i32>,
    /// When the process exited, if it did.
    at: Option<WallTime>,
}

impl TaskOutcome {
    /// The task was stopped on request, before or after it ran.
    pub(super) fn shutdown(exit: Option<&Exit>) -> Self {
        Self {
            state: TaskState::Shutdown,
            message: "stopped",
            reason: None,
            error: None,
            exit_code: exit.map(|exit| exit.code),
            at: exit.map(|exit| to_wall(exit.at)),
        }
    }

    pub(super) fn stopped_with_node(exit_code: Option<i32>) -> Self {
        Self {
            message: STOPPED_WITH_NODE,
            reason: Some(TaskReason::NodeShutdown),
            exit_code,
            ..Self::shutdown(None)
        }
    }

    /// The task could not be prepared.
    pub(super) fn rejected(failure: &Failure) -> Self {
        Self {
            state: TaskState::Rejected,
            message: "could not be prepared",
            reason: None,
            error: Some(failure.message.clone()),
            exit_code: failure.exit_code,
            at: None,
        }
    }

    /// The task could not be started.
    pub(super) fn failed(failure: &Failure) -> Self {
        Self {
            state: TaskState::Failed,
            message: "failed",
            reason: None,
            error: Some(failure.message.clone()),
            exit_code: failure.exit_code,
            at: None,
        }
    }

    /// The task's container has disappeared while no daemon ran.
    pub(super) fn lost() -> Self {
        let error = format!("{CONTAINER_LOST}: the node was restarted, or its run directory was cleared");
        Self {
            reason: Some(TaskReason::ContainerLost),
            ..Self::failed(&Failure::new(error))
        }
    }

    /// The task was stopped because of a failure.
    pub(super) fn stopped_for(exit: &Exit, cause: &StopCause) -> Self {
        Self {
            state: TaskState::Failed,
            message: if cause.is_unhealthy { UNHEALTHY } else { "failed" },
            reason: cause.reason(),
            error: Some(cause.error.clone()),
            exit_code: Some(exit.code),
            at: Some(to_wall(exit.at)),
        }
    }

    /// The process exited on its own.
    pub(super) fn from_exit(exit: &Exit, memory: Option<Bytes>, hint: Option<&str>) -> Self {
        if exit.reason == ExitReason::Exited && exit.code == 0 && exit.signal.is_none() {
            return Self {
                state: TaskState::Complete,
                message: "finished",
                reason: None,
                error: None,
                exit_code: Some(0),
                at: Some(to_wall(exit.at)),
            };
        }
        let mut error = describe_exit(exit, memory);
        if let Some(hint) = hint {
            error = format!("{error}; {hint}");
        }
        Self {
            state: TaskState::Failed,
            message: "failed",
            reason: (exit.reason == ExitReason::Exited && exit.oom_killed).then_some(TaskReason::OutOfMemory),
            error: Some(error),
            exit_code: Some(exit.code),
            at: Some(to_wall(exit.at)),
        }
    }

    /// Marks the exit as the result of a user's signal.
    pub(super) fn killed_by_user(self) -> Self {
        Self {
            message: KILLED_BY_USER,
            reason: Some(TaskReason::KilledByUser),
            ..self
        }
    }

    /// Returns whether the task ended without being asked to stop.
    pub(super) fn is_unrequested(&self) -> bool {
        if self.reason == Some(TaskReason::NodeShutdown) {
            return true;
        }
        self.reason != Some(TaskReason::KilledByUser)
            && matches!(
                self.state,
                TaskState::Complete | TaskState::Failed | TaskState::Rejected
            )
    }

    pub(super) fn success(&self) -> bool {
        self.state == TaskState::Complete
    }

    pub(super) fn write(self, report: &mut Report) {
        report.state = self.state;
        self.message.clone_into(&mut report.message);
        report.reason = self.reason;
        report.error = self.error;
        report.exit_code = self.exit_code;
        report.wait = None;
        report.at = self.at;
    }
}

/// Describes an unhealthy container, using the output of its last probe.
pub(super) fn describe_unhealthy(output: &str) -> String {
    let shown: String = output.trim().chars().take(MAX_OUTPUT_CHARS).collect();
    if shown.is_empty() {
        format!("{UNHEALTHY}: its check failed without output")
    } else {
        format!("{UNHEALTHY}: {shown}")
    }
}

/// Describes an exit for the user.
pub fn describe_exit(exit: &Exit, memory: Option<Bytes>) -> String {
    match &exit.reason {
        ExitReason::NeverStarted { message } => message.clone(),
        ExitReason::ShimLost => {
            let lost =
                "its shim was killed, and the container with it (who or what sent SIGKILL to shoal-shim?)";
            if exit.oom_killed {
                format!("{lost}; before that it had run out of memory: the kernel killed a process of it")
            } else {
                lost.to_owned()
            }
        }
        ExitReason::Exited if exit.oom_killed && exit.oom_cause == OomCause::Node => format!(
            "{OUT_OF_MEMORY}: the kernel killed a process because the node had no memory left for tasks (exit code {}); limit the node's largest tasks, or add a node",
            exit.code
        ),
        ExitReason::Exited if exit.oom_killed => match memory {
            Some(limit) if exit.oom_cause == OomCause::Unknown => format!(
                "{OUT_OF_MEMORY}: the kernel killed a process at the limit of {limit} or at the limit that the node's tasks share (exit code {}); raise the memory limit if the node has room",
                exit.code
            ),
            Some(limit) => format!(
                "{OUT_OF_MEMORY}: the kernel killed a process at the limit of {limit} (exit code {}); raise the memory limit",
                exit.code
            ),
            None => format!(
                "{OUT_OF_MEMORY}: the kernel killed a process (exit code {})",
                exit.code
            ),
        },
        ExitReason::Exited => match exit.signal.map(Signal::try_from) {
            Some(Ok(signal)) => format!("killed by {signal} (exit code {})", exit.code),
            Some(Err(_)) | None => format!("exited with code {}", exit.code),
        },
    }
}
