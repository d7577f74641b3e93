//! The rebalancer: moves replicas from crowded nodes to emptier ones, in batches that follow the update options.
//!
//! A move creates the replacement with its destination, so a replica cannot return to its old node. The slot
//! orchestrator then stops the old task, as in an update.

mod moves;

use crate::{
    data::volumes,
    model::{
        DesiredState, NodeId, RebalanceStatus, ReplicaMove, RunState, Service, Slot, Task, TaskId, TaskState,
        Timestamp, UpdateState,
    },
    plan::{
        draft::Draft,
        orchestrator::{
            drain::{self, DrainSlots},
            slot,
            tasks::{create, is_live, is_stopping, slot_tasks, stop},
        },
        updater,
    },
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};
use moves::Moves;
use std::time::Duration;

/// Maximum number of moves in a preview.
pub const MAX_PLANNED_MOVES: usize = 1000;

/// Maximum number of simultaneous moves. They are stored in the service.
const MAX_BATCH: usize = 100;

/// How long a node must have been ready to receive replicas automatically.
const MIN_UPTIME: Duration = Duration::from_secs(300);

/// The interval at which a service with automatic rebalancing is examined.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the moves that a requested rebalance would make now.
pub fn plan(view: &StoreView, service: &Service, now: Timestamp) -> Result<Vec<ReplicaMove>, Rejection> {
    check_movable(view, service)?;
    let moves = Moves::new(view, service, now, Duration::ZERO)
        .into_iter()
        .flatten();
    Ok(moves.take(MAX_PLANNED_MOVES).map(|(_, step)| step).collect())
}

pub(crate) fn check_movable(view: &StoreView, service: &Service) -> Result<(), Rejection> {
    let container = &service.spec.task.container;
    let reason = if !drain::is_movable(service) {
        "it is not a replicated service"
    } else if container.shares_with().is_some() {
        "its tasks follow the containers whose namespaces they share"
    } else if volumes::has_data(view, &service.id, container)
        || !volumes::anonymous::of_service(view, service).is_empty()
    {
        "its tasks stay with their data, which `shoal volume move` moves"
    } else {
        return Ok(());
    };
    Err(Rejection::new(
        RejectionCode::Invalid,
        format!("service {:?} cannot be rebalanced: {reason}", service.spec.name),
    ))
}

/// Returns the status of a rebalance that starts now.
pub(crate) fn starting(service: &Service, automatic: bool, now: Timestamp) -> RebalanceStatus {
    RebalanceStatus {
        state: RunState::Running,
        automatic,
        revision: service.revision,
        moving: Vec::new(),
        moved: 0,
        message: String::new(),
        since: now,
    }
}

/// Advances the service's rebalance or starts an automatic one. Returns when to do so again.
pub(crate) fn reconcile(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &DrainSlots,
    budget: usize,
) -> Option<Timestamp> {
    let next_check = service
        .spec
        .automation
        .rebalance
        .then(|| draft.now.after(CHECK_INTERVAL));
    let mut status = match service.active_rebalance() {
        Some(status) => status.clone(),
        None if may_start(draft.view(), service) => starting(service, true, draft.now),
        None => return next_check,
    };
    if status.revision != service.revision {
        // The updater has taken over these slots.
        (status.revision, status.moving) = (service.revision, Vec::new());
    }
    let waits = status
        .moving
        .iter()
        .map(|(task, step)| wait_for_move(draft, service, task, step));
    match waits.filter_map(Result::transpose).collect::<Result<Vec<_>, _>>() {
        Ok(waits) if !waits.is_empty() => return waits.into_iter().min(),
        Ok(_) => start_batch(draft, service, &mut status, slots, budget),
        Err(message) => {
            for (_, step) in std::mem::take(&mut status.moving) {
                cancel_move(draft, service, &step);
            }
            (status.state, status.message, status.since) = (RunState::Failed, message, draft.now);
        }
    }
    if service.active_rebalance().is_some() || !status.moving.is_empty() {
        let mut next = service.clone();
        next.automation.rebalance = Some(status);
        draft.put_service(next);
    }
    next_check
}

/// Returns whether an automatic rebalance may start. After a failure, it needs a new revision or a newly ready node.
fn may_start(view: &StoreView, service: &Service) -> bool {
    let failed = service
        .automation
        .rebalance
        .as_ref()
        .filter(|last| last.state == RunState::Failed && last.revision == service.revision);
    service.spec.automation.rebalance
        && failed.is_none_or(|last| {
            view.nodes()
                .any(|node| node.is_active() && node.status.at > last.since)
        })
}

