//! Compares one service with one goal.

use super::{
    change::{ChangeState, Failure, Goal, Target},
    failures::{self, Patience},
    progress,
    replica::{Fault, Replica, ReplicaState, slot_name},
    survey::{Surroundings, Survey},
};
use crate::{
    model::{DesiredState, NodeState, Protocol, Service, Task, TaskReason, TaskState, Timestamp, WaitCode},
    plan::{
        dependencies, listeners,
        orchestrator::{slot::is_updating, tasks::is_live},
        updater, upgrade,
    },
};
use std::{collections::BTreeSet, time::Duration};

/// Minimum time that a task must run, however short the monitor period is.
const STABLE_FOR: Duration = Duration::from_secs(1);

/// How long a container without a health check must keep running to count as healthy, as in Compose.
const SETTLING_TIME: Duration = Duration::from_millis(500);

/// The verdict on one service.
#[derive(Debug, Default)]
pub(super) struct Examination {
    pub(super) state: ChangeState,
    /// Set while the goal is reached, and must only last until then.
    pub(super) due: Option<Timestamp>,
    pub(super) warnings: Vec<String>,
}

impl From<Failure> for Examination {
    fn from(failure: Failure) -> Self {
        Self {
            state: ChangeState::Failed(failure),
            ..Self::default()
        }
    }
}

impl Examination {
    fn pending(reason: String) -> Self {
        Self {
            state: ChangeState::Pending(reason),
            ..Self::default()
        }
    }
}

pub(super) fn examine(
    around: &Surroundings<'_>,
    survey: &Survey<'_>,
    target: &Target,
    since: Timestamp,
) -> Examination {
    let service = survey.service;
    let patience = Patience {
        around,
        survey,
        since,
    };
    if let Some(change) = &service.pending {
        let noun = change.action.noun();
        return Examination::pending(format!("the {noun} of {} waits for its turn", service.spec.name));
    }
    if target.goal == Goal::Stopped {
        return stopped(around, service);
    }
    if let Some(failure) = patience.interference(target) {
        return failure.into();
    }
    if service.runs_on_request() {
        return Examination::default();
    }
    let goal = match target.goal {
        // The dependents of a migration add their own condition.
        Goal::Settled if dependencies::is_awaited(around.view, service) => Goal::Started,
        Goal::Settled if service.spec.mode.is_job() => Goal::Completed,
        goal => goal,
    };
    let is_undone = patience.automatic_rollback(target).is_some();
    let reached_at = if is_undone {
        None
    } else {
        reached_at(&patience, goal)
    };
    if let Some(failure) = patience.failure(goal, reached_at.is_some()) {
        return failure.into();
    }
    let Some(due) = reached_at else {
        return Examination::pending(progress::describe_pending(around, survey));
    };
    if due > around.now {
        return Examination {
            due: Some(due),
            ..Examination::pending(format!("{} is monitored for failures", service.spec.name))
        };
    }
    if target.is_restart
        && survey
            .replicas
            .iter()
            .any(|replica| is_older(&replica.task, since))
    {
        return failures::not_restarted(service).into();
    }
    Examination {
        warnings: if goal == Goal::Ready {
            warnings(around, survey)
        } else {
            Vec::new()
        },
        ..Examination::default()
    }
}

/// Examines a service that was removed, or is being removed. Its tasks on nodes that are down may stay for ever.
pub(super) fn without_service(around: &Surroundings<'_>, target: &Target) -> Examination {
    let view = around.view;
    let name = if target.name.is_empty() {
        "the service"
    } else {
        &target.name
    };
    if !matches!(target.goal, Goal::Removed | Goal::Stopped) {
        return failures::removed(name).into();
    }
    let mut down = BTreeSet::new();
    for task in view.tasks_of_service(&target.service) {
        let node = task.node.as_ref().and_then(|id| view.node(id));
        match node.filter(|node| node.status.state == NodeState::Down) {
            Some(node) => drop(down.insert(node.name())),
            None => return Examination::pending(format!("the tasks of {name} are stopping")),
        }
    }
    let names = Vec::from_iter(down).join(", ");
    let warning = format!(
        "not waiting for nodes that are down ({names}): each stops its containers when it comes back"
    );
    Examination {
        warnings: if names.is_empty() {
            Vec::new()
        } else {
            vec![warning]
        },
        ..Examination::default()
    }
}

fn stopped(around: &Surroundings<'_>, service: &Service) -> Examination {
    let name = &service.spec.name;
    let tasks = around.view.tasks_of_service(&service.id);
    let running = Vec::from_iter(tasks.filter(|task| !task.status.state.is_terminal()));
    if !service.is_stopped() && running.iter().any(|task| task.is_wanted()) {
        return failures::because(format!(
            "{name} was not stopped, because another command has changed it"
        ))
        .into();
    }
    if running.iter().any(|task| task.is_abandoned()) {
        let reason = format!("a task of {name} is on a node that is down, and stops only when that returns");
        return failures::because(reason).into();
    }
    match running.first() {
        Some(task) => Examination::pending(format!("{} is stopping", slot_name(service, &task.slot))),
        None => Examination::default(),
    }
}

