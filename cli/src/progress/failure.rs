//! Decides when waiting for a service has failed, and explains why.
//!
//! A service has failed when it is removed, its update is paused or rolled back, a slot keeps failing, or it stays blocked
//! on a problem that only a user can fix.

use super::{
    Progress,
    service::ServiceProgress,
    task::{describe, is_done, wait_text},
};
use shoal_core::{
    model::{DesiredState, Slot, Task, TaskId, TaskReason, TaskState, UpdateState, WaitOwner},
    plan::restart,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long to wait on a problem that only a user can fix.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of rejected tasks in one slot after which the wait fails.
const MAX_REJECTIONS: usize = 3;
/// Number of failed tasks in one slot after which the wait fails. Higher than `MAX_REJECTIONS`, because a
/// program may fail repeatedly while it waits for another service.
const MAX_FAILURES: usize = 6;

impl Progress {
    /// Returns the name and ID of the task whose output best explains the failure, if a process has failed.
    pub(super) fn failed_task(&self, now: Duration) -> Option<(String, TaskId)> {
        let watched = self
            .services
            .values()
            .find(|watched| watched.failure(now).is_some())?;
        if watched.removed {
            return None;
        }
        let revision = watched.service.as_ref()?.revision;
        let failed = watched.tasks.values().filter(|task| {
            // After a rollback, the failed tasks are those of the abandoned revision.
            let has_failed = match task.status.state {
                TaskState::Complete => watched.failures_seen.contains(&task.id),
                state => state == TaskState::Failed && !restart::was_lost(task),
            };
            has_failed && (task.revision == revision || watched.rolled_back.is_some())
        });
        let task = failed.max_by_key(|task| task.status.at)?;
        Some((watched.slot_name(&task.slot), task.id.clone()))
    }

    /// Returns the hint to print after a failure.
    pub(super) fn failure_hint(&self) -> &'static str {
        let is_paused = |watched: &ServiceProgress| {
            let update = watched
                .service
                .as_ref()
                .and_then(|service| service.update.as_ref());
            let states = [UpdateState::Paused, UpdateState::RollbackPaused];
            update.is_some_and(|update| states.contains(&update.state))
        };
        if self.services.values().any(ServiceProgress::was_removed) {
            "Another command removed it or its stack. `shoal events --since 10m` shows when."
        } else if self
            .services
            .values()
            .any(|watched| watched.rolled_back.is_some())
        {
            "Run `shoal service history` to see the revisions, and `shoal service ps` to see why the \
             update failed."
        } else if self.services.values().any(is_paused) {
            "Continue with `shoal service resume` or another `shoal service update`, or revert with \
             `shoal service rollback` or, after a deploy, `shoal stack rollback`. See `shoal service ps` for details."
        } else if self
            .services
            .values()
            .any(|watched| watched.final_failure().is_some())
        {
            "The change is stored. See `shoal service logs` and `shoal service ps` for details; the next \
             deploy or `shoal service update --force` starts it again."
        } else {
            "The change is stored and the cluster keeps retrying. See `shoal service ps` and `shoal \
             service why` for details."
        }
    }
}

impl ServiceProgress {
    /// Returns why waiting for the service has failed, if it has.
    pub(super) fn failure(&self, now: Duration) -> Option<String> {
        if self.was_removed() {
            return Some(format!(
                "{} was removed while this command waited for it",
                self.name()
            ));
        }
        let service = self.service.as_ref()?;
        let name = &service.spec.name;
        let update = service.update.as_ref();
        if let Some(update) = update.filter(|update| update.revision == service.revision) {
            let operation = match update.state {
                UpdateState::Paused => Some("update"),
                UpdateState::RollbackPaused => Some("rollback"),
                UpdateState::Updating
                | UpdateState::Completed
                | UpdateState::RollingBack
                | UpdateState::RolledBack => None,
            };
            if let Some(operation) = operation {
                return Some(format!("the {operation} of {name} is paused: {}", update.message));
            }
        }
        if let Some(reason) = &self.rolled_back
            && self.is_complete()
        {
            return Some(format!("{name} runs its earlier revision again: {reason}"));
        }
        // Skip this check for a job with `max_attempts`: it may fail as often as its restart policy allows.
        let policy = &service.spec.task.restart;
        let has_limit = service.spec.mode.is_job() && policy.max_attempts.is_some();
        if !has_limit {
            for (slot, failed) in &self.failures {
                let last = failed.last().and_then(|id| self.tasks.get(id));
                let rejected = failed.iter().filter_map(|id| self.tasks.get(id));
                let rejected = rejected
                    .filter(|task| task.status.state == TaskState::Rejected)
                    .count();
                let before = self.failed_before.get(slot).copied().unwrap_or_default();
                if rejected >= MAX_REJECTIONS || failed.len().saturating_add(before) >= MAX_FAILURES {
                    return Some(repeated_failure(&self.slot_name(slot), last));
                }
            }
        }
        if let Some(reason) = self.final_failure() {
            return Some(reason);
        }
        (now >= self.blocked_deadline()?).then(|| self.blocked_reason().unwrap_or_default())
    }

    /// Returns whether the service was removed, other than by its own `--rm`.
    fn was_removed(&self) -> bool {
        let service = self.service.as_ref().or(self.earlier.as_ref());
        self.removed && !service.is_some_and(|service| service.spec.lifecycle.is_removed_at_end)
    }

