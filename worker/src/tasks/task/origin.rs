//! Determines a task's starting state when the daemon first sees it, or sees it again after a restart.
//!
//! Pure. The inputs are the assignment, the last stored report, the existing container, and whether the host
//! has rebooted.

use super::io::{Connectivity, HooksRun, Output, Report, StartedProcess, Step};
use super::{Phase, StopCause, TaskMachine, TaskOutcome};
use crate::tasks::assignment::AssignedTask;
use shoal_agent_runtime::{Exit, ExitReason};
use shoal_core::model::{DesiredState, TaskReason, TaskState, WaitCode};
use std::time::Instant;

/// The state from which a task is started or resumed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Nothing has been done yet.
    Fresh,
    /// The task has ended, and only its report remains.
    Ended(Report),
    /// The task had been started, but its container is gone.
    Lost { attempt: u32 },
    /// The task was stopped in an orderly shutdown of the node.
    Stopped { attempt: u32, exit_code: Option<i32> },
    Adopted {
        attempt: u32,
        /// Whether the task was reported as running.
        was_running: bool,
        /// The failure for which the task was being stopped.
        failing: Option<StopCause>,
        hooks: HooksRun,
        container: ExistingContainer,
    },
}

/// The state of a container that the runtime listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExistingContainer {
    Created,
    Running(StartedProcess),
    Exited(Exit),
}

/// Returns the failure for which a task that should run was being stopped, according to its last report. Such
/// a task must not get connections again just because the daemon restarted.
pub fn pending_failure(task: &AssignedTask, last: Option<&Report>) -> Option<StopCause> {
    let last = last.filter(|last| last.wait == Some(WaitCode::Stopping) && !last.state.is_terminal())?;
    (task.desired < DesiredState::Shutdown).then(|| StopCause {
        error: (last.error.clone())
            .unwrap_or_else(|| "it was being stopped when the daemon was restarted".to_owned()),
        is_unhealthy: last.reason == Some(TaskReason::Unhealthy),
    })
}

/// Determines a task's origin. `rebooted` is true if the host has rebooted since the task was assigned.
pub fn origin(
    task: &AssignedTask,
    last: Option<&Report>,
    found: Option<ExistingContainer>,
    rebooted: bool,
) -> Origin {
    if let Some(report) = last.filter(|report| report.state.is_terminal()) {
        return Origin::Ended(report.clone());
    }
    let attempt = last.map_or(task.known.attempt, |report| {
        report.attempt.max(task.known.attempt)
    });
    let reported = last.map_or(task.known.state, |report| report.state.max(task.known.state));
    match found {
        // The host rebooted, which killed the shim, but the container's run directory survived. Treat the
        // container as lost, not as exited.
        Some(ExistingContainer::Exited(exit)) if rebooted && exit.reason == ExitReason::ShimLost => {
            Origin::Lost { attempt }
        }
        Some(container) => Origin::Adopted {
            attempt,
            was_running: reported >= TaskState::Running,
            failing: pending_failure(task, last),
            hooks: last
                .filter(|last| last.attempt == attempt)
                .map_or_else(HooksRun::default, |last| last.hooks),
            container,
        },
        None if task.known.state.is_terminal() => Origin::Ended(Report {
            attempt,
            state: task.known.state,
            message: "ended".to_owned(),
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
        }),
        None if last.is_some_and(|last| last.reason == Some(TaskReason::NodeShutdown)) => Origin::Stopped {
            attempt,
            exit_code: last.and_then(|it| it.exit_code),
        },
        // There is no container, but the task may already have run. Starting it afresh would move its
        // reported state backwards, so report it as lost.
        None if rebooted || reported >= TaskState::Starting => Origin::Lost { attempt },
        None if attempt > 0 => Origin::Lost { attempt },
        None => Origin::Fresh,
    }
}

impl TaskMachine {
    pub(super) fn resume(&mut self, origin: Origin, now: Instant) {
        match origin {
            Origin::Fresh => {
                self.set_status(TaskState::Accepted, "accepted", None);
                self.begin(now);
            }
            Origin::Ended(_) => {
                // Resend the final report, since the managers may have missed it. Then clean up, in case a
                // crash left the container behind.
                self.post(false);
                if self.has_links() {
                    self.detach();
                } else {
                    self.remove();
                }
            }
            Origin::Stopped { exit_code, .. } => {
                self.in_place.mark_lost();
                self.end(TaskOutcome::stopped_with_node(exit_code), now);
            }
            Origin::Lost { .. } => {
                self.in_place.mark_lost();
                self.end(TaskOutcome::lost(), now);
            }
            Origin::Adopted {
                was_running,
                failing,
                container,
                ..
            } => {
                self.was_running = was_running;
                self.failing = failing;
                self.adopt_container(container, now);
            }
        }
    }

    fn adopt_container(&mut self, container: ExistingContainer, now: Instant) {
        match container {
            // Prepare the task from the start. Creating the container is idempotent and completes what a
            // crash left unfinished.
            ExistingContainer::Created => {
                self.failing = None;
                self.begin(now);
            }
            ExistingContainer::Running(facts) => {
                self.up(facts);
                self.out.push(Output::Do(Step::Inspect));
            }
            ExistingContainer::Exited(exit) => {
                self.phase = Phase::Up;
                self.exited(&exit, None, now);
            }
        }
    }
}

/// The state before the first session.
impl Default for Connectivity {
    fn default() -> Self {
        Self::Lost
    }
}
