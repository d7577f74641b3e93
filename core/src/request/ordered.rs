//! Stops, restarts or rolls back several services in the order of their dependencies.
//!
//! The request changes the services that wait for no other, and stores a [`PendingChange`] in the rest. The leader continues
//! from those, so the work needs no client and survives an election.

use super::{
    Request, Response, ServiceChange, lifecycle,
    rejection::{Rejection, RejectionCode},
    rollback,
    service::{self, ServiceUpdate},
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{PendingAction, PendingChange, Service, ServiceId, StartCondition, StopOptions, UpdateState},
    plan::{
        dependencies,
        orchestrator::{
            slot,
            tasks::{is_live, is_stopped},
        },
        upgrade,
    },
    review::Intent,
    store::{StoreView, format},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// One service's part of a request.
pub(super) struct Step<'a> {
    pub(super) service: Arc<Service>,
    pub(super) action: PendingAction,
    pub(super) stop: &'a StopOptions,
}

/// The state of the services that a pending change waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Due,
    Waiting,
    /// A restart has failed, so its dependents are left alone.
    Cancelled,
}

/// Returns whether [`Request::ContinueChanges`] would change anything.
pub fn is_due(view: &StoreView) -> bool {
    !view.is_on_hold() && pending(view).any(|(_, change)| turn(view, change) != Turn::Waiting)
}

/// Returns the services that have a pending change.
pub fn pending(view: &StoreView) -> impl Iterator<Item = (&Arc<Service>, &PendingChange)> {
    view.services()
        .filter_map(|service| Some((service, service.pending.as_ref()?)))
}

/// Decides how a service restarts.
pub(super) fn restart_action(
    view: &StoreView,
    service: &Service,
    options: &StopOptions,
    is_rolling: bool,
) -> PlanResult<PendingAction> {
    let is_running = view
        .tasks_of_service(&service.id)
        .any(|task| is_live(task) && !task.status.state.is_terminal());
    if !is_rolling || service.spec.mode.is_job() || !is_running {
        return Ok(PendingAction::Restart);
    }
    if service.unpromoted_canary().is_some() {
        let message = format!(
            "service {:?} has canaries, and a restart would reach only those",
            service.spec.name
        );
        return Err(
            Rejection::new(RejectionCode::Conflict, message).with_hint("promote the update, or roll it back")
        );
    }
    if options.grace.is_some() {
        let message = "--timeout cannot apply to the rolling restart on a server; set stop_grace_period";
        return Err(Rejection::new(RejectionCode::Invalid, message));
    }
    Ok(PendingAction::Roll)
}

pub(super) fn begin(tx: &mut Transaction<'_>, steps: &[Step<'_>]) -> PlanResult<()> {
    let mut order = predecessors(tx.base(), steps);
    for Step {
        service,
        action,
        stop,
    } in steps
    {
        let after = order.remove(&service.id).unwrap_or_default();
        let service = Service {
            pending: None,
            ..Service::clone(service)
        };
        if after.is_empty() {
            clear(tx, &service.id);
            perform(tx, &service, *action, stop)?;
            continue;
        }
        if tx.version < format::SAFE_CHANGES {
            return Err(upgrade::unsupported("a change of services in their order"));
        }
        // Nothing may begin if a later step would be refused.
        tx.rehearse(|tx| perform(tx, &service, *action, stop))?;
        let change = PendingChange {
            action: *action,
            stop: (*stop).clone(),
            after,
            since: tx.now,
        };
        tx.put(Service {
            pending: Some(change),
            ..service
        });
    }
    Ok(())
}

/// Carries out the changes whose turn has come. One that can no longer be made is dropped, with those that wait for it.
pub(super) fn advance(tx: &mut Transaction<'_>) -> Response {
    let view = tx.base();
    let mut dropped = BTreeSet::new();
    for (service, change) in pending(view) {
        let turn = turn(view, change);
        if turn == Turn::Waiting {
            continue;
        }
        clear(tx, &service.id);
        let service = Service {
            pending: None,
            ..Service::clone(service)
        };
        let attempt = |tx: &mut Transaction<'_>| perform(tx, &service, change.action, &change.stop);
        if turn == Turn::Cancelled || tx.rehearse(attempt).and_then(|()| attempt(tx)).is_err() {
            dropped.insert(service.id.clone());
        }
    }
    while let Some(id) = dropped.pop_first() {
        let waiting = pending(&tx.view).filter(|(_, change)| change.after.contains(&id));
        for id in Vec::from_iter(waiting.map(|(service, _)| service.id.clone())) {
            clear(tx, &id);
            dropped.insert(id);
        }
    }
    Response::Done
}

/// Drops the pending changes of the services that a later request is about, which must not be stopped or restarted afterwards.
pub(super) fn supersede(tx: &mut Transaction<'_>, request: &Request, response: &Response) {
    // Scaling leaves the service on the release that it has to leave.
    let is_superseded = |id: &&ServiceId| {
        !tx.view
            .service(id)
            .is_some_and(|service| service.awaits_rollback())
    };
    let ids = match response {
        Response::Service { id } => vec![id.clone()],
        Response::Scaled { ids } if !is_ordered(request) => {
            ids.iter().filter(is_superseded).cloned().collect()
        }
        Response::Stack { changes, .. } if !matches!(request.intent(), Intent::Remove) => {
            Vec::from_iter(changes.iter().filter_map(|change| change.service_id.clone()))
        }
        _ => return,
    };
    ids.iter().for_each(|id| clear(tx, id));
}

