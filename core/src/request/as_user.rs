//! Plans an operator's request, and rejects it if any of its changes leaves the operator's stacks.

use super::{
    AutomationChange, OperationRequest, Request, Response, RoutingChange, RunSource, UpdateTarget,
    VolumeChange,
    transaction::{PlanResult, Transaction},
};
use crate::{
    data::volumes::owners::{VolumeClaim, overlap},
    model::{Labels, STACK_LABEL, UserRights, UserRole},
    request::confinement::{Confinement, check_retention, check_stack, forbidden},
    store::{
        StoreView, resolve,
        user_scope::{payload_stack, stack_name},
    },
};

pub(super) fn write(tx: &mut Transaction<'_>, name: &str, request: &Request) -> PlanResult<Response> {
    let user = tx
        .base()
        .user(name)
        .filter(|user| user.rights.role == UserRole::Operator);
    let rights = &user
        .ok_or_else(|| forbidden(format!("user {name} is not an operator")))?
        .rights;
    if let Request::ChangeVolumes(VolumeChange::Start {
        request:
            OperationRequest::Backup {
                names,
                store,
                consistency,
                ..
            },
        ..
    }) = request
    {
        if store.is_some() || consistency.is_some() {
            return Err(forbidden(
                "only administrators may choose another store or consistency than the policy's; x-shoal.backup in the compose file sets the policy",
            ));
        }
        names
            .iter()
            .try_for_each(|name| check_backup(tx.base(), rights, name))?;
        return super::write(tx, request);
    }
    if let Request::ChangeVolumes(VolumeChange::Start {
        request: OperationRequest::Undelete { volumes, .. },
        ..
    }) = request
    {
        let mut volumes = volumes.iter();
        volumes.try_for_each(|volume| super::volume_operation::check_operator(tx.base(), rights, volume))?;
        return super::write(tx, request);
    }
    if let Request::ChangeVolumes(VolumeChange::UndeleteSecrets { name }) = request {
        check_backup(tx.base(), rights, name)?;
        return super::write(tx, request);
    }
    check_target(tx.base(), rights, request)?;
    if let Request::ChangeRouting(RoutingChange::Maintain { .. }) = request {
        // It changes only that stack, or the cluster's memory of it.
        return super::write(tx, request);
    }
    let response = super::write(tx, request)?;
    let confinement = Confinement::new(rights, tx.base(), &tx.view);
    tx.changes()
        .try_for_each(|change| confinement.check_change(change))?;
    check_retention(tx.base(), &tx.view)?;
    Ok(response)
}

/// Checks that only the operator's stacks use a volume, because its backup freezes all of its users.
fn check_backup(view: &StoreView, rights: &UserRights, name: &str) -> PlanResult<()> {
    let mut claims = view.services().flat_map(|it| VolumeClaim::of_service(view, it));
    if crate::store::user_scope::volume_filter(view, rights)(name)
        && claims.all(|it| rights.has_stack(&it.stack) || !overlap(&it.pattern, name))
    {
        return Ok(());
    }
    Err(forbidden(format!(
        "expected a volume that only your stacks use, found {name:?}"
    )))
}

/// Checks the object that the request names. Without this, errors and empty plans would describe other stacks.
fn check_target(view: &StoreView, rights: &UserRights, request: &Request) -> PlanResult<()> {
    let owner = |stack| check_stack(rights, stack_name(view, stack));
    let service = |reference: &str| owner(resolve::service(view, reference)?.stack.as_ref());
    let labelled = |labels: &Labels| check_stack(rights, labels.get(STACK_LABEL).map_or("", String::as_str));
    match request {
        Request::CreateService { spec } => labelled(&spec.labels),
        Request::CreateNetwork { spec } => labelled(&spec.labels),
        Request::CreatePayload { spec, .. } => labelled(&spec.labels),
        Request::UpdateService { reference, .. }
        | Request::RemoveService { reference }
        | Request::RollbackService { reference, .. }
        | Request::RestorePreviousSpec { reference, .. }
        | Request::PauseUpdate {
            target: UpdateTarget::Service(reference),
            ..
        }
        | Request::ChangeRouting(RoutingChange::Promote { reference })
        | Request::ChangeAutomation(
            AutomationChange::Job { reference, .. } | AutomationChange::Rebalance { reference },
        ) => service(reference),
        Request::ScaleServices { scales } => scales.iter().try_for_each(|(reference, _)| service(reference)),
        Request::RunService {
            source: RunSource::Deployed(reference),
            ..
        } => service(reference),
        Request::RunService {
            source: RunSource::Inactive(file),
            ..
        } => check_stack(rights, &file.name),
        Request::ChangeServices { references, .. } => {
            references.iter().try_for_each(|reference| service(reference))
        }
        Request::DeployStack { spec, .. } | Request::DeployProject { spec, .. } => {
            check_stack(rights, &spec.name)
        }
        Request::TakeDown { options, .. } if options.deletes_volumes => Err(forbidden(
            "only administrators may remove volumes: omit --volumes",
        )),
        Request::TakeDown { stack, .. } => check_stack(rights, stack),
        Request::ChangeRouting(RoutingChange::Maintain { reference, .. })
            if super::memory::has_maintenance(view, reference) =>
        {
            check_stack(rights, reference)
        }
        Request::RollbackStack { reference, .. }
        | Request::RemoveStack { reference }
        | Request::ChangeRouting(RoutingChange::Maintain { reference, .. })
        | Request::PauseUpdate {
            target: UpdateTarget::Stack(reference),
            ..
        } => owner(Some(&resolve::stack(view, reference)?.id)),
        Request::RemoveNetwork { reference } => owner(resolve::network(view, reference)?.stack.as_ref()),
        Request::UpdatePayload { kind, reference, .. } | Request::RemovePayload { kind, reference } => {
            check_stack(
                rights,
                payload_stack(view, resolve::payload(view, *kind, reference)?),
            )
        }
        _ => Err(forbidden("only administrators may make this request")),
    }
}
