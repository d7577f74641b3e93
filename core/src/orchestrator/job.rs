//! Jobs: services whose tasks run until they complete, a slot for each completion.
//!
//! A revision of the service is one run of the job: an update ends the tasks of the run before it at once, and every
//! slot begins anew. Restarts of failed tasks are the slot orchestrator's.

use super::{
    slot::{Standing, standing_of},
    tasks::{Heritage, create, for_each_replica, is_in_the_way, is_live, of_slot, stop},
};
use crate::{
    model::{DesiredState, Service, Slot, Task},
    planner::Draft,
    store::StoreView,
};
use std::sync::Arc;

/// Does the task count for the service as it is? Tasks of earlier runs of a job or a container are history.
pub(crate) fn is_of_run(service: &Service, task: &Task) -> bool {
    match &service.spec.own {
        Some(own) => task.sequence > own.earlier_tasks,
        None => !service.spec.mode.is_job() || task.revision == service.revision,
    }
}

/// The tasks of a slot that count, oldest first.
pub(crate) fn of_run(view: &StoreView, service: &Service, slot: &Slot) -> Vec<Arc<Task>> {
    let mut tasks = of_slot(view, service, slot);
    tasks.retain(|task| is_of_run(service, task));
    tasks
}

/// Stops what is left of a job's earlier runs in the slot.
pub(crate) fn end_earlier_runs(draft: &mut Draft<'_>, service: &Service, slot: &Slot) {
    if !service.spec.mode.is_job() {
        return;
    }
    for task in of_slot(draft.view(), service, slot) {
        if is_live(&task) && !is_of_run(service, &task) {
            stop(draft, &task, DesiredState::Shutdown, "the job runs again");
        }
    }
}

/// A slot that has tasks.
#[derive(Debug, Default)]
struct Place {
    /// No task of this run needs to be made for it.
    is_taken: bool,
    /// One of its tasks runs, will run or is about to stop.
    is_busy: bool,
}

/// Fills the slots of a replicated job, the lowest first and at most `concurrent` at a time, creating or removing at most
/// `budget` of them. False if more remains to be done.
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
    let places = places(draft.view(), service);
    let most = usize::try_from(concurrent).unwrap_or(usize::MAX);
    let runs = places.iter().filter(|(_, place)| place.is_taken && place.is_busy);
    // A task of an earlier run that still stops holds the slot's next one back, so that making it adds none that runs. There
    // may be more of them than this run may have.
    let held = places
        .iter()
        .filter(|(number, place)| *number <= completions && !place.is_taken && place.is_busy)
        .map(|(number, _)| *number)
        .take(most.saturating_sub(runs.count()));
    let busy = places.iter().filter(|(_, place)| place.is_busy).count();
    let free = most.saturating_sub(busy);
    let mut known = places.iter().peekable();
    let is_open = |number: &u32| {
        let place = known.next_if(|(other, _)| other == number);
        place.is_none_or(|(_, place)| !place.is_taken && !place.is_busy)
    };
    let open = held.chain((1..=completions).filter(is_open).take(free));
    // One more than the budget allows tells that some are left.
    let open: Vec<u32> = open.take(left.saturating_add(1)).collect();
    for number in open.iter().take(left) {
        create(draft, service, &Slot::Replica(*number), Heritage::default());
    }
    open.len() <= left
}

/// Returns the slots that have tasks, sorted by number.
fn places(view: &StoreView, service: &Service) -> Vec<(u32, Place)> {
    let mut places = Vec::new();
    for_each_replica(view, service, |number, tasks| {
        let is_busy = tasks
            .iter()
            .any(|task| is_live(task) || is_in_the_way(view, task));
        let of_run = tasks.iter().copied().filter(|task| is_of_run(service, task));
        let is_taken = standing_of(view, of_run) != Standing::Vacant;
        places.push((number, Place { is_taken, is_busy }));
    });
    places
}

/// Removes the slots that an earlier run had beyond `completions`. False if some are left.
fn remove_surplus(draft: &mut Draft<'_>, service: &Service, completions: u32, left: &mut usize) -> bool {
    let is_surplus = |task: &&Arc<Task>| {
        let beyond = matches!(task.slot, Slot::Replica(number) if number > completions);
        beyond && task.desired != DesiredState::Remove
    };
    let surplus = draft.view().tasks_of_service(&service.id).filter(is_surplus);
    // One more than the budget allows tells that some are left.
    let surplus: Vec<_> = surplus.take(left.saturating_add(1)).cloned().collect();
    let is_all = surplus.len() <= *left;
    for task in surplus.iter().take(*left) {
        stop(draft, task, DesiredState::Remove, "the job has fewer completions");
    }
    *left = left.saturating_sub(surplus.len());
    is_all
}
