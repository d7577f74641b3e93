//! The changes of a user's request as they are collected, and a view of the store with them applied.
//!
//! All request handlers read and write through `Transaction`, so a stack's second service sees the first
//! one's allocations. If an object is changed several times, the last change replaces the first in the list.
//! The transaction makes no decisions itself.

use super::RequestContext;
use crate::{
    model::{IdGen, NodeId, Timestamp, WallTime},
    plan::allocator::{AddressAllocator, PendingServices, RequestedPorts, UsedSubnets},
    request::rejection::Rejection,
    review::Finding,
    store::{Change, ENTRY_VERSION, Object, ObjectKey, StoreView, format},
};
use std::collections::BTreeMap;

pub(super) type PlanResult<T> = Result<T, Rejection>;

#[derive(Debug)]
pub(super) struct Transaction<'a> {
    base: &'a StoreView,
    pub(super) view: StoreView,
    changes: Vec<Option<Change>>,
    positions: BTreeMap<ObjectKey, usize>,
    pub(super) allocator: AddressAllocator,
    /// Ranges that new networks must avoid, computed on first use.
    used_subnets: Option<UsedSubnets>,
    /// Services that the transaction has yet to write.
    pub(super) pending: PendingServices,
    /// The existing services of the stack being deployed.
    pub(super) stack: PendingServices,
    /// Published ports that the transaction's services request explicitly.
    pub(super) requested_ports: RequestedPorts,
    /// Set for a rollback, whose updates start no canaries.
    pub(super) skips_canaries: bool,
    /// The findings that follow from the request itself, and not from its changes.
    pub(super) findings: Vec<Finding>,
    pub(super) ids: &'a mut IdGen,
    pub(super) now: Timestamp,
    pub(super) wall: WallTime,
    /// The entry format to write.
    pub(super) version: u32,
}

impl<'a> Transaction<'a> {
    pub(super) fn new(base: &'a StoreView, ctx: &'a mut RequestContext<'_>) -> Self {
        Self {
            base,
            view: base.clone(),
            changes: Vec::new(),
            positions: BTreeMap::new(),
            allocator: AddressAllocator::new(ctx.table_progress.clone()),
            used_subnets: None,
            pending: PendingServices::new(),
            stack: PendingServices::new(),
            requested_ports: RequestedPorts::new(),
            skips_canaries: false,
            findings: Vec::new(),
            ids: ctx.ids,
            now: ctx.now,
            wall: ctx.wall,
            version: ctx.version,
        }
    }

    /// Returns the state before the transaction.
    pub(super) fn base(&self) -> &'a StoreView {
        self.base
    }

    /// Stores an object as far as the entry format allows. A change that is entirely left out is not recorded.
    pub(super) fn put(&mut self, object: impl Into<Object>) {
        let whole = object.into();
        let version = self.version.max(self.base.version());
        let object = format::reduce(whole.clone(), version);
        if version < ENTRY_VERSION
            && object != whole
            && self.view.get(&object.key()).as_ref() == Some(&object)
        {
            return;
        }
        self.view.put(object.clone());
        self.record(object.key(), Some(Change::Put(object)));
    }

    pub(super) fn delete(&mut self, key: ObjectKey) {
        self.view.delete(&key);
        let exists = self.base.get(&key).is_some();
        self.record(key.clone(), exists.then_some(Change::Delete(key)));
    }

    /// Runs a step on the transaction's present state, and discards its changes.
    pub(super) fn rehearse(
        &self,
        step: impl FnOnce(&mut Transaction<'_>) -> PlanResult<()>,
    ) -> PlanResult<()> {
        let mut ids = IdGen::from_number(0);
        let mut context = RequestContext::for_dry_run(&self.view, &mut ids, self.wall);
        step(&mut Transaction::new(&self.view, &mut context))
    }

    pub(super) fn used_subnets(&mut self) -> &mut UsedSubnets {
        let view = &self.view;
        self.used_subnets
            .get_or_insert_with(|| UsedSubnets::from_view(view, None))
    }

    /// Lets the transaction's new networks reuse the subnets of networks that other nodes own.
    pub(super) fn limit_subnets_to(&mut self, node: &NodeId) {
        self.used_subnets = Some(UsedSubnets::from_view(&self.view, Some(node)));
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = &Change> {
        self.changes.iter().flatten()
    }

    /// Returns whether the transaction has no changes yet.
    pub(super) fn is_empty(&self) -> bool {
        self.changes.iter().all(Option::is_none)
    }

    pub(super) fn finish(mut self) -> Vec<Change> {
        for network in self.allocator.changed_networks(&self.view, self.now) {
            self.put(network);
        }
        self.changes.into_iter().flatten().collect()
    }

    fn record(&mut self, key: ObjectKey, change: Option<Change>) {
        let index = *self.positions.entry(key).or_insert(self.changes.len());
        if index == self.changes.len() {
            self.changes.push(change);
        } else {
            self.changes[index] = change;
        }
    }
}
