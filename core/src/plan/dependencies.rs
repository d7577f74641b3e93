//! Service dependencies: decides whether a service's tasks may start, and the reverse order in which a
//! removed stack's services stop.
//!
//! The planner re-evaluates a service when a dependency or its tasks change, and clears
//! `Service.awaits_dependencies` once all are met. Until then the service's tasks stay in the desired state
//! `ready`.

pub(crate) mod completion;
pub(crate) mod recovery;

use crate::{
    model::{Mode, Removal, RunState, Service, ServiceId, Slot, StartCondition, Task, TaskState, Timestamp},
    plan::{
        orchestrator::{
            global,
            tasks::{is_dismissed, is_live, is_stopped},
        },
        restart,
    },
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Docker's default stop grace period.
const DEFAULT_STOP_GRACE: Duration = Duration::from_secs(10);

/// Time allowed on top of the grace period for the node to receive the stop and report the result.
const STOP_REPORT_MARGIN: Duration = Duration::from_secs(10);

/// Describes the service's unmet dependencies, or returns `None` if its tasks may start.
pub fn describe_unmet(view: &StoreView, service: &Service) -> Option<String> {
    let unmet = service.spec.depends_on.iter().filter_map(|dependency| {
        // A dependency that has been removed is ignored.
        let other = view.service_by_name(&dependency.service)?;
        (!is_met(view, other, dependency.condition)).then(|| describe_wait(view, other, dependency.condition))
    });
    let unmet: Vec<String> = unmet.collect();
    (!unmet.is_empty()).then(|| unmet.join("; "))
}

/// Returns the names of the services that this one depends on, directly or not. The result is empty for a service that is
/// part of a cycle, since no order exists for it.
pub(crate) fn transitive(view: &StoreView, service: &Service) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut queue: Vec<_> = service.spec.depends_on.iter().collect();
    while let Some(dependency) = queue.pop() {
        if names.insert(dependency.service.clone())
            && let Some(other) = view.service_by_name(&dependency.service)
        {
            queue.extend(&other.spec.depends_on);
        }
    }
    if names.contains(&service.spec.name) {
        names.clear();
    }
    names
}

/// Returns whether another service of its stack waits for this one to complete, as for a migration.
pub(crate) fn is_awaited(view: &StoreView, service: &Service) -> bool {
    is_needed(view, service, StartCondition::Completed)
}

/// Returns whether another service of its stack depends on this one with the condition.
pub(crate) fn is_needed(view: &StoreView, service: &Service, condition: StartCondition) -> bool {
    let name = &service.spec.name;
    let stack = service.stack.as_ref();
    stack.is_some_and(|stack| view.dependencies_from(stack, condition, name).next() == Some(name))
}

/// Computes the stop order of services that are removed together. Returns a `Removal` for each one that has
/// dependents.
///
/// A service waits for its direct dependents, which wait for theirs. Its deadline allows for the longest
/// chain of dependents. `grace` overrides their grace periods.
pub(crate) fn removals(
    services: &[Arc<Service>],
    grace: Option<Duration>,
    now: Timestamp,
) -> BTreeMap<ServiceId, Removal> {
    let by_name: BTreeMap<&str, &Service> = services
        .iter()
        .map(|service| (service.spec.name.as_str(), service.as_ref()))
        .collect();
    let dependencies = |service: &Service| -> Vec<&Service> {
        let named = service.spec.depends_on.iter();
        named
            .filter_map(|other| by_name.get(other.service.as_str()).copied())
            .collect()
    };
    let mut dependents: BTreeMap<&ServiceId, usize> = BTreeMap::new();
    for other in services.iter().flat_map(|service| dependencies(service)) {
        *dependents.entry(&other.id).or_default() += 1;
    }
    let mut ready: Vec<&Service> = by_name
        .values()
        .copied()
        .filter(|service| !dependents.contains_key(&service.id))
        .collect();
    let mut removals: BTreeMap<ServiceId, Removal> = BTreeMap::new();
    // Visit dependents before their dependencies. The members of a cycle are never visited, so they do not
    // wait for each other.
    while let Some(dependent) = ready.pop() {
        let grace = grace
            .or(dependent.spec.task.container.stop_grace)
            .unwrap_or(DEFAULT_STOP_GRACE);
        let ends = removals
            .get(&dependent.id)
            .map_or(now, |own| own.until)
            .after(grace + STOP_REPORT_MARGIN);
        for other in dependencies(dependent) {
            let removal = removals.entry(other.id.clone()).or_insert_with(|| Removal {
                after: BTreeSet::new(),
                until: now,
            });
            removal.until = removal.until.max(ends);
            removal.after.insert(dependent.id.clone());
            let left = dependents.entry(&other.id).or_default();
            *left = left.saturating_sub(1);
            ready.extend((*left == 0).then_some(other));
        }
    }
    removals
}

