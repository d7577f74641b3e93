//! Start order after a reboot or node loss: the replacement of a lost task waits for its dependencies to run.
//!
//! The store may still show a dependency as running although its node lost power too. A `running` status from
//! before the loss is therefore trusted only after enough time for that node to report otherwise or be
//! declared down. A task that started after the loss is trusted at once.

use super::{describe_wait, transitive};
use crate::{
    model::{NodeState, RestartCondition, Service, StartCondition, Task, TaskState, Timestamp},
    plan::{
        liveness::heartbeat_period,
        orchestrator::tasks::{TaskNode, is_live, task_node},
        restart,
    },
    store::StoreView,
};
use std::collections::BTreeSet;

/// Heartbeat periods to wait after a reboot: a new leader declares a silent node down after six.
const PERIODS_AFTER_REBOOT: u32 = 7;

/// Heartbeat periods to wait after a node was declared down: nodes that failed together expire within one.
const PERIODS_AFTER_DOWN: u32 = 1;

/// Why a replacement may not start yet.
#[derive(Debug)]
pub(crate) struct RecoveryWait {
    pub(crate) detail: String,
    /// Names of the services whose changes can end the wait.
    pub(crate) watched: Vec<String>,
    /// The time from which a `running` status from before the loss is trusted.
    pub(crate) retry_at: Option<Timestamp>,
}

/// Returns whether the replacement of `previous` must wait for the service's dependencies, because `previous`
/// was lost in a reboot or with its node.
pub(crate) fn applies(view: &StoreView, service: &Service, previous: &Task) -> bool {
    !service.spec.depends_on.is_empty() && loss(view, previous).is_some()
}

/// Returns the unmet dependencies of the task that follows `previous`, or `None` if it may start.
pub(crate) fn wait(
    view: &StoreView,
    service: &Service,
    previous: &Task,
    now: Timestamp,
) -> Option<RecoveryWait> {
    let (lost_at, periods) = loss(view, previous)?;
    let watched = transitive(view, service);
    if watched.is_empty() {
        return None;
    }
    let trusted_at = lost_at.after(heartbeat_period(view).saturating_mul(periods));
    let runs = |task: &Task, condition: StartCondition| {
        let is_ready =
            matches!(task_node(view, task), TaskNode::Up(node) if node.status.state == NodeState::Ready);
        let is_trusted = now >= trusted_at || task.status.at >= lost_at;
        let is_up = task.status.state == TaskState::Running
            || (condition == StartCondition::Started && task.awaits_health());
        is_live(task) && is_up && is_ready && is_trusted
    };
    let mut unmet = Vec::new();
    let mut seen = BTreeSet::new();
    let mut queue: Vec<_> = service.spec.depends_on.iter().rev().collect();
    while let Some(dependency) = queue.pop() {
        let other = view.service_by_name(&dependency.service);
        let Some(other) = other.filter(|other| seen.insert(&other.id)) else {
            continue;
        };
        if dependency.condition == StartCondition::Completed || !should_run(view, other) {
            // This dependency will not run again, so wait for its own dependencies instead.
            queue.extend(other.spec.depends_on.iter().rev());
        } else if !view
            .tasks_of_service(&other.id)
            .any(|task| runs(task, dependency.condition))
        {
            unmet.push(describe_wait(view, other, dependency.condition));
        }
    }
    (!unmet.is_empty()).then(|| RecoveryWait {
        detail: unmet.join("; "),
        watched: watched.into_iter().collect(),
        retry_at: (trusted_at > now).then_some(trusted_at),
    })
}

/// Returns when the task was lost in a reboot or with its node, and for how many heartbeat periods from then
/// the earlier statuses of other tasks are not trusted. Returns `None` if the task was not lost.
fn loss(view: &StoreView, task: &Task) -> Option<(Timestamp, u32)> {
    // A worker that boots without a manager restarts its tasks itself (`attempt > 0`) and cannot check their
    // dependencies on other nodes. If such a task ends, treat it as lost in the reboot.
    let failed_in_place = task.status.attempt > 0 && restart::ended_by_itself(task);
    if restart::was_lost(task) || failed_in_place {
        return Some((task.status.at, PERIODS_AFTER_REBOOT));
    }
    match task_node(view, task) {
        TaskNode::Down(node) if !task.status.state.is_terminal() => {
            Some((node.status.at, PERIODS_AFTER_DOWN))
        }
        TaskNode::Down(_) | TaskNode::Up(_) | TaskNode::Gone => None,
    }
}

/// Returns whether the service has a task that runs or will run.
fn should_run(view: &StoreView, service: &Service) -> bool {
    let spec = &service.spec;
    let always_runs = spec.task.restart.condition == RestartCondition::Any && spec.mode.replicas() != Some(0);
    !spec.mode.is_job() && (always_runs || view.tasks_of_service(&service.id).any(|task| is_live(task)))
}
