//! Releases: which revisions belong to one, where a rollback leads, and which services return together.
//!
//! A restart or the rotation of a secret makes a revision, but no release. A deploy marks the services to which it brings a
//! release (`request::stack::release`).

use crate::{
    model::{
        PayloadKey, PayloadKind, PendingAction, PendingChange, PreviousRelease, ReleaseStatus, Revision,
        RevisionKey, RollbackOrigin, Service, StopOptions,
    },
    plan::{dependencies, draft::Draft, equivalence, one_offs, rollback},
    routing::routes,
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

/// Returns whether two revisions belong to one release: only restarts and rotations lie between them.
pub(crate) fn is_same(view: &StoreView, one: &Revision, other: &Revision) -> bool {
    let is_rotated = |(a, b): (&PayloadKey, &PayloadKey)| {
        a == b || (a.payload == b.payload && is_rotation(view, a.max(b)))
    };
    equivalence::has_same_settings(one, other) && one.payloads.iter().zip(&other.payloads).all(is_rotated)
}

/// Returns whether the service runs the release that has the revision `number`.
pub(crate) fn is_current(view: &StoreView, service: &Service, number: u64) -> bool {
    let revisions = revision(view, service, number).zip(view.revision(&service.revision_key()));
    number == service.revision || revisions.is_some_and(|(one, current)| is_same(view, one, current))
}

/// Returns the service's part in releases once it has the revision `new` and the spec of `next`.
pub(crate) fn after_update(view: &StoreView, old: &Service, next: &Service, new: &Revision) -> ReleaseStatus {
    let has_release = |number: u64| revision(view, old, number).is_some_and(|own| is_same(view, own, new));
    let previous = previous(view, old);
    if has_release(old.revision) {
        return ReleaseStatus {
            previous,
            ..old.release.clone()
        };
    }
    let good = rollback::last_good(view, old);
    let previous = if has_release(good) {
        previous.filter(|previous| !has_release(previous.revision))
    } else {
        Some(PreviousRelease {
            revision: good,
            moved_routes: routes::retarget(&mut routes::at_revision(old, good), &next.spec.routing.routes),
        })
    };
    ReleaseStatus {
        previous,
        ..ReleaseStatus::default()
    }
}

/// Returns the service's part in releases once it has returned to `target`.
pub(crate) fn after_rollback(
    view: &StoreView,
    service: &Service,
    target: &Revision,
    origin: Option<RollbackOrigin>,
) -> ReleaseStatus {
    if is_current(view, service, target.key.number) {
        return service.release.clone();
    }
    let stack = service.stack.as_ref().and_then(|id| view.stack(id));
    let deployed = stack.and_then(|stack| revision(view, service, *stack.deployed.get(&service.id)?));
    // A second rollback undoes the first, unless that has left a revision that failed or that only canaries have run.
    let can_return = origin == Some(RollbackOrigin::User) && service.unpromoted_canary().is_none();
    let restored_routes = routes::at_revision(service, target.key.number);
    ReleaseStatus {
        previous: can_return.then(|| PreviousRelease {
            revision: service.revision,
            moved_routes: routes::retarget(&mut service.spec.routing.routes.clone(), &restored_routes),
        }),
        is_withdrawn: service.release.deploy != 0 && deployed.is_some_and(|own| !is_same(view, own, target)),
        ..service.release.clone()
    }
}

/// Returns the revision to which a user's rollback leads. That is the previous release, unless a rotation has not succeeded.
pub(crate) fn rollback_target(view: &StoreView, service: &Service) -> Option<u64> {
    let proven = proven_revision(view, service).filter(|proven| proven.payloads != service.payloads);
    let previous = previous(view, service).map(|previous| previous.revision);
    proven.map(|proven| proven.key.number).or(previous)
}

/// Returns the service's versions of payloads, without a rotation that has not succeeded.
pub(crate) fn proven_payloads<'a>(view: &'a StoreView, service: &'a Service) -> &'a [PayloadKey] {
    proven_revision(view, service).map_or(&service.payloads, |proven| &proven.payloads)
}

/// Returns the versions of secrets that a rollback of the service keeps, because their rotations have succeeded.
pub(crate) fn kept_rotations(view: &StoreView, service: &Service) -> Vec<PayloadKey> {
    let keys = proven_payloads(view, service).iter();
    keys.filter(|key| is_rotation(view, key)).cloned().collect()
}

/// Returns the last working revision of the release before the current one.
pub(crate) fn previous_revision<'a>(view: &'a StoreView, service: &Service) -> Option<&'a Arc<Revision>> {
    revision(view, service, service.release.previous.as_ref()?.revision)
}

