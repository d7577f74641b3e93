//! Finds the anonymous volumes that a deploy deletes, although their tasks have written to them.

use super::{DataReview, Survey};
use crate::{
    model::{NodeId, Service, TaskState},
    plan::orchestrator::sharing,
    review::{Finding, FindingCode},
};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the running containers that the deploy replaces or removes, by node.
pub(super) fn containers(review: &DataReview<'_>) -> BTreeMap<NodeId, BTreeSet<String>> {
    let mut by_node = BTreeMap::<_, BTreeSet<_>>::new();
    for (node, container) in replaced(review).flat_map(|service| running(review, service)) {
        by_node.entry(node.clone()).or_default().insert(container.clone());
    }
    by_node
}

pub(super) fn findings(review: &DataReview<'_>, survey: &Survey) -> Vec<Finding> {
    let describe = |service: &Service| {
        let file = running(review, service)
            .find_map(|(node, container)| survey.nodes.get(node)?.anonymous_files.get(container))?;
        let name = &service.spec.name;
        let message = format!(
            "this deletes an anonymous volume to which {name} has written files such as {file:?}; save them with `shoal cp` \
             and mount a named volume there, or a tmpfs if they are temporary"
        );
        Some(FindingCode::DataDiscarded.about(name, message))
    };
    replaced(review).filter_map(describe).collect()
}

/// Returns the old state of the services that lose all their tasks.
fn replaced<'a>(review: &'a DataReview<'_>) -> impl Iterator<Item = &'a Service> {
    let is_replaced = |old: &Service| {
        let new = review.after.service(&old.id);
        new.is_none_or(|new| new.revision != old.revision || new.spec.mode.replicas() == Some(0))
    };
    let stack = if review.is_deploy { review.stack } else { None };
    let services = stack
        .into_iter()
        .flat_map(|stack| review.before.services_of_stack(&stack.id))
        .map(|service| &**service);
    services.filter(move |service| {
        !service.spec.mode.is_job()
            && (is_replaced(service)
                || sharing::chain(review.before, service)
                    .iter()
                    .any(|owner| is_replaced(owner)))
    })
}

fn running<'a>(
    review: &'a DataReview<'_>,
    service: &'a Service,
) -> impl Iterator<Item = (&'a NodeId, &'a String)> {
    let tasks = review.before.tasks_of_service(&service.id);
    let running = tasks.filter(|task| task.is_wanted() && task.status.state == TaskState::Running);
    running.filter_map(|task| task.node.as_ref().zip(task.status.container.as_ref()))
}
