//! The updater: rolls a service's slots to its current revision after an update or a rollback, as Swarm does.
//!
//! All state is in the store, so a new leader continues where the old one stopped. The planner calls it for
//! services with an update in progress. Restarting failed tasks remains the orchestrator's job.

mod progress;
mod stage;

pub(crate) use progress::UpdateProgress;

use crate::{
    model::{
        Availability, DesiredState, FailureAction, Outcome, RollbackOrigin, Service, Slot, Task, TaskId,
        Timestamp, UpdateConfig, UpdateOrder, UpdateState, UpdateStatus, WaitCause, reason_texts::REPLACED,
    },
    plan::{
        canary, dependencies,
        draft::Draft,
        equivalence, listeners, one_offs,
        orchestrator::{
            handover, sharing,
            slot::{current_task, has_failed, is_desired, is_updating},
            tasks::{InheritedState, create, slot_tasks, stop_with_cause},
        },
        outcome, releases, rollback,
    },
    request::second_writers,
    store::StoreView,
};

/// How often an update checks the sidecars or the migration that it waits for. Their changes do not wake it.
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

/// Advances a service's update, replacing at most `budget` slots. Returns when to run again even if nothing
/// changes.
///
/// The first case that applies wins, for updates and rollbacks alike:
/// - Too many new tasks failed while monitored: pause until the user updates again, or roll back.
/// - Canaries wait for their promotion: replace only their slots.
/// - Dependencies or a running migration are awaited: replace only slots that run nothing.
/// - The slots in progress, in their delay or with a starting sidecar use up the parallelism: wait.
/// - A slot is still old: create its new task. `handover` stops the old one.
/// - No old slot is left: monitor the last one, then finish.
pub(crate) fn reconcile(
    draft: &mut Draft<'_>,
    service: &Service,
    progress: &UpdateProgress,
    budget: usize,
) -> Option<Timestamp> {
    let update = service.update.as_ref()?;
    if !is_updating(service) || service.awaits_rollback() {
        return None;
    }
    let config = config(service, update);
    if let Some(reason) = failure(draft, service, progress, config) {
        fail(draft, service, config, &reason);
        return None;
    }
    let before = draft.len();
    let due = advance(draft, service, update, progress, budget);
    // Without a time, the planner calls again after a change.
    if due.is_none() && draft.len() != before {
        return None;
    }
    due.into_iter()
        .chain(progress.next_listening_deadline(draft.now))
        .min()
}

fn advance(
    draft: &mut Draft<'_>,
    service: &Service,
    update: &UpdateStatus,
    progress: &UpdateProgress,
    budget: usize,
) -> Option<Timestamp> {
    if service.unpromoted_canary().is_some() {
        for slot in progress.old().filter(|slot| slot.is_canary()) {
            replace(draft, service, slot);
        }
        return canary::observe(draft, service);
    }
    let config = config(service, update);
    let (in_progress, skipped) = progress.in_progress_and_skipped(draft.view(), service, draft.now);
    let is_stalled = progress.old().next().is_none() && in_progress == 0;
    let reason = if is_stalled {
        blocked(draft.view(), progress)
    } else {
        None
    };
    let mut annotated = update.clone();
    annotated.set_blocked(reason.as_deref());
    if annotated != *update {
        draft.put_service(Service {
            update: Some(annotated),
            ..service.clone()
        });
        return None;
    }
    if progress.old().next().is_none() {
        let waits = in_progress > 0
            || progress.blocking_nodes().len() > 0
            || (skipped > 0 && !progress.has_replaced_any());
        return if waits {
            None
        } else {
            monitor_last(draft, service, update, config)
        };
    }
    let awaits_migration = one_offs::blocking_migration(draft.view(), service).is_some();
    if service.awaits_dependencies || awaits_migration {
        // Keep the running tasks. If no old slot is left, the update finishes without waiting.
        for slot in progress.old_and_idle().take(budget) {
            replace(draft, service, slot);
        }
        return awaits_migration.then(|| draft.now.after(POLL_INTERVAL));
    }
    let sidecars = sharing::starting_sidecars(draft.view(), service, draft.now);
    let poll_at = (sidecars > 0).then(|| draft.now.after(POLL_INTERVAL));
    let retry_at = poll_at.or(progress.delay_ends_after(draft.now).next());
    let delayed = progress.delay_ends_after(draft.now).count();
    let free = parallelism(config).saturating_sub(in_progress + delayed.max(sidecars));
    for slot in progress.old().take(free.min(budget)) {
        replace(draft, service, slot);
    }
    if free == 0 { retry_at } else { None }
}

