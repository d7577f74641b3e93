//! Decides when a change of one service has failed, and explains why.
//!
//! The reason always comes from the revision that the change is about.

use super::{
    change::{Culprit, Failure, Goal, Target},
    replica::{Fault, Replica, ReplicaState, describe, slot_name},
    survey::{Surroundings, Survey},
};
use crate::{
    model::{
        FailureAction, RollbackOrigin, Service, Task, TaskState, Timestamp, UpdateState, UpdateStatus,
        WaitCode,
    },
    plan::{listeners, orchestrator::slot::is_updating, releases, restart},
};
use std::time::Duration;

/// How long to wait on a problem that only a user can fix. A node that has just started may not be ready yet.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the updater gets to apply its failure action, whose result is the better reason.
const UPDATER_DELAY: Duration = Duration::from_secs(2);

/// Number of consecutive tasks of one slot that could not be started, after which the change has failed.
const MAX_REJECTIONS: u32 = 3;

/// Like `MAX_REJECTIONS`, for tasks that have exited. It is higher, because a program may fail while it waits for another.
const MAX_FAILURES: u32 = 6;

const RETRYING: &str = "The change is stored and the cluster keeps retrying. See `shoal service ps` and `shoal service why` for details.";
const ENDED: &str = "The change is stored. See `shoal service logs` and `shoal service ps` for details; the next deploy or \
                     `shoal service update --force` starts it again.";
const PAUSED: &str = "Continue with `shoal service resume` or another `shoal service update`, or revert with `shoal service \
                      rollback` or, after a deploy, `shoal stack rollback`. See `shoal service ps` for details.";
const HISTORY: &str =
    "Run `shoal service history` to see the revisions, and `shoal service ps` to see why the update failed.";

/// One service, and the start of the wait for it.
pub(super) struct Patience<'a, 'v> {
    pub(super) around: &'a Surroundings<'v>,
    pub(super) survey: &'a Survey<'v>,
    pub(super) since: Timestamp,
}

pub(super) fn because(reason: String) -> Failure {
    hinted(reason, "")
}

pub(super) fn removed(name: &str) -> Failure {
    hinted(
        format!("{name} was removed while this command waited for it"),
        "Another command removed it or its stack. `shoal events --since 10m` shows when.",
    )
}

pub(super) fn not_restarted(service: &Service) -> Failure {
    let name = &service.spec.name;
    because(format!(
        "{name} was not restarted, because it was changed meanwhile or a service before it failed"
    ))
}

fn hinted(reason: String, hint: &str) -> Failure {
    Failure {
        reason,
        hint: hint.to_owned(),
        culprit: None,
    }
}

impl Patience<'_, '_> {
    /// Returns whether a problem that began at `start` has lasted long enough, within the wait, to end it.
    pub(super) fn has_run_out(&self, start: Timestamp) -> bool {
        self.around.now >= start.max(self.since).after(BLOCKED_TIMEOUT)
    }

    /// Returns the rollback with which the cluster undoes, or has undone, the change.
    pub(super) fn automatic_rollback(&self, target: &Target) -> Option<&UpdateStatus> {
        let service = self.survey.service;
        service.update.as_ref().filter(|update| {
            let is_within_wait = target.goal != Goal::Resumed && update.since >= self.since;
            update.rollback_origin == Some(RollbackOrigin::Updater)
                && target
                    .revision
                    .map_or(is_within_wait, |number| number != service.revision)
        })
    }

    /// Returns the failure if the service no longer has, or will not get, the revision that the command has asked for.
    pub(super) fn interference(&self, target: &Target) -> Option<Failure> {
        let view = self.around.view;
        let service = self.survey.service;
        let name = &service.spec.name;
        if let Some(update) = self.automatic_rollback(target) {
            let reason = format!("{name} runs its earlier revision again: {}", update.message);
            let abandoned = |task: &Task| task.revision != service.revision && task.status.has_run();
            return (update.state == UpdateState::RolledBack)
                .then(|| self.blaming(hinted(reason, HISTORY), abandoned));
        }
        if target
            .revision
            .is_some_and(|number| !releases::is_current(view, service, number))
        {
            let reason = if service.release.is_withdrawn {
                format!("{name} was rolled back while this command waited for it")
            } else {
                format!("another command changed {name} meanwhile, so it gets that revision instead")
            };
            return Some(hinted(reason, &format!("See `shoal service history {name}`.")));
        }
        let is_late = |task: &Task| {
            task.dismissed && task.wait.as_ref().map_or(task.status.at, |wait| wait.since) > self.since
        };
        let needs_tasks = !matches!(target.goal, Goal::Ready | Goal::Resumed);
        (service.is_stopped()
            && (needs_tasks || view.tasks_of_service(&service.id).any(|task| is_late(task))))
        .then(|| {
            because(format!(
                "{name} is stopped, because another command has stopped it"
            ))
        })
    }