/// Returns whether all dependents have stopped or the deadline has passed.
pub(crate) fn may_be_removed(view: &StoreView, removal: &Removal, now: Timestamp) -> bool {
    let has_ended = |id: &ServiceId| {
        view.service(id).is_none() && view.tasks_of_service(id).all(|task| is_stopped(view, task))
    };
    removal.until <= now || removal.after.iter().all(has_ended)
}

/// Returns whether a change of a task can affect the services that depend on the task's service. `old` is
/// `None` on creation, `new` on deletion.
pub(crate) fn affects_dependents(old: Option<&Task>, new: Option<&Task>) -> bool {
    let is_past_start = |task: &Task| task.status.state >= TaskState::Running || task.awaits_health();
    match (old, new) {
        (_, None) => true,
        (None, Some(new)) => is_past_start(new),
        (Some(old), Some(new)) => {
            let has_advanced = old.status.state != new.status.state
                || old.awaits_health() != new.awaits_health()
                || old.is_healthy() != new.is_healthy();
            (is_past_start(new) && has_advanced)
                || is_live(old) != is_live(new)
                || old.dismissed != new.dismissed
        }
    }
}

pub(crate) fn is_met(view: &StoreView, other: &Service, condition: StartCondition) -> bool {
    let mut current = current_tasks(view, other);
    let is_job = other.spec.mode.is_job();
    match condition {
        // Like Compose, do not wait for a service scaled to zero.
        _ if other.spec.mode.replicas() == Some(0) || other.is_stopped() => true,
        // A deploy does not run a scheduled job, so a run of any revision counts.
        _ if has_completed_run(other) => true,
        StartCondition::Started => current.any(has_started),
        // A job's task may complete before it is ever reported as running.
        StartCondition::Healthy => current.any(|task| {
            (task.is_healthy() && is_live(task)) || (is_job && task.status.state == TaskState::Complete)
        }),
        StartCondition::Completed => is_complete(view, other),
    }
}

/// Returns whether the service is a scheduled job, one of whose recorded runs has completed.
pub(crate) fn has_completed_run(service: &Service) -> bool {
    let mut runs = service.automation.job.runs.iter();
    service.is_scheduled() && runs.any(|run| run.state == RunState::Completed)
}

/// Returns whether every slot of the service has completed a task of the current revision.
pub(crate) fn is_complete(view: &StoreView, other: &Service) -> bool {
    let complete = current_tasks(view, other).filter(|task| task.status.state == TaskState::Complete);
    let complete: BTreeSet<_> = complete.map(|task| &task.slot).collect();
    match other.spec.mode {
        Mode::Replicated { replicas } => complete.len() >= usize::try_from(replicas).unwrap_or(usize::MAX),
        Mode::Global => {
            let slots: BTreeSet<_> = view.tasks_of_service(&other.id).map(|task| &task.slot).collect();
            complete.len() >= slots.len().max(1)
        }
        Mode::ReplicatedJob { completions, .. } => {
            complete.len() >= usize::try_from(completions).unwrap_or(usize::MAX)
        }
        Mode::GlobalJob => {
            let is_done = |slot: &Slot| complete.contains(slot);
            let mut live = current_tasks(view, other).filter(|task| is_live(task));
            // Nodes that are gone or no longer eligible need not complete.
            let mut eligible = view
                .nodes()
                .filter(|node| global::is_eligible(view, other, &node.id));
            !complete.is_empty()
                && live.all(|task| is_done(&task.slot))
                && eligible.all(|node| is_done(&Slot::Node(node.id.clone())))
        }
    }
}

fn describe_wait(view: &StoreView, other: &Service, condition: StartCondition) -> String {
    let condition = match condition {
        StartCondition::Started => "start",
        StartCondition::Healthy => "be healthy",
        StartCondition::Completed => "complete",
    };
    let name = &other.spec.name;
    let ended =
        current_tasks(view, other).filter(|task| restart::ended_by_itself(task) && !restart::was_lost(task));
    let last = ended.max_by_key(|task| (task.status.at, task.sequence, &task.id));
    match last.filter(|task| task.status.state != TaskState::Complete) {
        Some(failed) => {
            let error = failed.status.error.as_deref();
            let error = error.unwrap_or(failed.status.state.name());
            format!("waits for {name} to {condition}; its last task failed: {error}")
        }
        None => format!("waits for {name} to {condition}"),
    }
}

/// Returns whether the task meets the condition `started`, whatever its health. Unlike `TaskStatus::has_run`, this excludes a
/// task whose `post_start` hooks still run, and one that failed before it was reported as running.
fn has_started(task: &Task) -> bool {
    task.status.started.is_some()
        || task.awaits_health()
        || matches!(task.status.state, TaskState::Running | TaskState::Complete)
}

fn current_tasks<'a>(view: &'a StoreView, service: &Service) -> impl Iterator<Item = &'a Task> {
    let revision = service.revision;
    view.tasks_of_service(&service.id)
        .map(AsRef::as_ref)
        .filter(move |task| task.revision == revision && !is_dismissed(view, task))
}
