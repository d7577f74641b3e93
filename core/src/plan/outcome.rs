//! Stores a revision's outcome while the tasks that show it still exist. Rollbacks and a stack's history read it.
//!
//! The planner calls [`observe_slot`] before it reconciles a slot, which may delete tasks, and [`reconcile`] when a slot
//! may have proven the revision. Only [`record`] writes an outcome.

use crate::{
    model::{Mode, Outcome, Revision, Service, Slot, Task, Timestamp, UpdateState},
    plan::{
        dependencies::{self, completion},
        draft::Draft,
        listeners,
        one_offs::{has_finished, may_finish},
        orchestrator::{
            job::JobSlots,
            tasks::{has_unschedulable_node, is_live},
        },
        restart,
    },
    store::StoreView,
};
use std::sync::Arc;

/// Returns whether the service's current revision counts as having run. One that is replaced before it is proven does so
/// if it has started on all its replicas, because none of its tasks has failed.
pub(crate) fn has_run(view: &StoreView, service: &Service) -> bool {
    let stored = view.revision(&service.revision_key());
    match stored.map_or(Outcome::Unproven, |revision| revision.outcome) {
        Outcome::Good => true,
        Outcome::Failed => false,
        Outcome::Unproven => has_started(view, service),
    }
}

/// Returns the outcome that the present tasks of the service's current revision show.
pub(crate) fn of_present_tasks(view: &StoreView, service: &Service, now: Timestamp) -> Outcome {
    if tracked_revision(view, service).is_none() {
        return Outcome::Unproven;
    }
    let has_ended = completion::has_completed(view, service) && may_finish(view, service);
    let has_lasted = good_at(view, service).is_some_and(|due| due <= now) && is_proven_by_time(view, service);
    let mut tasks = view.tasks_of_service(&service.id);
    if has_ended || has_lasted {
        Outcome::Good
    } else if tasks.any(|task| task.revision == service.revision && has_failed(view, service, task)) {
        Outcome::Failed
    } else {
        Outcome::Unproven
    }
}

/// Stores a failure of the slot's tasks. Returns when to call [`reconcile`], if the slot may prove the revision.
pub(crate) fn observe_slot(draft: &mut Draft<'_>, service: &Service, slot: &Slot) -> Option<Timestamp> {
    let view = draft.view();
    let outcome = tracked_revision(view, service)?.outcome;
    let tasks = view.tasks_of_slot(&service.id, slot);
    let tasks = Vec::from_iter(tasks.filter(|task| task.revision == service.revision));
    if outcome == Outcome::Good {
        return tasks
            .iter()
            .any(|task| has_finished(view, service, task))
            .then_some(draft.now);
    }
    // A change of any slot can complete a global service, or remove the last old task of a paused update.
    let due = if service.spec.mode.is_global() || is_paused(service) {
        Some(draft.now)
    } else {
        tasks
            .iter()
            .filter_map(|task| proven_at(view, service, task))
            .min()
    };
    if tasks.iter().any(|task| has_failed(view, service, task)) {
        record(draft, service, Outcome::Failed);
    }
    due
}

/// Stores that the current revision is good or has completed, if its tasks show that. Returns when they may.
pub(crate) fn reconcile(draft: &mut Draft<'_>, service: &Service, job: &JobSlots) -> Option<Timestamp> {
    let view = draft.view();
    let revision = tracked_revision(view, service)?;
    let is_one_run = service.spec.mode.is_job() && !service.runs_on_request();
    if matches!(service.spec.mode, Mode::ReplicatedJob { .. }) && is_one_run && !job.is_idle(view, service) {
        return None;
    }
    if revision.completion.is_none() && completion::has_completed(view, service) && may_finish(view, service)
    {
        let completion = service.stack.as_ref().map(|_| completion::of(view, service));
        draft.put_revision(Revision {
            completion,
            ..Revision::clone(revision)
        });
        record(draft, service, Outcome::Good);
        return None;
    }
    if revision.outcome == Outcome::Good || is_one_run {
        return None;
    }
    let due = good_at(view, service)?;
    if due > draft.now {
        return Some(due);
    }
    if is_proven_by_time(view, service) {
        record(draft, service, Outcome::Good);
    }
    None
}

