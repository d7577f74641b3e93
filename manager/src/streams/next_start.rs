//! Attaches to a container before it starts, so that the client receives all its output.
//!
//! The start request must then set `awaits_client`. The response headers are sent immediately, as Docker's
//! clients expect.

use super::broker::{StreamBroker, WorkerPipe};
use crate::driver::DriverHandle;
use shoal_api::{
    convert::{Details, status},
    v1::{AttachOptions, AttachStreamRequest, ErrorCode, stream_request},
};
use shoal_core::{
    model::{Service, ServiceId, Task, TaskState},
    store::StoreView,
};
use std::sync::Arc;
use tonic::Status;

/// A pending attach to a container's current run, or to its next one.
pub(super) struct NextStart {
    handle: DriverHandle,
    broker: StreamBroker,
    container: ServiceId,
    /// The sequence number of the container's last terminated task. The attach goes to the task after it.
    ended: u64,
}

impl NextStart {
    pub(super) fn new(handle: DriverHandle, broker: StreamBroker, container: &Service) -> Self {
        let view = handle.view();
        let tasks = view.tasks_of_service(&container.id);
        let ended = tasks.filter(|task| task.status.state.is_terminal());
        Self {
            ended: ended.map(|task| task.sequence).max().unwrap_or(0),
            container: container.id.clone(),
            handle,
            broker,
        }
    }

    pub(super) async fn attach(self, options: AttachOptions) -> Result<WorkerPipe, Status> {
        let task = self.wait_for_task().await?;
        let attach = AttachStreamRequest {
            task: task.id.to_string(),
            options: Some(options),
        };
        let node = task
            .node
            .as_ref()
            .ok_or_else(|| unavailable("its task has no node"))?;
        let request = stream_request::Request::Attach(attach);
        Ok(self.broker.open(node, request).await?)
    }

    /// Waits for the next task that has a container.
    async fn wait_for_task(&self) -> Result<Arc<Task>, Status> {
        loop {
            let Ok(mut subscription) = self.handle.subscribe(None) else {
                return Err(unavailable("the manager's state is not known"));
            };
            let mut view = subscription.view;
            loop {
                if let Some(task) = self.attachable_task(&view)? {
                    return Ok(task);
                }
                if subscription.live.next().await.is_err() {
                    break;
                }
                view = self.handle.view();
            }
        }
    }

    fn attachable_task(&self, view: &StoreView) -> Result<Option<Arc<Task>>, Status> {
        if view.service(&self.container).is_none() {
            return Err(unavailable("the container was removed before it was started"));
        }
        let tasks = view.tasks_of_service(&self.container);
        let next = tasks
            .filter(|task| task.sequence > self.ended)
            .min_by_key(|task| task.sequence);
        match next {
            Some(task) if task.status.state.is_terminal() => {
                let error = task
                    .status
                    .error
                    .as_deref()
                    .unwrap_or("it ended before it could be attached to");
                Err(unavailable(error))
            }
            Some(task) if task.status.state >= TaskState::Ready => Ok(Some(Arc::clone(task))),
            Some(_) | None => Ok(None),
        }
    }
}

fn unavailable(message: &str) -> Status {
    status(Details::new(ErrorCode::Unavailable, message))
}
