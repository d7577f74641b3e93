//! Asks a container's node whether the container's process has exited.
//!
//! The store shows only that a task is stopping. The node alone knows that its process has survived SIGKILL.

use crate::{driver::DriverHandle, routing::NodeRouter};
use shoal_api::{
    convert::{Details, HINT_RETRY, error_details, status},
    v1::{self, ErrorCode},
};
use shoal_core::{
    model::{DesiredState, NodeId, NodeState, ServiceId, StopOptions, TaskId, TaskState},
    store::StoreView,
};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// How long a node may take to confirm a kill. It reports a surviving process after 10 seconds, so this
/// expires only if the node does not respond.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// A task that may have a process, on a node that is not down.
pub(super) struct LiveTask {
    id: TaskId,
    node: NodeId,
    pub(super) is_stopping: bool,
}

/// Returns the container's tasks that have begun to start and have not ended, except for those on a node that is down.
pub(super) fn live_tasks(view: &StoreView, container: &ServiceId) -> Vec<LiveTask> {
    let tasks = view.tasks_of_service(container);
    let started = tasks.filter(|task| matches!(task.status.state, TaskState::Starting | TaskState::Running));
    let live = started.filter_map(|task| {
        let node = task.node.clone().filter(|node| !is_down(view, node))?;
        Some(LiveTask {
            id: task.id.clone(),
            node,
            is_stopping: task.desired >= DesiredState::Shutdown,
        })
    });
    live.collect()
}

/// Returns the options of a stop that kills at once.
pub(super) fn kill_options() -> StopOptions {
    StopOptions {
        grace: None,
        signal: Some("KILL".to_owned()),
    }
}

impl LiveTask {
    /// Waits for the exit, and returns the node's error if the process survives SIGKILL. Returns `None` for
    /// every other outcome, which the store will show.
    pub(super) async fn kill_failure(&self, nodes: &NodeRouter) -> Option<Status> {
        let error = self.wait(nodes).await.err()?;
        (error_details(&error).code() == ErrorCode::Internal).then_some(error)
    }

    /// Waits for the exit after a stop with [`kill_options`] was stored. Fails unless the node confirms that the
    /// process is gone, or is marked down meanwhile.
    pub(super) async fn confirm_kill(&self, nodes: &NodeRouter, handle: &DriverHandle) -> Result<(), Status> {
        let exit = async {
            if !self.is_stopping {
                return self.wait(nodes).await;
            }
            // The store keeps the options of the earlier stop, whose grace period may be long.
            let request = v1::ContainerStopRequest {
                container: self.id.to_string(),
                options: Some(kill_options().into()),
            };
            nodes.client(&self.node).container_stop(request).await.map(drop)
        };
        let reason = match timeout(CONFIRM_TIMEOUT, exit).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => match error_details(&error).code() {
                // The task has no process on the node.
                ErrorCode::NotFound | ErrorCode::InUse => return Ok(()),
                ErrorCode::Internal => return Err(error),
                _ => error_details(&error).message,
            },
            Err(_elapsed) => "the request timed out".to_owned(),
        };
        if is_down(&handle.view(), &self.node) {
            return Ok(());
        }
        let message = format!("the container's node has not confirmed that its process has exited: {reason}");
        Err(status(
            Details::new(ErrorCode::Unavailable, message).with_hint(HINT_RETRY),
        ))
    }

    async fn wait(&self, nodes: &NodeRouter) -> Result<(), Status> {
        let request = v1::ContainerWaitRequest {
            container: self.id.to_string(),
        };
        nodes.client(&self.node).container_wait(request).await.map(drop)
    }
}

fn is_down(view: &StoreView, node: &NodeId) -> bool {
    view.node(node)
        .is_none_or(|node| node.status.state == NodeState::Down)
}
