//! Places a task that replaces a running one.
//!
//! The predecessor counts neither for the spread nor against the limit of replicas per node. Host ports and reservations
//! cannot be shared. If no other node has room, the task gets its predecessor's node provisionally, and starts after that
//! has stopped.

use super::{
    Requirements, Scheduler, assign,
    filter::{self, Filter},
    generic,
    rank::NodeSelector,
    table::NodeInfo,
};
use crate::{
    data::volumes,
    model::{DesiredState, Task, TaskId, TaskState},
    plan::{
        draft::Draft,
        orchestrator::tasks::{is_live, is_stopping, stop},
        upgrade,
    },
    store::StoreView,
};
use std::sync::Arc;

impl Scheduler {
    /// Places a task where it will be best once its predecessor has stopped. Returns whether it has one, and was placed.
    pub(super) fn run_successor(
        &mut self,
        draft: &mut Draft<'_>,
        task: &Task,
        requirements: &Requirements,
    ) -> bool {
        let Some(old) = predecessor(draft.view(), task).cloned() else {
            return false;
        };
        let Some(old_node) = &old.node else {
            return false;
        };
        let select = |table: &_| NodeSelector::new(table, requirements).next(table, requirements);
        let Some(node) = self.table.without_replica(old_node, &task.service, select) else {
            return false;
        };
        let generic = self.place(&node, requirements);
        assign(draft, task, node, generic);
        if is_superseded(draft.view(), &old) {
            self.table.supersede_replica(old_node, &task.service);
        }
        true
    }

    /// Tries to place an unschedulable task on its predecessor's node. Returns whether it was placed.
    pub(super) fn run_in_place(
        &mut self,
        draft: &mut Draft<'_>,
        id: &TaskId,
        requirements: &Requirements,
    ) -> bool {
        let view = draft.view();
        let Some(task) = view.task(id).filter(|task| task.is_unassigned()).cloned() else {
            return false;
        };
        let Some(old) = predecessor(view, &task).cloned() else {
            return false;
        };
        let Some(entry) = old.node.as_ref().and_then(|node| self.table.get(node)) else {
            return false;
        };
        let node = entry.node.id.clone();
        let locations = volumes::locations(view, &task);
        let may_go_there = match &task.node {
            Some(required) => *required == node,
            None => locations.is_empty() || locations.iter().any(|location| location.node == node),
        };
        let without_old = NodeInfo::of(view, &entry.node, Some(&old.id), draft.now);
        if !may_go_there || filter::check(&without_old, requirements).is_err() {
            return false;
        }
        // Ports and reservations are checked before `MaxReplicas`, so this error means that they fit. The
        // predecessor does not count against the replica limit, so both tasks can run on the node.
        if filter::check(entry, requirements) == Err(Filter::MaxReplicas) {
            self.forget(&task);
            let generic = self.place(&node, requirements);
            assign(draft, &task, node, generic);
            return true;
        }
        if upgrade::supports_releases(view, &entry.node) {
            let mut free = without_old.free_generic;
            let generic = generic::take(&mut free, &requirements.generic);
            let provisional = Task {
                desired: DesiredState::Ready,
                is_provisional: true,
                ..Task::clone(&task)
            };
            self.forget(&task);
            assign(draft, &provisional, node.clone(), generic);
            self.table.refresh(draft.view(), &node, draft.now);
            self.stale.insert(node);
            return true;
        }
        if !predecessor_stopping(view, &task) {
            let reason = "its replacement needs its host ports or reservations";
            stop(draft, &old, DesiredState::Shutdown, reason);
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

/// Returns whether the task runs an earlier revision than its service, and would give way to a successor.
pub(super) fn is_outdated(view: &StoreView, task: &Task) -> bool {
    task.status.state == TaskState::Running
        && view
            .service(&task.service)
            .is_some_and(|service| service.revision != task.revision)
}

/// Returns whether the task no longer counts for the spread, because its successor has a node. Under a limit of replicas per
/// node it still counts, since that successor may fail.
pub(super) fn is_superseded(view: &StoreView, task: &Task) -> bool {
    let is_successor =
        |other: &Arc<Task>| other.sequence > task.sequence && is_live(other) && !other.is_unassigned();
    is_outdated(view, task)
        && view
            .service(&task.service)
            .is_some_and(|service| service.spec.task.placement.max_replicas_per_node == 0)
        && view.tasks_of_slot(&task.service, &task.slot).any(is_successor)
}

/// Returns whether the task must get no node yet, because it would start beside an older task of its slot, or because
/// that task is about to be adopted.
///
/// A replacement is allowed to run while its predecessor's node is down. That node can return before the replacement is placed.
pub(super) fn awaits_predecessor(view: &StoreView, task: &Task) -> bool {
    let mut slot = view.tasks_of_slot(&task.service, &task.slot);
    slot.any(|old| is_stopping(view, old) && (task.desired == DesiredState::Running || old.is_disconnected()))
}

/// Returns whether a task that is stopping may soon free resources for `task`. Tasks in the same slot count.
/// If `task` has no node and its predecessor is still running, all tasks of the service count.
pub(super) fn predecessor_stopping(view: &StoreView, task: &Task) -> bool {
    let is_stopping = |other: &Arc<Task>| is_stopping(view, other);
    view.tasks_of_slot(&task.service, &task.slot).any(is_stopping)
        || (task.node.is_none()
            && predecessor(view, task).is_some()
            && view.tasks_of_service(&task.service).any(is_stopping))
}
