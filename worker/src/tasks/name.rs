//! Converts between tasks and the runtime's container IDs.
//!
//! An ID is derived from the task ID and the attempt (the number of times this node restarted the task), so
//! no mapping is stored. A crash right after creating a container loses nothing, and every container
//! identifies its task.

use shoal_agent_runtime::ContainerId;
use shoal_core::model::{ContainerIdFormat, TaskId, task_container_id, task_of_container};

/// Returns the container ID for an attempt of a task, in the current ID format. Use `AssignedTask::container`
/// if the format may differ.
pub fn container_of(task: &TaskId, attempt: u32) -> Option<ContainerId> {
    container_in(ContainerIdFormat::Current, task, attempt)
}

/// Returns the container ID for an attempt of a task, in the given format.
pub fn container_in(format: ContainerIdFormat, task: &TaskId, attempt: u32) -> Option<ContainerId> {
    task_container_id(task, attempt, format).parse().ok()
}

/// Returns the task and attempt of a container, or `None` if no worker created it.
pub fn task_of(container: &ContainerId) -> Option<(TaskId, u32)> {
    parse_container_id(container.as_str())
}

/// Like `task_of`, for a string that may not be a container ID, such as part of a cgroup path.
pub fn parse_container_id(container: &str) -> Option<(TaskId, u32)> {
    task_of_container(container).map(|(task, attempt, _)| (task, attempt))
}
