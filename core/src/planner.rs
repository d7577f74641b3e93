//! The leader's planner: composes every component over one view, from what is dirty. The machine calls
//! only this, and only while it leads:
//! - `lead` when its own term's first entry is applied; `replan` when anything in flight was dropped.
//! - `observe` with the events of every user's entry as it enters the overlay. Its own plans it knows.
//! - `handle` with what sessions say; then `turn` while `has_work`, and again at `next_deadline`.
//!
//! It remembers nothing that it could not make anew from a view, but the liveness of nodes, what they
//! last said of themselves and of their tables, and reports not yet planned.

mod awaiting;
mod dirty;
mod draft;
mod in_force;
mod moved_managers;
mod sessions;

pub(crate) use draft::Draft;
pub use sessions::{PlannerInput, Refuse};

use crate::{
    allocator::{Dropped, Numbers},
    dependencies,
    liveness::{self, Liveness},
    model::{IdGen, Mode, NetworkId, NodeId, Service, ServiceId, Slot, Timestamp, WallTime},
    orchestrator::{drain, global, job, own, replicated, slot, slot::Standing},
    reaper,
    scheduler::Scheduler,
    store::{Change, Event, StoreView},
    updater,
};
use dirty::{Dirty, Timer};
use in_force::InForce;
use moved_managers::MovedManagers;
use sessions::Sessions;
use std::time::Duration;

/// What one turn wants changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Sorted by kind and id; at most one an object.
    pub changes: Vec<Change>,
    /// The budget ended before the work did: call again.
    pub more: bool,
    /// The reports of these `PlannerInput::ReportReader` are in this plan or need no change: their workers may
    /// be answered once everything in flight up to this plan is durable.
    pub reports_taken: Vec<u64>,
    /// How many nodes are silent of how many, where evictions are paused for it.
    pub evictions_paused: Option<(usize, usize)>,
}

/// What a turn needs beside the view.
#[derive(Debug)]
pub struct TurnContext<'a> {
    pub ids: &'a mut IdGen,
    /// Cluster time: that of the entry which the plan becomes, or earlier.
    pub now: Timestamp,
    pub wall: WallTime,
    /// How many slots, tasks and nodes it may look at, about a microsecond or a few each.
    pub budget: usize,
}

#[derive(Debug, Default)]
pub struct Planner {
    dirty: Dirty,
    scheduler: Scheduler,
    liveness: Liveness,
    moved_managers: MovedManagers,
    in_force: InForce,
    sessions: Sessions,
    /// Of the view last seen.
    period: Duration,
}

impl Planner {
    pub fn new() -> Self {
        Self::default()
    }

    /// Takes over: everything is dirty, and every node has a grace to come back.
    pub fn lead(&mut self, view: &StoreView, now: Timestamp) {
        *self = Self::default();
        self.moved_managers = MovedManagers::of(view);
        self.replan(view, now);
        self.restart_liveness(view, now);
    }

    /// Throws away what was derived from plans that did not happen. What sessions said stays; reports that
    /// were in such a plan come again, since nobody answered them.
    pub fn replan(&mut self, view: &StoreView, now: Timestamp) {
        self.period = heartbeat_period(view);
        self.sessions.say_again(view);
        self.liveness.judge_again(watched(view), now);
        self.in_force.begin_round(view, now);
        self.scheduler.restart(view);
        self.dirty.restart(view);
        for task in view.tasks() {
            self.scheduler.task_changed(task);
        }
    }

    /// Starts every node's expiry anew: for a new leader, and for one whose own loop stood still.
    pub fn restart_liveness(&mut self, view: &StoreView, now: Timestamp) {
        self.liveness.restart(watched(view), now, heartbeat_period(view));
    }

    /// Takes note of changes made by others than the planner.
    pub fn observe(&mut self, view: &StoreView, events: &[Event]) {
        for event in events {
            self.dirty.observe(view, event, &mut self.scheduler);
            self.moved_managers.observe(view, event);
        }
        self.period = heartbeat_period(view);
    }

