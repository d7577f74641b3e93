//! Delays a task's start until a client has attached, so that the client sees all output.
//!
//! Part of the task's state machine. The wait has a timeout.

use super::outcome::TaskOutcome;
use super::{Failure, TaskMachine};
use crate::tasks::assignment::AssignedTask;
use shoal_core::model::TaskState;
use std::time::{Duration, Instant};

/// How long a ready task waits for its client. Attaching takes milliseconds, or a few seconds over a very bad
/// connection.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a task's wait for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientWait {
    /// No client is required, or one has attached.
    NotAwaited,
    /// A client is required. The wait begins when the task is ready.
    Awaited,
    /// The task is ready and waits until this deadline.
    Due { until: Instant },
}

impl ClientWait {
    pub(super) fn new(task: &AssignedTask) -> Self {
        if requires_client(task) {
            Self::Awaited
        } else {
            Self::NotAwaited
        }
    }

    pub(super) fn deadline(self) -> Option<Instant> {
        match self {
            Self::Due { until } => Some(until),
            Self::NotAwaited | Self::Awaited => None,
        }
    }
}

/// Returns whether the task must not start before a client has attached.
pub(crate) fn requires_client(task: &AssignedTask) -> bool {
    task.spec.container.lifecycle.awaits_client
}

impl TaskMachine {
    /// Returns whether the start must wait for a client. Rejects the task if the wait has timed out.
    pub(super) fn awaits_client(&mut self, now: Instant) -> bool {
        match self.client {
            ClientWait::NotAwaited => return false,
            ClientWait::Awaited => {
                self.client = ClientWait::Due {
                    until: now + CLIENT_TIMEOUT,
                };
                self.set_status(TaskState::Ready, "waiting for its client to attach", None);
            }
            ClientWait::Due { until } if until <= now => {
                let failure = Failure::new(format!("no client attached to it within {CLIENT_TIMEOUT:?}"));
                self.end(TaskOutcome::rejected(&failure), now);
            }
            ClientWait::Due { .. } => {}
        }
        true
    }

    pub(super) fn client_attached(&mut self, now: Instant) {
        self.client = ClientWait::NotAwaited;
        if self.phase == super::Phase::Ready {
            self.leave_ready(now);
        }
    }
}
