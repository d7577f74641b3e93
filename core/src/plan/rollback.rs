//! Restores a service to an earlier revision. Only the revision's contents change; replicas, labels and other
//! settings stay.
//!
//! Called for user requests, and by the updater when an update fails. Addresses that are still needed are
//! kept, and the others are quarantined.

use crate::{
    model::{
        FailureAction, PayloadKey, RestartCondition, Revision, RevisionKey, Service, Task, TaskState,
        UpdateState, UpdateStatus,
    },
    plan::{
        dependencies,
        orchestrator::tasks::{has_unschedulable_node, is_live},
        restart,
    },
    request::{
        endpoint::{AllocationContext, build_resolved},
        rejection::{Rejection, RejectionCode},
    },
    routing::routes,
    store::StoreView,
};
use std::collections::BTreeSet;

/// Returns the rollback target for an update that starts now: the current revision if it has run
/// successfully, and otherwise the previous rollback target, if there is one.
pub(crate) fn last_good(view: &StoreView, service: &Service) -> u64 {
    match service.previous_revision {
        Some(previous) if service.unpromoted_canary().is_some() || !has_run(view, service) => previous,
        Some(_) | None => service.revision,
    }
}

/// Returns whether the service's current revision has run successfully. A revision without tasks counts as
/// successful.
pub(crate) fn has_run(view: &StoreView, service: &Service) -> bool {
    let tasks = || view.tasks_of_service(&service.id);
    // Ignore a scheduled job's task until it starts or fails. A deploy succeeds without waiting for it.
    let is_counted = |task: &Task| {
        !service.is_scheduled()
            || task.status.started.is_some()
            || (restart::ended_by_itself(task) && !restart::was_lost(task))
    };
    let mut current = tasks()
        .filter(|task| task.revision == service.revision && is_counted(task))
        .peekable();
    if current.peek().is_some() && dependencies::is_awaited(view, service) {
        return dependencies::is_complete(view, service);
    }
    let any_ran = current.peek().is_none() || current.any(|task| ran_well(view, service, task));
    let config = &service.spec.update;
    match service.update.as_ref().map(|update| update.state) {
        None => any_ran,
        Some(UpdateState::RollingBack | UpdateState::RollbackPaused | UpdateState::RolledBack) => true,
        Some(UpdateState::Completed) => {
            let stops_on_failure =
                config.failure_action != FailureAction::Continue && config.max_failure_ratio_permille < 1000;
            stops_on_failure || any_ran
        }
        Some(UpdateState::Updating | UpdateState::Paused) => {
            // Ignore tasks that have no usable node: they do not show that the revision is broken.
            let mut placed = tasks()
                .filter(|task| is_live(task) && !task.is_unassigned() && !has_unschedulable_node(view, task));
            any_ran && placed.all(|task| task.revision == service.revision && ran_well(view, service, task))
        }
    }
}

/// Returns whether the service reached its current revision by a rollback.
pub(crate) fn was_rolled_back(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    matches!(
        state,
        Some(UpdateState::RollingBack | UpdateState::RollbackPaused | UpdateState::RolledBack)
    )
}

/// Returns whether the task counts as a success: it outlived the monitor period, completed as intended, or
/// started and has neither failed nor been restarted.
fn ran_well(view: &StoreView, service: &Service, task: &Task) -> bool {
    let status = &task.status;
    let may_end = service.spec.mode.is_job() || service.spec.task.restart.condition != RestartCondition::Any;
    if status.state == TaskState::Complete && may_end {
        return true;
    }
    let Some(started) = status.started else {
        return false;
    };
    let end = if status.state.is_terminal() {
        status.at
    } else {
        view.now()
    };
    let has_failed = restart::ended_by_itself(task) && !restart::was_lost(task);
    end.since(started) > service.spec.update.monitor || (!has_failed && task.restarts.count == 0)
}

