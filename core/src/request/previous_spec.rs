//! Records a service's previous spec, and rolls back to it as Swarm does.
//!
//! Unlike a rollback to a revision, this undoes exactly the last change, also of replicas or labels.

use super::{
    Response, check_version,
    endpoint::AllocationContext,
    service::{self, ServiceUpdate},
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{PreviousSpec, RevisionKey, Service, ServiceSpec, Version},
    plan::rollback,
    store::resolve,
};

/// Maximum size of a `docker_spec`. An update stores three of them in one entry.
const MAX_DOCKER_SPEC_BYTES: usize = 256 << 10;

/// Stores the spec of `old` as the previous spec of `next`, if the two differ.
pub(super) fn record(old: &Service, next: &mut Service) {
    let is_changed = next.spec != old.spec || next.revision != old.revision;
    if old.unpromoted_canary().is_some() {
        // A rollback skips the canaries, so it must never lead to a spec that only they have run.
        next.previous_spec.clone_from(&old.previous_spec);
    } else if is_changed && next.spec.own.is_none() {
        next.previous_spec = Some(PreviousSpec::of(old));
    }
}

/// Clears a `docker_spec` that is too large. The spec means the same without it, so the request is not rejected.
pub(super) fn drop_unstorable(spec: &mut ServiceSpec) {
    if spec.docker_spec.len() > MAX_DOCKER_SPEC_BYTES {
        spec.docker_spec.clear();
    }
}

/// Swaps a service's spec with its previous one. A service that an older release updated has none, and returns
/// to its previous revision instead.
pub(super) fn restore(tx: &mut Transaction<'_>, reference: &str, version: Version) -> PlanResult<Response> {
    let current = resolve::service(tx.base(), reference)?;
    let previous = current.previous_spec.as_ref().and_then(|previous| {
        let key = RevisionKey {
            service: current.id.clone(),
            number: previous.revision,
        };
        Some((previous, tx.base().revision(&key)?))
    });
    let Some((previous, revision)) = previous else {
        return super::rollback::by_user(tx, reference, version, None);
    };
    check_version(tx, current.clone(), "service", &current.spec.name, version)?;
    let spec = previous.to_spec(&revision.task, &current.spec);
    tx.findings.extend(crate::review::specs::findings(&spec));
    if spec.mode.is_job() {
        // Each run of a job needs a revision of its own.
        let stack = current.stack.as_ref().and_then(|id| tx.base().stack(id));
        let update = ServiceUpdate {
            spec: &spec,
            force: false,
        };
        service::apply_update(tx, current, &update, stack.map(|stack| &stack.spec))?;
    } else {
        roll_back_to(tx, current, spec, previous.revision)?;
    }
    Ok(Response::Service {
        id: current.id.clone(),
    })
}

fn roll_back_to(
    tx: &mut Transaction<'_>,
    current: &Service,
    spec: ServiceSpec,
    revision: u64,
) -> PlanResult<()> {
    // The endpoint is rebuilt with the restored endpoint mode and the revision's allocated ports.
    let mut base = current.clone();
    base.spec.endpoint_mode = spec.endpoint_mode;
    let status = service::rolling_back_status(revision, tx);
    let mut next = rollback::restore(&mut AllocationContext::from_transaction(tx), &base, status)?;
    next.spec = ServiceSpec {
        routing: next.spec.routing,
        ..spec
    };
    if revision != current.revision {
        next.previous_revision = current.unpromoted_canary().is_none().then_some(current.revision);
    }
    record(current, &mut next);
    tx.put(next);
    Ok(())
}
