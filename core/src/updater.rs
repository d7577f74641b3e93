//! Rolls a service's slots over to its current revision, after an update or back after a rollback, as Swarm does.
//!
//! Everything is read from the store, so that a new leader goes on where the old one stopped. Called by
//! the planner for services whose update is under way; restarts of its tasks stay the orchestrator's.

mod survey;

use crate::{
    model::{
        Availability, DesiredState, FailureAction, Service, Task, TaskState, Timestamp, UpdateConfig,
        UpdateOrder, UpdateState, UpdateStatus,
    },
    orchestrator::{
        slot::{has_place, is_updating},
        tasks::{Heritage, create, has_closed_node, stop},
    },
    planner::Draft,
    rollback,
    store::StoreView,
};
use survey::{OldSlot, Survey};

/// Takes the next steps of a service's update, replacing at most `budget` slots. Says when to look again though nothing
/// happens.
///
/// ```text
/// updating ─┬─ too many new tasks failed while they were watched ──► paused (until the user updates again), or
///           │                                                        rolling back, which the same diagram describes
///           ├─ as many slots under way, or resting for the delay, as the parallelism allows ──► wait
///           ├─ a slot still old ──► stop-first: stop its task, make the new one, held until the old has stopped
///           │                       start-first: make the new one; the slot's orchestrator stops the old when it runs
///           └─ none left ──► watch the last for the monitor period ──► completed, or rolled back
/// ```
pub(crate) fn reconcile(draft: &mut Draft<'_>, service: &Service, budget: usize) -> Option<Timestamp> {
    let update = service.update.as_ref().filter(|_| is_updating(service))?;
    let config = config(service, update);
    let survey = Survey::of(draft.view(), service, (update, config));
    if let Some(failed) = survey.too_many_failures(config) {
        fail(draft, service, config, failed);
        return None;
    }
    let mut noted = update.clone();
    noted.set_blocked(blocked(draft.view(), &survey).as_deref());
    if noted != *update {
        draft.put_service(Service {
            update: Some(noted),
            ..service.clone()
        });
        return None;
    }
    if service.awaits_dependencies && !survey.old.is_empty() {
        // What runs stays until the new revision may start; what never ran is of no use any more. Where nothing is left to
        // replace, the update does not depend on others.
        for old in survey.old.iter().filter(|old| old.is_idle).take(budget) {
            replace(draft, service, old, UpdateOrder::StopFirst);
        }
        return None;
    }
    if survey.old.is_empty() {
        let waits = survey.under_way > 0
            || !survey.kept.is_empty()
            || (survey.skipped > 0 && survey.resting.is_empty());
        return if waits {
            None
        } else {
            watch_last(draft, service, update, config)
        };
    }
    let resting = survey.resting.iter().filter(|until| **until > draft.now);
    let (resting, again_at) = (resting.clone().count(), resting.min().copied());
    let free = parallelism(config).saturating_sub(survey.under_way + resting);
    for old in survey.old.iter().take(free.min(budget)) {
        replace(draft, service, old, order(service, config));
    }
    again_at.filter(|_| free == 0)
}

/// Returns how many slots may be replaced at a time.
pub(crate) fn parallelism(config: &UpdateConfig) -> usize {
    match config.parallelism {
        0 => usize::MAX,
        some => usize::try_from(some).unwrap_or(usize::MAX),
    }
}

/// Returns the order in effect. Only one task at a time can have a fixed address.
pub(crate) fn order(service: &Service, config: &UpdateConfig) -> UpdateOrder {
    match service.endpoint.reserved.is_empty() {
        true => config.order,
        false => UpdateOrder::StopFirst,
    }
}

/// Returns why the update cannot finish, once only tasks on paused or unreachable nodes are left to replace.
fn blocked(view: &StoreView, survey: &Survey) -> Option<String> {
    if !survey.old.is_empty() || survey.under_way > 0 {
        return None;
    }
    let node = view.node(survey.kept.first()?)?;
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
    Some(match survey.kept.len() - 1 {
        0 => reason,
        others => format!("{reason} (and {others} more)"),
    })
}

/// A rollback has options of its own.
pub(crate) fn config<'a>(service: &'a Service, update: &UpdateStatus) -> &'a UpdateConfig {
    match update.state {
        UpdateState::RollingBack | UpdateState::RollbackPaused | UpdateState::RolledBack => {
            &service.spec.rollback
        }
        UpdateState::Updating | UpdateState::Paused | UpdateState::Completed => &service.spec.update,
    }
}

fn replace(draft: &mut Draft<'_>, service: &Service, old: &OldSlot, order: UpdateOrder) {
    let has_successor = has_place(draft.view(), service, &old.slot);
    // A task that does not run serves nobody, so that nothing is gained by keeping it.
    let serving = old
        .live
        .as_ref()
        .filter(|live| has_successor && live.status.state == TaskState::Running);
    // The successor cannot take its place on a paused node, so it keeps running until the successor has another node.
    let awaits_node = order == UpdateOrder::StopFirst
        && service.endpoint.reserved.is_empty()
        && serving.is_some_and(|live| has_closed_node(draft.view(), live));
    let stays = awaits_node || (order == UpdateOrder::StartFirst && serving.is_some());
    if let Some(live) = old.live.as_ref().filter(|_| !stays) {
        stop(draft, live, DesiredState::Shutdown, "replaced by the update");
    }
    if has_successor {
        create(draft, service, &old.slot, Heritage::default());
    }
}

/// Does what the user asked for when an update fails.
fn fail(draft: &mut Draft<'_>, service: &Service, config: &UpdateConfig, failed: &Task) {
    let error = failed
        .status
        .error
        .as_deref()
        .unwrap_or(failed.status.state.name());
    let reason = format!(
        "due to failure or early termination of task {}: {error}",
        failed.id
    );
    if is_rolling_back(service) {
        let message = format!("rollback paused {reason}");
        return finish(draft, service, UpdateState::RollbackPaused, message);
    }
    let message = match config.failure_action {
        FailureAction::Pause | FailureAction::Continue => format!("update paused {reason}"),
        FailureAction::Rollback => match roll_back(draft, service, format!("update rolled back {reason}")) {
            Ok(next) => return draft.put_service(next),
            Err(why) => format!("update paused, since {why}, {reason}"),
        },
    };
    finish(draft, service, UpdateState::Paused, message);
}

/// The service on its previous revision, or why that cannot be.
fn roll_back(draft: &mut Draft<'_>, service: &Service, message: String) -> Result<Service, String> {
    let number = service
        .previous_revision
        .ok_or("there is no revision to go back to")?;
    let status = UpdateStatus {
        state: UpdateState::RollingBack,
        message,
        revision: number,
        since: draft.now,
        started_at: draft.wall,
        finished_at: None,
        monitor_until: None,
    };
    let mut next =
        rollback::to(&mut draft.allocation(), service, number).map_err(|refusal| refusal.to_string())?;
    next.update = Some(status);
    // Going back once more would lead to what has just failed.
    next.previous_revision = None;
    Ok(next)
}

fn is_rolling_back(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    state == Some(UpdateState::RollingBack)
}

fn watch_last(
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
        update.message = message;
        update.monitor_until = None;
        let done = matches!(state, UpdateState::Completed | UpdateState::RolledBack);
        update.finished_at = done.then_some(wall);
    }
    draft.put_service(next);
}
