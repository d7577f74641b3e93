//! Starts and ends the maintenance of a stack.

use super::{
    memory,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{MAX_PAGE_BYTES, Maintenance, Stack},
    request::rejection::{Rejection, RejectionCode},
    routing::routes,
    store::resolve,
};
use std::{ops::RangeInclusive, time::Duration};

const RETRY_TIMES: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(7 * 24 * 3600);
const MAX_SUBNETS: usize = 100;

pub(super) fn set(tx: &mut Transaction<'_>, reference: &str, wanted: Option<&Maintenance>) -> PlanResult<()> {
    let view = tx.base();
    if wanted.is_none() && memory::has_maintenance(view, reference) {
        memory::edit(tx, reference, |memory| memory.maintenance = None);
        return Ok(());
    }
    let stack = resolve::stack(view, reference)?;
    if let Some(wanted) = wanted {
        check(wanted).map_err(|message| Rejection::new(RejectionCode::Invalid, message))?;
        if view
            .services_of_stack(&stack.id)
            .all(|service| routes::of_service(service).is_empty())
        {
            let message = format!(
                "stack {:?} has no routes, so no visitor would notice",
                stack.spec.name
            );
            return Err(Rejection::new(RejectionCode::Invalid, message)
                .with_hint("maintenance does not apply to published ports"));
        }
    } else if stack.maintenance.is_none() {
        return Ok(());
    }
    tx.put(Stack {
        maintenance: wanted.map(|wanted| Maintenance {
            since: tx.wall,
            ..wanted.clone()
        }),
        deployed_at: Some(stack.deploy_time()),
        ..Stack::clone(stack)
    });
    Ok(())
}

fn check(maintenance: &Maintenance) -> Result<(), String> {
    let Maintenance {
        retry_after,
        allow,
        page,
        since: _,
    } = maintenance;
    if !RETRY_TIMES.contains(retry_after) {
        Err(format!(
            "expected a time to retry from 1s to 168h, found {retry_after:?}"
        ))
    } else if allow.len() > MAX_SUBNETS {
        Err(format!(
            "expected at most {MAX_SUBNETS} allowed subnets, found {}",
            allow.len()
        ))
    } else if page.len() > MAX_PAGE_BYTES {
        Err(format!(
            "expected a page of at most 64 KiB, found {} bytes",
            page.len()
        ))
    } else {
        Ok(())
    }
}
