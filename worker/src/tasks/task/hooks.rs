//! Lifecycle hooks in the task's state machine: when they run and what a failure means.
//!
//! `post_start` hooks run once the process has started. The task is `starting` until all succeed, and a
//! failure stops and fails it. `pre_stop` hooks run before the stop signal whenever the node stops a running
//! process, within the same grace period. Their failure is only reported.
//!
//! A hook dies with the daemon that runs it. The next daemon reruns all hooks of that kind with a full grace
//! period, unless all of them had completed.

use super::{Failure, HooksRun, Output, Phase, Step, TaskMachine};
use shoal_core::model::{Hook, TaskState, WaitCode};
use std::time::Instant;

/// The kind of a lifecycle hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookKind {
    PostStart,
    PreStop,
}

impl HookKind {
    /// Returns the key in the Compose file.
    pub fn name(self) -> &'static str {
        match self {
            Self::PostStart => "post_start",
            Self::PreStop => "pre_stop",
        }
    }
}

impl TaskMachine {
    /// Runs the `post_start` hooks if they are due, or else starts health checks. Called once the process is
    /// running and its image has been inspected.
    pub(super) fn after_start(&mut self, now: Instant) {
        let has_hooks = !self.hooks(HookKind::PostStart).is_empty();
        let is_due = has_hooks && !self.was_running && self.report.hooks < HooksRun::PostStart;
        if !is_due || self.failing.is_some() {
            return self.start_health_checks(now);
        }
        if self.should_stop() {
            self.set_status(TaskState::Starting, "stopping", Some(WaitCode::Stopping));
            return self.stop(now);
        }
        self.phase = Phase::PostStart;
        self.set_status(
            TaskState::Starting,
            "running its post_start hooks",
            Some(WaitCode::Hook),
        );
        self.out.push(Output::Do(Step::Hooks(HookKind::PostStart)));
    }

    /// Handles the result of one kind of hooks: all succeeded, or one failed and the rest were skipped.
    pub(super) fn hooks_finished(&mut self, result: Result<(), Failure>, now: Instant) {
        match self.phase {
            Phase::PostStart => {
                self.phase = Phase::Up;
                match result {
                    Ok(()) => {
                        self.report.hooks = HooksRun::PostStart;
                        // Report durably, so that a later daemon does not run them again.
                        self.post(true);
                        self.start_health_checks(now);
                    }
                    Err(failure) => {
                        self.failing = Some(super::StopCause {
                            error: failure.message,
                            is_unhealthy: false,
                        });
                        self.fail(now);
                    }
                }
            }
            Phase::PreStop { kill_at } => {
                self.report.hooks = HooksRun::PreStop;
                if let Err(failure) = result {
                    self.report.message = format!("stopping; {}", failure.message);
                }
                self.post(true);
                self.signal_stop(kill_at);
            }
            Phase::Waiting
            | Phase::Fetching
            | Phase::Deferred
            | Phase::Creating
            | Phase::Attaching { .. }
            | Phase::Refused(_)
            | Phase::Ready
            | Phase::AwaitingWriters { .. }
            | Phase::Checking
            | Phase::Starting
            | Phase::Up
            | Phase::Withdrawing
            | Phase::Stopping { .. }
            | Phase::Detaching
            | Phase::Removing { .. }
            | Phase::Gone => {}
        }
    }

    /// Starts the stop sequence: `pre_stop` hooks first, then the stop signal.
    pub(super) fn begin_stop(&mut self, kill_at: Instant) {
        if self.hooks(HookKind::PreStop).is_empty() || self.report.hooks >= HooksRun::PreStop {
            return self.signal_stop(kill_at);
        }
        self.phase = Phase::PreStop { kill_at };
        self.out.push(Output::Do(Step::Hooks(HookKind::PreStop)));
    }

    fn signal_stop(&mut self, kill_at: Instant) {
        self.phase = Phase::Stopping {
            kill_at,
            killed: false,
        };
        self.out.push(Output::Do(Step::Signal(self.stop_signal())));
    }

    fn hooks(&self, kind: HookKind) -> &[Hook] {
        self.task.hooks(kind)
    }
}
