//! Places a new task that has no room only because the task that it replaces still runs, as in a start-first update.
//!
//! The predecessor does not count against the limit of replicas per node. Host ports and reservations cannot be shared, so a
//! predecessor that holds them is stopped first.

use super::{
    Demand, Scheduler, assign,
    filter::{self, Filter},
    table::Entry,
};
use crate::{
    model::{DesiredState, Task, TaskId, TaskState},
    orchestrator::tasks::{is_in_the_way, is_live, is_unassigned, stop},
    planner::Draft,
    store::StoreView,
    volumes,
};
use std::sync::Arc;

impl Scheduler {
    /// Gives a task that found no node the place of its predecessor, if it fits there. Returns whether it was placed.
    pub(super) fn run_in_place(&mut self, draft: &mut Draft<'_>, id: &TaskId, demand: &Demand) -> bool {
        let view = draft.view();
        let Some(task) = view.task(id).filter(|task| is_unassigned(task)).cloned() else {
            return false;
        };
        let Some(old) = predecessor(view, &task).cloned() else {
            return false;
        };
        let Some(entry) = old.node.as_ref().and_then(|node| self.table.get(node)) else {
            return false;
        };
        let node = entry.node.id.clone();
        let homes = volumes::homes(view, &task);
        let may_go_there = match &task.node {
            Some(required) => *required == node,
            None => homes.is_empty() || homes.iter().any(|home| home.node == node),
        };
        let without_old = Entry::of(view, &entry.node, Some(&old.id), draft.now);
        if !may_go_there || filter::check(&without_old, demand).is_err() {
            return false;
        }
        // Ports and reservations are checked before this filter.
        if filter::check(entry, demand) == Err(Filter::MaxReplicas) {
            self.forget(&task);
            let generic = self.place(&node, demand);
            assign(draft, &task, node, generic);
            return true;
        }
        if !predecessor_runs(view, &task) {
            let why = "its replacement needs its host ports or reservations";
            stop(draft, &old, DesiredState::Shutdown, why);
            self.stale.insert(node);
        }
        false
    }
}

/// Returns the task of the same slot that keeps running until this one replaces it.
pub(super) fn predecessor<'a>(view: &'a StoreView, task: &Task) -> Option<&'a Arc<Task>> {
    view.tasks_of_slot(&task.service, &task.slot)
        .find(|old| old.id != task.id && is_live(old) && old.status.state == TaskState::Running)
}

/// Returns whether a task that is stopping may soon leave room for this one: a task of its slot or, while its own predecessor
/// can be spared, of its service.
pub(super) fn predecessor_runs(view: &StoreView, task: &Task) -> bool {
    let is_stopping = |other: &Arc<Task>| is_in_the_way(view, other);
    view.tasks_of_slot(&task.service, &task.slot).any(is_stopping)
        || (task.node.is_none()
            && predecessor(view, task).is_some()
            && view.tasks_of_service(&task.service).any(is_stopping))
}
