//! The state of one replica. The verdict on a change and the list of problems both follow from it.

use crate::{
    data::volumes::{self, holds},
    model::{NodeState, Service, Slot, Task, TaskReason, TaskState, Timestamp, WaitCode, WaitOwner},
    plan::{
        listeners,
        orchestrator::{
            slot::{SlotState, current_task, final_failure, state_of},
            tasks::{is_live, is_unplaceable},
        },
        restart,
    },
    store::StoreView,
};
use std::{sync::Arc, time::Duration};

/// A task that has not reached its next state in this time has stalled. It allows for a large image.
const STALL_TIME: Duration = Duration::from_secs(5 * 60);

/// A running replica is still in a crash loop if it has failed this often within the window.
const CRASHES: usize = 3;
const CRASH_WINDOW: Duration = Duration::from_secs(5 * 60);

/// A service that succeeds and is restarted after such a delay is a periodic job in Swarm's style.
const PERIODIC_DELAY: Duration = Duration::from_secs(30);

/// A slot that is not vacant.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    /// The task that stands for the slot: its current one, or the one with which it has ended.
    pub(crate) task: Arc<Task>,
    /// The slot's tasks, oldest first.
    pub(crate) tasks: Vec<Arc<Task>>,
    pub(crate) state: ReplicaState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaState {
    /// It is on its way to running, or a backup has frozen it.
    Starting,
    /// It runs, is healthy, and is not known to refuse connections.
    Running,
    /// It runs, and does not listen on this port of a route yet.
    Opening(u16),
    /// It has ended with success, and stays so.
    Finished,
    /// It has nothing to do, since the service whose namespaces it shares is scaled to zero.
    Dormant,
    Faulty(Fault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Its task has ended without success, and is not restarted.
    Ended,
    /// Its last task ended soon after its start, and the next one does not run yet.
    Failing,
    /// It runs, but has failed several times of late.
    Unstable,
    /// It waits for a user to act.
    Blocked,
    /// It makes no progress, but the cluster may still succeed.
    Stalled,
    Unhealthy,
    Paused,
    /// It has not listened on this port of a route in time.
    Deaf(u16),
}

impl Replica {
    /// Examines a slot by its tasks of the current run, oldest first.
    pub(crate) fn of(
        view: &StoreView,
        service: &Service,
        tasks: Vec<Arc<Task>>,
        now: Timestamp,
    ) -> Option<Self> {
        let (task, state) = if let Some(failed) = final_failure(view, service, &tasks) {
            (failed, ReplicaState::Faulty(Fault::Ended))
        } else if let Some(live) = current_task(service, &tasks) {
            (live, of_live(view, service, live, &tasks, now))
        } else if state_of(view, tasks.iter()) == SlotState::Ended {
            let last = tasks.last()?;
            let is_success = last.status.state == TaskState::Complete;
            (
                last,
                if is_success {
                    ReplicaState::Finished
                } else {
                    ReplicaState::Faulty(Fault::Ended)
                },
            )
        } else {
            return None;
        };
        Some(Self {
            task: Arc::clone(task),
            tasks,
            state,
        })
    }

    /// Returns the newest task of the same revision that has ended by itself since the last request to start the slot.
    pub(crate) fn last_failure(&self) -> Option<&Arc<Task>> {
        let attempts = self.tasks.iter().rev().take_while(|task| !task.dismissed);
        let mut own = attempts.take_while(|task| task.revision == self.task.revision);
        own.find(|task| restart::ended_by_itself(task) && !restart::was_lost(task))
    }

    /// Returns whether an older task still runs beside this one.
    pub(crate) fn has_predecessor(&self) -> bool {
        self.tasks
            .iter()
            .any(|task| is_live(task) && task.id != self.task.id)
    }

    /// Returns the name that the commands for containers accept.
    pub(crate) fn name(&self, service: &Service) -> String {
        slot_name(service, &self.task.slot)
    }
}

pub(crate) fn slot_name(service: &Service, slot: &Slot) -> String {
    match slot {
        Slot::Replica(number) => format!("{}.{number}", service.spec.name),
        Slot::Node(node) => format!("{}.{node}", service.spec.name),
    }
}

/// Returns how a task has ended, or its state.
pub(crate) fn describe(task: &Task) -> String {
    let state = task.status.state;
    match task.status.error.as_ref().filter(|error| !error.is_empty()) {
        Some(error) => format!("{}: {error}", state.name()),
        None if state == TaskState::Complete => "exited with code 0".to_owned(),
        None => state.name().to_owned(),
    }
}

fn of_live(
    view: &StoreView,
    service: &Service,
    task: &Task,
    tasks: &[Arc<Task>],
    now: Timestamp,
) -> ReplicaState {
    let is_running = task.status.state == TaskState::Running;
    let fault = match task.status.reason {
        Some(TaskReason::Paused) if is_running && is_frozen_for_backup(view, task) => {
            return ReplicaState::Starting;
        }
        Some(TaskReason::Paused) if is_running => Fault::Paused,
        Some(TaskReason::CheckFailing) if is_running => Fault::Unhealthy,
        _ if needs_user(view, task) => Fault::Blocked,
        _ if is_stranded(view, task, tasks) => Fault::Stalled,
        _ if task.restarts.streak > 0 && !is_running && !is_periodic(service, tasks) => Fault::Failing,
        _ if task.is_dormant() => return ReplicaState::Dormant,
        _ if !task.is_healthy() || task.wait.is_some() => {
            let since = task.status.at.max(task.not_before.unwrap_or_default());
            let check = service.spec.task.container.health.as_ref();
            let limit = STALL_TIME.max(check.and_then(|check| check.start_period).unwrap_or_default());
            if is_running || now.since(since) <= limit {
                return ReplicaState::Starting;
            }
            Fault::Stalled
        }
        _ => match listeners::closed_port(service, task) {
            Some(port) if listeners::deadline(service, task) > now => return ReplicaState::Opening(port),
            Some(port) => Fault::Deaf(port),
            None if crashes(task, tasks, now) >= CRASHES => Fault::Unstable,
            None => return ReplicaState::Running,
        },
    };
    ReplicaState::Faulty(fault)
}

fn needs_user(view: &StoreView, task: &Task) -> bool {
    let owner = task.wait.as_ref().map(|wait| wait.code.owner());
    (is_unplaceable(task) || owner == Some(WaitOwner::User)) && !is_held(view, task)
}

/// Returns whether the task replaces one that was lost with its node, and waits for a service that may have been lost too.
fn is_stranded(view: &StoreView, task: &Task, tasks: &[Arc<Task>]) -> bool {
    let mut nodes = tasks.iter().filter_map(|old| view.node(old.node.as_ref()?));
    task.wait_code() == Some(WaitCode::Dependency) && nodes.any(|node| node.status.state == NodeState::Down)
}

fn is_periodic(service: &Service, tasks: &[Arc<Task>]) -> bool {
    let last = tasks.iter().rfind(|task| !is_live(task));
    last.is_some_and(|task| task.status.state == TaskState::Complete)
        && service.spec.task.restart.delay >= Some(PERIODIC_DELAY)
}

fn crashes(task: &Task, tasks: &[Arc<Task>], now: Timestamp) -> usize {
    let is_crash = |old: &&Arc<Task>| {
        old.revision == task.revision
            && matches!(old.status.state, TaskState::Failed | TaskState::Rejected)
            && !restart::was_lost(old)
            && now.since(old.status.at) < CRASH_WINDOW
    };
    tasks.iter().filter(is_crash).count()
}

/// Returns whether the task waits for a backup, restore or move of its data.
fn is_held(view: &StoreView, task: &Task) -> bool {
    let mut operations = view
        .volume_operations()
        .filter(|operation| operation.holds_tasks());
    operations.any(|operation| {
        let locations = volumes::locations(view, task);
        locations
            .iter()
            .any(|data| operation.involves(&data.volume, &data.node))
    })
}

fn is_frozen_for_backup(view: &StoreView, task: &Task) -> bool {
    let mut operations = view.volume_operations();
    operations.any(|operation| !operation.is_finished() && holds::uses(view, operation, task))
}