/// Returns how many slots may be replaced at a time.
pub(crate) fn parallelism(config: &UpdateConfig) -> usize {
    match config.parallelism {
        0 => usize::MAX,
        some => usize::try_from(some).unwrap_or(usize::MAX),
    }
}

/// Returns the effective update order. A static address forces stop-first, since only one task can hold it.
pub(crate) fn order(service: &Service, config: &UpdateConfig) -> UpdateOrder {
    if service.endpoint.reserved.is_empty() {
        config.order
    } else {
        UpdateOrder::StopFirst
    }
}

/// Describes the paused or unreachable nodes whose old tasks keep the update from finishing.
fn blocked(view: &StoreView, progress: &UpdateProgress) -> Option<String> {
    let mut nodes = progress.blocking_nodes();
    let node = view.node(nodes.next()?)?;
    let name = node
        .description
        .as_ref()
        .map_or(node.id.as_str(), |described| &described.hostname);
    let reason = match node.spec.availability {
        Availability::Pause => format!("node {name} is paused and keeps its old task; activate or drain it"),
        Availability::Active | Availability::Drain => {
            format!("node {name} does not respond and keeps its old task")
        }
    };
    Some(match nodes.len() {
        0 => reason,
        others => format!("{reason} (and {others} more)"),
    })
}

/// Returns the options that apply: `spec.rollback` during a rollback, otherwise `spec.update`.
pub(crate) fn config<'a>(service: &'a Service, update: &UpdateStatus) -> &'a UpdateConfig {
    match update.state {
        UpdateState::RollingBack | UpdateState::RollbackPaused | UpdateState::RolledBack => {
            &service.spec.rollback
        }
        UpdateState::Updating | UpdateState::Paused | UpdateState::Completed => &service.spec.update,
    }
}

fn replace(draft: &mut Draft<'_>, service: &Service, slot: &Slot) {
    let tasks = slot_tasks(draft.view(), service, slot);
    let live = current_task(service, &tasks);
    if let Some(live) = live.filter(|live| equivalence::can_adopt(draft.view(), service, live)) {
        draft.put_task(Task {
            revision: service.revision,
            ..Task::clone(live)
        });
    } else if is_desired(draft.view(), service, slot) {
        // A task that has no process is in the way of its successor, and must not be started meanwhile.
        if let Some(live) = live.filter(|live| !live.status.has_run()) {
            stop_replaced(draft, live);
        }
        create(draft, service, slot, InheritedState::default());
        let tasks = slot_tasks(draft.view(), service, slot);
        if let Some(new) = current_task(service, &tasks) {
            handover::stop_predecessors(draft, service, new, &tasks);
        }
    } else if let Some(live) = live {
        stop_replaced(draft, live);
    }
}

fn stop_replaced(draft: &mut Draft<'_>, task: &Task) {
    stop_with_cause(
        draft,
        task,
        DesiredState::Shutdown,
        REPLACED,
        Some(WaitCause::Replaced),
    );
}

