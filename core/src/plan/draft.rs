//! A plan under construction: a store view with the plan's changes so far applied.
//!
//! All parts of the planner read and write through the draft, so the scheduler sees a task that an
//! orchestrator has just created. Multiple changes to one object are merged. The draft makes no decisions
//! itself.

use crate::{
    model::{
        Attachment, IdGen, Network, NetworkId, Node, ResolvedNetworkUse, Revision, Service, Task, TaskId,
        Timestamp, WallTime,
    },
    plan::allocator::{
        AddressAllocator, AddressesExhausted, GROWTH_RETRY_INTERVAL, PendingServices, RequestedPorts,
        TableProgress, reserved,
    },
    request::endpoint::AllocationContext,
    store::{Change, Object, ObjectKey, StoreView, format, held_by_task},
};
use std::{collections::BTreeMap, sync::Arc};

/// A task before and after a change. `old` is `None` on creation, `new` on deletion.
#[derive(Clone, Debug)]
pub(crate) struct TaskChange {
    pub(crate) old: Option<Arc<Task>>,
    pub(crate) new: Option<Arc<Task>>,
}

#[derive(Debug)]
pub(crate) struct Draft<'a> {
    base: &'a StoreView,
    view: StoreView,
    changes: BTreeMap<ObjectKey, Change>,
    touched: Vec<TaskChange>,
    allocator: AddressAllocator,
    pub(crate) ids: &'a mut IdGen,
    pub(crate) now: Timestamp,
    pub(crate) wall: WallTime,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(
        base: &'a StoreView,
        allocator: AddressAllocator,
        ids: &'a mut IdGen,
        now: Timestamp,
        wall: WallTime,
    ) -> Self {
        Self {
            base,
            view: base.clone(),
            changes: BTreeMap::new(),
            touched: Vec::new(),
            allocator,
            ids,
            now,
            wall,
        }
    }

    pub(crate) fn set_table_progress(&mut self, progress: TableProgress) {
        self.allocator.set_table_progress(progress);
    }

    /// Returns the state with the plan's changes so far.
    pub(crate) fn view(&self) -> &StoreView {
        &self.view
    }

    /// Stores a task, unless it is unchanged.
    pub(crate) fn put_task(&mut self, task: Task) {
        let id = task.id.clone();
        let old = self.view.task(&task.id).cloned();
        let is_changed = self.put(task.into());
        if !is_changed {
            return;
        }
        let Some(new) = self.view.task(&id).cloned() else {
            return;
        };
        if let Some(old) = &old
            && held_by_task(&new).is_empty()
        {
            self.release_addresses(old);
        }
        self.touched.push(TaskChange { old, new: Some(new) });
    }

    pub(crate) fn delete_task(&mut self, id: &TaskId) {
        let Some(old) = self.view.task(id).cloned() else {
            return;
        };
        self.delete(ObjectKey::Task(id.clone()));
        self.release_addresses(&old);
        self.touched.push(TaskChange {
            old: Some(old),
            new: None,
        });
    }

    /// Allocates an address in each network, or none at all, using reserved addresses where they exist. The
    /// caller must store the task that holds them next.
    ///
    /// Non-internal networks come first, because a container's first interface provides egress. Otherwise the
    /// user's order is kept.
    pub(crate) fn allocate_addresses(
        &mut self,
        networks: &[ResolvedNetworkUse],
        reserved: &[Attachment],
    ) -> Result<Vec<Attachment>, AddressesExhausted> {
        let mut networks: Vec<_> = networks.iter().map(|used| &used.network).collect();
        let internal = |id: &NetworkId| self.view.network(id).is_some_and(|network| network.spec.internal);
        networks.sort_by_cached_key(|id| internal(id));
        let static_attachment = |id: &NetworkId| reserved::static_attachment(reserved, id);
        let others = networks
            .iter()
            .copied()
            .filter(|id| static_attachment(id).is_none());
        let allocated = self.allocator.allocate(&self.view, others, self.now);
        let with_growth_retry = |mut exhausted: AddressesExhausted| {
            if exhausted.growth_blocker.is_some() {
                let retry_at = self.now.after(GROWTH_RETRY_INTERVAL);
                exhausted.retry_at = Some(exhausted.retry_at.map_or(retry_at, |at| at.min(retry_at)));
            }
            exhausted
        };
        let mut allocated = allocated.map_err(with_growth_retry)?.into_iter();
        let attachments = networks
            .iter()
            .map(|id| static_attachment(id).or_else(|| allocated.next()));
        Ok(attachments.flatten().collect())
    }

    /// Returns the context for allocating a service's addresses and ports. The caller must store the service
    /// next.
    pub(crate) fn allocation(&mut self) -> AllocationContext<'_> {
        static NO_SERVICE: PendingServices = PendingServices::new();
        static NO_PORT: RequestedPorts = RequestedPorts::new();
        static NO_STACK: PendingServices = PendingServices::new();
        AllocationContext {
            view: &self.view,
            allocator: &mut self.allocator,
            now: self.now,
            pending: &NO_SERVICE,
            requested_ports: &NO_PORT,
            stack: &NO_STACK,
        }
    }

    /// Returns when the network's last quarantine ends, or when to check again.
    pub(crate) fn quarantined_until(&self, network: &Network) -> Option<Timestamp> {
        self.allocator.quarantined_until(network, self.now)
    }

    /// Releases a task's addresses. They are quarantined if the task was ever assigned.
    fn release_addresses(&mut self, task: &Task) {
        let held = held_by_task(task);
        if task.is_unassigned() {
            self.allocator.release_unused(held);
        } else {
            self.allocator.quarantine(&self.view, held, self.now);
        }
    }

    pub(crate) fn put_service(&mut self, service: Service) {
        self.put(service.into());
    }

    pub(crate) fn put_revision(&mut self, revision: Revision) {
        self.put(revision.into());
    }

    /// Deletes a service and quarantines its addresses. Its tasks remain until they are stopped and reaped.
    pub(crate) fn delete_service(&mut self, service: &Service) {
        self.allocator
            .quarantine(&self.view, &service.endpoint.vips, self.now);
        self.allocator
            .quarantine(&self.view, &service.endpoint.reserved, self.now);
        self.delete(ObjectKey::Service(service.id.clone()));
    }

    /// Stores a node, and returns whether that changed it.
    pub(crate) fn put_node(&mut self, node: Node) -> bool {
        self.put(node.into())
    }

    pub(crate) fn delete(&mut self, key: ObjectKey) {
        self.view.delete(&key);
        if self.base.get(&key).is_some() {
            self.changes.insert(key.clone(), Change::Delete(key));
        } else {
            // Created and deleted within this plan, so no change is needed.
            self.changes.remove(&key);
        }
    }

    /// Stores an object as far as the entry format allows, and returns whether that changed it.
    fn put(&mut self, object: Object) -> bool {
        let key = object.key();
        let object = format::reduce(object, self.base.version());
        let is_changed = self.view.get(&key).as_ref() != Some(&object);
        if is_changed {
            self.view.put(object.clone());
            self.changes.insert(key, Change::Put(object));
        }
        is_changed
    }

    /// Returns the tasks changed since the last call.
    pub(crate) fn take_touched(&mut self) -> Vec<TaskChange> {
        std::mem::take(&mut self.touched)
    }

    /// Returns the number of changes in the plan.
    pub(crate) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Returns the plan's changes, sorted by kind and id.
    pub(crate) fn finish(mut self) -> Vec<Change> {
        for network in self.allocator.changed_networks(&self.view, self.now) {
            self.put(network.into());
        }
        self.changes.into_values().collect()
    }
}
