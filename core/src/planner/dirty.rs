//! What the planner has to look at again, and the rules by which a change makes something dirty.
//!
//! Marking is cheap and may be too broad, never too narrow: looking at something that is in order changes
//! nothing. Everything is sorted, so that the order of work is the same for everyone.

use super::{Scheduling, awaiting::Awaiting, draft::Touched, sessions::is_watched};
use crate::{
    allocator::Lack,
    dependencies,
    model::{NetworkId, Node, NodeId, Service, ServiceId, Slot, Task, Timestamp},
    orchestrator::{global, sharing, slot, tasks::is_live},
    scheduler::Scheduler,
    store::{Event, EventKind, Holder, Object, StoreView, held_by_task},
};
use std::collections::{BTreeMap, BTreeSet};

/// Something to look at again at a point in time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    Slot(ServiceId, Slot),
    Update(ServiceId),
    Drain(ServiceId),
    Network(NetworkId),
    Removal(ServiceId),
}

#[derive(Debug, Default)]
pub(crate) struct Dirty {
    /// All their tasks, and what global services want there.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// Whether their dependencies let them start. Looked at before slots, which show what is awaited.
    pub(crate) dependencies: BTreeSet<ServiceId>,
    /// All slots of these.
    pub(crate) sweeps: BTreeSet<ServiceId>,
    pub(crate) slots: BTreeSet<(ServiceId, Slot)>,
    /// How many slots they have.
    pub(crate) services: BTreeSet<ServiceId>,
    pub(crate) updates: BTreeSet<ServiceId>,
    /// Whether further replicas of these may leave their nodes.
    pub(crate) drains: BTreeSet<ServiceId>,
    /// All services with replicas that wait for their turn to leave a node.
    pub(super) draining: BTreeSet<ServiceId>,
    /// Services whose update may wait for a node. May name some whose update has ended.
    updating: BTreeSet<ServiceId>,
    /// Slots that wait for a service to recover, by that service's name. An entry is removed when it is woken.
    recovering: BTreeMap<String, BTreeSet<(ServiceId, Slot)>>,
    pub(crate) revisions: BTreeSet<ServiceId>,
    /// Whether these, whose stack was removed, have outlived what depends on them.
    pub(crate) removals: BTreeSet<ServiceId>,
    /// All such services, by the dependents that they wait for.
    leaving: BTreeMap<ServiceId, BTreeSet<ServiceId>>,
    /// Who waits for an address of these, and whether removed ones can go.
    pub(crate) networks: BTreeSet<NetworkId>,
    /// Slots whose task waits for an address, by the network that had none when the task was last looked at.
    hungry: BTreeMap<NetworkId, BTreeSet<(ServiceId, Slot)>>,
    /// The same by slot.
    hungry_for: BTreeMap<(ServiceId, Slot), NetworkId>,
    pub(super) awaiting: Awaiting,
    /// Services that a change of any node may concern.
    globals: BTreeSet<ServiceId>,
    /// Services that share the network of another one, by its name. May name some that no longer do.
    sharers: BTreeMap<String, BTreeSet<ServiceId>>,
    timers: BTreeSet<(Timestamp, Timer)>,
    /// One wake-up each: the earliest asked for.
    armed: BTreeMap<Timer, Timestamp>,
}

