//! Classifies and describes individual tasks for progress output.

use shoal_core::model::{DesiredState, RestartCondition, Service, Task, TaskState, Wait, WaitCode};

/// Returns whether the task runs the current revision, is dormant, or has completed as its restart policy allows. A job's
/// task must have completed.
pub(super) fn is_done(task: &Task, service: &Service) -> bool {
    if task.revision != service.revision || task.dismissed {
        return false;
    }
    let may_end = service.spec.task.restart.condition != RestartCondition::Any;
    let unhealthy = task.wait.is_some() || !task.is_healthy();
    match task.status.state {
        TaskState::Running => {
            !unhealthy && task.desired == DesiredState::Running && !service.spec.mode.is_job()
        }
        TaskState::Complete => may_end,
        TaskState::New => task.is_dormant() && !service.spec.mode.is_job(),
        TaskState::Pending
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

/// Formats the task's wait reason as `code: detail`. Error messages use this form, because scripts match the
/// code.
pub(super) fn wait_text(task: &Task) -> String {
    task.wait
        .as_ref()
        .map_or_else(String::new, |wait| match wait.detail.as_str() {
            "" => wait.code.name().to_owned(),
            detail => format!("{}: {detail}", wait.code.name()),
        })
}

/// Explains a wait in plain words, for progress output.
pub(super) fn explain_wait(wait: &Wait) -> String {
    let reason = match wait.code {
        // The details of these codes are complete messages, such as "waits for db to be healthy".
        WaitCode::Dependency | WaitCode::Hook | WaitCode::ImagePull | WaitCode::NetworkNotReady
            if !wait.detail.is_empty() =>
        {
            return wait.detail.clone();
        }
        WaitCode::Unhealthy => return "waiting for its health check to pass".to_owned(),
        WaitCode::Stopping => return "stopping".to_owned(),
        WaitCode::Unscheduled => "waiting to be scheduled",
        WaitCode::NoReadyNode => "no node is ready",
        WaitCode::InsufficientResources => "no node has enough resources",
        WaitCode::ConstraintUnmet => "no node meets its requirements",
        WaitCode::HostPortTaken => "its host port is in use on every eligible node",
        WaitCode::MaxReplicasReached => "every eligible node runs the maximum number of replicas",
        WaitCode::VolumeNode => "waiting for its data",
        WaitCode::NodeNotTaken => "waiting for its node to accept it",
        WaitCode::RestartDelay => "waiting to restart",
        WaitCode::Dependency => "waiting for a dependency",
        WaitCode::OldTaskStopping => "waiting for the previous task to stop",
        WaitCode::Hook => "running its post_start hooks",
        WaitCode::ImagePull => "pulling its image",
        WaitCode::NoAddress => "waiting for a free IP address",
        WaitCode::PortTaken => "a port cannot be published",
        WaitCode::NetworkNotReady => "waiting for the node's network",
    };
    match wait.detail.as_str() {
        "" => reason.to_owned(),
        detail => format!("{reason}: {detail}"),
    }
}
