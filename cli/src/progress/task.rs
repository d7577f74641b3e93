//! Classifies and describes individual tasks for progress output.

use shoal_core::model::{DesiredState, NODE_DOWN, RestartCondition, Service, Task, TaskState};

/// Returns whether the task was abandoned because its node is down. Its end is not reported until the node
/// returns.
pub(super) fn is_on_down_node(task: &Task) -> bool {
    task.desired > DesiredState::Running && task.wait.as_ref().is_some_and(|wait| wait.detail == NODE_DOWN)
}

/// Returns whether the task runs the current revision, or has completed as its restart policy allows. A job's
/// task must have completed.
pub(super) fn is_done(task: &Task, service: &Service) -> bool {
    if task.revision != service.revision {
        return false;
    }
    let may_end = service.spec.task.restart.condition != RestartCondition::Any;
    let unhealthy = task.wait.is_some();
    match task.status.state {
        TaskState::Running => {
            !unhealthy && task.desired == DesiredState::Running && !service.spec.mode.is_job()
        }
        TaskState::Complete => may_end,
        TaskState::New
        | TaskState::Pending
        | TaskState::Assigned
        | TaskState::Accepted
        | TaskState::Preparing
        | TaskState::Ready
        | TaskState::Starting
        | TaskState::Shutdown
        | TaskState::Failed
        | TaskState::Rejected
        | TaskState::Remove
        | TaskState::Orphaned => false,
    }
}

pub(super) fn repeated_failure(slot: &str, last: Option<&Task>) -> String {
    if last.is_some_and(|task| task.status.state == TaskState::Complete) {
        return format!(
            "{slot} keeps exiting with code 0 and is restarted each time; if it is meant to end, use \
             --restart-condition on-failure, or restart: on-failure in a compose file"
        );
    }
    format!("{slot} keeps failing: {}", last.map(describe).unwrap_or_default())
}

/// Returns the task's state with its error or wait reason.
pub(super) fn describe(task: &Task) -> String {
    let state = task.status.state.name();
    if let Some(error) = task.status.error.as_ref().filter(|error| !error.is_empty()) {
        return format!("{state}: {error}");
    }
    if task.wait.is_some() {
        return format!("{state} ({})", wait_text(task));
    }
    state.to_owned()
}

pub(super) fn wait_text(task: &Task) -> String {
    task.wait
        .as_ref()
        .map_or_else(String::new, |wait| match wait.detail.as_str() {
            "" => wait.code.name().to_owned(),
            detail => format!("{}: {detail}", wait.code.name()),
        })
}
