//! Canaries: extra tasks of a new revision that run before an update replaces any replica.
//!
//! They have slots of their own, which exist until the update ends. Until the promotion, all other slots are
//! restarted, moved and added with the previous revision.

use crate::{
    model::{CANARY_SLOT_BASE, CanaryStatus, Service, Slot, Timestamp, UpdateState},
    plan::{
        dispatcher::TableCanary,
        draft::Draft,
        listeners,
        orchestrator::{
            replicated,
            tasks::{InheritedState, create, is_live, slot_tasks},
        },
    },
};
use std::collections::BTreeSet;

/// Fewer requests count as this many, so that a single early error fails no canary.
const MIN_REQUESTS: u64 = 100;

/// Returns the failure to record if the canaries have answered too many requests with an error.
pub fn judge(service: &Service, requests: u64, errors: u64) -> Option<String> {
    let (spec, status) = service.unpromoted_canary()?;
    if status.failure.is_some() {
        return None;
    }
    let limit = spec.max_errors?;
    (errors.saturating_mul(100) > requests.max(MIN_REQUESTS).saturating_mul(limit.into())).then(|| {
        format!("due to errors of the canaries: {errors} of {requests} requests failed, more than {limit}%")
    })
}

/// Returns whether only `service promote` can continue the update.
pub(crate) fn awaits_user(service: &Service) -> bool {
    service
        .unpromoted_canary()
        .is_some_and(|(spec, status)| spec.promote_after.is_none() && status.healthy_since.is_some())
}

/// Returns whether canaries get a share of the requests. They would get all of them if no replica ran.
pub(crate) fn shares_requests(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    service.unpromoted_canary().is_some() && state == Some(UpdateState::Updating)
}

/// Returns the revision of a slot's next task if it must not be the service's current one.
pub(crate) fn stable_revision(service: &Service, slot: &Slot) -> Option<u64> {
    let previous = service.previous_revision?;
    (service.unpromoted_canary().is_some() && !slot.is_canary()).then_some(previous)
}

/// Returns how proxies treat the canary slots, unless they are balanced like the others.
pub(crate) fn table_entry(service: &Service) -> Option<TableCanary> {
    let (spec, update) = service.spec.routing.canary.zip(service.update.as_ref())?;
    let weight = match update.state {
        UpdateState::Updating => service.unpromoted_canary().map(|_| spec.weight)?,
        UpdateState::Paused | UpdateState::RollingBack => Some(0),
        UpdateState::Completed | UpdateState::RollbackPaused | UpdateState::RolledBack => return None,
    };
    Some(TableCanary {
        weight,
        since: update.since,
    })
}

/// Adds and removes canary slots. `occupied` has the numbers of the existing ones.
pub(crate) fn reconcile_slots(draft: &mut Draft<'_>, service: &Service, occupied: &BTreeSet<u32>) {
    let desired: BTreeSet<u32> = slot_numbers(service).collect();
    for number in desired.difference(occupied) {
        create(draft, service, &Slot::Replica(*number), InheritedState::default());
    }
    // The tasks show why their update was abandoned.
    let is_abandoned = service
        .update
        .as_ref()
        .is_some_and(|it| it.state != UpdateState::Completed);
    for number in occupied.difference(&desired) {
        let reason = "the canary is no longer needed";
        replicated::vacate(draft, service, &Slot::Replica(*number), is_abandoned, reason);
    }
}

/// Records whether all canaries are healthy, and promotes them in time. Returns when to run again.
pub(crate) fn observe(draft: &mut Draft<'_>, service: &Service) -> Option<Timestamp> {
    let (spec, status) = service.unpromoted_canary()?;
    let is_healthy = slot_numbers(service).all(|number| {
        slot_tasks(draft.view(), service, &Slot::Replica(number))
            .iter()
            .any(|task| {
                is_live(task) && task.revision == service.revision && listeners::is_serving(service, task)
            })
    });
    let healthy_since = is_healthy.then(|| status.healthy_since.unwrap_or(draft.now));
    let due = healthy_since
        .zip(spec.promote_after)
        .map(|(since, delay)| since.after(delay));
    let next = CanaryStatus {
        healthy_since,
        promoted: due.is_some_and(|due| due <= draft.now),
        ..status.clone()
    };
    if next == *status {
        return due;
    }
    draft.put_service(with_status(service, next));
    None
}

/// Returns the service with this state of its canaries, and the matching message.
pub(crate) fn with_status(service: &Service, status: CanaryStatus) -> Service {
    let mut next = service.clone();
    if let Some(update) = &mut next.update {
        let message = match (status.promoted, status.healthy_since) {
            (true, _) => "update in progress",
            (false, Some(_)) => "the canaries are healthy and wait for their promotion",
            (false, None) => "waiting for the canaries to become healthy",
        };
        update.set_message(message);
        update.canary = Some(status);
    }
    next
}

/// Returns the number of the service's canary slots.
pub(crate) fn count(service: &Service) -> u32 {
    let is_active = service
        .update
        .as_ref()
        .is_some_and(|update| update.canary.is_some());
    match service.spec.routing.canary {
        Some(spec) if is_active => spec.replicas,
        _ => 0,
    }
}

fn slot_numbers(service: &Service) -> impl Iterator<Item = u32> + use<> {
    (1..=count(service)).map(|index| CANARY_SLOT_BASE + index)
}
