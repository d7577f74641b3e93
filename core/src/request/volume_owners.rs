//! Records the owners of the volumes that a request's services mount, once the cluster has an operator.

use super::{
    transaction::{PlanResult, Transaction},
    volume_record,
};
use crate::{
    data::volumes::owners::{VolumeClaim, overlap},
    model::UserRole,
    request::rejection::{Rejection, RejectionCode},
    store::{Change, Object},
};

pub(super) fn record(tx: &mut Transaction<'_>) -> PlanResult<()> {
    let base = tx.base();
    let mut kept = Vec::new();
    let mut added = Vec::new();
    if !base.users().any(|user| user.rights.role == UserRole::Operator) {
        return Ok(());
    }
    for change in tx.changes() {
        // The old spec may be from before the first operator.
        let old = match base.get(&change.key()) {
            Some(Object::Service(service)) => VolumeClaim::of_service(base, &service),
            _ => Vec::new(),
        };
        if let Change::Put(Object::Service(service)) = change {
            added.extend(
                VolumeClaim::of_service(&tx.view, service)
                    .into_iter()
                    .filter(|claim| !old.contains(claim)),
            );
        }
        kept.extend(old);
    }
    for claim in kept.iter().filter(|claim| claim.has_stack_prefix()) {
        // A lack of room must not prevent the removal of a service.
        drop(set_owner(tx, claim));
    }
    for claim in added.iter().filter(|claim| claim.has_stack_prefix()) {
        check_collision(tx, claim)?;
        set_owner(tx, claim)?;
    }
    Ok(())
}

fn set_owner(tx: &mut Transaction<'_>, claim: &VolumeClaim) -> PlanResult<()> {
    volume_record::check_room(&tx.view, &claim.pattern)?;
    volume_record::edit(tx, &claim.pattern, |volume| {
        let owner = volume.owner.get_or_insert_with(|| claim.stack.clone());
        if claim.has_options {
            owner.clear();
        }
    });
    Ok(())
}

/// Keeps a stack from storing its data in another stack's volume by accident.
fn check_collision(tx: &Transaction<'_>, claim: &VolumeClaim) -> PlanResult<()> {
    for record in tx
        .view
        .cluster_volumes()
        .filter(|record| overlap(&record.name, &claim.pattern))
    {
        if let Some(owner) = record
            .owner
            .as_ref()
            .filter(|owner| !owner.is_empty() && **owner != claim.stack)
        {
            let message = format!("volume {} belongs to stack {owner}", claim.pattern);
            let hint = format!(
                "give the volume another name, or release this one with `shoal volume forget '{}'`",
                record.name
            );
            return Err(Rejection::new(RejectionCode::Conflict, message).with_hint(hint));
        }
    }
    Ok(())
}
