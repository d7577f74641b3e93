//! Resolves the tasks to which a logs request refers.
//!
//! These are pure queries on a store view.

use crate::access::CallScope;
use shoal_api::v1::{self, logs_request::Of};
use shoal_core::{
    model::{Service, ServiceId, Task, TaskState},
    request::rejection::Rejection,
    store::{StoreView, resolve},
};
use std::sync::Arc;

/// Maximum number of the underscores in a name that are tried as the end of its stack. No valid name has more.
const MAX_STACK_PREFIXES: usize = 64;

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
    /// The services of these names that no longer exist.
    Removed {
        names: Vec<v1::StackService>,
        /// The error if the nodes have no log of them.
        missing: Option<Rejection>,
    },
}

/// Resolves a reference as a service, or else as a task: `service logs` accepts both, as in Docker. With `include_removed`, it
/// can also be the name of a stack's removed service.
pub(super) fn resolve(
    scope: &CallScope,
    full: &StoreView,
    of: Option<Of>,
    include_removed: bool,
) -> Result<LogTarget, Rejection> {
    let name = |stack: &str, service: &str| {
        let may_read = scope.node().is_none() && scope.rights().is_none_or(|rights| rights.has_stack(stack));
        may_read.then(|| v1::StackService {
            stack: stack.to_owned(),
            service: service.to_owned(),
        })
    };
    let reference = match of {
        Some(Of::RemovedFromStack(stack)) => {
            return Ok(LogTarget::Removed {
                names: Vec::from_iter(name(&stack, "")),
                missing: None,
            });
        }
        Some(Of::Service(reference) | Of::Task(reference)) => reference,
        None => String::new(),
    };
    let view = scope.view(full.clone());
    let refusal = match resolve::service(&view, &reference) {
        Ok(service) => return Ok(LogTarget::Service(Arc::clone(service))),
        Err(refusal) => refusal,
    };
    if let Ok(task) = resolve::task(&view, &reference) {
        return Ok(LogTarget::Task(Arc::clone(task)));
    }
    let stacks = reference.match_indices('_').take(MAX_STACK_PREFIXES);
    let names = Vec::from_iter(stacks.filter_map(|(end, _)| name(&reference[..end], &reference)));
    if !include_removed || names.is_empty() {
        return Err(refusal);
    }
    Ok(LogTarget::Removed {
        names,
        missing: Some(refusal),
    })
}
