//! Compares desired with observed state to decide which tasks to start, update and release, and which
//! containers to remove.
//!
//! Pure. It runs after every change of the assignments. The runtime's containers are passed only when the
//! assignments are known to be complete, since only then is a container without a task an orphan.

use crate::tasks::assignment::{AssignedTask, LiveSettings};
use crate::tasks::name::task_of;
use shoal_agent_runtime::ContainerId;
use shoal_core::model::{DesiredState, TaskId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The state of a task that has a runner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunnerState {
    pub desired: DesiredState,
    pub hold: Duration,
    pub settings: LiveSettings,
    pub attempt: u32,
    /// Whether the task is no longer assigned and its runner is cleaning up.
    pub leaving: bool,
}

/// The state that the worker observes.
#[derive(Debug)]
pub struct Observed<'a> {
    pub runners: &'a BTreeMap<TaskId, RunnerState>,
    /// The containers on this node. `None` while an orphan cannot be distinguished from a task whose
    /// assignment has not arrived.
    pub containers: Option<&'a [ContainerId]>,
}

/// An idempotent action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start a runner for the task.
    Start(TaskId),
    /// Send the new desired state and restart delay to the task's runner.
    SetDesired(TaskId, DesiredState, Duration),
    /// The task is no longer assigned: stop it, remove its container and forget it.
    Release(TaskId),
    /// Remove a container that belongs to no task.
    RemoveOrphan(ContainerId),
}

/// Returns the actions that bring the observed state to the desired one.
pub fn reconcile(desired: &BTreeMap<TaskId, AssignedTask>, observed: &Observed<'_>) -> Vec<Action> {
    let unassigned = observed.runners.keys().filter(|id| !desired.contains_key(id));
    let tasks = (desired.keys().chain(unassigned))
        .filter_map(|id| reconcile_task(id, desired.get(id), observed.runners.get(id)));
    let orphans = observed
        .containers
        .unwrap_or_default()
        .iter()
        .filter(|container| is_orphan(container, desired, observed.runners))
        .map(|container| Action::RemoveOrphan((*container).clone()));
    tasks.chain(orphans).collect()
}

/// Returns the action that one task needs, given its assignment and its runner.
pub fn reconcile_task(
    id: &TaskId,
    task: Option<&AssignedTask>,
    runner: Option<&RunnerState>,
) -> Option<Action> {
    match (task, runner) {
        (None, None) => None,
        (Some(_), None) => Some(Action::Start(id.clone())),
        // If the task was assigned again, it starts once its old runner has exited.
        (_, Some(runner)) if runner.leaving => None,
        (None, Some(_)) => Some(Action::Release(id.clone())),
        (Some(task), Some(runner)) => {
            let has_changed = runner.desired < task.desired
                || runner.hold != task.hold
                || runner.settings != task.live_settings();
            has_changed.then(|| Action::SetDesired(id.clone(), task.desired, task.hold))
        }
    }
}

fn is_orphan(
    container: &ContainerId,
    desired: &BTreeMap<TaskId, AssignedTask>,
    runners: &BTreeMap<TaskId, RunnerState>,
) -> bool {
    let Some((task, attempt)) = task_of(container) else {
        return true;
    };
    match runners.get(&task) {
        // A container of an earlier attempt is an orphan. One of a later attempt cannot exist.
        Some(runners) => attempt < runners.attempt,
        None => !desired.contains_key(&task),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::name::container_of;
    use crate::testing::assigned;

    fn runner(desired: DesiredState) -> RunnerState {
        RunnerState {
            desired,
            hold: Duration::ZERO,
            settings: assigned(1).live_settings(),
            attempt: 1,
            leaving: false,
        }
    }

    fn desired(tasks: &[AssignedTask]) -> BTreeMap<TaskId, AssignedTask> {
        tasks.iter().map(|task| (task.id.clone(), task.clone())).collect()
    }

    #[test]
    fn starts_updates_and_releases_tasks() {
        let mut stopped = assigned(2);
        stopped.desired = DesiredState::Shutdown;
        let set = desired(&[assigned(1), stopped.clone(), assigned(4)]);
        let mut observed = BTreeMap::from([
            (assigned(2).id, runner(DesiredState::Running)),
            (assigned(3).id, runner(DesiredState::Running)),
            (assigned(4).id, runner(DesiredState::Shutdown)),
        ]);
        let mut actions = reconcile(
            &set,
            &Observed {
                runners: &observed,
                containers: None,
            },
        );
        actions.sort_by_key(|action| format!("{action:?}"));
        assert_eq!(
            actions,
            [
                Action::Release(assigned(3).id),
                Action::SetDesired(stopped.id, DesiredState::Shutdown, Duration::ZERO),
                Action::Start(assigned(1).id),
            ]
        );
        for kept in observed.values_mut() {
            kept.leaving = true;
        }
        let again = reconcile(
            &set,
            &Observed {
                runners: &observed,
                containers: None,
            },
        );
        assert_eq!(again, [Action::Start(assigned(1).id)]);
    }

    #[test]
    fn a_container_is_an_orphan_only_when_all_tasks_are_known() {
        let of = |number, attempt| container_of(&assigned(number).id, attempt).unwrap();
        let strange: ContainerId = "ab".repeat(32).parse().unwrap();
        let containers = [of(1, 0), of(1, 1), of(2, 0), of(3, 0), strange.clone()];
        let set = desired(&[assigned(1), assigned(2)]);
        let kept = BTreeMap::from([(assigned(1).id, runner(DesiredState::Running))]);
        let sweeps = |containers| {
            let mut actions = reconcile(
                &set,
                &Observed {
                    runners: &kept,
                    containers,
                },
            );
            actions.retain(|action| matches!(action, Action::RemoveOrphan(_)));
            actions
        };
        assert_eq!(sweeps(None), []);
        assert_eq!(
            sweeps(Some(&containers)),
            [
                Action::RemoveOrphan(of(1, 0)),
                Action::RemoveOrphan(of(3, 0)),
                Action::RemoveOrphan(strange)
            ]
        );
    }
}