/// Returns from when on the present tasks meet the goal if they keep running, or `None` if they do not.
fn reached_at(patience: &Patience<'_, '_>, goal: Goal) -> Option<Timestamp> {
    let Patience { around, survey, .. } = patience;
    let service = survey.service;
    let is_exposed = matches!(goal, Goal::Ready | Goal::Resumed | Goal::Settled);
    let is_rolling = match service.unpromoted_canary() {
        Some((_, canary)) => canary.healthy_since.is_none(),
        None => is_updating(service),
    };
    let has_no_node = service.spec.mode.is_global() && survey.desired == 0 && !service.is_stopped();
    if (goal == Goal::Ready && is_rolling)
        || has_no_node
        || (is_exposed && patience.access_problem().is_some())
    {
        return None;
    }
    let mut due = Timestamp::ZERO;
    let mut count = 0;
    for replica in survey
        .replicas
        .iter()
        .filter(|replica| goal == Goal::Resumed || replica.task.revision == service.revision)
    {
        if is_live(&replica.task)
            && (around.silent_node(&replica.task).is_some()
                || (is_exposed && patience.awaits_report(replica)))
        {
            return None;
        }
        if let Some(at) = replica_reached_at(service, replica, goal) {
            due = due.max(at);
            count += 1;
        }
    }
    // A job may run its completions one after another.
    let is_first_enough = goal == Goal::Started && service.spec.mode.is_job();
    let desired = if is_first_enough {
        survey.desired.min(1)
    } else {
        survey.desired
    };
    (count >= desired && survey.has_no_surplus()).then_some(due)
}

fn replica_reached_at(service: &Service, replica: &Replica, goal: Goal) -> Option<Timestamp> {
    let task = &replica.task;
    let is_job = service.spec.mode.is_job();
    let started = task.status.started.unwrap_or_default();
    let runs = matches!(
        replica.state,
        ReplicaState::Running | ReplicaState::Faulty(Fault::Unstable)
    );
    let at_once = |is_reached: bool| is_reached.then_some(Timestamp::ZERO);
    match (goal, replica.state) {
        (Goal::Stopped | Goal::Removed, _) | (_, ReplicaState::Faulty(Fault::Paused)) => None,
        (Goal::Completed, _) => at_once(task.status.state == TaskState::Complete),
        (_, ReplicaState::Dormant) => at_once(!is_job),
        (Goal::Started, _) => at_once(has_started(task)),
        (Goal::Healthy, ReplicaState::Finished) => at_once(is_job),
        (Goal::Healthy, _) => at_once(task.is_healthy() && task.wait.is_none()),
        (Goal::Settled, _) if task.status.reason == Some(TaskReason::CheckPassing) => at_once(runs),
        (Goal::Settled, _) => runs.then(|| started.after(SETTLING_TIME)),
        (Goal::Ready | Goal::Resumed, ReplicaState::Finished) => at_once(true),
        (Goal::Ready | Goal::Resumed, _) => {
            let config = service
                .update
                .as_ref()
                .map_or(&service.spec.update, |update| updater::config(service, update));
            (runs && !is_job).then(|| started.after(config.monitor.max(STABLE_FOR)))
        }
    }
}

/// Returns whether Docker would show the replica's container as past `created`, with its ports.
fn has_started(task: &Task) -> bool {
    let status = &task.status;
    let has_begun = status.state == TaskState::Running
        || task.awaits_health()
        || (status.state.is_terminal() && status.has_run())
        || task.restarts.count > 0;
    has_begun && task.wait_code() != Some(WaitCode::PortTaken)
}

/// Returns whether the task's process is from before `since`.
fn is_older(task: &Task, since: Timestamp) -> bool {
    task.status.has_run() && task.status.started.unwrap_or(task.status.at) < since
}

fn warnings(around: &Surroundings<'_>, survey: &Survey<'_>) -> Vec<String> {
    let service = survey.service;
    let name = &service.spec.name;
    let is_unreached = |task: &&std::sync::Arc<Task>| {
        task.is_abandoned()
            && (task.desired == DesiredState::Remove || task.revision != service.revision)
            && survey
                .replicas
                .iter()
                .all(|replica| replica.task.slot != task.slot)
    };
    let unreached = around.view.tasks_of_service(&service.id).find(is_unreached).map(|task| {
        format!(
            "{} may still run, because its node does not respond; the change applies when the node returns (see `shoal node ls`)",
            slot_name(service, &task.slot)
        )
    });
    let ports = service
        .endpoint
        .ports
        .iter()
        .filter(|port| port.protocol == Protocol::Tcp);
    let is_closed = |port: &u16| {
        let mut running = survey
            .current()
            .filter(|replica| replica.task.status.state == TaskState::Running);
        running.any(|replica| replica.task.status.listening.get(port) == Some(&false))
    };
    let closed = Vec::from_iter(
        BTreeSet::from_iter(ports.map(|port| port.target))
            .into_iter()
            .filter(is_closed),
    );
    let closed = closed.first().map(|port| {
        format!(
            "{name} publishes its port {port}, but nothing listens on 0.0.0.0:{port} in its container so far"
        )
    });
    unreached.into_iter().chain(closed).collect()
}

impl Patience<'_, '_> {
    /// Returns whether the replica's node has yet to examine the port of a route that is new.
    fn awaits_report(&self, replica: &Replica) -> bool {
        let view = self.around.view;
        let task = &replica.task;
        let service = self.survey.service;
        let node = task.node.as_ref().and_then(|id| view.node(id));
        let is_unreported = |port: &u16| !task.status.listening.contains_key(port);
        task.status.state == TaskState::Running
            && task.revision == service.revision
            && !self.has_run_out(Timestamp::ZERO)
            && node.is_some_and(|node| upgrade::supports_releases(view, node))
            && listeners::route_ports(service).iter().any(is_unreported)
    }
}
