//! Infers the result of a deploy whose entry format did not store the revisions that it created.

use super::payload_versions;
use crate::{
    model::{PayloadKey, Service, Stack, TaskSpec},
    plan::outcome,
    store::StoreView,
};

/// Returns the revision that the deploy has probably given a service.
pub(super) fn deployed_revision(view: &StoreView, stack: &Stack, service: &Service) -> u64 {
    let key = service.spec.name.strip_prefix(&format!("{}_", stack.spec.name));
    let deployed = key.and_then(|key| stack.spec.services.get(key));
    let is_undone = deployed
        .is_some_and(|spec| was_rolled_back(service, &spec.task, &payload_versions(view, &stack.spec)));
    let newest = view
        .revisions_of_service(&service.id)
        .map(|revision| revision.key.number)
        .max();
    newest.filter(|_| is_undone).unwrap_or(service.revision)
}

/// Returns whether the stack's last deploy failed: one of its services has not run successfully, or was
/// rolled back.
pub(super) fn has_failed(view: &StoreView, stack: &Stack) -> bool {
    let deployed_payloads = payload_versions(view, &stack.spec);
    stack.spec.services.iter().any(|(name, spec)| {
        view.service_by_name(&spec.name).is_some_and(|service| {
            let has_run = outcome::has_run(view, service) || ran_in_earlier_deploy(stack, name, service);
            !has_run || was_rolled_back(service, &spec.task, &deployed_payloads)
        })
    })
}

/// Returns whether the service was never updated, and a successful deploy had the same spec for it.
///
/// Such a service has no update status that records its success. Its tasks may not show it either, because scaling
/// and the task history limit delete them.
fn ran_in_earlier_deploy(stack: &Stack, name: &str, service: &Service) -> bool {
    let spec = stack.spec.services.get(name);
    let mut successful = stack.history.iter().filter(|revision| !revision.failed);
    service.revision == 1
        && service.update.is_none()
        && successful.any(|revision| revision.spec.services.get(name) == spec)
}

fn was_rolled_back(service: &Service, deployed: &TaskSpec, payloads: &[PayloadKey]) -> bool {
    let is_older = |used: &PayloadKey| {
        payloads
            .iter()
            .any(|key| key.payload == used.payload && key != used)
    };
    let current = TaskSpec {
        force_update: deployed.force_update,
        ..service.spec.task.clone()
    };
    service.rollback_origin().is_some() && (current != *deployed || service.payloads.iter().any(is_older))
}
