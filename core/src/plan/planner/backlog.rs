//! Services whose work exceeds one batch. They continue only when the planner has nothing else to do, so a large
//! change does not delay small ones.

use crate::model::{ServiceId, Slot};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// For each waiting service, the first slot that its sweep has not marked yet, if there is one.
    deferred: BTreeMap<ServiceId, Option<Slot>>,
    /// Sweeps that may mark their next batch.
    resumed: BTreeMap<ServiceId, Slot>,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.deferred.is_empty() && self.resumed.is_empty()
    }

    pub(super) fn defer(&mut self, service: &ServiceId, sweep_from: Option<Slot>) {
        self.deferred.insert(service.clone(), sweep_from);
    }

    /// Drops a service whose sweep starts over.
    pub(super) fn forget(&mut self, service: &ServiceId) {
        self.deferred.remove(service);
        self.resumed.remove(service);
    }

    /// Lets every deferred service run one more batch. Returns false if there is none.
    pub(super) fn resume(&mut self) -> bool {
        let deferred = std::mem::take(&mut self.deferred);
        let any = !deferred.is_empty();
        let sweeps = deferred
            .into_iter()
            .filter_map(|(service, from)| Some((service, from?)));
        self.resumed.extend(sweeps);
        any
    }

    pub(super) fn pop_sweep(&mut self) -> Option<(ServiceId, Slot)> {
        self.resumed.pop_first()
    }

    /// Removes and returns the first service of `queue` that is not deferred.
    pub(super) fn pop_ready(&self, queue: &mut BTreeSet<ServiceId>) -> Option<ServiceId> {
        let ready = queue
            .iter()
            .find(|service| !self.deferred.contains_key(*service))?;
        queue.take(&ready.clone())
    }
}
