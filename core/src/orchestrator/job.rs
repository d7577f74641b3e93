//! Jobs: services whose tasks run to completion, with one slot per completion.
//!
//! Each revision is one run of the job. An update stops the previous run's tasks at once and starts every
//! slot again. The slot orchestrator restarts failed tasks.

use super::{
    slot::{SlotState, state_of},
    tasks::{InheritedState, create, for_each_replica, is_live, is_stopping, slot_tasks, stop},
};
use crate::{
    draft::Draft,
    model::{DesiredState, Service, Slot, Task},
    store::StoreView,
};
use std::sync::Arc;

/// Returns whether the task belongs to the current run. Tasks from earlier runs of a job or standalone
/// container are history.
pub(crate) fn in_current_run(service: &Service, task: &Task) -> bool {
    match &service.spec.own {
        Some(standalone) => task.sequence > standalone.earlier_tasks,
        None => !service.spec.mode.is_job() || task.revision == service.revision,
    }
}

/// Returns the slot's tasks from the current run, oldest first.
pub(crate) fn current_run_tasks(view: &StoreView, service: &Service, slot: &Slot) -> Vec<Arc<Task>> {
    let mut tasks = slot_tasks(view, service, slot);
    tasks.retain(|task| in_current_run(service, task));
    tasks
}

/// Stops the slot's remaining tasks from earlier runs of a job.
pub(crate) fn end_earlier_runs(draft: &mut Draft<'_>, service: &Service, slot: &Slot) {
    if !service.spec.mode.is_job() {
        return;
    }
    for task in slot_tasks(draft.view(), service, slot) {
        if is_live(&task) && !in_current_run(service, &task) {
            stop(draft, &task, DesiredState::Shutdown, "the job runs again");
        }
    }
}

/// The state of a job slot that has tasks.
#[derive(Debug, Default)]
struct JobSlot {
    /// Whether the slot needs no new task in this run.
    is_taken: bool,
    /// Whether one of its tasks is running, will run, or is still stopping.
    is_busy: bool,
}

/// Fills a replicated job's slots, lowest first and at most `concurrent` at a time. Creates or removes at
/// most `budget` slots, and returns false if work remains.
pub(crate) fn reconcile(
    draft: &mut Draft<'_>,
    service: &Service,
    (completions, concurrent): (u32, u32),
    budget: usize,
) -> bool {
    let mut left = budget;
    if !remove_surplus(draft, service, completions, &mut left) {
        return false;
    }
    let slots = job_slots(draft.view(), service);
    let max_concurrent = usize::try_from(concurrent).unwrap_or(usize::MAX);
    let runs = slots.iter().filter(|(_, slot)| slot.is_taken && slot.is_busy);
    // Fill the slots in which a task of an earlier run is still stopping. The new task waits for that one, so
    // creating it adds no running task. Limit them, since there may be more such slots than this run's
    // concurrency allows.
    let held = slots
        .iter()
        .filter(|(number, slot)| *number <= completions && !slot.is_taken && slot.is_busy)
        .map(|(number, _)| *number)
        .take(max_concurrent.saturating_sub(runs.count()));
    let busy = slots.iter().filter(|(_, slot)| slot.is_busy).count();
    let free = max_concurrent.saturating_sub(busy);
    let mut existing = slots.iter().peekable();
    let is_open = |number: &u32| {
        let slot = existing.next_if(|(other, _)| other == number);
        slot.is_none_or(|(_, slot)| !slot.is_taken && !slot.is_busy)
    };
    let open = held.chain((1..=completions).filter(is_open).take(free));
    // Take one more than the budget to detect remaining work.
    let open: Vec<u32> = open.take(left.saturating_add(1)).collect();
    for number in open.iter().take(left) {
        create(draft, service, &Slot::Replica(*number), InheritedState::default());
    }
    open.len() <= left
}

/// Returns the slots that have tasks, sorted by number.
fn job_slots(view: &StoreView, service: &Service) -> Vec<(u32, JobSlot)> {
    let mut slots = Vec::new();
    for_each_replica(view, service, |number, tasks| {
        let is_busy = tasks.iter().any(|task| is_live(task) || is_stopping(view, task));
        let current_run_tasks = tasks.iter().copied().filter(|task| in_current_run(service, task));
        let is_taken = state_of(view, current_run_tasks) != SlotState::Vacant;
        slots.push((number, JobSlot { is_taken, is_busy }));
    });
    slots
}

/// Removes an earlier run's slots beyond `completions`. Returns false if some remain.
fn remove_surplus(draft: &mut Draft<'_>, service: &Service, completions: u32, left: &mut usize) -> bool {
    let is_surplus = |task: &&Arc<Task>| {
        let beyond = matches!(task.slot, Slot::Replica(number) if number > completions);
        beyond && task.desired != DesiredState::Remove
    };
    let surplus = draft.view().tasks_of_service(&service.id).filter(is_surplus);
    // Take one more than the budget to detect remaining work.
    let surplus: Vec<_> = surplus.take(left.saturating_add(1)).cloned().collect();
    let is_all = surplus.len() <= *left;
    for task in surplus.iter().take(*left) {
        stop(draft, task, DesiredState::Remove, "the job has fewer completions");
    }
    *left = left.saturating_sub(surplus.len());
    is_all
}
