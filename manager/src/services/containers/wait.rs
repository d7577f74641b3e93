//! Waits for a container to start, exit or be removed.
//!
//! It follows this manager's applied state, which is at least as new as the request when the wait begins.

use super::{container_view, exits};
use crate::{
    driver::{DriverHandle, Subscription},
    routing::NodeRouter,
};
use shoal_api::{
    convert::Malformed,
    v1::{self, ContainerCondition as Condition},
};
use shoal_core::{
    model::{
        Service, ServiceId, Task, TaskState, TaskStatus,
        containers::{ContainerPhase, state},
    },
    store::{Event, EventKind, Object, StoreView},
};
use std::sync::Arc;
use tokio_stream::Stream;
use tonic::Status;

/// The last observed state of a container.
struct ObservedContainer {
    id: ServiceId,
    /// The user-facing view.
    container: v1::OwnContainer,
    /// The sequence number of the first task whose exit counts as the next exit.
    from_task: u64,
    /// The sequence number of the latest task that was seen to run or exit.
    latest_run: u64,
}

/// Returns a stream that yields one response once the condition holds. The stream's headers are sent
/// immediately. A wait for the end of a stop fails if the process survives SIGKILL.
pub(super) fn wait_for(
    handle: DriverHandle,
    nodes: NodeRouter,
    service: Arc<Service>,
    condition: Condition,
) -> Result<impl Stream<Item = Result<v1::OwnContainer, Status>> + Send, Status> {
    if condition == Condition::Unspecified {
        return Err(Malformed::new("condition", "is not given").into());
    }
    let view = handle.view();
    let last = state(&view, &service);
    let is_terminal = |task: &Task| task.status.state.is_terminal();
    let from_task = last
        .task
        .as_ref()
        .map_or(0, |task| task.sequence + u64::from(is_terminal(task)));
    let observed = ObservedContainer {
        latest_run: latest_run(&view, &service.id),
        id: service.id.clone(),
        container: container_view(&view, &service),
        from_task,
    };
    // Subscribe now, so that no event is missed however late the client reads.
    let initial = handle
        .subscribe(None)
        .map_err(|behind| Status::unavailable(behind.to_string()))?;
    let mut tasks = exits::live_tasks(&view, &service.id).into_iter();
    let stopping = tasks.find(|task| task.is_stopping && condition == Condition::NotRunning);
    let kill_failure = async move { stopping?.kill_failure(&nodes).await };
    Ok(futures::stream::once(async move {
        tokio::select! {
            biased;
            result = follow(handle, initial, observed, condition) => result,
            Some(error) = kill_failure => Err(error),
        }
    }))
}

async fn follow(
    handle: DriverHandle,
    initial: Subscription,
    mut observed: ObservedContainer,
    condition: Condition,
) -> Result<v1::OwnContainer, Status> {
    let mut subscription = initial;
    loop {
        let Subscription { view, mut live, .. } = subscription;
        if view.service(&observed.id).is_none() {
            observed.container.removed = true;
            return Ok(observed.container);
        }
        if observed.check(&view, condition) {
            return Ok(observed.container);
        }
        while let Ok(events) = live.next().await {
            // Check the events as well as the state, which may be ahead of them. If the container is already
            // removed there, a later event still delivers its exit status.
            if observed.record_events(&events) || observed.check(&handle.view(), condition) {
                return Ok(observed.container);
            }
        }
        subscription = handle
            .subscribe(None)
            .map_err(|behind| Status::unavailable(behind.to_string()))?;
    }
}

/// Returns whether a task's process has exited or failed to start. A task that was stopped before its start
/// only prepared the container's files.
fn has_exited(status: &TaskStatus) -> bool {
    status.state.is_terminal() && (status.has_run() || status.state != TaskState::Shutdown)
}

/// Returns whether a task is a run of its container, which an exit code belongs to.
fn is_run(task: &Task) -> bool {
    task.status.has_run() || has_exited(&task.status)
}

fn latest_run(view: &StoreView, container: &ServiceId) -> u64 {
    let runs = view.tasks_of_service(container).filter(|task| is_run(task));
    runs.map(|task| task.sequence).max().unwrap_or(0)
}

impl ObservedContainer {
    /// Updates `container` from the store and returns whether the condition holds.
    fn check(&mut self, view: &StoreView, condition: Condition) -> bool {
        let Some(service) = view.service(&self.id) else {
            return false;
        };
        self.container = container_view(view, service);
        self.latest_run = latest_run(view, &self.id);
        let state = state(view, service);
        let task = state.task.as_ref();
        let ended = task.is_some_and(|task| task.status.state.is_terminal());
        match condition {
            Condition::Started => {
                let own = service.spec.own.as_ref();
                let earlier = own.map_or(0, |own| own.earlier_tasks);
                let newest = task.filter(|task| task.sequence > earlier);
                newest.is_some_and(|task| task.status.has_run() || ended)
            }
            Condition::NotRunning => {
                matches!(state.phase, ContainerPhase::Created | ContainerPhase::Exited)
                    && task.is_none_or(|_| ended)
            }
            Condition::NextExit => {
                let mut tasks = view.tasks_of_service(&self.id);
                tasks.any(|task| task.sequence >= self.from_task && has_exited(&task.status))
            }
            Condition::Removed | Condition::Unspecified => false,
        }
    }

    /// Copies the exit status from task events, since the store no longer has it once the container is
    /// removed. Returns whether the container was removed.
    fn record_events(&mut self, events: &[Event]) -> bool {
        for event in events {
            match &event.object {
                // A removal deletes all of the container's tasks, in no particular order.
                Object::Task(task)
                    if task.service == self.id && is_run(task) && task.sequence >= self.latest_run =>
                {
                    self.record_run(task);
                }
                Object::Service(service) if service.id == self.id && event.kind == EventKind::Removed => {
                    self.container.removed = true;
                }
                _ => {}
            }
        }
        self.container.removed
    }

    fn record_run(&mut self, task: &Task) {
        let container = &mut self.container;
        let status = &task.status;
        self.latest_run = task.sequence;
        container.exit_code = status.exit_code;
        container.error = status.error.clone().unwrap_or_default();
        container.task = Some(task.clone().into());
        if container.started_at == 0 && status.has_run() {
            container.started_at = status.wall.0;
        }
        if status.state.is_terminal() {
            container.finished_at = status.wall.0;
            container.phase = v1::ContainerPhase::Exited.into();
        }
    }
}