/// Advances the outcome of the service's current revision.
pub(crate) fn record(draft: &mut Draft<'_>, service: &Service, outcome: Outcome) {
    let revision = tracked_revision(draft.view(), service);
    if let Some(revision) = revision.filter(|revision| revision.outcome < outcome) {
        draft.put_revision(Revision {
            outcome,
            ..Revision::clone(revision)
        });
    }
}

/// Returns the current revision, if its outcome may be needed.
fn tracked_revision<'a>(view: &'a StoreView, service: &Service) -> Option<&'a Arc<Revision>> {
    match service.spec.own {
        Some(_) => None,
        None => view.revision(&service.revision_key()),
    }
}

/// Returns whether a task that keeps running proves its revision. That of a job or a migration must complete.
fn is_proven_by_time(view: &StoreView, service: &Service) -> bool {
    service.runs_on_request() || !(service.spec.mode.is_job() || dependencies::is_awaited(view, service))
}

/// Returns whether the current revision has started wherever it can. That also holds for a revision without tasks.
fn has_started(view: &StoreView, service: &Service) -> bool {
    let tasks = || view.tasks_of_service(&service.id);
    let is_started = |task: &Task| {
        let has_started = task.status.started.is_some() && listeners::closed_port(service, task).is_none();
        task.revision == service.revision && (has_started || has_finished(view, service, task))
    };
    // A deploy does not wait for the run of a scheduled job.
    let is_idle = service.runs_on_request() || tasks().all(|task| task.revision != service.revision);
    if !is_idle && dependencies::is_awaited(view, service) {
        return dependencies::is_complete(view, service);
    }
    let has_begun = is_idle || tasks().any(|task| is_started(task));
    match service.update.as_ref().map(|update| update.state) {
        None => has_begun,
        Some(UpdateState::Updating | UpdateState::Paused) => {
            // A task without a usable node does not show that the revision is broken.
            let mut placed = tasks()
                .filter(|task| is_live(task) && !task.is_unassigned() && !has_unschedulable_node(view, task));
            has_begun && placed.all(|task| is_started(task))
        }
        Some(
            UpdateState::Completed
            | UpdateState::RollingBack
            | UpdateState::RollbackPaused
            | UpdateState::RolledBack,
        ) => true,
    }
}

/// Returns when the present tasks prove the revision, if they keep running.
fn good_at(view: &StoreView, service: &Service) -> Option<Timestamp> {
    let tasks = view.tasks_of_service(&service.id);
    match service.update.as_ref().map(|update| update.state) {
        Some(UpdateState::Updating | UpdateState::RollingBack) => None,
        // Restarts can bring every replica of a paused update to the new revision.
        Some(UpdateState::Paused | UpdateState::RollbackPaused) => {
            let mut live = tasks.filter(|task| is_live(task));
            let latest = live.try_fold(None, |latest, task| {
                Some(latest.max(Some(proven_at(view, service, task)?)))
            });
            if service.unpromoted_canary().is_none() {
                latest.flatten()
            } else {
                None
            }
        }
        None | Some(UpdateState::Completed | UpdateState::RolledBack) => {
            tasks.filter_map(|task| proven_at(view, service, task)).min()
        }
    }
}

/// Returns when a task of the current revision has completed or outlived the monitor period, or will have.
fn proven_at(view: &StoreView, service: &Service, task: &Task) -> Option<Timestamp> {
    if task.revision != service.revision {
        return None;
    }
    if has_finished(view, service, task) {
        return Some(task.status.at);
    }
    let due = task.status.started?.after(service.spec.update.monitor);
    let lasts = if task.status.state.is_terminal() {
        task.status.at > due
    } else {
        is_live(task) && listeners::closed_port(service, task).is_none()
    };
    lasts.then_some(due)
}

fn has_failed(view: &StoreView, service: &Service, task: &Task) -> bool {
    restart::ended_by_itself(task) && !restart::was_lost(task) && !has_finished(view, service, task)
}

fn is_paused(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused))
}