/// Starts the next moves. If there are none, completes the rebalance.
fn start_batch(
    draft: &mut Draft<'_>,
    service: &Service,
    status: &mut RebalanceStatus,
    slots: &DrainSlots,
    budget: usize,
) {
    status.moved += u32::try_from(std::mem::take(&mut status.moving).len()).unwrap_or_default();
    let is_enabled = service.spec.automation.rebalance || !status.automatic;
    if !is_enabled || service.removal.is_some() || check_movable(draft.view(), service).is_err() {
        (status.state, status.since) = (RunState::Stopped, draft.now);
        return "the service has changed".clone_into(&mut status.message);
    }
    if let Some(reason) = obstacle(service, slots) {
        return reason.clone_into(&mut status.message);
    }
    status.message.clear();
    let min_uptime = if status.automatic {
        MIN_UPTIME
    } else {
        Duration::ZERO
    };
    let count = updater::parallelism(&service.spec.update)
        .min(MAX_BATCH)
        .min(budget);
    let moves: Vec<_> = Moves::new(draft.view(), service, draft.now, min_uptime)
        .into_iter()
        .flatten()
        .take(count)
        .collect();
    for (node, step) in moves {
        status
            .moving
            .extend(start_move(draft, service, &step.slot(), node).map(|task| (task, step)));
    }
    if status.moving.is_empty() {
        (status.state, status.since) = (RunState::Completed, draft.now);
    }
}

fn obstacle(service: &Service, slots: &DrainSlots) -> Option<&'static str> {
    match service.update.as_ref().map(|update| update.state) {
        None | Some(UpdateState::Completed | UpdateState::RolledBack) => {
            (!slots.is_settled()).then_some("waiting for all replicas to run")
        }
        Some(_) => Some("waiting for the update to finish"),
    }
}

/// Creates the replacement on `node`, and returns its ID.
pub(crate) fn start_move(
    draft: &mut Draft<'_>,
    service: &Service,
    slot: &Slot,
    node: NodeId,
) -> Option<TaskId> {
    let tasks = slot_tasks(draft.view(), service, slot);
    let inherited = slot::inherited_on_move(draft.view(), service, slot::current_task(service, &tasks)?);
    create(draft, service, slot, inherited);
    let new = slot_tasks(draft.view(), service, slot).pop()?;
    draft.put_task(Task {
        node: Some(node),
        ..Task::clone(&new)
    });
    Some(new.id.clone())
}

/// Returns when to examine a move again, `None` if it has finished, or the reason why it has failed.
fn wait_for_move(
    draft: &Draft<'_>,
    service: &Service,
    id: &TaskId,
    step: &ReplicaMove,
) -> Result<Option<Timestamp>, String> {
    let view = draft.view();
    let now = draft.now;
    let config = &service.spec.update;
    let tasks = slot_tasks(view, service, &step.slot());
    if tasks.iter().all(|task| task.desired == DesiredState::Remove) {
        return Ok(None);
    }
    let failure = || {
        let reason = view.task(id).and_then(|task| {
            task.status
                .error
                .as_ref()
                .or(task.wait.as_ref().map(|wait| &wait.detail))
        });
        let reason = reason
            .filter(|reason| !reason.is_empty())
            .map_or("it has ended or stalled", String::as_str);
        format!(
            "replica {} does not run on {}: {reason:.500}",
            step.replica, step.to
        )
    };
    let task = view.task(id).filter(|task| is_live(task)).ok_or_else(failure)?;
    if tasks.iter().any(|old| is_stopping(view, old)) {
        return Ok(Some(now.after(CHECK_INTERVAL)));
    }
    match task.status.started {
        Some(started) => {
            Ok(Some(started.after(config.monitor.max(config.delay))).filter(|until| *until > now))
        }
        // The task was held while the old one stopped, which may have taken longer than the stall timeout.
        None if task.status.state == TaskState::Ready => Ok(Some(now.after(CHECK_INTERVAL))),
        None => drain::awaited_until(task, now).map(Some).ok_or_else(failure),
    }
}

/// Stops the replacement if the old task still runs.
fn cancel_move(draft: &mut Draft<'_>, service: &Service, step: &ReplicaMove) {
    let tasks = slot_tasks(draft.view(), service, &step.slot());
    for new in tasks.iter().filter(|task| is_live(task)).skip(1) {
        stop(draft, new, DesiredState::Shutdown, "the rebalance has failed");
    }
}
