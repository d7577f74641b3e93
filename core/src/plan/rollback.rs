//! Restores a service to an earlier revision. Only the revision's contents change; replicas, labels and other
//! settings stay.
//!
//! Called for user requests, and by the updater when an update fails. Addresses that are still needed are
//! kept, and the others are quarantined.

use crate::{
    model::{
        PayloadKey, Revision, RevisionKey, RollbackOrigin, Service, Timestamp, UpdateState, UpdateStatus,
        WallTime,
    },
    plan::{outcome, releases},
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
        Some(previous) if service.unpromoted_canary().is_some() || !outcome::has_run(view, service) => {
            previous
        }
        Some(_) | None => service.revision,
    }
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
    if wanted == service.payloads {
        return wanted;
    }
    let Some(expected) = contents(&wanted) else {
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

/// Returns the status of a rollback that begins now.
pub(crate) fn status(
    revision: u64,
    origin: RollbackOrigin,
    message: String,
    now: Timestamp,
    wall: WallTime,
) -> UpdateStatus {
    UpdateStatus {
        state: UpdateState::RollingBack,
        message,
        revision,
        since: now,
        started_at: wall,
        finished_at: None,
        monitor_until: None,
        canary: None,
        moved_routes: Vec::new(),
        rollback_origin: Some(origin),
        blocked: None,
    }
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
    next.revision = if service.spec.mode.is_job() {
        number
    } else {
        running_twin(ctx.view, revision).unwrap_or(number)
    };
    status.revision = next.revision;
    if number != service.revision {
        next.release = releases::after_rollback(ctx.view, service, revision, status.rollback_origin);
        if status.rollback_origin == Some(RollbackOrigin::Updater) {
            // Another rollback must not return to the revision that has just failed.
            next.previous_revision = None;
            next.previous_spec = None;
        }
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