/// Returns a revision that is in use and has the same contents as `wanted`. Using its number keeps its tasks.
pub(crate) fn running_twin(view: &StoreView, wanted: &Revision) -> Option<u64> {
    let id = &wanted.key.service;
    let mut twins = view.revisions_of_service(id).filter(|it| {
        (&it.task, &it.ports, &it.networks, &it.payloads)
            == (&wanted.task, &wanted.ports, &wanted.networks, &wanted.payloads)
    });
    // Until canaries are promoted, the other slots get their tasks from this revision.
    let service = view.service(id).filter(|it| it.spec.routing.canary.is_some());
    let stable = service.map(|service| last_good(view, service));
    let is_used = |number: u64| {
        let mut tasks = view.tasks_of_service(id);
        stable == Some(number) || tasks.any(|task| task.revision == number && task.is_wanted())
    };
    twins.find(|it| is_used(it.key.number)).map(|it| it.key.number)
}

/// Returns the versions of secrets and configs that tasks of the service have, if their contents equal those of `wanted`.
/// Otherwise returns `wanted`. Going back to an earlier content creates a new version, which need not replace those tasks.
pub(crate) fn running_payloads(
    view: &StoreView,
    service: &Service,
    wanted: Vec<PayloadKey>,
) -> Vec<PayloadKey> {
    let contents = |keys: &[PayloadKey]| {
        let versions = keys.iter().map(|key| view.payload_version(key));
        Option::<Vec<_>>::from_iter(
            versions.map(|it| it.map(|it| (&it.key.payload, &it.content, it.template))),
        )
    };
    let Some(expected) = contents(&wanted).filter(|_| wanted != service.payloads) else {
        return wanted;
    };
    let live = view.tasks_of_service(&service.id).filter(|task| task.is_wanted());
    let revisions = BTreeSet::from_iter(live.map(|task| task.revision_key()));
    let running = revisions
        .iter()
        .filter_map(|key| Some(&view.revision(key)?.payloads));
    let mut known = [&service.payloads].into_iter().chain(running);
    known
        .find(|keys| contents(keys).as_ref() == Some(&expected))
        .cloned()
        .unwrap_or(wanted)
}

/// Returns the service restored to the revision of `status`. The caller stores it.
pub(crate) fn restore(
    ctx: &mut AllocationContext<'_>,
    service: &Service,
    mut status: UpdateStatus,
) -> Result<Service, Rejection> {
    let number = status.revision;
    let key = RevisionKey {
        service: service.id.clone(),
        number,
    };
    let name = &service.spec.name;
    let Some(revision) = ctx.view.revision(&key) else {
        let kept = ctx.view.revisions_of_service(&service.id);
        let kept: Vec<String> = kept.map(|revision| revision.key.number.to_string()).collect();
        let message = format!(
            "service {name:?} has no revision {number}; it has {}",
            kept.join(", ")
        );
        return Err(Rejection::new(RejectionCode::NotFound, message));
    };
    let exists = |id| {
        ctx.view
            .network(id)
            .is_some_and(|network| !network.status.removed)
    };
    if !revision.networks.iter().all(|used| exists(&used.network)) {
        let message = format!("revision {number} of service {name:?} used a network that was removed since");
        return Err(Rejection::new(RejectionCode::NotFound, message)
            .with_hint("update the service instead, or roll back to another revision"));
    }
    let mut next = service.clone();
    next.spec.task = revision.task.clone();
    next.spec.docker_spec.clone_from(&revision.docker_spec);
    // A revision stores allocated port numbers. Copy them only if they differ from the current ones, so that
    // dynamic ports otherwise stay dynamic in the spec.
    if revision.ports != service.endpoint.ports {
        next.spec.ports.clone_from(&revision.ports);
        next.spec.routing.restore_port_sources(revision);
    }
    next.endpoint = build_resolved(ctx, &next.spec, revision.networks.clone(), Some(service))?;
    next.payloads.clone_from(&revision.payloads);
    next.revision = running_twin(ctx.view, revision)
        .filter(|_| !service.spec.mode.is_job())
        .unwrap_or(number);
    status.revision = next.revision;
    if number != service.revision {
        status.moved_routes = routes::retarget(
            &mut next.spec.routing.routes,
            &routes::at_revision(service, number),
        );
        next.update = Some(status);
    }
    // Do not wait for dependencies again if a task of this revision has already started.
    let has_run = ctx
        .view
        .tasks_of_service(&service.id)
        .any(|task| task.revision == next.revision && task.status.started.is_some());
    next.awaits_dependencies = service.awaits_dependencies && !has_run;
    Ok(next)
}