impl Dirty {
    /// Everything is dirty. Tasks and revisions of services that are gone are found by their own ids.
    pub(crate) fn restart(&mut self, view: &StoreView) {
        *self = Self::default();
        for service in view.services() {
            self.service(service);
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
            && self.services.is_empty()
            && self.updates.is_empty()
            && self.drains.is_empty()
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

    /// Marks what is due.
    pub(crate) fn fire(&mut self, now: Timestamp) {
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            let Some((_, timer)) = self.timers.pop_first() else {
                return;
            };
            self.armed.remove(&timer);
            match timer {
                Timer::Slot(service, slot) => {
                    self.slots.insert((service, slot));
                }
                Timer::Update(service) => {
                    self.updates.insert(service);
                }
                Timer::Drain(service) => {
                    self.drains.insert(service);
                }
                Timer::Network(network) => {
                    self.networks.insert(network);
                }
                Timer::Removal(service) => {
                    self.removals.insert(service);
                }
            }
        }
    }

    /// Records the drain and the recoveries that a slot waits for. Any change of a slot may let a drain continue.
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

    /// Notes whether the slot's task waits for an address, and for which network's.
    pub(crate) fn feeds(&mut self, service: &ServiceId, slot: &Slot, lack: Option<Lack>) {
        let key = (service.clone(), slot.clone());
        if let Some(before) = self.hungry_for.remove(&key)
            && let Some(slots) = self.hungry.get_mut(&before)
        {
            slots.remove(&key);
            if slots.is_empty() {
                self.hungry.remove(&before);
            }
        }
        let Some(lack) = lack else {
            return;
        };
        if let Some(at) = lack.again_at {
            self.wake_at(at, Timer::Network(lack.network.clone()));
        }
        self.hungry
            .entry(lack.network.clone())
            .or_default()
            .insert(key.clone());
        self.hungry_for.insert(key, lack.network);
    }

    /// The first slot that waits for an address of the network.
    pub(crate) fn hungry(&self, network: &NetworkId) -> Option<(ServiceId, Slot)> {
        self.hungry.get(network)?.first().cloned()
    }

    /// An address of the network was given back.
    fn freed(&mut self, view: &StoreView, network: &NetworkId) {
        let removed = view
            .network(network)
            .is_some_and(|network| network.status.removed);
        if removed || self.hungry.contains_key(network) {
            self.networks.insert(network.clone());
        }
    }

    /// A change committed by others than the planner.
    pub(crate) fn observe(&mut self, view: &StoreView, event: &Event, scheduler: &mut Scheduler) {
        match &event.object {
            Object::Task(task) => {
                let old = match &event.old {
                    Some(Object::Task(old)) => Some(old.clone()),
                    _ => None,
                };
                let touched = match event.kind {
                    EventKind::Removed => Touched {
                        old: Some(task.clone()),
                        new: None,
                    },
                    EventKind::Created | EventKind::Updated => Touched {
                        old,
                        new: Some(task.clone()),
                    },
                };
                self.touch(view, &touched, scheduler, Scheduling::Elsewhere);
            }
            Object::Node(node) => {
                let old = match &event.old {
                    Some(Object::Node(old)) => Some(old),
                    _ => None,
                };
                if old.is_none_or(|old| matters(old, node)) {
                    self.nodes.insert(node.id.clone());
                }
            }
            Object::Service(service) => {
                scheduler.service_changed();
                if event.kind == EventKind::Removed {
                    self.globals.remove(&service.id);
                }
                if view.service(&service.id).is_some() {
                    self.service(service);
                    self.tasks_in_places(view, service);
                } else {
                    self.service_gone(view, service);
                }
            }
            Object::Cluster(_) => self
                .sweeps
                .extend(view.services().map(|service| service.id.clone())),
            Object::Network(network) => {
                self.networks.insert(network.id.clone());
            }
            Object::Revision(_)
            | Object::Stack(_)
            | Object::Payload(_)
            | Object::PayloadVersion(_)
            | Object::User(_) => {}
        }
    }

    /// Tasks that have addresses which were chosen for this service have to leave them.
    fn tasks_in_places(&mut self, view: &StoreView, service: &Service) {
        for place in &service.endpoint.reserved {
            for holder in view.holders_of(&place.network, place.number) {
                if let Holder::Task(task) = holder
                    && let Some(task) = view.task(task)
                {
                    self.slots.insert((task.service.clone(), task.slot.clone()));
                }
            }
        }
    }

    /// The service was created or changed, or the planner must look at all of it again.
    pub(crate) fn service(&mut self, service: &Service) {
        if service.awaits_dependencies {
            self.dependencies.insert(service.id.clone());
        }
        if let Some(removal) = &service.removal {
            for dependent in &removal.after {
                self.leaving
                    .entry(dependent.clone())
                    .or_default()
                    .insert(service.id.clone());
            }
            self.removals.insert(service.id.clone());
        }
        self.dependencies
            .extend(self.awaiting.on(&service.spec.name).cloned());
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
        self.sweeps.insert(service.id.clone());
        self.services.insert(service.id.clone());
        self.revisions.insert(service.id.clone());
    }

    /// Its tasks and revisions are to be forgotten, and its addresses are given back.
    pub(crate) fn service_gone(&mut self, view: &StoreView, service: &Service) {
        self.awaiting.forget(&service.id);
        self.draining.remove(&service.id);
        self.updating.remove(&service.id);
        self.wake_recovering(&service.spec.name);
        for dependent in service.removal.iter().flat_map(|removal| &removal.after) {
            if let Some(waiting) = self.leaving.get_mut(dependent) {
                waiting.remove(&service.id);
                if waiting.is_empty() {
                    self.leaving.remove(dependent);
                }
            }
        }
        self.removals
            .extend(self.leaving.get(&service.id).into_iter().flatten().cloned());
        self.dependencies
            .extend(self.awaiting.on(&service.spec.name).cloned());
        self.sweeps.insert(service.id.clone());
        self.sweep_sharers(&service.spec.name);
        if let Some(other) = service.spec.task.container.shares_with()
            && let Some(sharers) = self.sharers.get_mut(other)
        {
            sharers.remove(&service.id);
            if sharers.is_empty() {
                self.sharers.remove(other);
            }
        }
        self.revisions.insert(service.id.clone());
        for place in service.endpoint.vips.iter().chain(&service.endpoint.reserved) {
            self.freed(view, &place.network);
        }
    }

    /// The tasks that share namespaces with this service's tasks may have to follow them.
    fn sweep_sharers(&mut self, name: &str) {
        self.sweeps
            .extend(self.sharers.get(name).into_iter().flatten().cloned());
    }

    /// A task was created, changed or deleted.
    pub(crate) fn touch(
        &mut self,
        view: &StoreView,
        touched: &Touched,
        scheduler: &mut Scheduler,
        scheduling: Scheduling,
    ) {
        let sides = [touched.old.as_deref(), touched.new.as_deref()];
        let Some(task) = sides[1].or(sides[0]) else {
            return;
        };
        if !self.awaiting.is_empty()
            && dependencies::matters(sides[0], sides[1])
            && let Some(service) = view.service(&task.service)
        {
            self.dependencies
                .extend(self.awaiting.on(&service.spec.name).cloned());
        }
        if !self.recovering.is_empty()
            && let Some(service) = view.service(&task.service)
        {
            self.wake_recovering(&service.spec.name);
        }
        if let Some(waiting) = self.leaving.get(&task.service) {
            self.removals.extend(waiting.iter().cloned());
        }
        let offered = |side: Option<&Task>| side.and_then(sharing::offered).map(str::to_owned);
        if !self.sharers.is_empty()
            && offered(sides[0]) != offered(sides[1])
            && let Some(service) = view.service(&task.service)
        {
            self.sweep_sharers(&service.spec.name);
        }
        // A placement was made for a node that fits. Only updates, drains and predecessors depend on its result.
        if scheduling == Scheduling::Here
            && (self.updating.contains(&task.service)
                || self.draining.contains(&task.service)
                || view.tasks_of_slot(&task.service, &task.slot).nth(1).is_some())
        {
            self.slots.insert((task.service.clone(), task.slot.clone()));
        }
        if scheduling == Scheduling::Elsewhere {
            self.slots.insert((task.service.clone(), task.slot.clone()));
            for side in sides.into_iter().flatten().filter(|_| changes_load(sides)) {
                if let Some(node) = &side.node {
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
            for place in held_by_task(old) {
                self.freed(view, &place.network);
            }
        }
        if touched.new.is_none() {
            let service = view.service(&task.service);
            if service.is_none_or(|service| service.revision != task.revision) {
                self.revisions.insert(task.service.clone());
            }
        }
    }

    /// Marks what a change of the node concerns; says what that cost.
    pub(crate) fn spread_node(
        &mut self,
        view: &StoreView,
        node: &NodeId,
        scheduler: &mut Scheduler,
    ) -> usize {
        scheduler.node_changed(node);
        // Nothing that counts runs on a node that is down.
        self.updates.extend(self.updating.iter().cloned());
        self.slots
            .extend(std::mem::take(&mut self.recovering).into_values().flatten());
        self.removals.extend(self.leaving.values().flatten().cloned());
        if !view.node(node).is_some_and(|node| is_watched(node)) {
            // Released addresses no longer wait for it.
            let resting = view
                .networks()
                .filter(|network| !network.status.resting.is_empty());
            self.networks.extend(resting.map(|network| network.id.clone()));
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

    /// Marks all slots of a service; says what that cost.
    pub(crate) fn spread_service(&mut self, view: &StoreView, id: &ServiceId) -> usize {
        let mut cost = 1;
        for task in view.tasks_of_service(id) {
            self.slots.insert((task.service.clone(), task.slot.clone()));
            cost += 1;
        }
        cost
    }
}

/// Does the change alter what its node has free, or how the node is judged?
fn changes_load(sides: [Option<&Task>; 2]) -> bool {
    let load = |task: &Task| {
        (
            task.node.clone(),
            task.status.state >= crate::model::TaskState::Assigned,
            task.status.state.is_terminal(),
            is_live(task),
        )
    };
    sides[0].map(load) != sides[1].map(load)
}

/// Is it more than its own bookkeeping that changed of the node?
fn matters(old: &Node, new: &Node) -> bool {
    old.spec != new.spec || old.description != new.description || old.status.state != new.status.state
}
