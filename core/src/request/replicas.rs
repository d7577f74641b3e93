//! Enforces two replica limits that span services: the total in a stack, and the total added by one request.
//!
//! They are checked on the planned changes, so they also cover scaling, and stacks that Docker's client
//! creates service by service. A stack that is already above the limit may shrink.

use crate::{
    model::StackId,
    request::{
        limits::{MAX_REPLICAS, replicas},
        rejection::{Rejection, RejectionCode},
    },
    store::{Change, Object, ObjectKey, StoreView},
};
use std::collections::BTreeMap;

/// Replica totals of the changed services, before and after a request.
#[derive(Debug, Default)]
struct Totals {
    before: u64,
    after: u64,
}

pub(super) fn check(view: &StoreView, changes: &[Change]) -> Result<(), Rejection> {
    let mut by_stack: BTreeMap<Option<&StackId>, Totals> = BTreeMap::new();
    for change in changes {
        let ObjectKey::Service(id) = change.key() else {
            continue;
        };
        if let Some(old) = view.service(&id) {
            by_stack.entry(old.stack.as_ref()).or_default().before += replicas(old.spec.mode);
        }
        if let Change::Put(Object::Service(new)) = change {
            by_stack.entry(new.stack.as_ref()).or_default().after += replicas(new.spec.mode);
        }
    }
    let mut added = 0;
    for (stack, totals) in by_stack.iter().filter(|(_, totals)| totals.after > totals.before) {
        let growth = totals.after - totals.before;
        added += growth;
        if let Some(stack) = stack {
            let stored: u64 = view
                .services_of_stack(stack)
                .map(|service| replicas(service.spec.mode))
                .sum();
            within_limit(stored + growth, "in a stack")?;
        }
    }
    within_limit(added, "added by one request")
}

fn within_limit(count: u64, scope: &str) -> Result<(), Rejection> {
    if count <= MAX_REPLICAS.into() {
        return Ok(());
    }
    let message = format!("expected at most {MAX_REPLICAS} replicas {scope}, found {count}");
    Err(Rejection::new(RejectionCode::TooLarge, message))
}
