//! Moves the running replicas of a service off nodes that are drained or no longer meet its constraints.
//!
//! The service's update order and parallelism apply. Every replica that is starting counts against the parallelism,
//! whatever caused its start. A replacement that has stalled no longer counts, so a drain always ends.

use super::{
    eviction::{Eviction, eviction_reason},
    slot,
    tasks::{create, is_unplaceable, slot_tasks},
};
use crate::{
    draft::Draft,
    model::{Mode, REMOVE_AT_END, Service, Task, TaskState, Timestamp, UpdateOrder},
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
    /// Whether some replicas are still waiting to move.
    pub(crate) is_pending: bool,
    /// When the earliest starting replacement will count as stalled.
    pub(crate) retry_at: Option<Timestamp>,
}

/// Starts moving as many replicas as the parallelism and `budget` allow.
pub(crate) fn reconcile(draft: &mut Draft<'_>, service: &Service, budget: usize) -> DrainProgress {
    let view = draft.view();
    let slots: BTreeSet<_> = view
        .tasks_of_service(&service.id)
        .map(|task| &task.slot)
        .collect();
    let (mut queued, mut starting) = (Vec::new(), Vec::new());
    for slot in slots {
        let tasks = slot_tasks(view, service, slot);
        let Some(current) = slot::current_task(service, &tasks) else {
            continue;
        };
        if let Some(eviction) = planned_eviction(view, service, current) {
            // Detect a replacement that was already tried and has ended. The replica then moves stop-first,
            // because start-first would retry forever.
            let was_tried = tasks.iter().any(|task| {
                task.sequence > current.sequence
                    && task.revision == service.revision
                    && restart::ended_by_itself(task)
            });
            queued.push((current.clone(), eviction, was_tried));
        } else if current.status.state != TaskState::Running {
            starting.extend(awaited_until(current, draft.now));
        }
    }
    let config = &service.spec.update;
    let free = updater::parallelism(config)
        .saturating_sub(starting.len())
        .min(budget);
    let starts_first = updater::order(service, config) == UpdateOrder::StartFirst;
    for (task, eviction, was_tried) in queued.iter().take(free) {
        if starts_first && !was_tried {
            let inherited = slot::inherited_on_move(draft.view(), service, task);
            create(draft, service, &task.slot, inherited);
        } else {
            slot::relocate(draft, service, task, *eviction);
        }
    }
    let is_pending = queued.len() > free;
    DrainProgress {
        is_pending,
        retry_at: starting.into_iter().min().filter(|_| is_pending),
    }
}

/// Returns the reason why a running replica must leave its node, if it can be moved gradually. Returns `None`
/// if the task stays or must move at once.
pub(crate) fn planned_eviction(view: &StoreView, service: &Service, task: &Task) -> Option<Eviction> {
    let is_serving = task.status.state == TaskState::Running && task.network_container.is_none();
    if !is_serving || !is_movable(service) {
        return None;
    }
    eviction_reason(view, task).filter(|eviction| eviction.is_planned())
}

/// Returns whether the service's tasks are replicas that another node can take over.
pub(super) fn is_movable(service: &Service) -> bool {
    let spec = &service.spec;
    matches!(spec.mode, Mode::Replicated { .. })
        && spec.own.is_none()
        && !spec.labels.contains_key(REMOVE_AT_END)
}

/// Returns the time until which a drain waits for this starting task to run, or `None` if the task has
/// stalled, cannot be placed or keeps failing.
pub(super) fn awaited_until(task: &Task, now: Timestamp) -> Option<Timestamp> {
    let until = task.status.at.after(STALL_TIMEOUT);
    (until > now && !is_unplaceable(task) && task.restarts.streak < MAX_FAILURES).then_some(until)
}
