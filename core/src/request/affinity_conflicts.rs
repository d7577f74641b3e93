//! Rejects affinity rules that name no service, form a cycle of `near`, contradict each other, or wait for a sleeping service.
//!
//! They are checked on a request's result, so one deploy can create services that name each other.

use super::transaction::PlanResult;
use crate::{
    model::{Affinity, Service},
    request::rejection::{Rejection, RejectionCode},
    store::{Change, Object, StoreView},
};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of services that one service is near, directly or not. It bounds the cost of the check.
const MAX_NEAR: usize = 64;

pub(super) fn check(before: &StoreView, after: &StoreView, changes: &[Change]) -> PlanResult<()> {
    let none = Affinity::default();
    let mut has_changed = false;
    for change in changes {
        let Change::Put(Object::Service(service)) = change else {
            continue;
        };
        let old = before
            .service(&service.id)
            .map_or(&none, |old| &old.spec.automation.affinity);
        let new = &service.spec.automation.affinity;
        has_changed |= new != old;
        check_sleepers(before, after, service)?;
        if [&new.near, &new.prefer_near, &new.prefer_apart]
            .iter()
            .any(|names| names.contains(&service.spec.name))
        {
            let message = format!(
                "service {:?} can name itself only under `apart`",
                service.spec.name
            );
            return Err(Rejection::new(RejectionCode::Invalid, message).with_hint(
                "replicas are spread over nodes anyway, and over zones with a spread preference",
            ));
        }
        let mut added = new
            .services()
            .filter(|name| old.services().all(|known| known != *name));
        if let Some(name) = added.find(|name| after.service_by_name(name).is_none()) {
            let message = format!(
                "the placement of {} names {name:?}, but there is no such service",
                service.spec.name
            );
            return Err(Rejection::new(RejectionCode::NotFound, message)
                .with_hint("use a name from the same compose file, or a full name from `shoal service ls`"));
        }
    }
    let services = after.services().take_while(|_| has_changed);
    services
        .filter(|service| !service.spec.automation.affinity.near.is_empty())
        .try_for_each(|service| {
            check_service(after, service).map_err(|problem| {
                Rejection::new(
                    RejectionCode::Invalid,
                    format!("service {:?} could never be placed: {problem}", service.spec.name),
                )
                .with_hint("remove one of the rules, or make it a preference")
            })
        })
}

/// Rejects a new pair of a `near` rule and a service that scales to zero. Only requests wake that service.
fn check_sleepers(before: &StoreView, after: &StoreView, service: &Service) -> PlanResult<()> {
    let name = &service.spec.name;
    let near = &service.spec.automation.affinity.near;
    let followers = after.services_with_affinity_to(name);
    let mut pairs = (near.iter().map(|other| (name, other))).chain(followers.map(|it| (&it.spec.name, name)));
    let holds = |view: &StoreView, (follower, target): (&String, &String)| {
        let automation = |name: &String| view.service_by_name(name).map(|it| &it.spec.automation);
        automation(follower).is_some_and(|it| it.affinity.near.contains(target))
            && automation(target).is_some_and(|it| it.autoscale.is_some_and(|scale| scale.min == 0))
    };
    let Some((follower, target)) = pairs.find(|pair| holds(after, *pair) && !holds(before, *pair)) else {
        return Ok(());
    };
    let message = format!(
        "service {follower:?} must be near {target}, which scales to zero, so it could not start while that sleeps"
    );
    Err(Rejection::new(RejectionCode::Invalid, message)
        .with_hint("use `prefer_near`, or set the minimum of replicas to 1"))
}

fn check_service(view: &StoreView, service: &Service) -> Result<(), String> {
    let scopes: BTreeSet<_> = near_group(view, service, |_| true)?
        .into_values()
        .map(|rules| &rules.by)
        .collect();
    for by in scopes {
        // Services on one node also share every zone.
        let group = near_group(view, service, |rules| rules.by.is_none() || rules.by == *by)?;
        for (name, rules) in group.iter().filter(|(_, rules)| rules.by == *by) {
            if let Some(other) = rules
                .apart
                .iter()
                .find(|other| other != name && group.contains_key(other))
            {
                return Err(format!(
                    "its `near` rules need {name} and {other} together, but {name} must be apart from {other}"
                ));
            }
        }
    }
    Ok(())
}

/// Returns the service and all that it must be near, by name. Only the rules that `applies` accepts are followed.
fn near_group<'a>(
    view: &'a StoreView,
    service: &'a Service,
    applies: impl Fn(&Affinity) -> bool,
) -> Result<BTreeMap<&'a String, &'a Affinity>, String> {
    let mut group = BTreeMap::new();
    let mut queue = vec![service];
    let first = &service.spec.name;
    while let Some(member) = queue.pop() {
        let name = &member.spec.name;
        let rules = &member.spec.automation.affinity;
        if rules.near.contains(first) {
            return Err(format!(
                "the `near` rules form a cycle: {first} waits for {name}, and {name} for {first}"
            ));
        }
        if group.len() > MAX_NEAR {
            return Err(format!("its `near` rules lead to more than {MAX_NEAR} services"));
        }
        if group.insert(name, rules).is_none() && applies(rules) {
            queue.extend(
                rules
                    .near
                    .iter()
                    .filter_map(|other| Some(view.service_by_name(other)?.as_ref())),
            );
        }
    }
    Ok(group)
}