    /// Takes in what a session says.
    pub fn handle(&mut self, view: &StoreView, input: PlannerInput, now: Timestamp) -> Result<(), Refuse> {
        if let PlannerInput::Heartbeat { node, in_force } = &input {
            self.in_force.heard(view, node, *in_force, now);
            self.moved_managers.heard(node);
        }
        self.sessions.handle(view, input, &mut self.liveness, now)
    }

    /// Which of the addresses that were given back the live nodes have dropped from their tables.
    pub fn dropped(&mut self, view: &StoreView, now: Timestamp) -> Dropped {
        self.in_force.dropped(view, now)
    }

    pub fn has_work(&self) -> bool {
        self.dirty.has_work() || self.scheduler.has_work() || self.sessions.has_work()
    }

    /// When to take a turn though nothing happens.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        [self.dirty.next_timer(), self.liveness.next_deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// How often workers shall be heard of, for `Welcome`.
    pub fn heartbeat_period(&self) -> Duration {
        self.period
    }

    /// Plans for what is dirty, within the budget. `view` is the overlay: the applied state and what is in
    /// flight; the plan must be put in flight, or `replan` be called. The same view, memory and context give the same plan.
    pub fn turn(&mut self, view: &StoreView, ctx: TurnContext<'_>) -> Plan {
        let numbers = Numbers::new(self.dropped(view, ctx.now));
        let mut draft = Draft::new(view, numbers, ctx.ids, ctx.now, ctx.wall);
        let awaited = self
            .moved_managers
            .postpone(&mut draft, &mut self.liveness, self.period);
        self.dirty.nodes.extend(awaited);
        let verdicts = self.liveness.judge(ctx.now, self.period);
        let nodes = self.sessions.write_verdicts(&mut draft, &verdicts);
        let (changed, reports_taken, used) = self.sessions.write(&mut draft, ctx.budget);
        if !(nodes.is_empty() && changed.is_empty()) {
            // A node that this turn declares down is no longer waited for.
            let dropped = self.dropped(draft.view(), ctx.now);
            draft.set_dropped(dropped);
        }
        self.dirty.nodes.extend(nodes.into_iter().chain(changed));
        self.absorb(&mut draft, Scheduling::Elsewhere);
        self.dirty.fire(ctx.now);
        let mut left = ctx.budget.saturating_sub(used);
        while left > 0 {
            let used = self.step(&mut draft, left);
            if used == 0 {
                break;
            }
            left = left.saturating_sub(used);
        }
        Plan {
            more: self.has_work(),
            changes: draft.finish(),
            reports_taken,
            evictions_paused: verdicts.paused,
        }
    }

    /// Does one piece of work; says what it cost, 0 if there was none.
    fn step(&mut self, draft: &mut Draft<'_>, budget: usize) -> usize {
        if let Some(node) = self.dirty.nodes.pop_first() {
            return self.dirty.spread_node(draft.view(), &node, &mut self.scheduler);
        }
        if let Some(service) = self.dirty.sweeps.pop_first() {
            return self.dirty.spread_service(draft.view(), &service);
        }
        if let Some(service) = self.dirty.dependencies.pop_first() {
            self.look_at_dependencies(draft, &service);
            return 1;
        }
        if let Some((service, slot)) = self.dirty.slots.pop_first() {
            self.look_at_slot(draft, &service, &slot);
            self.absorb(draft, Scheduling::Elsewhere);
            return 1;
        }
        if let Some(service) = self.dirty.services.pop_first() {
            let before = draft.len();
            self.look_at_service(draft, &service, budget);
            self.absorb(draft, Scheduling::Elsewhere);
            return 1 + draft.len().saturating_sub(before);
        }
        if let Some(service) = self.dirty.updates.pop_first() {
            let before = draft.len();
            self.look_at_update(draft, &service, budget);
            self.absorb(draft, Scheduling::Elsewhere);
            return 1 + draft.len().saturating_sub(before);
        }
        if let Some(service) = self.dirty.drains.pop_first() {
            let before = draft.len();
            self.look_at_drain(draft, &service, budget);
            self.absorb(draft, Scheduling::Elsewhere);
            return 1 + draft.len().saturating_sub(before);
        }
        if let Some(service) = self.dirty.revisions.pop_first() {
            reaper::reap_revisions(draft, &service);
            return 1;
        }
        if let Some(service) = self.dirty.removals.pop_first() {
            self.look_at_removal(draft, &service);
            return 1;
        }
        if let Some(network) = self.dirty.networks.pop_first() {
            return self.look_at_network(draft, &network, budget);
        }
        if self.scheduler.has_work() {
            let used = self.scheduler.run(draft, budget);
            self.absorb(draft, Scheduling::Here);
            return used.max(1);
        }
        0
    }