fn is_ordered(request: &Request) -> bool {
    match request {
        Request::AsUser { request, .. } => is_ordered(request),
        Request::ChangeServices { change, .. } => {
            matches!(
                change,
                ServiceChange::StopInOrder(_) | ServiceChange::RestartInOrder { .. }
            )
        }
        _ => false,
    }
}

fn clear(tx: &mut Transaction<'_>, id: &ServiceId) {
    if let Some(service) = tx.view.service(id).filter(|service| service.pending.is_some()) {
        tx.put(Service {
            pending: None,
            ..Service::clone(service)
        });
    }
}

fn perform(
    tx: &mut Transaction<'_>,
    service: &Service,
    action: PendingAction,
    stop: &StopOptions,
) -> PlanResult<()> {
    match action {
        PendingAction::Stop => lifecycle::stop(tx, service, stop),
        PendingAction::Restart => lifecycle::restart(tx, service, stop),
        PendingAction::RollBack => rollback::with_release(tx, service),
        PendingAction::Roll => {
            let stack = service.stack.as_ref().and_then(|id| tx.base().stack(id));
            let update = ServiceUpdate {
                spec: &service.spec,
                force: true,
            };
            let context = (stack.map(|stack| &stack.spec), Some(service.payloads.clone()));
            service::apply_update_with(tx, service, &update, context).map(drop)
        }
    }
}

/// Returns the services of the request that each one waits for. The members of a cycle do not wait for each other.
fn predecessors(view: &StoreView, steps: &[Step<'_>]) -> BTreeMap<ServiceId, BTreeSet<ServiceId>> {
    let ids = BTreeMap::from_iter(
        steps
            .iter()
            .map(|step| (step.service.spec.name.as_str(), &step.service.id)),
    );
    let mut after = BTreeMap::<_, BTreeSet<_>>::new();
    let mut successors = BTreeMap::<_, Vec<_>>::new();
    for Step { service, action, .. } in steps {
        for other in nearest_dependencies(view, service, &ids) {
            let [first, later] = if *action == PendingAction::Stop {
                [&service.id, other]
            } else {
                [other, &service.id]
            };
            after.entry(later.clone()).or_default().insert(first.clone());
            successors.entry(first).or_default().push(later);
        }
    }
    let mut blocked = after.clone();
    let mut free = Vec::from_iter(ids.into_values().filter(|id| !after.contains_key(*id)));
    while let Some(id) = free.pop() {
        for later in successors.remove(id).unwrap_or_default() {
            if blocked
                .get_mut(later)
                .is_some_and(|earlier| earlier.remove(id) && earlier.is_empty())
            {
                free.push(later);
            }
        }
    }
    for (id, earlier) in &mut after {
        earlier.retain(|other| !blocked[id].contains(other));
    }
    after
}

/// Returns the services among `ids` that this one depends on, directly or through others such as a migration.
fn nearest_dependencies<'a>(
    view: &StoreView,
    service: &Service,
    ids: &BTreeMap<&str, &'a ServiceId>,
) -> Vec<&'a ServiceId> {
    let mut found = Vec::new();
    let mut seen = BTreeSet::from([service.spec.name.as_str()]);
    let mut queue = vec![service];
    while let Some(next) = queue.pop() {
        let named = next.spec.depends_on.iter().map(|other| other.service.as_str());
        for name in named
            .chain(next.spec.task.container.shares_with())
            .filter(|name| seen.insert(name))
        {
            match ids.get(name) {
                Some(id) => found.push(*id),
                None => queue.extend(view.service_by_name(name).map(|other| &**other)),
            }
        }
    }
    found
}

fn turn(view: &StoreView, change: &PendingChange) -> Turn {
    let earlier = change.after.iter().filter_map(|id| view.service(id));
    earlier
        .map(|service| progress(view, service, change))
        .max()
        .unwrap_or(Turn::Due)
}

/// Returns how far a service has got with the change that others wait for.
fn progress(view: &StoreView, service: &Service, change: &PendingChange) -> Turn {
    if change.action == PendingAction::RollBack {
        let is_returning = service.awaits_rollback() || slot::is_updating(service);
        return if is_returning { Turn::Waiting } else { Turn::Due };
    }
    let tasks = || view.tasks_of_service(&service.id);
    if service.pending.is_some() || tasks().any(|task| !task.is_wanted() && !is_stopped(view, task)) {
        return Turn::Waiting;
    }
    if change.action == PendingAction::Stop || service.runs_on_request() {
        return Turn::Due;
    }
    let update = service
        .update
        .as_ref()
        .filter(|update| update.since >= change.since);
    match update.map(|update| update.state) {
        Some(UpdateState::Updating) => Turn::Waiting,
        Some(
            UpdateState::Paused
            | UpdateState::RollingBack
            | UpdateState::RollbackPaused
            | UpdateState::RolledBack,
        ) => Turn::Cancelled,
        _ if dependencies::is_met(view, service, StartCondition::Started) => Turn::Due,
        _ if tasks().any(|task| slot::has_failed(view, service, &task.slot)) => Turn::Cancelled,
        _ => Turn::Waiting,
    }
}