    /// Returns why the service cannot reach the goal, if it cannot.
    pub(super) fn failure(&self, goal: Goal, is_reached: bool) -> Option<Failure> {
        let survey = self.survey;
        let service = survey.service;
        let name = &service.spec.name;
        if (goal == Goal::Ready || (goal != Goal::Resumed && !is_reached))
            && let Some(failure) = self.of_update()
        {
            return Some(failure);
        }
        if is_reached && goal != Goal::Started {
            return None;
        }
        let mut replicas = survey
            .replicas
            .iter()
            .filter(|replica| goal == Goal::Resumed || replica.task.revision == service.revision);
        if let Some(failure) = replicas.find_map(|replica| self.of_replica(replica, goal)) {
            return Some(failure);
        }
        if is_reached || !self.has_run_out(Timestamp::ZERO) {
            return None;
        }
        if service.spec.mode.is_global() && survey.desired == 0 && !service.is_stopped() {
            let reason = format!("no active node matches the constraints and platforms of {name}");
            return Some(hinted(reason, RETRYING));
        }
        // A proxy may be waiting for the same tasks as this change.
        let is_waiting =
            |replica: &Replica| matches!(replica.state, ReplicaState::Starting | ReplicaState::Opening(_));
        let youngest = survey
            .replicas
            .iter()
            .filter_map(|replica| replica.task.status.started)
            .max();
        let has_settled =
            !is_updating(service) && !survey.replicas.iter().any(is_waiting) && self.has_run_out(youngest?);
        let problem = self.access_problem()?;
        (has_settled && matches!(goal, Goal::Ready | Goal::Resumed | Goal::Settled))
            .then(|| hinted(problem, RETRYING))
    }

    /// Describes why clients cannot reach the service's replicas through a published port or a route.
    pub(super) fn access_problem(&self) -> Option<String> {
        let service = self.survey.service;
        let name = &service.spec.name;
        if !self
            .survey
            .replicas
            .iter()
            .any(|replica| replica.task.status.state == TaskState::Running)
        {
            return None;
        }
        let port = self
            .around
            .taken_port(service)
            .map(|reason| format!("a port of {name} is not published: {reason}"));
        let route = || {
            self.around
                .route_problem(service)
                .map(|reason| format!("a route of {name} fails: {reason}"))
        };
        port.or_else(route)
    }

    fn of_update(&self) -> Option<Failure> {
        let view = self.around.view;
        let service = self.survey.service;
        let name = &service.spec.name;
        let update = service
            .update
            .as_ref()
            .filter(|update| update.revision == service.revision)?;
        let operation = match update.state {
            UpdateState::Paused => "update",
            UpdateState::RollbackPaused => "rollback",
            UpdateState::Completed | UpdateState::RolledBack => return None,
            UpdateState::Updating | UpdateState::RollingBack => {
                let reason = update.blocked.as_ref()?;
                let nodes = view
                    .tasks_of_service(&service.id)
                    .filter_map(|task| view.node(task.node.as_ref()?));
                let start = nodes.map(|node| node.status.at).max().unwrap_or_default();
                let reason = format!("the update of {name} cannot finish: {reason}");
                return self.has_run_out(start).then(|| hinted(reason, RETRYING));
            }
        };
        let reason = format!("the {operation} of {name} is paused: {}", update.message);
        Some(self.blaming(hinted(reason, PAUSED), |task| {
            task.revision == service.revision && task.status.has_run()
        }))
    }

    fn of_replica(&self, replica: &Replica, goal: Goal) -> Option<Failure> {
        let service = self.survey.service;
        let task = &replica.task;
        let name = replica.name(service);
        let is_compose = !matches!(goal, Goal::Ready | Goal::Resumed);
        if is_compose && let Some(reason) = compose_failure(replica, &name, goal, service) {
            return Some(because(reason));
        }
        let ReplicaState::Faulty(fault) = replica.state else {
            return None;
        };
        let failure = match fault {
            Fault::Unstable | Fault::Stalled => return None,
            Fault::Paused => because(format!(
                "container {name} is paused; `shoal compose unpause` or `shoal unpause` resumes it"
            )),
            Fault::Blocked => {
                let wait = task.wait.as_ref().filter(|wait| self.has_run_out(wait.since))?;
                let separator = if wait.detail.is_empty() { "" } else { ": " };
                // Scripts match the code.
                hinted(
                    format!("{name} waits: {}{separator}{}", wait.code.name(), wait.detail),
                    RETRYING,
                )
            }
            _ if goal == Goal::Started => return None,
            Fault::Unhealthy => hinted(format!("{name} is unhealthy, and keeps running"), ENDED),
            Fault::Ended if self.awaits_updater(task.status.at) => return None,
            Fault::Ended => hinted(describe_end(&name, task), ENDED),
            Fault::Failing => hinted(self.repeated_failure(replica, &name)?, RETRYING),
            Fault::Deaf(_) if matches!(goal, Goal::Healthy | Goal::Completed) => return None,
            Fault::Deaf(port) => {
                let is_due = self.has_run_out(Timestamp::ZERO)
                    && !self.awaits_updater(listeners::deadline(service, task));
                let hint = "The change is stored. If the program needs longer to listen, raise the `start_period` of its health check.";
                is_due.then(|| hinted(format!("{name} {}", listeners::describe(port)), hint))?
            }
        };
        let is_culprit = |other: &Task| {
            other.slot == task.slot && other.revision == task.revision && other.status.has_run()
        };
        Some(if matches!(fault, Fault::Paused | Fault::Blocked) {
            failure
        } else {
            self.blaming(failure, is_culprit)
        })
    }

