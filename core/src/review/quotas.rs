//! Enforces the quotas of stacks.
//!
//! It compares the store before and after a request, and so covers every request that can grow a stack. A stack that is
//! above its quota may stay as it is, or shrink.

use super::{Finding, FindingCode, Transition, by_name};
use crate::{
    model::{Service, TaskSpec},
    plan::quota::{self, Resource},
    request::rejection::{Rejection, RejectionCode},
    store::{Change, Object, user_scope::stack_name},
};
use std::collections::BTreeSet;

/// A way in which a request takes a stack beyond its quota.
struct Violation {
    stack: String,
    message: String,
    remedy: &'static str,
}

/// Rejects a request that violates a quota if `is_binding`, and otherwise returns the violations as warnings.
pub(crate) fn check(transition: &Transition<'_>, is_binding: bool) -> Result<Vec<Finding>, Rejection> {
    let stacks = transition.changes.iter().filter_map(|change| match change {
        Change::Put(Object::Service(service)) => Some(stack_name(transition.after, service.stack.as_ref())),
        Change::Put(_) | Change::Delete(_) => None,
    });
    let mut violations = Vec::new();
    for stack in BTreeSet::from_iter(stacks) {
        let quota = quota::of_stack(transition.after, stack);
        for resource in Resource::ALL {
            if let Some(allowed) = quota.and_then(|quota| resource.allowed(quota)) {
                violations.extend(unbounded(transition, stack, resource));
                violations.extend(excess(transition, stack, resource, allowed));
            }
        }
    }
    if let Some(first) = violations.first()
        && is_binding
    {
        return Err(Rejection::new(RejectionCode::Forbidden, &first.message).with_hint(first.remedy));
    }
    let warn = |Violation {
                    stack,
                    message,
                    remedy,
                }| FindingCode::QuotaExceeded.about(stack, format!("{message}; {remedy}"));
    Ok(violations.into_iter().map(warn).collect())
}

fn excess(transition: &Transition<'_>, stack: &str, resource: Resource, allowed: u64) -> Option<Violation> {
    let used = resource.used(transition.before, stack);
    let asked = resource.used_after(transition.before, transition.after, stack);
    (asked > used.max(allowed)).then(|| {
        let [used, asked, allowed] = [used, asked, allowed].map(|amount| resource.format(amount));
        Violation {
            stack: stack.to_owned(),
            message: format!(
                "this change exceeds the quota of stack {stack} for {}: {used} in use, {asked} asked for, {allowed} allowed",
                resource.name()
            ),
            remedy: "lower the replicas or limits, or have an administrator run `shoal stack quota set`",
        }
    })
}

/// Finds the services without a limit that the request creates, changes or scales up. A restart is no change.
fn unbounded<'a>(
    transition: &'a Transition<'_>,
    stack: &'a str,
    resource: Resource,
) -> impl Iterator<Item = Violation> + 'a {
    let before = transition.before;
    let after = transition.after;
    let is_new = move |service: &Service| {
        before.service(&service.id).is_none_or(|old| {
            let restarted = TaskSpec {
                force_update: service.spec.task.force_update,
                ..old.spec.task.clone()
            };
            restarted != service.spec.task || quota::replicas(after, service) > quota::replicas(before, old)
        })
    };
    let services = after
        .stack_by_name(stack)
        .into_iter()
        .flat_map(|stack| after.services_of_stack(&stack.id));
    by_name(services)
        .filter(move |service| resource.is_unbounded(after, service) && is_new(service))
        .map(move |service| Violation {
            stack: stack.to_owned(),
            message: resource.describe_unbounded(service, stack),
            remedy: resource.limit_hint(),
        })
}
