//! Moves the running replicas of a service off nodes that are drained, unhealthy or no longer meet its constraints.
//!
//! The service's update order and parallelism apply. Every replica that is starting counts against the parallelism,
//! whatever caused its start. A replacement that has stalled no longer counts, so a drain always ends.

use super::{
    census::set_member,
    eviction::{Eviction, eviction_reason},
    slot,
    tasks::{create, is_unplaceable, slot_tasks},
};
use crate::{
    model::{Mode, Service, Slot, Task, TaskState, Timestamp, UpdateOrder},
    plan::{canary, draft::Draft, restart, updater},
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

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

/// The slots of a service that matter to a drain.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct DrainSlots {
    /// Slots whose running task must leave its node.
    leaving: BTreeSet<Slot>,
    /// Slots whose current task is not running yet.
    starting: BTreeSet<Slot>,
}

impl DrainSlots {
    /// Returns whether no replica is starting or has to leave its node.
    pub(crate) fn is_settled(&self) -> bool {
        self.leaving.is_empty() && self.starting.is_empty()
    }

    pub(super) fn record(&mut self, view: &StoreView, service: &Service, slot: &Slot, tasks: &[Arc<Task>]) {
        let current = slot::current_task(service, tasks);
        let is_leaving = current.is_some_and(|task| planned_eviction(view, service, task).is_some());
        let is_starting = current.is_some_and(|task| task.status.state != TaskState::Running);
        set_member(&mut self.leaving, slot.clone(), is_leaving);
        set_member(&mut self.starting, slot.clone(), is_starting);
    }
}

/// Starts moving as many replicas as the parallelism and `budget` allow.
pub(crate) fn reconcile(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &DrainSlots,
    budget: usize,
) -> DrainProgress {
    let parallelism = updater::parallelism(&service.spec.update);
    let awaited = slots.starting.iter().filter_map(|slot| {
        let tasks = slot_tasks(draft.view(), service, slot);
        awaited_until(slot::current_task(service, &tasks)?, draft.now)
    });
    // Count the starting replicas only if they can limit this pass.
    let may_limit = parallelism < slots.starting.len() + budget;
    let awaited: Vec<_> = awaited.take(if may_limit { parallelism } else { 0 }).collect();
    let free = (parallelism - awaited.len()).min(budget);
    for slot in slots.leaving.iter().take(free) {
        start_move(draft, service, slot);
    }
    let is_pending = slots.leaving.len() > free;
    DrainProgress {
        is_pending,
        retry_at: if is_pending {
            awaited.into_iter().min()
        } else {
            None
        },
    }
}

fn start_move(draft: &mut Draft<'_>, service: &Service, slot: &Slot) {
    let tasks = slot_tasks(draft.view(), service, slot);
    let Some(current) = slot::current_task(service, &tasks) else {
        return;
    };
    let Some(eviction) = planned_eviction(draft.view(), service, current) else {
        return;
    };
    // Detect a replacement that was already tried and has ended. The replica then moves stop-first, because
    // start-first would retry forever.
    let was_tried = tasks.iter().any(|task| {
        task.sequence > current.sequence
            && task.revision == canary::stable_revision(service, slot).unwrap_or(service.revision)
            && restart::ended_by_itself(task)
    });
    // A task on an unhealthy node may still serve, so it runs at least until its replacement has a node.
    let overlaps = eviction == Eviction::NodeUnhealthy
        || updater::order(service, &service.spec.update) == UpdateOrder::StartFirst;
    if overlaps && !was_tried {
        let inherited = slot::inherited_on_move(draft.view(), service, current);
        create(draft, service, slot, inherited);
    } else {
        slot::relocate(draft, service, current, eviction);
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
pub(crate) fn is_movable(service: &Service) -> bool {
    let spec = &service.spec;
    matches!(spec.mode, Mode::Replicated { .. }) && spec.own.is_none() && !spec.lifecycle.is_removed_at_end
}

/// Returns the time until which a drain waits for this starting task to run, or `None` if the task has
/// stalled, cannot be placed or keeps failing.
pub(crate) fn awaited_until(task: &Task, now: Timestamp) -> Option<Timestamp> {
    let until = task.status.at.after(STALL_TIMEOUT);
    (until > now && !is_unplaceable(task) && task.restarts.streak < MAX_FAILURES).then_some(until)
}
