//! The planner's work queues, and the rules that decide which objects a change marks dirty.
//!
//! A dirty object is one that needs reconciling. Marking too many is harmless, because reconciling a
//! converged object changes nothing, but none may be missed. All queues are sorted, so the order of work is
//! deterministic.

mod changes;

use super::{ChangeSource, awaiting::DependencyWaits, backlog::Backlog, sessions::is_watched};
use crate::{
    data::volumes::writers,
    model::{NetworkId, NodeId, Service, ServiceId, Slot, StackId, Task, Timestamp},
    plan::{
        allocator::AddressesExhausted,
        dependencies,
        draft::TaskChange,
        orchestrator::{census::Census, global, sharing, slot},
        scheduler::Scheduler,
    },
    store::{AddressHolder, Event, EventKind, Object, StoreView, held_by_task},
};
use changes::{affects_planning, changes_load, is_only_scaled};
use std::collections::{BTreeMap, BTreeSet};

/// An object to mark dirty at a given time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    Slot(ServiceId, Slot),
    Update(ServiceId),
    Drain(ServiceId),
    Schedule(ServiceId),
    Rebalance(ServiceId),
    Outcome(ServiceId),
    Network(NetworkId),
    Removal(ServiceId),
}

#[derive(Debug, Default)]
pub(crate) struct DirtySet {
    /// Nodes whose tasks and global-service slots need reconciling.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// Services whose dependencies need checking. Processed before `slots`, because reconciling a slot copies
    /// the unmet dependencies into its task's wait reason.
    pub(crate) dependencies: BTreeSet<ServiceId>,
    /// Services for which every slot needs reconciling.
    pub(crate) sweeps: BTreeSet<ServiceId>,
    pub(crate) slots: BTreeSet<(ServiceId, Slot)>,
    pub(super) backlog: Backlog,
    /// The state of each service's slots when they were last reconciled.
    pub(super) censuses: BTreeMap<ServiceId, Census>,
    /// The slots that an unfinished scale-down will remove next.
    pub(super) surplus: BTreeMap<ServiceId, Vec<u32>>,
    /// Services whose slot count needs reconciling.
    pub(crate) services: BTreeSet<ServiceId>,
    pub(crate) updates: BTreeSet<ServiceId>,
    /// Services that may be able to move further replicas off their nodes.
    pub(crate) drains: BTreeSet<ServiceId>,
    /// All services with replicas that are waiting to leave a node.
    pub(super) draining: BTreeSet<ServiceId>,
    pub(super) schedules: BTreeSet<ServiceId>,
    pub(super) rebalances: BTreeSet<ServiceId>,
    /// Services whose tasks may have proven their revision.
    pub(super) outcomes: BTreeSet<ServiceId>,
    /// Services whose update may be waiting for a node. May include finished updates.
    updating: BTreeSet<ServiceId>,
    /// Slots that wait for a dependency to run again after a reboot or node loss, by the dependency's name.
    /// An entry is removed when its slots are marked dirty.
    recovering: BTreeMap<String, BTreeSet<(ServiceId, Slot)>>,
    pub(crate) revisions: BTreeSet<ServiceId>,
    /// Services of removed stacks whose dependents may have stopped.
    pub(crate) removals: BTreeSet<ServiceId>,
    /// All services pending removal, by the dependents that they wait for.
    pending_removals: BTreeMap<ServiceId, BTreeSet<ServiceId>>,
    /// Networks to check for waiting tasks and pending deletion.
    pub(crate) networks: BTreeSet<NetworkId>,
    /// Slots whose task is waiting for an address, by the network that was full at the last attempt.
    address_waiters: BTreeMap<NetworkId, BTreeSet<(ServiceId, Slot)>>,
    /// The reverse index of `address_waiters`.
    awaited_network: BTreeMap<(ServiceId, Slot), NetworkId>,
    pub(super) awaiting: DependencyWaits,
    /// Global services, which any node change may affect.
    globals: BTreeSet<ServiceId>,
    /// Services that share another service's namespaces, by that service's name. May include stale entries.
    sharers: BTreeMap<String, BTreeSet<ServiceId>>,
    timers: BTreeSet<(Timestamp, Timer)>,
    /// The earliest requested time of each timer.
    armed: BTreeMap<Timer, Timestamp>,
}

