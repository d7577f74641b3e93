//! Plans an operator's request, and rejects it if any of its changes leaves the operator's stacks.

use super::{
    AutomationChange, Request, Response, RoutingChange, UpdateTarget,
    transaction::{PlanResult, Transaction},
};
use crate::{
    confinement::{Confinement, check_retention, check_stack, forbidden},
    model::{Labels, STACK_LABEL, UserRights, UserRole},
    resolve,
    store::StoreView,
    user_scope::{payload_stack, stack_name},
};

pub(super) fn write(tx: &mut Transaction<'_>, name: &str, request: &Request) -> PlanResult<Response> {
    let user = tx
        .base()
        .user(name)
        .filter(|user| user.rights.role == UserRole::Operator);
    let rights = &user
        .ok_or_else(|| forbidden(format!("user {name} is not an operator")))?
        .rights;
    check_target(tx.base(), rights, request)?;
    let response = super::write(tx, request)?;
    let confinement = Confinement::new(rights, tx.base(), &tx.view);
    tx.changes()
        .try_for_each(|change| confinement.check_change(change))?;
    check_retention(tx.base(), &tx.view)?;
    Ok(response)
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
        Request::DeployStack { spec, .. } => check_stack(rights, &spec.name),
        Request::RollbackStack { reference, .. }
        | Request::RemoveStack { reference }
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
