//! Jobs: services whose tasks run to completion, with one slot per completion.
//!
//! Without a schedule, each revision is one run of the job; with one, `job_runs` decides. A new run starts every
//! slot again. It stops the previous run's tasks at once, unless a stack's job lets them finish. The slot orchestrator
//! restarts failed tasks.

use super::{
    census::set_member,
    eviction::eviction_reason,
    replicated::free_numbers,
    slot::{SlotState, state_of},
    tasks::{InheritedState, create, is_live, is_stopping, slot_tasks, stop},
};
use crate::{
    model::{DesiredState, Mode, Service, Slot, Task},
    plan::{draft::Draft, one_offs},
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

/// Maximum number of tasks that a slot keeps for the logs of recent runs, which may have been retried often.
const MAX_RECENT_TASKS: usize = 25;

/// Returns whether the service is a job that waits for its schedule or for a user, and therefore gets no tasks.
pub(crate) fn is_between_runs(service: &Service) -> bool {
    let job = &service.automation.job;
    job.on_demand || (service.is_scheduled() && job.active_run().is_none())
}

/// Returns how many of the slot's tasks belong to the recorded runs of a scheduled job.
pub(super) fn recent_task_count(view: &StoreView, service: &Service, slot: &Slot) -> usize {
    let oldest = service.automation.job.runs.first().map_or(0, |run| run.number);
    let recent = view
        .tasks_of_slot(&service.id, slot)
        .filter(|task| task.run >= oldest && !is_live(task));
    recent.take(MAX_RECENT_TASKS).count()
}

/// Returns whether the task belongs to the current run. Tasks from earlier runs of a job or standalone
/// container are history.
pub(crate) fn in_current_run(service: &Service, task: &Task) -> bool {
    match &service.spec.own {
        Some(standalone) => task.sequence > standalone.earlier_tasks,
        None if service.automation.job.on_demand => false,
        None if service.is_scheduled() => task.run == service.automation.job.last_number(),
        None => !service.spec.mode.is_job() || task.revision == service.revision,
    }
}

/// Returns the slot's tasks from the current run, oldest first.
pub(crate) fn current_run_tasks(view: &StoreView, service: &Service, slot: &Slot) -> Vec<Arc<Task>> {
    let mut tasks = slot_tasks(view, service, slot);
    tasks.retain(|task| in_current_run(service, task));
    tasks
}

/// Stops the slot's remaining tasks from runs of a job that have ended.
pub(crate) fn end_earlier_runs(draft: &mut Draft<'_>, service: &Service, slot: &Slot) {
    if !service.spec.mode.is_job() {
        return;
    }
    for task in slot_tasks(draft.view(), service, slot) {
        if is_live(&task) && !in_current_run(service, &task) {
            let view = draft.view();
            if !one_offs::runs_to_end(view, service, &task) || eviction_reason(view, &task).is_some() {
                stop(draft, &task, DesiredState::Shutdown, "the job runs again");
            }
        } else if is_live(&task) && task.run > 0 && is_between_runs(service) {
            stop(
                draft,
                &task,
                DesiredState::Shutdown,
                "its run was stopped or has timed out",
            );
        }
    }
}

/// Returns whether the task is running, will run, is still stopping, or is on a node that has only just gone down.
fn is_busy(view: &StoreView, task: &Task) -> bool {
    is_live(task) || is_stopping(view, task) || task.is_expected_to_run()
}

/// The slots of a replicated job, by number. A slot is busy if one of its tasks is.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct JobSlots {
    /// Busy slots that have their task of the current run.
    running: BTreeSet<u32>,
    /// Slots whose task is on a node that has been down for some time. It may still run, so it counts towards the concurrency.
    disconnected: BTreeSet<u32>,
    /// Slots that are busy only with a task of an earlier run.
    held: BTreeSet<u32>,
    /// Slots that are busy or need no new task in this run.
    closed: BTreeSet<u32>,
    /// Slots beyond the job's completions whose tasks are not yet marked for removal.
    surplus: BTreeSet<u32>,
}

impl JobSlots {
    /// Returns whether no task of the job is running, will run, or is still stopping.
    pub(crate) fn is_idle(&self, view: &StoreView, service: &Service) -> bool {
        if service.spec.mode.is_global() {
            return !view.tasks_of_service(&service.id).any(|task| is_busy(view, task));
        }
        self.running.is_empty() && self.held.is_empty()
    }

    pub(super) fn record(&mut self, view: &StoreView, service: &Service, number: u32, tasks: &[Arc<Task>]) {
        let Mode::ReplicatedJob { completions, .. } = service.spec.mode else {
            *self = Self::default();
            return;
        };
        let is_busy = tasks.iter().any(|task| is_busy(view, task));
        let current_run_tasks = tasks.iter().filter(|task| in_current_run(service, task));
        let is_taken = state_of(view, current_run_tasks) != SlotState::Vacant;
        let is_kept = tasks.iter().any(|task| task.desired != DesiredState::Remove);
        set_member(&mut self.running, number, is_busy && is_taken);
        let is_disconnected = !is_busy && tasks.iter().any(|task| task.is_disconnected());
        set_member(&mut self.disconnected, number, is_disconnected && is_taken);
        set_member(&mut self.held, number, is_busy && !is_taken);
        set_member(&mut self.closed, number, is_busy || is_taken);
        set_member(&mut self.surplus, number, is_kept && number > completions);
    }
}

/// Fills a replicated job's slots, lowest first and at most `concurrent` at a time, after removing an earlier
/// run's surplus slots. Creates or removes at most `budget` slots, and returns false if work remains.
pub(crate) fn reconcile(
    draft: &mut Draft<'_>,
    service: &Service,
    (completions, concurrent): (u32, u32),
    slots: &JobSlots,
    budget: usize,
) -> bool {
    for number in slots.surplus.iter().take(budget) {
        for task in slot_tasks(draft.view(), service, &Slot::Replica(*number)) {
            stop(
                draft,
                &task,
                DesiredState::Remove,
                "the job has fewer completions",
            );
        }
    }
    if !slots.surplus.is_empty() {
        return false;
    }
    if is_between_runs(service) {
        return true;
    }
    let idle = usize::try_from(concurrent)
        .unwrap_or(usize::MAX)
        .saturating_sub(slots.running.len() + slots.disconnected.len());
    // Fill the slots in which a task of an earlier run is still stopping. The new task waits for that one, so
    // creating it adds no running task. Limit them, since there may be more such slots than this run's
    // concurrency allows.
    let held = slots.held.range(..=completions).copied().take(idle);
    let free = free_numbers(&slots.closed).take_while(|number| *number <= completions);
    let mut open = held.chain(free.take(idle.saturating_sub(slots.held.len())));
    for number in open.by_ref().take(budget) {
        create(draft, service, &Slot::Replica(number), InheritedState::default());
    }
    open.next().is_none()
}
