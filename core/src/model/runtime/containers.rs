//! The state of a standalone container, in Docker's terms.
//!
//! Derived on demand from the container's latest tasks; nothing here is stored. Called by the I/O layer to
//! serve reads.

use crate::{
    model::{RestartCondition, Service, Task, TaskReason, TaskStatus, WallTime},
    plan::orchestrator::standalone,
    store::StoreView,
};
use std::{sync::Arc, time::Duration};

/// Where a container is in its life.
///
/// ```text
/// created ──start──► running ◄──► restarting (its policy starts it again after a delay)
///                    │   ▲             │
///                    ▼   └───start──┐  ▼
///                    exited ────────┴──┘
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ContainerPhase {
    /// The process has not started yet, or failed to start.
    Created,
    Running,
    Restarting,
    Exited,
}

/// The state of a container and of its latest run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerState {
    pub phase: ContainerPhase,
    /// Exit code of the last finished run.
    pub exit_code: Option<i32>,
    /// Why the last run failed, or the error of the current run.
    pub error: Option<String>,
    pub out_of_memory: bool,
    /// Start time of the latest run.
    pub started: Option<WallTime>,
    /// End time of the last finished run.
    pub finished: Option<WallTime>,
    /// Number of restarts by policy since a user last started the container.
    pub restarts: u32,
    /// The latest task.
    pub task: Option<Arc<Task>>,
}

/// Returns the state of the standalone container that `service` represents.
pub fn state(view: &StoreView, service: &Service) -> ContainerState {
    let mut tasks: Vec<&Arc<Task>> = view.tasks_of_service(&service.id).collect();
    tasks.sort_by_key(|task| task.sequence);
    let last = tasks.last().copied();
    let ended = tasks.iter().rev().find(|task| task.status.state.is_terminal());
    // A task waiting out its restart delay has not run yet, so report its predecessor's run.
    let run = tasks.iter().rev().find(|task| task.status.has_run());
    let status = ended.map(|task| &task.status);
    let error = last.and_then(|task| task.status.error.clone());
    ContainerState {
        phase: last.map_or(ContainerPhase::Created, |task| phase(view, service, task)),
        exit_code: status.and_then(|status| status.exit_code),
        out_of_memory: status.and_then(|status| status.reason) == Some(TaskReason::OutOfMemory),
        error: error.or_else(|| status.and_then(|status| status.error.clone())),
        started: run.map(|task| started_at(&task.status)),
        finished: status.filter(|status| status.has_run()).map(|status| status.wall),
        restarts: last.map_or(0, |task| task.restarts.count),
        task: last.cloned(),
    }
}

/// Returns whether the container is running or will start without user action.
pub fn is_up(view: &StoreView, service: &Service) -> bool {
    standalone::is_up(view, service)
}

/// Returns whether the container should be started when its node's daemon starts. As in Docker, the `always`
/// policy does so even if the user stopped it.
pub fn starts_with_its_node(view: &StoreView, service: &Service) -> bool {
    let standalone = service.spec.own.as_ref();
    let is_always = service.spec.task.restart.condition == RestartCondition::Any
        && standalone.is_some_and(|standalone| !standalone.unless_stopped);
    is_always && !is_up(view, service) && state(view, service).phase == ContainerPhase::Exited
}

fn phase(view: &StoreView, service: &Service, last: &Task) -> ContainerPhase {
    let is_up = standalone::is_up(view, service);
    if last.status.has_run() && !last.status.state.is_terminal() {
        ContainerPhase::Running
    } else if is_up && (is_restart(view, service, last) || last.status.state.is_terminal()) {
        ContainerPhase::Restarting
    } else if last.status.state.is_terminal() && last.status.has_run() {
        ContainerPhase::Exited
    } else {
        let mut tasks = view.tasks_of_service(&service.id);
        if tasks.any(|task| task.status.has_run()) {
            ContainerPhase::Exited
        } else {
            ContainerPhase::Created
        }
    }
}

/// Returns whether another task preceded this one since a user last started the container.
fn is_restart(view: &StoreView, service: &Service, task: &Task) -> bool {
    let standalone = service.spec.own.as_ref();
    let earlier = standalone.map_or(0, |standalone| standalone.earlier_tasks);
    let mut tasks = view.tasks_of_service(&service.id);
    tasks.any(|other| other.sequence > earlier && other.sequence < task.sequence)
}

/// Returns the start time on the node's wall clock: the time of the latest status, minus the run time that
/// the managers measured in cluster time.
fn started_at(status: &TaskStatus) -> WallTime {
    let ran = status
        .started
        .map_or(Duration::ZERO, |started| status.at.since(started));
    WallTime(
        status
            .wall
            .0
            .saturating_sub(i64::try_from(ran.as_nanos()).unwrap_or(0)),
    )
}
