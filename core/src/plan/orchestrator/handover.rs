//! Decides when a slot's old task stops in favour of its successor.
//!
//! With stop-first, that is when the successor's node has its image and files. With start-first, it is when the successor
//! runs and accepts the connections of its routes. A successor that fails therefore leaves the old task serving.

use super::{
    drain,
    eviction::{Eviction, eviction_reason},
    tasks::{is_live, lacks_address, stop_with_cause},
};
use crate::{
    model::{
        DesiredState, Service, Task, TaskState, Timestamp, UpdateOrder, UpdateState, WaitCause,
        reason_texts::REPLACED,
    },
    plan::{draft::Draft, listeners, one_offs, updater},
    store::StoreView,
};
use std::sync::Arc;

/// The fate of an old task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handover {
    Now,
    /// The task keeps running, and is examined again at this time.
    Later(Option<Timestamp>),
}

/// Stops the slot's live tasks beside `current`, except for one whose successor is not ready. Returns when to look again.
pub(crate) fn stop_predecessors(
    draft: &mut Draft<'_>,
    service: &Service,
    current: &Task,
    tasks: &[Arc<Task>],
) -> Option<Timestamp> {
    let others = || tasks.iter().filter(|task| is_live(task) && task.id != current.id);
    let best = others().max_by_key(|task| (listeners::is_serving(service, task), task.status.has_run()))?;
    let handover = decide(draft, service, best, current);
    for old in others().filter(|task| task.id != best.id || handover == Handover::Now) {
        if old.revision == current.revision || old.sequence > current.sequence {
            stop_with_cause(
                draft,
                old,
                DesiredState::Shutdown,
                "another task has its slot",
                None,
            );
        } else {
            stop_with_cause(
                draft,
                old,
                DesiredState::Shutdown,
                REPLACED,
                Some(WaitCause::Replaced),
            );
        }
    }
    match handover {
        Handover::Now => None,
        Handover::Later(at) => at,
    }
}

/// Returns whether `new` may start before `old` has stopped.
pub(super) fn overlaps(view: &StoreView, service: &Service, old: &Task, new: &Task) -> bool {
    !new.is_provisional && starts_first(view, service, old, new.revision)
}

/// Returns whether the service's order lets a task of `revision` start before the old task stops.
pub(super) fn starts_first(view: &StoreView, service: &Service, old: &Task, revision: u64) -> bool {
    let config = match &service.update {
        Some(update) if old.revision != revision => updater::config(service, update),
        Some(_) | None => &service.spec.update,
    };
    updater::order(service, config) == UpdateOrder::StartFirst && !one_offs::runs_to_end(view, service, old)
}

fn decide(draft: &Draft<'_>, service: &Service, old: &Task, new: &Task) -> Handover {
    let view = draft.view();
    let eviction = eviction_reason(view, old).filter(|eviction| *eviction != Eviction::NodeUnhealthy);
    if eviction.is_none() && one_offs::runs_to_end(view, service, old) {
        return Handover::Later(None);
    }
    if old.status.state != TaskState::Running || one_offs::has_finished(view, service, new) {
        return Handover::Now;
    }
    let overlaps = overlaps(view, service, old, new);
    if eviction.is_some() {
        // A drain keeps the service's order, but does not wait for the image of a stop-first successor.
        let is_awaited = new.is_unassigned() || (overlaps && new.status.state != TaskState::Running);
        let planned = drain::planned_eviction(view, service, old);
        return match planned.and_then(|_| drain::awaited_until(new, draft.now)) {
            Some(until) if is_awaited => Handover::Later(Some(until)),
            Some(_) | None if planned.is_some() && overlaps => until_listening(draft.now, service, old, new),
            Some(_) | None => Handover::Now,
        };
    }
    match new.status.state {
        TaskState::Running => until_listening(draft.now, service, old, new),
        _ if overlaps => Handover::Later(None),
        TaskState::Ready | TaskState::Starting => {
            let delay = new.not_before.filter(|at| *at > draft.now);
            delay.map_or(Handover::Now, |at| Handover::Later(Some(at)))
        }
        // The old task may hold the last address of a network.
        _ if lacks_address(new) => Handover::Now,
        _ => Handover::Later(None),
    }
}

/// Keeps an old task that serves its routes while its successor does not. During an update, the failure action ends that.
fn until_listening(now: Timestamp, service: &Service, old: &Task, new: &Task) -> Handover {
    if listeners::closed_port(service, new).is_none() || !listeners::is_serving(service, old) {
        return Handover::Now;
    }
    let state = service.update.as_ref().map(|update| update.state);
    let is_over = matches!(
        state,
        None | Some(UpdateState::Completed | UpdateState::RolledBack)
    );
    let deadline = listeners::deadline(service, new);
    if !is_over && old.revision != new.revision {
        Handover::Later(None)
    } else if deadline > now {
        Handover::Later(Some(deadline))
    } else {
        Handover::Now
    }
}
