//! An index of one service's slots by state, so that no decision about the service visits all its tasks.
//!
//! The planner records each slot after reconciling it. It consults the census only while none of the service's
//! slots is dirty, so the census then matches the store.

use super::{drain::DrainSlots, job::JobSlots, replicated::ReplicaSlots, tasks::slot_tasks};
use crate::{
    model::{Service, Slot},
    plan::updater::UpdateProgress,
    store::StoreView,
};
use std::collections::BTreeSet;

/// Debug builds verify the census of a service with at most this many tasks.
const MAX_VERIFIED_TASKS: usize = 32;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Census {
    pub(crate) replicas: ReplicaSlots,
    pub(crate) job: JobSlots,
    pub(crate) drain: DrainSlots,
    pub(crate) update: UpdateProgress,
}

impl Census {
    /// Records the current state of one slot.
    pub(crate) fn record(&mut self, view: &StoreView, service: &Service, slot: &Slot) {
        let tasks = slot_tasks(view, service, slot);
        if let Slot::Replica(number) = *slot {
            self.replicas.record(view, number, &tasks);
            self.job.record(view, service, number, &tasks);
        }
        self.drain.record(view, service, slot, &tasks);
        self.update.record(view, service, slot, &tasks);
    }

    /// Asserts in debug builds that the census of a small service equals one computed from scratch.
    pub(crate) fn debug_verify(&self, view: &StoreView, service: &Service) {
        let tasks = || view.tasks_of_service(&service.id);
        if cfg!(debug_assertions) && tasks().nth(MAX_VERIFIED_TASKS).is_none() {
            let mut fresh = Self::default();
            tasks().for_each(|task| fresh.record(view, service, &task.slot));
            assert_eq!(*self, fresh, "the census of {} is stale", service.spec.name);
        }
    }
}

/// Adds `item` to the set or removes it.
pub(crate) fn set_member<T: Ord>(set: &mut BTreeSet<T>, item: T, is_member: bool) {
    if is_member {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}
