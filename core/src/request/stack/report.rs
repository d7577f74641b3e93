//! Completes a deploy's list of changes with the facts that only its final state has.

use crate::{
    model::Service,
    plan::{equivalence, one_offs, orchestrator::sharing},
    request::{Response, StackAction},
    store::StoreView,
};
use std::sync::Arc;

/// Adds each service's revision and the migration that it waits for, and notes the unchanged sidecars that are replaced with the tasks that they have joined.
pub(in crate::request) fn complete_report(response: &mut Response, before: &StoreView, after: &StoreView) {
    let Response::Stack { changes, .. } = response else {
        return;
    };
    for change in changes.iter_mut() {
        let service = after.service_by_name(&change.service);
        change.revision = service.map_or(0, |service| service.revision);
        let awaited = service.and_then(|service| one_offs::awaited_run(after, service));
        change.details.extend(awaited.map(one_offs::describe_wait));
    }
    let is_replaced = |it: &&Arc<Service>| {
        before
            .service(&it.id)
            .is_some_and(|old| old.revision != it.revision)
            && equivalence::replaces_tasks(after, it)
    };
    for change in changes.iter_mut().filter(|it| it.action == StackAction::Keep) {
        let chain = after
            .service_by_name(&change.service)
            .filter(|it| !it.spec.mode.is_job())
            .map(|it| sharing::chain(after, it));
        if let Some(other) = chain.into_iter().flatten().find(is_replaced) {
            let name = &other.spec.name;
            change.details.push(format!(
                "its tasks are replaced with those of {name}, whose namespaces they share"
            ));
        }
    }
}