    /// Records the task if it is a failed task of the current revision. Returns a message, unless its slot
    /// has failed in the same way before.
    pub(super) fn record_failure(&mut self, task: &Task) -> Option<String> {
        let service = self.service.as_ref();
        if service.is_some_and(|service| service.revision != task.revision) || !self.has_failed(task) {
            return None;
        }
        let failures = self.failures.entry(task.slot.clone()).or_default();
        if failures.contains(&task.id) {
            return None;
        }
        let text = describe_failure(task);
        let mut earlier = failures.iter().filter_map(|id| self.tasks.get(id));
        let is_repeat = earlier.any(|earlier| describe_failure(earlier) == text);
        failures.push(task.id.clone());
        self.failures_seen.insert(task.id.clone());
        (!is_repeat).then(|| format!("{}: {text}", self.slot_name(&task.slot)))
    }

    /// Describes the last failure of the first slot that has not recovered yet.
    pub(super) fn unresolved_failure(&self) -> Option<String> {
        let service = self.service.as_ref()?;
        let newest = self.newest_tasks();
        let is_open = |slot: &Slot| newest.get(slot).is_some_and(|task| !is_done(task, service));
        let (slot, failures) = self.failures.iter().find(|(slot, _)| is_open(slot))?;
        let last = self.tasks.get(failures.last()?)?;
        Some(format!("{}: {}", self.slot_name(slot), describe_failure(last)))
    }

    /// Returns the number of consecutive failures of each slot that has a failed task of this revision and is
    /// not running again yet.
    pub(super) fn failure_streaks(&self) -> BTreeMap<Slot, usize> {
        let revision = self.service.as_ref().map(|service| service.revision);
        let ours = self.tasks.values().filter(|task| Some(task.revision) == revision);
        let failed = ours.filter(|task| self.has_failed(task));
        let slots: BTreeSet<&Slot> = failed.map(|task| &task.slot).collect();
        let newest = self.newest_tasks();
        let waiting = newest
            .into_iter()
            .filter(|(slot, task)| slots.contains(slot) && task.status.state < TaskState::Running);
        waiting
            .map(|(slot, task)| {
                (
                    slot.clone(),
                    usize::try_from(task.restarts.streak).unwrap_or(usize::MAX),
                )
            })
            .collect()
    }

    /// Returns the problem that blocks the service, if only a user can fix it.
    pub(super) fn blocked_reason(&self) -> Option<String> {
        let update = self.service.as_ref().and_then(|service| service.update.as_ref());
        if let Some(reason) = update.and_then(|update| update.blocked.as_deref()) {
            return Some(format!("the update of {} cannot finish: {reason}", self.name()));
        }
        self.newest_tasks().values().find_map(|task| {
            let wait = task.wait.as_ref()?;
            let name = self.slot_name(&task.slot);
            (wait.code.owner() == WaitOwner::User).then(|| format!("{name} waits: {}", wait_text(task)))
        })
    }

    /// Returns when a blocked service counts as failed.
    pub(super) fn blocked_deadline(&self) -> Option<Duration> {
        self.blocked_since.map(|since| since + BLOCKED_TIMEOUT)
    }

    /// Returns whether the task failed. Exit code 0 is a failure too if the program is meant to keep running.
    fn has_failed(&self, task: &Task) -> bool {
        let must_run = self
            .service
            .as_ref()
            .is_some_and(|service| !is_done(task, service));
        let state = task.status.state;
        let has_failed = matches!(state, TaskState::Failed | TaskState::Rejected) && !restart::was_lost(task);
        !task.dismissed && (has_failed || (state == TaskState::Complete && must_run))
    }

    /// Returns a failure that the restart policy does not retry.
    fn final_failure(&self) -> Option<String> {
        let service = self.service.as_ref()?;
        let is_unhealthy = |task: &Task| {
            task.revision == service.revision
                && task.is_wanted()
                && task.status.reason == Some(TaskReason::CheckFailing)
        };
        if let Some((slot, _)) = self
            .newest_tasks()
            .into_iter()
            .find(|(_, task)| is_unhealthy(task))
        {
            return Some(format!(
                "{} is unhealthy, and keeps running",
                self.slot_name(slot)
            ));
        }
        let (slot, task) = self.newest_tasks().into_iter().find(|(_, task)| {
            let failed = match task.status.state {
                TaskState::Failed | TaskState::Rejected => !task.dismissed,
                // The cluster has stopped it, for example to drain its node.
                TaskState::Shutdown => {
                    !task.dismissed
                        && task.desired == DesiredState::Shutdown
                        && matches!(task.slot, Slot::Replica(_))
                }
                _ => false,
            };
            failed && task.revision == service.revision && restart::is_final(&service.spec.task.restart, task)
        })?;
        let name = self.slot_name(slot);
        Some(format!("{name} {} and is not restarted", describe(task)))
    }
}

fn describe_failure(task: &Task) -> String {
    match task.status.state {
        TaskState::Complete => "exited with code 0".to_owned(),
        _ => describe(task),
    }
}

fn repeated_failure(slot: &str, last: Option<&Task>) -> String {
    if last.is_some_and(|task| task.status.state == TaskState::Complete) {
        return format!(
            "{slot} keeps exiting with code 0 and is restarted each time; if it is meant to end, use \
             --restart-condition on-failure, or restart: on-failure in a compose file"
        );
    }
    format!("{slot} keeps failing: {}", last.map(describe).unwrap_or_default())
}
