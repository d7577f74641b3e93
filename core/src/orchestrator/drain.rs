//! Moves the running replicas of a service off nodes that are drained or no longer meet its constraints.
//!
//! The service's update order and parallelism apply. Every replica that is starting counts against the parallelism,
//! whatever caused its start. A replacement that has stalled no longer counts, so a drain always ends.

use super::{
    eviction::{Eviction, must_leave},
    slot,
    tasks::{create, is_unplaceable, of_slot},
};
use crate::{
    model::{Mode, REMOVE_AT_END, Service, Task, TaskState, Timestamp, UpdateOrder},
    planner::Draft,
    restart,
    store::StoreView,
    updater,
};
use std::{collections::BTreeSet, time::Duration};

/// Longest wait for a replacement to reach its next state. Allows for a large image or a slow first health check.
const STALL_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Consecutive failures after which a replacement is no longer waited for.
const MAX_FAILURES: u32 = 3;

/// Result of one pass over a service.
#[derive(Debug, Default)]
pub(crate) struct DrainProgress {
    /// Some replicas still wait for their turn.
    pub(crate) is_pending: bool,
    /// When a replacement will have stalled.
    pub(crate) again_at: Option<Timestamp>,
}

/// Starts to move as many replicas as the parallelism and `budget` allow.
pub(crate) fn reconcile(draft: &mut Draft<'_>, service: &Service, budget: usize) -> DrainProgress {
    let view = draft.view();
    let slots: BTreeSet<_> = view
        .tasks_of_service(&service.id)
        .map(|task| &task.slot)
        .collect();
    let (mut queued, mut starting) = (Vec::new(), Vec::new());
    for slot in slots {
        let tasks = of_slot(view, service, slot);
        let Some(holder) = slot::holder(service, &tasks) else {
            continue;
        };
        if let Some(eviction) = planned_eviction(view, service, holder) {
            // Its replacement has failed for good. Starting another one first would repeat that without end.
            let was_tried = tasks.iter().any(|task| {
                task.sequence > holder.sequence
                    && task.revision == service.revision
                    && restart::ended_by_itself(task)
            });
            queued.push((holder.clone(), eviction, was_tried));
        } else if holder.status.state != TaskState::Running {
            starting.extend(awaited_until(holder, draft.now));
        }
    }
    let config = &service.spec.update;
    let free = updater::parallelism(config)
        .saturating_sub(starting.len())
        .min(budget);
    let starts_first = updater::order(service, config) == UpdateOrder::StartFirst;
    for (task, eviction, was_tried) in queued.iter().take(free) {
        if starts_first && !was_tried {
            let heritage = slot::moved(draft.view(), service, task);
            create(draft, service, &task.slot, heritage);
        } else {
            slot::relocate(draft, service, task, *eviction);
        }
    }
    let is_pending = queued.len() > free;
    DrainProgress {
        is_pending,
        again_at: starting.into_iter().min().filter(|_| is_pending),
    }
}

/// Returns why the task must move, if it is a running replica that moves in its turn and not at once.
pub(crate) fn planned_eviction(view: &StoreView, service: &Service, task: &Task) -> Option<Eviction> {
    let is_serving = task.status.state == TaskState::Running && task.network_container.is_none();
    if !is_serving || !is_movable(service) {
        return None;
    }
    must_leave(view, task).filter(|eviction| eviction.is_planned())
}

/// Returns whether the service's tasks are replicas that another node can take over.
pub(super) fn is_movable(service: &Service) -> bool {
    let spec = &service.spec;
    matches!(spec.mode, Mode::Replicated { .. })
        && spec.own.is_none()
        && !spec.labels.contains_key(REMOVE_AT_END)
}

/// Returns until when a drain waits for this task to run, or `None` if it has stalled.
pub(super) fn awaited_until(task: &Task, now: Timestamp) -> Option<Timestamp> {
    let until = task.status.at.after(STALL_TIMEOUT);
    (until > now && !is_unplaceable(task) && task.restarts.streak < MAX_FAILURES).then_some(until)
}
