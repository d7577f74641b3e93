//! Stacks that are above their quotas, and services whose autoscaling a quota stops.

use super::{Observations, Problem, Subject};
use crate::{
    plan::{
        orchestrator::slot::is_updating,
        quota::{self, Resource},
    },
    store::{StoreView, user_scope::stack_name},
};

pub(super) fn all(view: &StoreView, seen: &Observations<'_>) -> Vec<Problem> {
    let stacks = view
        .cluster()
        .into_iter()
        .flat_map(|cluster| cluster.status.quotas.keys());
    // An update counts the limits of two revisions for a while.
    let settled = stacks.filter(|stack| !quota::services(view, stack).any(is_updating));
    let mut problems = Vec::from_iter(settled.flat_map(|stack| of_quota(view, stack)));
    for (id, cause) in &seen.held_by_quotas {
        if let Some(service) = view.service(id) {
            let stack = stack_name(view, service.stack.as_ref());
            let step = format!(
                "free a part of the quota, or have an administrator run `shoal stack quota set {stack}`"
            );
            problems.push(Subject::Service(service.spec.name.clone()).has("quota-reached", cause, step));
        }
    }
    problems
}

/// Returns one problem for each bound that the stack exceeds, or that one of its services escapes for lack of a limit.
pub fn of_quota(view: &StoreView, stack: &str) -> Vec<Problem> {
    let subject = Subject::Stack(stack.to_owned());
    let problems = Resource::ALL.into_iter().filter_map(|resource| {
        let allowed = resource.allowed(quota::of_stack(view, stack)?)?;
        let unbounded = quota::services(view, stack).filter(|service| resource.is_unbounded(view, service));
        if let Some(service) = unbounded.min_by_key(|service| &service.spec.name) {
            return Some(subject.has(
                "quota-exceeded",
                resource.describe_unbounded(service, stack),
                resource.limit_hint(),
            ));
        }
        let used = resource.used(view, stack);
        (used > allowed).then(|| {
            let [used, allowed] = [used, allowed].map(|amount| resource.format(amount));
            subject.has(
                "quota-exceeded",
                format!(
                    "stack {stack} is above its quota for {}: {used} in use, {allowed} allowed",
                    resource.name()
                ),
                format!("lower its replicas or limits, or run `shoal stack quota set {stack}`"),
            )
        })
    });
    problems.collect()
}
