//! Derives from a slot's tasks how far an update has got in that slot.
//!
//! Only the tasks created after the slot's last task of another revision count as new.

use crate::{
    data::volumes,
    model::{
        DesiredState, NodeId, Service, Slot, Task, TaskId, TaskState, Timestamp, UpdateConfig, UpdateStatus,
    },
    plan::{
        listeners, one_offs,
        orchestrator::{
            global,
            slot::{SlotState, current_task, is_desired, state_of},
            tasks::{
                awaits_dependencies, has_unschedulable_node, is_live, is_stopped, is_unplaceable,
                is_unschedulable,
            },
        },
        restart,
    },
    store::StoreView,
};
use std::sync::Arc;

/// The part that one slot plays in an update.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SlotProgress {
    pub(super) stage: Stage,
    /// The slot's first failure.
    pub(super) failed: Option<TaskId>,
    /// Whether the slot is updated and had no running task when the update began.
    pub(super) was_idle: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Vacant,
    /// The slot must be replaced.
    Old {
        urgency: Urgency,
        /// The revision of its live task.
        revision: Option<u64>,
        /// Whether its task has finished or was held back by dependencies, so replacing it loses no capacity.
        is_idle: bool,
    },
    /// An old task keeps running on this unschedulable node.
    Blocked(NodeId),
    /// The new task is tied to an unschedulable node.
    Skipped,
    /// This new task found no node and has mounts. Whether its data pins it to unschedulable nodes depends on other
    /// slots and services, so that is decided on each pass.
    MaybePinned { task: TaskId, was_idle: bool },
    /// The new task found no node for another reason.
    Unplaced,
    /// The new task has neither run nor failed yet.
    InProgress,
    /// The new task runs, but does not listen on the port of a route. It counts as failed from `until` on.
    Opening { task: TaskId, until: Timestamp },
    /// The slot was replaced, and its update delay ends at this time.
    Replaced(Timestamp),
    /// The update does not wait for the slot.
    Unaffected,
}

/// The order in which old slots are replaced. Replacing a slot without a running task loses nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    NotRunning,
    Running,
    RunningOnUnschedulableNode,
}

impl SlotProgress {
    /// Classifies a slot by its tasks, oldest first.
    pub(super) fn of(
        view: &StoreView,
        service: &Service,
        update: (&UpdateStatus, &UpdateConfig),
        tasks: &[Arc<Task>],
    ) -> Self {
        let (stage, was_idle) = match state_of(view, tasks.iter()) {
            SlotState::Vacant => (Stage::Vacant, false),
            SlotState::Live | SlotState::Ended => stage(view, service, update, tasks),
        };
        let failed = tasks
            .iter()
            .find(|task| counts_as_failure(view, service, update, task));
        Self {
            stage,
            failed: failed.map(|task| task.id.clone()),
            was_idle,
        }
    }
}

