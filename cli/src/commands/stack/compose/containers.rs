//! A project's services as Compose's containers: each replica is one container, whichever task stands for it now.

use crate::{
    commands::{service::list_tasks, stack::destination::Destination},
    connect::Connection,
    progress::{Watch, WatchEvent},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::{
    model::{
        DesiredState, Service, ServiceId, Slot, StartCondition, Task, TaskId, TaskReason, TaskState, WallTime,
    },
    plan::restart,
};
use std::collections::BTreeMap;

/// Services with their tasks.
#[derive(Debug, Default)]
pub(in crate::commands::stack) struct ProjectState {
    services: BTreeMap<ServiceId, Service>,
    tasks: BTreeMap<ServiceId, BTreeMap<TaskId, Task>>,
}

/// A replica, and its newest task.
#[derive(Clone, Copy, Debug)]
pub(in crate::commands::stack) struct Container<'a> {
    pub(in crate::commands::stack) service: &'a Service,
    pub(in crate::commands::stack) task: &'a Task,
}

/// The states of Docker's containers that a replica can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(in crate::commands::stack) enum State {
    Created,
    Exited,
    Paused,
    Restarting,
    Running,
}

impl ProjectState {
    /// Reads all services of the stack, including the jobs of `run`.
    pub(in crate::commands::stack) async fn read(destination: &Destination) -> Result<Self> {
        Self::of(
            &destination.connection,
            &destination.stack,
            destination.services().await?,
        )
        .await
    }

    /// Reads the tasks of a stack's services.
    pub(super) async fn of(connection: &Connection, stack: &str, services: Vec<Service>) -> Result<Self> {
        let mut state = Self::default();
        if !services.is_empty() {
            let request = v1::ListTasksRequest {
                stack: stack.to_owned(),
                ..v1::ListTasksRequest::default()
            };
            list_tasks(connection, request)
                .await?
                .into_iter()
                .for_each(|summary| state.put_task(summary.task));
        }
        state.services = services
            .into_iter()
            .map(|service| (service.id.clone(), service))
            .collect();
        Ok(state)
    }

    pub(in crate::commands::stack) fn services(&self) -> impl Iterator<Item = &Service> {
        self.services.values()
    }

    pub(in crate::commands::stack) fn tasks(&self, service: &ServiceId) -> impl Iterator<Item = &Task> {
        self.tasks.get(service).into_iter().flat_map(BTreeMap::values)
    }

    /// Returns the service's containers, by replica number.
    pub(in crate::commands::stack) fn containers(&self, id: &ServiceId) -> Vec<Container<'_>> {
        let Some(service) = self.services.get(id) else {
            return Vec::new();
        };
        let mut newest = BTreeMap::<&Slot, &Task>::new();
        let rank = |task: &Task| (task.status.state == TaskState::Running, task.sequence);
        for task in self.tasks(id).filter(|task| task.desired != DesiredState::Remove) {
            let best = newest.entry(&task.slot).or_insert(task);
            if rank(task) > rank(best) {
                *best = task;
            }
        }
        newest
            .into_values()
            .map(|task| Container { service, task })
            .collect()
    }

    /// Returns the containers of these services.
    pub(super) fn containers_of(&self, services: &[Service]) -> Vec<Container<'_>> {
        services
            .iter()
            .flat_map(|service| self.containers(&service.id))
            .collect()
    }

    /// Returns the exit codes of the service's processes that have ended since that time, and are not replaced on request.
    pub(in crate::commands::stack) fn exits_since(&self, service: &ServiceId, since: WallTime) -> Vec<i32> {
        let revision = self.services.get(service).map(|service| service.revision);
        let ended = self.tasks(service).filter(|task| {
            Some(task.revision) == revision && !task.dismissed && restart::ended_by_itself(task)
        });
        // The clocks of a server and its client may differ, but a task that is not restarted is the latest one anyway.
        let is_latest = |task: &Task| {
            self.containers(service)
                .iter()
                .any(|container| container.task.id == task.id)
        };
        ended
            .filter(|task| task.status.wall >= since || is_latest(task))
            .map(|task| task.status.exit_code.unwrap_or(1))
            .collect()
    }

    /// Returns whether the task belongs to an earlier revision of its service.
    pub(in crate::commands::stack) fn is_outdated(&self, task: &Task) -> bool {
        let service = self.services.get(&task.service);
        service.is_some_and(|service| service.revision != task.revision)
    }

    /// Returns whether another of the services waits for this one to complete.
    pub(in crate::commands::stack) fn is_awaited(&self, service: &Service) -> bool {
        let mut dependencies = self.services().flat_map(|other| &other.spec.depends_on);
        dependencies
            .any(|other| other.service == service.spec.name && other.condition == StartCondition::Completed)
    }

    /// Returns whether the service has no process, and gets none without a command.
    pub(in crate::commands::stack) fn has_finished(&self, service: &Service) -> bool {
        let containers = self.containers(&service.id);
        let is_idle = service.is_stopped() || service.spec.mode.replicas() == Some(0);
        self.tasks(&service.id)
            .all(|task| task.status.state.is_terminal())
            && (is_idle
                || (!service.is_scheduled()
                    && !containers.is_empty()
                    && containers.iter().all(Container::has_ended)))
    }

    fn put_task(&mut self, task: Task) {
        self.tasks
            .entry(task.service.clone())
            .or_default()
            .insert(task.id.clone(), task);
    }
}