impl DirtySet {
    /// Marks everything dirty, including tasks and revisions whose service is gone.
    pub(crate) fn restart(&mut self, view: &StoreView) {
        *self = Self::default();
        for service in view.services() {
            self.mark_service(service);
        }
        let of_tasks = view.tasks().map(|task| &task.service);
        let of_revisions = view.revisions().map(|revision| &revision.key.service);
        for id in of_tasks.chain(of_revisions) {
            if view.service(id).is_none() && !self.sweeps.contains(id) {
                self.sweeps.insert(id.clone());
                self.revisions.insert(id.clone());
            }
        }
        let removed = view.networks().filter(|network| network.status.removed);
        self.networks.extend(removed.map(|network| network.id.clone()));
    }

    pub(crate) fn has_work(&self) -> bool {
        !(self.nodes.is_empty()
            && self.dependencies.is_empty()
            && self.sweeps.is_empty()
            && self.slots.is_empty()
            && self.backlog.is_empty()
            && self.services.is_empty()
            && self.updates.is_empty()
            && self.drains.is_empty()
            && self.schedules.is_empty()
            && self.rebalances.is_empty()
            && self.outcomes.is_empty()
            && self.revisions.is_empty()
            && self.removals.is_empty()
            && self.networks.is_empty())
    }

    pub(crate) fn next_timer(&self) -> Option<Timestamp> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub(crate) fn wake_at(&mut self, at: Timestamp, timer: Timer) {
        if let Some(old) = self.armed.get(&timer).copied() {
            if old <= at {
                return;
            }
            self.timers.remove(&(old, timer.clone()));
        }
        self.armed.insert(timer.clone(), at);
        self.timers.insert((at, timer));
    }