    fn look_at_slot(&mut self, draft: &mut Draft<'_>, id: &ServiceId, slot: &Slot) {
        let mut lack = None;
        let again_at = match draft.view().service(id).cloned() {
            None => reaper::remove_slot(draft, id, slot),
            Some(service) => {
                let outcome = slot::reconcile(draft, &service, slot, self.dirty.awaiting.detail(id));
                let is_counted = match service.spec.mode {
                    Mode::Replicated { .. } => outcome.standing == Standing::Vacant,
                    // A task that ended makes room for the next.
                    Mode::ReplicatedJob { .. } => outcome.standing != Standing::Live,
                    Mode::Global | Mode::GlobalJob => false,
                };
                if is_counted || service.spec.own.is_some() {
                    self.dirty.services.insert(id.clone());
                }
                if slot::is_updating(&service) {
                    self.dirty.updates.insert(id.clone());
                }
                self.dirty.slot_waits(id, slot, &outcome.waits);
                lack = outcome.waits.lack;
                if outcome.standing != Standing::Live && reaper::goes_with_its_task(draft.view(), &service) {
                    if outcome.standing == Standing::Ended {
                        self.remove_ended(draft, &service, slot);
                    } else if draft.view().tasks_of_slot(id, slot).next().is_none() {
                        // A surplus task was the last to end: the slot that ended before it decides.
                        let others = draft.view().tasks_of_service(id);
                        self.dirty
                            .slots
                            .extend(others.map(|task| (id.clone(), task.slot.clone())));
                    }
                }
                outcome.waits.again_at
            }
        };
        self.dirty.feeds(id, slot, lack);
        self.scheduler.slot_changed(draft.view(), id, slot);
        if let Some(at) = again_at {
            self.dirty.wake_at(at, Timer::Slot(id.clone(), slot.clone()));
        }
    }

    /// Removes a service that goes with its task, in a later entry than the one that says how the task ended: whoever
    /// watches would only be told that both are gone.
    fn remove_ended(&mut self, draft: &mut Draft<'_>, service: &Service, slot: &Slot) {
        let ends = draft
            .view()
            .tasks_of_service(&service.id)
            .map(|task| task.status.at);
        let told_at = ends.max().unwrap_or_default().after(Duration::from_millis(1));
        match told_at > draft.now {
            true => self
                .dirty
                .wake_at(told_at, Timer::Slot(service.id.clone(), slot.clone())),
            false => self.remove_service(draft, service),
        }
    }

    fn look_at_service(&mut self, draft: &mut Draft<'_>, id: &ServiceId, budget: usize) {
        let Some(service) = draft.view().service(id).cloned() else {
            return;
        };
        if let Some(own) = &service.spec.own {
            return own::reconcile(draft, &service, own);
        }
        match service.spec.mode {
            Mode::Replicated { replicas } => {
                if !replicated::reconcile(draft, &service, replicas, budget) {
                    self.dirty.services.insert(id.clone());
                }
            }
            Mode::ReplicatedJob {
                completions,
                concurrent,
            } => {
                if !job::reconcile(draft, &service, (completions, concurrent), budget) {
                    self.dirty.services.insert(id.clone());
                }
            }
            Mode::Global | Mode::GlobalJob => {
                let slots = global::slots(draft.view(), id);
                self.dirty
                    .slots
                    .extend(slots.into_iter().map(|slot| (id.clone(), slot)));
            }
        }
    }

    /// Removes a service of a removed stack once those that depend on it have ended.
    fn look_at_removal(&mut self, draft: &mut Draft<'_>, id: &ServiceId) {
        let service = draft.view().service(id).cloned();
        let Some((service, removal)) =
            service.and_then(|service| Some((service.clone(), service.removal.clone()?)))
        else {
            return;
        };
        if dependencies::may_be_removed(draft.view(), &removal, draft.now) {
            self.remove_service(draft, &service);
        } else {
            self.dirty.wake_at(removal.until, Timer::Removal(id.clone()));
        }
    }