/// Stores the automatic rollback of `failed`. The other services that its deploy gave the same code follow, each after its
/// dependents, and the one-off services of that deploy must not run again.
pub(crate) fn withdraw(draft: &mut Draft<'_>, failed: &Service, restored: Service) {
    let is_withdrawn = restored.release.is_withdrawn && !failed.release.is_withdrawn;
    draft.put_service(restored);
    if !is_withdrawn {
        return;
    }
    let view = draft.view().clone();
    let others = members(&view, failed).filter(|other| !other.release.is_withdrawn);
    let (one_offs, others): (Vec<_>, Vec<_>) = others.partition(|other| one_offs::is_one_off(&view, other));
    for one_off in one_offs {
        let mut next = Service::clone(one_off);
        next.release.is_withdrawn = true;
        draft.put_service(next);
    }
    let follows = |other: &&Arc<Service>| {
        other.release.previous.is_some() && !other.release.code.is_disjoint(&failed.release.code)
    };
    let returning = Vec::from_iter(others.into_iter().filter(follows));
    let all = returning.iter().map(|other| &***other).chain([failed]);
    let needs = Vec::from_iter(all.map(|other| (&other.id, dependencies::transitive(&view, other))));
    for service in returning {
        let dependents = needs
            .iter()
            .filter(|(_, names)| names.contains(&service.spec.name));
        let pending = PendingChange {
            action: PendingAction::RollBack,
            stop: StopOptions::default(),
            after: BTreeSet::from_iter(dependents.map(|(id, _)| (*id).clone())),
            since: draft.now,
        };
        draft.put_service(Service {
            pending: Some(pending),
            ..Service::clone(service)
        });
    }
}

/// Returns the services to which the deploy of this service's release has brought one, including itself.
pub(crate) fn members<'a>(
    view: &'a StoreView,
    service: &Service,
) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
    let deploy = service.release.deploy;
    let stack = service.stack.as_ref().and_then(|id| view.stack(id));
    let services = stack
        .into_iter()
        .flat_map(|stack| view.services_of_stack(&stack.id));
    services.filter(move |other| deploy != 0 && other.release.deploy == deploy && other.removal.is_none())
}

/// Returns the names of the services that go on running the release from which this one was rolled back.
pub(crate) fn left_behind<'a>(view: &'a StoreView, service: &Service) -> Vec<&'a str> {
    if !service.release.is_withdrawn || one_offs::is_one_off(view, service) {
        return Vec::new();
    }
    let stays = |other: &&Arc<Service>| {
        !other.release.is_withdrawn && !other.awaits_rollback() && !one_offs::is_one_off(view, other)
    };
    let staying = members(view, service).filter(stays);
    staying.map(|other| other.spec.name.as_str()).collect()
}

/// Returns the release before the current one. Format 19 has only the previous revision.
fn previous(view: &StoreView, service: &Service) -> Option<PreviousRelease> {
    service.release.previous.clone().or_else(|| {
        let revision = service.previous_revision?;
        let moved_routes = service.update.iter().flat_map(|update| &update.moved_routes);
        (!is_current(view, service, revision)).then(|| PreviousRelease {
            revision,
            moved_routes: moved_routes.cloned().collect(),
        })
    })
}

/// Returns the last revision of the current release that has worked.
fn proven_revision<'a>(view: &'a StoreView, service: &Service) -> Option<&'a Arc<Revision>> {
    let good = rollback::last_good(view, service);
    revision(view, service, good).filter(|own| is_current(view, service, own.key.number))
}

/// Returns whether the version of a secret was set by its name. No deploy sets one that belongs to no stack.
fn is_rotation(view: &StoreView, key: &PayloadKey) -> bool {
    let is_external = view
        .payload(&key.payload)
        .is_some_and(|payload| payload.spec.kind == PayloadKind::Secret && payload.stack.is_none());
    is_external
        || view
            .payload_version(key)
            .is_some_and(|version| version.is_rotation)
}

fn revision<'a>(view: &'a StoreView, service: &Service, number: u64) -> Option<&'a Arc<Revision>> {
    view.revision(&RevisionKey {
        service: service.id.clone(),
        number,
    })
}
