//! Sets and removes the quotas of stacks.
//!
//! They are stored in the cluster object by the stack's name, so they do not depend on the stack's existence.

use super::{
    Response,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{Cluster, Quota, StackSpec},
    request::{
        rejection::{Rejection, RejectionCode},
        validate,
    },
};

/// Keeps the cluster object small.
const MAX_QUOTAS: usize = 1000;

/// Changes the bounds that `change` has, as in [`Quota::updated`]. `None` removes the quota.
pub(super) fn change(tx: &mut Transaction<'_>, stack: &str, change: Option<Quota>) -> PlanResult<Response> {
    let stored = tx.base().cluster();
    let stored = stored.ok_or_else(|| Rejection::new(RejectionCode::NotFound, "there is no cluster yet"))?;
    let mut cluster = Cluster::clone(stored);
    let old = cluster.status.quotas.remove(stack);
    if let Some(change) = change {
        let quota = old.unwrap_or_default().updated(change);
        check(stack, &quota, cluster.status.quotas.len())?;
        cluster.status.quotas.insert(stack.to_owned(), quota);
    } else if old.is_none() {
        return Err(
            Rejection::new(RejectionCode::NotFound, format!("stack {stack:?} has no quota"))
                .with_hint("see `shoal stack quota ls`"),
        );
    }
    if cluster != **stored {
        tx.put(cluster);
    }
    Ok(Response::Done)
}

fn check(stack: &str, quota: &Quota, others: usize) -> PlanResult<()> {
    let spec = StackSpec {
        name: stack.to_owned(),
        ..StackSpec::default()
    };
    Rejection::from_field_errors(validate::stack(&spec)).map_or(Ok(()), Err)?;
    if *quota == Quota::default() {
        let message = "expected a quota for memory, CPUs or replicas, found that none would be left";
        return Err(Rejection::new(RejectionCode::Invalid, message)
            .with_hint(format!("`shoal stack quota rm {stack}` removes the whole quota")));
    }
    if others >= MAX_QUOTAS {
        return Err(Rejection::new(
            RejectionCode::TooLarge,
            format!("a cluster has at most {MAX_QUOTAS} quotas"),
        )
        .with_hint("remove some with `shoal stack quota rm`"));
    }
    Ok(())
}