impl Container<'_> {
    /// Returns the name that `shoal exec` and the other container commands accept.
    pub(super) fn name(&self) -> String {
        match &self.task.slot {
            Slot::Replica(number) => format!("{}.{number}", self.service.spec.name),
            Slot::Node(node) => format!("{}.{node}", self.service.spec.name),
        }
    }

    pub(in crate::commands::stack) fn state(&self) -> State {
        let status = &self.task.status;
        match status.state {
            TaskState::Running if status.reason == Some(TaskReason::Paused) => State::Paused,
            TaskState::Running => State::Running,
            _ if self.task.awaits_health() => State::Running,
            state if state.is_terminal() && status.has_run() => State::Exited,
            _ if self.task.restarts.count > 0 && self.task.dismissed => State::Exited,
            _ if self.task.restarts.count > 0 => State::Restarting,
            _ => State::Created,
        }
    }

    /// Returns Docker's word for the result of the health check, or an empty string if that is unknown or has none.
    pub(super) fn health(&self) -> &'static str {
        let is_running = self.task.status.state == TaskState::Running;
        let reason = if is_running { self.task.status.reason } else { None };
        match reason {
            Some(TaskReason::CheckPassing) => "healthy",
            Some(TaskReason::CheckFailing) => "unhealthy",
            Some(TaskReason::CheckPending) => "starting",
            _ if self.task.awaits_health() => "starting",
            None if is_running && self.has_check() => "healthy",
            _ => "",
        }
    }

    pub(in crate::commands::stack) fn exit_code(&self) -> Option<i32> {
        self.task.status.exit_code
    }

    /// Returns whether the process has ended by itself, and the restart policy leaves it at that.
    fn has_ended(&self) -> bool {
        let is_done = self.service.spec.mode.is_job() && self.task.status.state == TaskState::Complete;
        self.is_current()
            && self.task.status.state.is_terminal()
            && (is_done || restart::is_final(&self.service.spec.task.restart, self.task))
    }

    /// Returns whether no deploy, stop or start has outdated the task.
    fn is_current(&self) -> bool {
        self.task.revision == self.service.revision && !self.task.dismissed
    }

    fn has_check(&self) -> bool {
        let container = &self.service.spec.task.container;
        let test = container.health.as_ref().and_then(|check| check.test.as_ref());
        container.probe.is_some() || test.is_some_and(|test| *test != shoal_core::model::HealthTest::None)
    }
}

/// Passes each state of these services to `examine`, until that returns a value or fails.
pub(in crate::commands::stack) async fn watch_until<T>(
    connection: &Connection,
    services: &[Service],
    mut examine: impl FnMut(&ProjectState) -> Result<Option<T>>,
) -> Result<T> {
    let mut state = ProjectState::default();
    let mut is_complete = false;
    // A watch without ids would cover the whole cluster.
    if services.is_empty()
        && let Some(value) = examine(&state)?
    {
        return Ok(value);
    }
    let request = v1::WatchRequest {
        kinds: vec![v1::Kind::Service.into(), v1::Kind::Task.into()],
        services: services.iter().map(|service| service.id.to_string()).collect(),
        snapshot: true,
        ..v1::WatchRequest::default()
    };
    let mut watch = Watch::open(connection, request).await?;
    loop {
        for event in watch.next().await? {
            match event {
                WatchEvent::Reset => (state, is_complete) = (ProjectState::default(), false),
                WatchEvent::SnapshotEnd => is_complete = true,
                WatchEvent::Service(service) => drop(state.services.insert(service.id.clone(), *service)),
                WatchEvent::ServiceRemoved(id) => state.services.retain(|known, _| known.as_str() != id),
                WatchEvent::Task(task) => state.put_task(*task),
                WatchEvent::TaskRemoved(task) => {
                    state.tasks.entry(task.service).or_default().remove(&task.id);
                }
            }
        }
        if is_complete && let Some(value) = examine(&state)? {
            return Ok(value);
        }
    }
}