    fn remove_service(&mut self, draft: &mut Draft<'_>, service: &Service) {
        draft.delete_service(service);
        self.dirty.service_gone(draft.view(), service);
        self.scheduler.service_changed();
    }

    /// Lets the tasks of a service go once nothing is awaited any more, else notes what is.
    fn look_at_dependencies(&mut self, draft: &mut Draft<'_>, id: &ServiceId) {
        let service = draft.view().service(id).cloned();
        let Some(service) = service.filter(|service| service.awaits_dependencies) else {
            self.dirty.awaiting.forget(id);
            return;
        };
        if let Some(detail) = dependencies::awaited(draft.view(), &service) {
            if self.dirty.awaiting.note(&service, detail) {
                self.dirty.sweeps.insert(id.clone());
            }
            return;
        }
        self.dirty.awaiting.forget(id);
        let mut next = Service::clone(&service);
        next.awaits_dependencies = false;
        self.dirty.service(&next);
        draft.put_service(next);
    }

    fn look_at_update(&mut self, draft: &mut Draft<'_>, id: &ServiceId, budget: usize) {
        let Some(service) = draft.view().service(id).cloned() else {
            return;
        };
        let before = draft.len();
        if let Some(at) = updater::reconcile(draft, &service, budget) {
            self.dirty.wake_at(at, Timer::Update(id.clone()));
        } else if draft.len() != before {
            self.dirty.updates.insert(id.clone());
        }
        // It went back to another revision, or its slots need no longer keep what the update is known by.
        let next = draft.view().service(id).cloned();
        if let Some(next) = next
            && (next.revision, slot::is_updating(&next)) != (service.revision, slot::is_updating(&service))
        {
            self.dirty.service(&next);
        }
    }

    fn look_at_drain(&mut self, draft: &mut Draft<'_>, id: &ServiceId, budget: usize) {
        let service = draft.view().service(id).cloned();
        let progress = service.map(|service| drain::reconcile(draft, &service, budget));
        let progress = progress.unwrap_or_default();
        if !progress.is_pending {
            self.dirty.draining.remove(id);
        }
        if let Some(at) = progress.again_at {
            self.dirty.wake_at(at, Timer::Drain(id.clone()));
        }
    }

    /// Gives addresses to who waits for one of the network, as long as there are any, and lets a removed network go.
    fn look_at_network(&mut self, draft: &mut Draft<'_>, id: &NetworkId, budget: usize) -> usize {
        if let Some(at) = reaper::reap_network(draft, id) {
            self.dirty.wake_at(at, Timer::Network(id.clone()));
        }
        let mut used = 1;
        while let Some((service, slot)) = self.dirty.hungry(id) {
            if used > budget {
                self.dirty.networks.insert(id.clone());
                break;
            }
            used += 1;
            self.look_at_slot(draft, &service, &slot);
            self.absorb(draft, Scheduling::Elsewhere);
            if self.dirty.hungry(id) == Some((service, slot)) {
                // It got none, so that nobody behind it would.
                break;
            }
        }
        used
    }

    /// Marks dirty what the plan itself has changed.
    fn absorb(&mut self, draft: &mut Draft<'_>, scheduling: Scheduling) {
        for touched in draft.take_touched() {
            self.dirty
                .touch(draft.view(), &touched, &mut self.scheduler, scheduling);
        }
    }
}

/// Who changed a task: the scheduler has counted its own placements already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scheduling {
    Here,
    Elsewhere,
}

/// The nodes whose silence would be noticed.
fn watched(view: &StoreView) -> impl Iterator<Item = NodeId> {
    view.nodes()
        .filter(|node| sessions::is_watched(node))
        .map(|node| node.id.clone())
}

pub(crate) fn heartbeat_period(view: &StoreView) -> Duration {
    let configured = view
        .cluster()
        .map_or(Duration::from_secs(1), |cluster| cluster.spec.heartbeat_period);
    liveness::period(configured, view.node_count())
}