/// Returns the stage of a slot that is not vacant, and `SlotProgress::was_idle`.
fn stage(
    view: &StoreView,
    service: &Service,
    (update, config): (&UpdateStatus, &UpdateConfig),
    slot: &[Arc<Task>],
) -> (Stage, bool) {
    let is_new = |task: &Arc<Task>| task.revision == service.revision;
    let last = slot.iter().rfind(|task| task.desired != DesiredState::Remove);
    // If the slot's newest task is of the new revision and has exited, do not replace the slot again, even if
    // an old task is still running in it.
    let is_over = last.is_some_and(|task| is_new(task) && restart::ended_by_itself(task));
    if let Some(task) = current_task(service, slot).or(last)
        && !is_new(task)
        && !is_over
    {
        return (old_stage(view, service, &task.slot, slot), false);
    }
    let new = slot.rsplit(|task| !is_new(task)).next().unwrap_or_default();
    let Some(newest) = new.last() else {
        return (Stage::Unaffected, false);
    };
    let replaced = slot.iter().rfind(|task| !is_new(task));
    let was_serving = replaced.is_some_and(|old| {
        let stopped_since = old.status.state.is_terminal() && old.status.at >= update.since;
        old.status.started.is_some() && (stopped_since || !is_stopped(view, old))
    });
    let is_started_by_update = newest.status.started.is_some_and(|at| at >= update.since);
    let is_opening = is_live(newest) && listeners::closed_port(service, newest).is_some();
    let stage = if is_opening && (is_started_by_update || newest.slot.is_canary()) {
        Stage::Opening {
            task: newest.id.clone(),
            until: listeners::deadline(service, newest),
        }
    } else if let Some(at) = new.iter().find_map(settled_at) {
        replaced.map_or(Stage::Unaffected, |_| Stage::Replaced(at.after(config.delay)))
    } else if is_unplaceable(newest) {
        let kept = slot
            .iter()
            .find(|old| !is_new(old) && is_live(old) && has_unschedulable_node(view, old));
        if let Some(node) = kept.and_then(|old| old.node.clone()) {
            return (Stage::Blocked(node), false);
        }
        if has_unschedulable_node(view, newest) {
            return (Stage::Skipped, false);
        }
        if !service.spec.task.container.mounts.is_empty() {
            let task = newest.id.clone();
            let was_idle = !was_serving;
            return (Stage::MaybePinned { task, was_idle }, false);
        }
        Stage::Unplaced
    } else if (replaced.is_some() || !newest.is_unassigned())
        && new.iter().any(|task| is_live(task) && !task.is_dormant())
    {
        Stage::InProgress
    } else {
        Stage::Unaffected
    };
    (stage, !was_serving)
}

fn old_stage(view: &StoreView, service: &Service, slot: &Slot, tasks: &[Arc<Task>]) -> Stage {
    let current = current_task(service, tasks);
    let is_excluded = matches!(slot, Slot::Node(node) if !global::meets_constraints(view, service, node));
    let is_replaceable = is_desired(view, service, slot) || (is_excluded && current.is_some());
    if !is_replaceable {
        let node = current.and_then(|task| task.node.clone());
        return node.map_or(Stage::Unaffected, Stage::Blocked);
    }
    let urgency = match current.filter(|task| task.status.state == TaskState::Running) {
        None => Urgency::NotRunning,
        Some(task) if has_unschedulable_node(view, task) => Urgency::RunningOnUnschedulableNode,
        Some(_) => Urgency::Running,
    };
    Stage::Old {
        urgency,
        revision: current.map(|task| task.revision),
        is_idle: current.is_none_or(|task| awaits_dependencies(service, tasks, task.revision)),
    }
}

/// Returns whether the task's data is only on nodes that are currently unschedulable.
pub(super) fn is_pinned_to_unschedulable_nodes(view: &StoreView, task: &Task) -> bool {
    let locations = volumes::locations(view, task);
    !locations.is_empty()
        && locations
            .iter()
            .all(|location| is_unschedulable(view, &location.node))
}

/// Returns when the task's outcome became known: when it started, or else when it ended.
fn settled_at(task: &Arc<Task>) -> Option<Timestamp> {
    let ended = (restart::ended_by_itself(task) && !restart::was_lost(task)).then_some(task.status.at);
    task.status.started.or(ended)
}

/// Returns whether this update started the task and it exited on its own within the monitor period.
/// A canary is monitored for as long as it exists.
fn counts_as_failure(
    view: &StoreView,
    service: &Service,
    (update, config): (&UpdateStatus, &UpdateConfig),
    task: &Task,
) -> bool {
    let status = &task.status;
    let is_monitored = status
        .started
        .is_none_or(|started| started >= update.since && status.at.since(started) <= config.monitor);
    task.revision == service.revision
        && restart::ended_by_itself(task)
        && !restart::was_lost(task)
        && status.at >= update.since
        && (is_monitored || task.slot.is_canary())
        && !one_offs::has_finished(view, service, task)
}