    /// Marks the objects of all expired timers dirty.
    pub(crate) fn fire(&mut self, now: Timestamp) {
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            let Some((_, timer)) = self.timers.pop_first() else {
                return;
            };
            self.armed.remove(&timer);
            match timer {
                Timer::Slot(service, slot) => self.slots.insert((service, slot)),
                Timer::Update(service) => self.updates.insert(service),
                Timer::Drain(service) => self.drains.insert(service),
                Timer::Schedule(service) => self.schedules.insert(service),
                Timer::Rebalance(service) => self.rebalances.insert(service),
                Timer::Outcome(service) => self.outcomes.insert(service),
                Timer::Network(network) => self.networks.insert(network),
                Timer::Removal(service) => self.removals.insert(service),
            };
        }
    }

    /// Marks the service's run or rebalance, which any change of a slot may advance.
    pub(super) fn mark_active_automation(&mut self, service: &Service) {
        if service.automation.job.active_run().is_some() {
            self.schedules.insert(service.id.clone());
        }
        if service.active_rebalance().is_some() {
            self.rebalances.insert(service.id.clone());
        }
    }

    /// Records that a slot waits to leave its node, or for dependencies to run again. Also requeues the
    /// service's drain if it has one, since any change of a slot may let the next replica move.
    pub(crate) fn slot_waits(&mut self, service: &ServiceId, slot: &Slot, waits: &slot::SlotWaits) {
        if waits.drain {
            self.draining.insert(service.clone());
        }
        if self.draining.contains(service) {
            self.drains.insert(service.clone());
        }
        for name in &waits.recovery {
            let slots = self.recovering.entry(name.clone()).or_default();
            slots.insert((service.clone(), slot.clone()));
        }
    }

    fn wake_recovering(&mut self, name: &str) {
        self.slots
            .extend(self.recovering.remove(name).into_iter().flatten());
    }

    /// Records which network's address the slot's task is waiting for, if any.
    pub(crate) fn set_address_wait(
        &mut self,
        service: &ServiceId,
        slot: &Slot,
        exhausted: Option<AddressesExhausted>,
    ) {
        let key = (service.clone(), slot.clone());
        if let Some(before) = self.awaited_network.remove(&key)
            && let Some(slots) = self.address_waiters.get_mut(&before)
        {
            slots.remove(&key);
            if slots.is_empty() {
                self.address_waiters.remove(&before);
            }
        }
        let Some(exhausted) = exhausted else {
            return;
        };
        if let Some(at) = exhausted.retry_at {
            self.wake_at(at, Timer::Network(exhausted.network.clone()));
        }
        self.address_waiters
            .entry(exhausted.network.clone())
            .or_default()
            .insert(key.clone());
        self.awaited_network.insert(key, exhausted.network);
    }

    /// Returns the first slot that is waiting for an address in the network.
    pub(crate) fn first_address_waiter(&self, network: &NetworkId) -> Option<(ServiceId, Slot)> {
        self.address_waiters.get(network)?.first().cloned()
    }

    /// Marks a network dirty after one of its addresses was released.
    fn address_released(&mut self, view: &StoreView, network: &NetworkId) {
        let removed = view
            .network(network)
            .is_some_and(|network| network.status.removed);
        if removed || self.address_waiters.contains_key(network) {
            self.networks.insert(network.clone());
        }
    }

    /// Handles a change that the planner did not make.
    pub(crate) fn observe(&mut self, view: &StoreView, event: &Event, scheduler: &mut Scheduler) {
        match &event.object {
            Object::Task(task) => {
                let old = match &event.old {
                    Some(Object::Task(old)) => Some(old.clone()),
                    _ => None,
                };
                let touched = match event.kind {
                    EventKind::Removed => TaskChange {
                        old: Some(task.clone()),
                        new: None,
                    },
                    EventKind::Created | EventKind::Updated => TaskChange {
                        old,
                        new: Some(task.clone()),
                    },
                };
                self.touch(view, &touched, scheduler, ChangeSource::Other);
            }
            Object::Node(node) => {
                if !matches!(&event.old, Some(Object::Node(old)) if !affects_planning(old, node)) {
                    self.nodes.insert(node.id.clone());
                }
            }
            Object::Service(service) => {
                scheduler.service_changed();
                if view.service(&service.id).is_none() {
                    self.service_gone(view, service);
                } else if matches!(&event.old, Some(Object::Service(old)) if is_only_scaled(old, service)) {
                    self.mark_service_without_slots(service);
                } else {
                    self.mark_service(service);
                    self.mark_displaced_tasks(view, service);
                    if matches!(&event.old, Some(Object::Service(old)) if old.spec.depends_on != service.spec.depends_on)
                    {
                        // An update tolerates failures only while another service waits for its completion.
                        self.updates.extend(self.updating.iter().cloned());
                        self.mark_stack(view, service.stack.as_ref());
                    }
                }
            }
            // The result of a backup, an alert, a floating address or the memory of a stack affects no service.
            Object::Cluster(new)
                if matches!(&event.old, Some(Object::Cluster(old))
                    if old.spec == new.spec &&
                        (old.status.backup != new.status.backup || old.status.alerts != new.status.alerts
                            || old.status.addresses != new.status.addresses || old.status.stacks != new.status.stacks)) =>
                {}
            Object::Cluster(_) => self
                .sweeps
                .extend(view.services().map(|service| service.id.clone())),
            Object::Network(network) => {
                self.networks.insert(network.id.clone());
            }
            Object::ClusterVolume(volume) => {
                let copies = volume.mirror.iter().flat_map(|it| it.copies());
                self.nodes.extend(copies.map(|it| it.node.clone()));
                scheduler.service_changed();
            }
            Object::VolumeOperation(operation) => {
                let held = matches!(&event.old, Some(Object::VolumeOperation(old)) if old.holds_tasks());
                if held != operation.holds_tasks() {
                    self.nodes.extend(operation.nodes().into_iter().cloned());
                    scheduler.service_changed();
                }
            }
            Object::Stack(stack) => self.mark_stack(view, Some(&stack.id)),
            Object::Revision(_)
            | Object::Payload(_)
            | Object::PayloadVersion(_)
            | Object::User(_)
            | Object::HostCertificate(_)
            | Object::BackupStore(_) => {}
        }
    }

    /// Marks the outcomes and revisions of a stack's services. They depend on the stack's deploy, and on which services are
    /// awaited.
    fn mark_stack(&mut self, view: &StoreView, stack: Option<&StackId>) {
        for service in stack.into_iter().flat_map(|stack| view.services_of_stack(stack)) {
            self.outcomes.insert(service.id.clone());
            self.revisions.insert(service.id.clone());
        }
    }

    /// Marks the tasks that hold addresses reserved by this service, since they must be evicted.
    fn mark_displaced_tasks(&mut self, view: &StoreView, service: &Service) {
        for attachment in &service.endpoint.reserved {
            for holder in view.holders_of(&attachment.network, attachment.number) {
                if let AddressHolder::Task(task) = holder
                    && let Some(task) = view.task(task)
                {
                    self.slots.insert((task.service.clone(), task.slot.clone()));
                }
            }
        }
    }

    /// Marks a service and all its slots dirty.
    pub(crate) fn mark_service(&mut self, service: &Service) {
        self.sweeps.insert(service.id.clone());
        self.mark_service_without_slots(service);
    }

    fn mark_service_without_slots(&mut self, service: &Service) {
        self.surplus.remove(&service.id);
        if service.awaits_dependencies {
            self.dependencies.insert(service.id.clone());
        }
        if let Some(removal) = &service.removal {
            for dependent in &removal.after {
                self.pending_removals
                    .entry(dependent.clone())
                    .or_default()
                    .insert(service.id.clone());
            }
            self.removals.insert(service.id.clone());
        }
        self.dependencies
            .extend(self.awaiting.waiting_for(&service.spec.name).cloned());
        if service.is_scheduled() {
            self.schedules.insert(service.id.clone());
        }
        if service.spec.automation.rebalance || service.active_rebalance().is_some() {
            self.rebalances.insert(service.id.clone());
        }
        if global::is_global(service) {
            self.globals.insert(service.id.clone());
        }
        if let Some(other) = service.spec.task.container.shares_with() {
            let sharers = self.sharers.entry(other.to_owned()).or_default();
            sharers.insert(service.id.clone());
        }
        if slot::is_updating(service) {
            self.updates.insert(service.id.clone());
            self.updating.insert(service.id.clone());
        } else {
            self.updating.remove(&service.id);
        }
        self.wake_recovering(&service.spec.name);
        self.sweep_sharers(service, []);
        self.services.insert(service.id.clone());
        self.outcomes.insert(service.id.clone());
        self.revisions.insert(service.id.clone());
    }

    /// Handles a deleted service: its tasks and revisions need cleanup, and its addresses are released.
    pub(crate) fn service_gone(&mut self, view: &StoreView, service: &Service) {
        self.awaiting.remove(&service.id);
        self.globals.remove(&service.id);
        self.censuses.remove(&service.id);
        self.surplus.remove(&service.id);
        self.draining.remove(&service.id);
        self.updating.remove(&service.id);
        if !service.spec.depends_on.is_empty() {
            self.updates.extend(self.updating.iter().cloned());
            self.mark_stack(view, service.stack.as_ref());
        }
        self.wake_recovering(&service.spec.name);
        for dependent in service.removal.iter().flat_map(|removal| &removal.after) {
            if let Some(waiting) = self.pending_removals.get_mut(dependent) {
                waiting.remove(&service.id);
                if waiting.is_empty() {
                    self.pending_removals.remove(dependent);
                }
            }
        }
        self.removals.extend(
            self.pending_removals
                .get(&service.id)
                .into_iter()
                .flatten()
                .cloned(),
        );
        self.dependencies
            .extend(self.awaiting.waiting_for(&service.spec.name).cloned());
        self.sweeps.insert(service.id.clone());
        self.sweep_sharers(service, []);
        if let Some(other) = service.spec.task.container.shares_with()
            && let Some(sharers) = self.sharers.get_mut(other)
        {
            sharers.remove(&service.id);
            if sharers.is_empty() {
                self.sharers.remove(other);
            }
        }
        self.revisions.insert(service.id.clone());
        for attachment in service.endpoint.vips.iter().chain(&service.endpoint.reserved) {
            self.address_released(view, &attachment.network);
        }
    }

    /// Marks the services that share namespaces with `service` or with one of its `containers`, since their
    /// tasks may have to move.
    fn sweep_sharers(&mut self, service: &Service, containers: impl IntoIterator<Item = String>) {
        let standalone = service.spec.own.as_ref();
        let id = standalone.map(|_| crate::model::container_id(&service.id));
        for name in containers
            .into_iter()
            .chain(id)
            .chain([service.spec.name.clone()])
        {
            self.sweeps
                .extend(self.sharers.get(&name).into_iter().flatten().cloned());
        }
    }

    /// Handles a task that was created, changed or deleted.
    pub(crate) fn touch(
        &mut self,
        view: &StoreView,
        touched: &TaskChange,
        scheduler: &mut Scheduler,
        source: ChangeSource,
    ) {
        let sides = [touched.old.as_deref(), touched.new.as_deref()];
        let Some(task) = sides[1].or(sides[0]) else {
            return;
        };
        self.wake_other_services(view, task, sides);
        // After the scheduler placed a task, recheck its slot only if something may be waiting for the
        // placement: an update, a drain or an older task of the slot. The node itself is known to be
        // eligible.
        if source == ChangeSource::Scheduler
            && (self.updating.contains(&task.service)
                || self.draining.contains(&task.service)
                || view.tasks_of_slot(&task.service, &task.slot).nth(1).is_some())
        {
            self.slots.insert((task.service.clone(), task.slot.clone()));
        }
        if source == ChangeSource::Other {
            self.slots.insert((task.service.clone(), task.slot.clone()));
            if changes_load(sides) {
                for node in sides.into_iter().flatten().filter_map(|side| side.node.as_ref()) {
                    scheduler.node_changed(node);
                }
            }
            match touched.new.as_deref() {
                Some(new) => scheduler.task_changed(new),
                None => scheduler.forget(task),
            }
        }
        if let Some(old) = sides[0]
            && sides[1].is_none_or(|new| held_by_task(new).is_empty())
        {
            for attachment in held_by_task(old) {
                self.address_released(view, &attachment.network);
            }
        }
        if touched.new.is_none() {
            let service = view.service(&task.service);
            if service.is_none_or(|service| service.revision != task.revision) {
                self.revisions.insert(task.service.clone());
            }
        }
    }

    /// Marks the other services that a change of the task affects. `sides` is the task before and after.
    fn wake_other_services(&mut self, view: &StoreView, task: &Task, sides: [Option<&Task>; 2]) {
        if !self.awaiting.is_empty()
            && dependencies::affects_dependents(sides[0], sides[1])
            && let Some(service) = view.service(&task.service)
        {
            self.dependencies
                .extend(self.awaiting.waiting_for(&service.spec.name).cloned());
        }
        if !self.recovering.is_empty()
            && let Some(service) = view.service(&task.service)
        {
            self.wake_recovering(&service.spec.name);
        }
        if let Some(waiting) = self.pending_removals.get(&task.service) {
            self.removals.extend(waiting.iter().cloned());
        }
        let joinable = |side: Option<&Task>| side.and_then(sharing::joinable_container).map(str::to_owned);
        if !self.sharers.is_empty()
            && joinable(sides[0]) != joinable(sides[1])
            && let Some(service) = view.service(&task.service)
        {
            self.sweep_sharers(service, sides.map(joinable).into_iter().flatten());
        }
        let [before, after] = sides.map(|side| side.and_then(writers::blocker));
        if before != after {
            self.nodes.extend(task.node.clone());
        }
    }

    /// Marks everything that a change of the node affects, and returns the cost.
    pub(crate) fn expand_node(
        &mut self,
        view: &StoreView,
        node: &NodeId,
        scheduler: &mut Scheduler,
    ) -> usize {
        scheduler.node_changed(node);
        // Tasks on a down node count as stopped, which may unblock updates, recoveries and removals.
        self.updates.extend(self.updating.iter().cloned());
        self.slots
            .extend(std::mem::take(&mut self.recovering).into_values().flatten());
        self.removals
            .extend(self.pending_removals.values().flatten().cloned());
        if !view.node(node).is_some_and(|node| is_watched(node)) {
            // The node is no longer live, so address quarantines stop waiting for it. Recheck the networks
            // that have any.
            let quarantined = view
                .networks()
                .filter(|network| !network.status.resting.is_empty());
            self.networks
                .extend(quarantined.map(|network| network.id.clone()));
        }
        let mut cost = 1;
        for task in view.tasks_on_node(node) {
            self.slots.insert((task.service.clone(), task.slot.clone()));
            cost += 1;
        }
        for service in &self.globals {
            self.slots.insert((service.clone(), Slot::Node(node.clone())));
            cost += 1;
        }
        cost
    }

    /// Marks the next `batch` slots of a service that is being swept. Returns the cost, or `None` if no sweep is
    /// due.
    pub(crate) fn expand_next_service(&mut self, view: &StoreView, batch: usize) -> Option<usize> {
        let first = self.sweeps.pop_first().map(|id| (id, Slot::Replica(0)));
        let (id, from) = first.or_else(|| self.backlog.pop_sweep())?;
        self.backlog.forget(&id);
        let mut slots = sweep_slots(view, &id, from, batch.saturating_add(1));
        if slots.len() > batch {
            self.backlog.defer(&id, slots.pop_last());
        }
        let cost = 1 + slots.len();
        self.slots
            .extend(slots.into_iter().map(|slot| (id.clone(), slot)));
        Some(cost)
    }
}

/// Returns the first `count` slots from `from` on that the service has or may need.
fn sweep_slots(view: &StoreView, id: &ServiceId, from: Slot, count: usize) -> BTreeSet<Slot> {
    let mut slots = BTreeSet::new();
    for task in view.tasks_from_slot(id, from.clone()) {
        slots.insert(task.slot.clone());
        if slots.len() == count {
            break;
        }
    }
    if view.service(id).is_some_and(|service| global::is_global(service)) {
        let nodes = view.nodes().map(|node| Slot::Node(node.id.clone()));
        slots.extend(nodes.skip_while(|slot| *slot < from).take(count));
    }
    slots.into_iter().take(count).collect()
}
