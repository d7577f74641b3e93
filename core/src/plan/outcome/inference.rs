//! Judges a revision without a stored outcome by its present tasks. Scaling and the limit of the task history delete tasks,
//! so the result can change.

use super::{has_completed, has_failed};
use crate::{
    model::{FailureAction, Service, Task, UpdateState},
    plan::{
        dependencies,
        orchestrator::tasks::{has_unschedulable_node, is_live},
        restart,
    },
    store::StoreView,
};

/// Returns whether the service's current revision appears to work. So does a revision without tasks.
pub(super) fn looks_well(view: &StoreView, service: &Service) -> bool {
    let tasks = || view.tasks_of_service(&service.id);
    // Ignore a scheduled job's task until it starts or fails. A deploy succeeds without waiting for it.
    let is_counted = |task: &Task| {
        !service.is_scheduled()
            || task.status.started.is_some()
            || (restart::ended_by_itself(task) && !restart::was_lost(task))
    };
    let mut current = tasks()
        .filter(|task| task.revision == service.revision && is_counted(task))
        .peekable();
    if current.peek().is_some() && dependencies::is_awaited(view, service) {
        return dependencies::is_complete(view, service);
    }
    let any_ran = current.peek().is_none() || current.any(|task| ran_well(view, service, task));
    let config = &service.spec.update;
    match service.update.as_ref().map(|update| update.state) {
        None => any_ran,
        Some(UpdateState::RollingBack | UpdateState::RollbackPaused | UpdateState::RolledBack) => true,
        Some(UpdateState::Completed) => {
            let stops_on_failure =
                config.failure_action != FailureAction::Continue && config.max_failure_ratio_permille < 1000;
            stops_on_failure || any_ran
        }
        Some(UpdateState::Updating | UpdateState::Paused) => {
            // Ignore tasks that have no usable node: they do not show that the revision is broken.
            let mut placed = tasks()
                .filter(|task| is_live(task) && !task.is_unassigned() && !has_unschedulable_node(view, task));
            any_ran && placed.all(|task| task.revision == service.revision && ran_well(view, service, task))
        }
    }
}

/// Returns whether the task counts as a success: it outlived the monitor period, completed as intended, or
/// started and has neither failed nor been restarted.
fn ran_well(view: &StoreView, service: &Service, task: &Task) -> bool {
    let status = &task.status;
    if has_completed(service, task) {
        return true;
    }
    let Some(started) = status.started else {
        return false;
    };
    let end = if status.state.is_terminal() {
        status.at
    } else {
        view.now()
    };
    end.since(started) > service.spec.update.monitor
        || (!has_failed(service, task) && task.restarts.count == 0)
}
