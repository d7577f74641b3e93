//! Returns a service to an earlier release, with the secrets that have been rotated since.

use super::{
    Response, check_version,
    endpoint::AllocationContext,
    previous_spec,
    rejection::{Rejection, RejectionCode},
    second_writers,
    service::{self, reject_container},
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{Revision, RollbackOrigin, Service, UpdateStatus, Version},
    plan::{releases, rollback},
    review::specs,
    store::resolve,
};

/// Starts a rolling update to the revision `to`, or to the previous release.
pub(super) fn by_user(
    tx: &mut Transaction<'_>,
    reference: &str,
    version: Version,
    to: Option<u64>,
) -> PlanResult<Response> {
    let view = tx.base();
    let service = resolve::service(view, reference)?;
    reject_container(service, "update")?;
    let name = &service.spec.name;
    check_version(tx, service.clone(), "service", name, version)?;
    if service.spec.mode.is_job() {
        let message = format!("service {name:?} is a job, which cannot be rolled back");
        return Err(Rejection::new(RejectionCode::Invalid, message).with_hint(format!(
            "`shoal service update` changes it, and `shoal job run {name}` runs it as it is"
        )));
    }
    let hint = format!(
        "`shoal service history {name}` lists its revisions, and --to selects one; a rollback undoes no restart, scaling or \
         rotation of a secret"
    );
    let Some(number) = to.or_else(|| releases::rollback_target(view, service)) else {
        let message = format!("service {name:?} has no earlier release to return to");
        return Err(Rejection::new(RejectionCode::NotFound, message).with_hint(hint));
    };
    if number == service.revision {
        let message = format!("service {name:?} is at revision {number} already");
        return Err(Rejection::new(RejectionCode::Invalid, message).with_field("to"));
    }
    let status = service::rolling_back_status(number, tx);
    let mut next = restore(tx, service, status)?;
    if releases::is_current(view, service, number) && next.payloads == service.payloads {
        let message = format!("a rollback of service {name:?} to revision {number} would change nothing");
        return Err(Rejection::new(RejectionCode::Invalid, message).with_hint(hint));
    }
    next.previous_revision = Some(service.revision);
    previous_spec::record(service, &mut next);
    tx.findings.extend(specs::findings(&next.spec));
    tx.put(next);
    Ok(Response::Service {
        id: service.id.clone(),
    })
}

/// Rolls back a service because another one of its release has failed.
pub(super) fn with_release(tx: &mut Transaction<'_>, service: &Service) -> PlanResult<()> {
    let Some(previous) = &service.release.previous else {
        return Ok(());
    };
    let returning = Service {
        previous_revision: Some(previous.revision),
        ..service.clone()
    };
    second_writers::check_rollback(&tx.view, &returning)?;
    let message = "rolled back with another service of its release".to_owned();
    let status = rollback::status(
        previous.revision,
        RollbackOrigin::Updater,
        message,
        tx.now,
        tx.wall,
    );
    let mut next = restore(tx, service, status)?;
    if next.spec.mode.is_job() {
        next.update = None;
    }
    tx.put(next);
    Ok(())
}

/// Returns the service restored to the revision of `status`, or to a copy of it that has the rotated secrets.
fn restore(tx: &mut Transaction<'_>, service: &Service, status: UpdateStatus) -> PlanResult<Service> {
    let rotations = releases::kept_rotations(&tx.view, service);
    let mut next = rollback::restore(&mut AllocationContext::from_transaction(tx), service, status)?;
    let restored = next.payloads.clone();
    for key in &mut next.payloads {
        let newer = rotations
            .iter()
            .find(|own| own.payload == key.payload && own.number > key.number);
        *key = newer.unwrap_or(key).clone();
    }
    if next.payloads == restored {
        return Ok(next);
    }
    let outcome = tx
        .view
        .revision(&next.revision_key())
        .map(|revision| revision.outcome);
    if let Some(number) = rollback::running_twin(&tx.view, &service::revision(&next)) {
        next.revision = number;
    } else {
        next.revision = service::next_number(&tx.view, service);
        tx.put(Revision {
            outcome: outcome.unwrap_or_default(),
            ..service::revision(&next)
        });
    }
    if let Some(update) = &mut next.update {
        update.revision = next.revision;
    }
    Ok(next)
}
