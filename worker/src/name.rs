//! Converts between tasks and the runtime's container ids.
//!
//! An id is derived from the task and the attempt, so it needs no table: a crash between creating a container and recording
//! it loses nothing, and a container that is found identifies its task.

use shoal_agent_runtime::ContainerId;
use shoal_core::model::{ContainerIdFormat, TaskId, task_container_id, task_of_container};

/// Returns the container of one attempt of a task that has the current id format. `AssignedTask::container` knows the format.
pub fn container_of(task: &TaskId, attempt: u32) -> Option<ContainerId> {
    container_in(ContainerIdFormat::Current, task, attempt)
}

/// Returns the container of one attempt of a task.
pub fn container_in(format: ContainerIdFormat, task: &TaskId, attempt: u32) -> Option<ContainerId> {
    task_container_id(task, attempt, format).parse().ok()
}

/// Returns the task and attempt of a container, or `None` if no worker created it.
pub fn task_of(container: &ContainerId) -> Option<(TaskId, u32)> {
    task_of_text(container.as_str())
}

/// As `task_of`, for a text from elsewhere (a cgroup's path).
pub fn task_of_text(container: &str) -> Option<(TaskId, u32)> {
    task_of_container(container).map(|(task, attempt, _)| (task, attempt))
}