/// Returns the reason to apply the failure action, if there is one.
fn failure(
    draft: &Draft<'_>,
    service: &Service,
    progress: &UpdateProgress,
    config: &UpdateConfig,
) -> Option<String> {
    let view = draft.view();
    // A migration may fail as often as its restart policy allows.
    let is_final = |id: &&TaskId| {
        let slot = view.task(id).map(|task| &task.slot);
        !dependencies::is_awaited(view, service) || slot.is_some_and(|slot| has_failed(view, service, slot))
    };
    let Some(id) = progress.too_many_failures(config, draft.now).filter(is_final) else {
        let (_, canary) = service.unpromoted_canary()?;
        if config.failure_action == FailureAction::Continue {
            return None;
        }
        return canary.failure.clone();
    };
    let task = view.task(id)?;
    if let Some(port) = listeners::closed_port(service, task) {
        return Some(format!("because task {id} {}", listeners::describe(port)));
    }
    let error = task.status.error.as_deref().unwrap_or(task.status.state.name());
    Some(format!(
        "due to failure or early termination of task {id}: {error}"
    ))
}

/// Applies the update's failure action.
fn fail(draft: &mut Draft<'_>, service: &Service, config: &UpdateConfig, reason: &str) {
    outcome::record(draft, service, Outcome::Failed);
    if is_rolling_back(service) {
        let message = format!("rollback paused {reason}");
        return finish(draft, service, UpdateState::RollbackPaused, message);
    }
    let message = match config.failure_action {
        FailureAction::Pause | FailureAction::Continue => format!("update paused {reason}"),
        // The old migration would complete, and so release the services that wait for the new one.
        FailureAction::Rollback if dependencies::is_awaited(draft.view(), service) => {
            format!("update paused {reason}")
        }
        FailureAction::Rollback
            if let Err(conflict) = second_writers::check_rollback(draft.view(), service) =>
        {
            format!(
                "update paused {reason}; it is not rolled back: {}",
                conflict.message
            )
        }
        FailureAction::Rollback => match roll_back(draft, service, format!("update rolled back {reason}")) {
            Ok(next) => return releases::withdraw(draft, service, next),
            Err(error) => format!("update paused, since {error}, {reason}"),
        },
    };
    finish(draft, service, UpdateState::Paused, message);
}

/// Returns the service restored to its previous revision, or why that is impossible.
fn roll_back(draft: &mut Draft<'_>, service: &Service, message: String) -> Result<Service, String> {
    let number = service
        .previous_revision
        .ok_or("there is no revision to roll back to")?;
    let status = rollback::status(number, RollbackOrigin::Updater, message, draft.now, draft.wall);
    rollback::restore(&mut draft.allocation(), service, status).map_err(|rejection| rejection.to_string())
}

fn is_rolling_back(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    state == Some(UpdateState::RollingBack)
}

fn monitor_last(
    draft: &mut Draft<'_>,
    service: &Service,
    update: &UpdateStatus,
    config: &UpdateConfig,
) -> Option<Timestamp> {
    let until = update
        .monitor_until
        .unwrap_or_else(|| draft.now.after(config.monitor));
    if until <= draft.now {
        let (state, message) = if is_rolling_back(service) {
            let message = format!("rollback completed: {}", update.message);
            (UpdateState::RolledBack, message)
        } else {
            (UpdateState::Completed, "update completed".to_owned())
        };
        finish(draft, service, state, message);
        return None;
    }
    let mut next = service.clone();
    next.update = Some(UpdateStatus {
        monitor_until: Some(until),
        ..update.clone()
    });
    draft.put_service(next);
    Some(until)
}

fn finish(draft: &mut Draft<'_>, service: &Service, state: UpdateState, message: String) {
    let mut next = service.clone();
    let wall = draft.wall;
    if let Some(update) = &mut next.update {
        update.state = state;
        update.set_message(message);
        update.monitor_until = None;
        let done = matches!(state, UpdateState::Completed | UpdateState::RolledBack);
        update.finished_at = done.then_some(wall);
        update.canary.take_if(|_| done);
    }
    draft.put_service(next);
}