    /// Describes a slot's failures if there have been too many, and one of them within the wait.
    fn repeated_failure(&self, replica: &Replica, name: &str) -> Option<String> {
        let spec = &self.survey.service.spec;
        let restarts = &replica.task.restarts;
        let last = replica.last_failure();
        let failed_at = last
            .map(|task| task.status.at)
            .or_else(|| restart::last_exit(&spec.task.restart, &replica.task))?;
        let is_rejected = last.is_some_and(|task| task.status.state == TaskState::Rejected);
        let limit = if is_rejected { MAX_REJECTIONS } else { MAX_FAILURES };
        // A task can fail within a long monitor period, and still end the streak.
        let count = if spec.update.monitor < restart::BACKOFF_RESET_AFTER {
            restarts.streak
        } else {
            restarts.count
        };
        // A job may fail as often as its restart policy allows.
        if count < limit
            || failed_at < self.since
            || (spec.mode.is_job() && spec.task.restart.max_attempts.is_some())
        {
            return None;
        }
        Some(match last {
            Some(task) if task.status.state == TaskState::Complete && spec.lifecycle.finishes => {
                describe_end(name, task)
            }
            Some(task) if task.status.state == TaskState::Complete => format!(
                "{name} keeps exiting with code 0 and is restarted each time; if it is meant to end, use --restart-condition \
                 on-failure, or restart: on-failure in a compose file"
            ),
            Some(task) => format!("{name} keeps failing: {}", describe(task)),
            None => format!("{name} keeps failing"),
        })
    }

    /// Returns whether the updater may yet react to a failure at this time.
    fn awaits_updater(&self, failed_at: Timestamp) -> bool {
        let service = self.survey.service;
        is_updating(service)
            && service.spec.update.failure_action != FailureAction::Continue
            && self.around.now < failed_at.after(UPDATER_DELAY)
    }

    /// Adds the last of the selected tasks that has failed, or has not listened.
    fn blaming(&self, failure: Failure, is_selected: impl Fn(&Task) -> bool) -> Failure {
        let service = self.survey.service;
        let has_failed = |task: &Task| {
            let has_ended = restart::ended_by_itself(task) && !restart::was_lost(task) && !task.dismissed;
            has_ended || task.status.listening.values().any(|is_open| !is_open)
        };
        let tasks = self
            .around
            .view
            .tasks_of_service(&service.id)
            .filter(|task| is_selected(task) && has_failed(task));
        let newest = tasks.max_by_key(|task| (task.revision, task.status.at));
        let culprit = newest.map(|task| Culprit {
            task: task.id.clone(),
            name: slot_name(service, &task.slot),
        });
        Failure { culprit, ..failure }
    }
}

/// Returns the reason for which Compose gives up on a container, even if the restart policy tries again.
fn compose_failure(replica: &Replica, name: &str, goal: Goal, service: &Service) -> Option<String> {
    let task = &replica.task;
    let last = replica
        .last_failure()
        .filter(|last| last.id == task.id || !task.status.has_run());
    if let Some(last) = last.filter(|last| !last.status.has_run() && last.status.state != TaskState::Complete)
    {
        let error = last.status.error.as_deref().unwrap_or_default();
        return Some(format!("container {name} cannot start: {error}"));
    }
    let code = task.status.exit_code.unwrap_or(1);
    let is_success = task.status.state == TaskState::Complete;
    match (goal, replica.state) {
        (Goal::Healthy | Goal::Settled, ReplicaState::Faulty(Fault::Unhealthy)) => {
            Some(format!("container {name} is unhealthy"))
        }
        (Goal::Healthy | Goal::Settled, ReplicaState::Finished | ReplicaState::Faulty(Fault::Ended)) => {
            (!is_success || !service.spec.mode.is_job())
                .then(|| format!("container {name} has exited with code {code}"))
        }
        (Goal::Completed, ReplicaState::Faulty(Fault::Ended)) if !is_success => {
            Some(format!("{name} did not complete successfully: exit code {code}"))
        }
        _ => None,
    }
}

fn describe_end(name: &str, task: &Task) -> String {
    if task.status.state == TaskState::Complete {
        return format!(
            "{name} exited with code 0, but its clients need it to keep running in the foreground"
        );
    }
    if task.wait_code() == Some(WaitCode::NodeNotTaken) || task.is_disconnected() {
        return format!("{name} is on a node that is down, and is not restarted");
    }
    format!("{name} {} and is not restarted", describe(task))
}
