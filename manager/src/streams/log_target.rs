//! Resolves the tasks to which a logs request refers.
//!
//! These are pure queries on a store view.

use shoal_core::{
    model::{Service, ServiceId, Task, TaskState},
    store::{StoreView, resolve},
};
use std::sync::Arc;

/// Returns whether the task has had a container, and so may have logs.
pub(super) fn may_have_logs(task: &Task) -> bool {
    task.node.is_some()
        && task.status.state >= TaskState::Starting
        && task.status.state != TaskState::Rejected
}

/// Returns the service's tasks that may have logs, oldest first.
pub(super) fn tasks_with_logs(view: &StoreView, service: &ServiceId) -> Vec<Arc<Task>> {
    let mut tasks: Vec<_> = view
        .tasks_of_service(service)
        .filter(|task| may_have_logs(task))
        .cloned()
        .collect();
    tasks.sort_by_key(|task| task.meta.created_at);
    tasks
}

/// The service or the single task to which a reference resolves.
pub(super) enum LogTarget {
    Service(Arc<Service>),
    Task(Arc<Task>),
}

/// Resolves a reference as a service, or else as a task. `service logs` accepts both, as in Docker.
pub(super) fn resolve_target(
    view: &StoreView,
    reference: &str,
) -> Result<LogTarget, shoal_core::request::rejection::Rejection> {
    match resolve::service(view, reference) {
        Ok(service) => Ok(LogTarget::Service(Arc::clone(service))),
        Err(refusal) => match resolve::task(view, reference) {
            Ok(task) => Ok(LogTarget::Task(Arc::clone(task))),
            Err(_) => Err(refusal),
        },
    }
}
