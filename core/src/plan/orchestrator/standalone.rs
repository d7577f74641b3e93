//! Orchestrates standalone containers: one task at a time, on the container's node, and a new task for each
//! start.
//!
//! The slot orchestrator handles restarts by policy. Only one task can use the container's writable layer, so
//! the next is created after the last has finished.

use super::{
    job::in_current_run,
    slot::{SlotState, slot_state},
    tasks::{InheritedState, create, is_live, slot_tasks, stop},
};
use crate::{
    model::{DesiredState, Mode, Service, Slot, StandaloneSpec, Task},
    plan::draft::Draft,
    store::StoreView,
};
use std::sync::Arc;

/// The only slot of a standalone container.
pub(crate) const SLOT: Slot = Slot::Replica(1);

/// Returns whether the container was started and not stopped since. Its process may still have exited.
pub(crate) fn should_run(service: &Service) -> bool {
    service.spec.mode != Mode::Replicated { replicas: 0 }
}

/// Returns whether the container's node is still in the cluster.
pub(crate) fn has_node(view: &StoreView, standalone: &StandaloneSpec) -> bool {
    view.node(&standalone.node).is_some()
}

/// Returns whether the container is running or will start without user action.
pub(crate) fn is_up(view: &StoreView, service: &Service) -> bool {
    should_run(service) && slot_state(view, service, &SLOT) != SlotState::Ended
}

/// Returns the container's newest task.
pub(crate) fn last_task<'a>(view: &'a StoreView, service: &Service) -> Option<&'a Arc<Task>> {
    view.tasks_of_service(&service.id)
        .max_by_key(|task| task.sequence)
}

/// Stops outdated tasks, and creates the task for a new start.
pub(crate) fn reconcile(draft: &mut Draft<'_>, service: &Service, standalone: &StandaloneSpec) {
    for task in slot_tasks(draft.view(), service, &SLOT) {
        if is_live(&task) && !(should_run(service) && in_current_run(service, &task)) {
            stop(draft, &task, DesiredState::Shutdown, "its container was stopped");
        }
    }
    let view = draft.view();
    let has_ended = |task: &Arc<Task>| task.status.state.is_terminal();
    let is_free = view.tasks_of_slot(&service.id, &SLOT).all(has_ended);
    let is_due = should_run(service) && slot_state(view, service, &SLOT) == SlotState::Vacant;
    if is_free && is_due && has_node(view, standalone) {
        create(draft, service, &SLOT, InheritedState::default());
    }
}
