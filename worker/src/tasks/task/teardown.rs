//! The state machine from a process's exit to the container's removal, and to a restart by this node if no
//! manager is reachable.
//!
//! The exit is stored durably before the container is removed, so that a crash in between never restarts the
//! task.

use super::outcome::TaskOutcome;
use super::{Failure, Output, Phase, Step, TaskMachine};
use shoal_agent_runtime::Exit;
use std::time::{Duration, Instant};

/// Number of attempts to remove a container. After that, it is left to the supervisor's periodic cleanup of
/// orphans.
pub(super) const MAX_REMOVE_ATTEMPTS: u32 = 8;
const REMOVE_BACKOFF: Duration = Duration::from_millis(250);

impl TaskMachine {
    /// Exempts the coming exit from the restart policy.
    pub(crate) fn mark_killed(&mut self) {
        self.killed_by_user = true;
    }

    pub(super) fn exited(&mut self, exit: &Exit, hint: Option<&str>, now: Instant) {
        match &self.phase {
            Phase::PostStart
            | Phase::Up
            | Phase::Withdrawing
            | Phase::PreStop { .. }
            | Phase::Stopping { .. } => {}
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
            | Phase::Detaching
            | Phase::Removing { .. }
            | Phase::Gone => return,
        }
        let memory = self.task.spec.container.limits.memory;
        let outcome = match (&self.failing, self.should_stop()) {
            (Some(why), _) => TaskOutcome::stopped_for(exit, why),
            (None, true) => TaskOutcome::shutdown(Some(exit)),
            (None, false) if self.killed_by_user => {
                TaskOutcome::from_exit(exit, memory, None).killed_by_user()
            }
            (None, false) => TaskOutcome::from_exit(exit, memory, hint),
        };
        self.end(outcome, now);
    }

    pub(super) fn end(&mut self, outcome: TaskOutcome, now: Instant) {
        self.health = None;
        self.failing = None;
        self.in_place
            .ended(outcome.is_unrequested(), outcome.success(), now);
        outcome.write(&mut self.report);
        // Detach first, without waiting for the disk or the managers, so that no traffic goes to an exited
        // task.
        if self.has_links() {
            self.detach();
        }
        // Store the report before removing the container, or a crash would restart the task.
        self.post(true);
        if !self.has_links() {
            self.remove();
        }
    }

    /// Detaches the container from the network, which precedes its removal.
    pub(super) fn detach(&mut self) {
        self.phase = Phase::Detaching;
        self.out.push(Output::Do(Step::Detach));
    }

    pub(super) fn detached(&mut self) {
        if self.phase == Phase::Detaching {
            self.remove();
        }
    }

    pub(super) fn remove(&mut self) {
        self.phase = Phase::Removing {
            tried: 1,
            retry_at: None,
        };
        self.out.push(Output::Do(Step::Remove));
    }

    pub(super) fn removed(&mut self, result: Result<(), Failure>, now: Instant) {
        let Phase::Removing { tried, .. } = self.phase else {
            return;
        };
        if result.is_err() && tried < MAX_REMOVE_ATTEMPTS {
            self.phase = Phase::Removing {
                tried,
                retry_at: Some(now + REMOVE_BACKOFF * 2_u32.saturating_pow(tried)),
            };
            return;
        }
        self.phase = Phase::Gone;
        if self.should_stop() {
            self.in_place.settle();
        }
    }

    pub(super) fn restart(&mut self, now: Instant) {
        self.was_running = false;
        self.paused = false;
        self.report.next_attempt();
        // Store the new attempt number first. The container ID is derived from it, so a daemon needs it to
        // find the container after a crash.
        self.post(true);
        self.begin(now);
    }
}
