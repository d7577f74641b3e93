//! The leader's planner: runs all control-plane components over the objects that need reconciling ("dirty"
//! objects). The manager's state machine calls it only while it is the leader:
//! - `lead` once its term's first entry is applied, and `replan` when an in-flight entry was dropped.
//! - `observe` with the events of each user entry when it is proposed. The planner tracks its own plans.
//! - `handle` with input from sessions; then `turn` while `has_work`, and again at `next_deadline`.
//!
//! All its state can be rebuilt from a store view, except node liveness, the nodes' last descriptions, how
//! far they have applied their network tables, and reports not yet planned.

mod applied_tables;
mod awaiting;
mod backlog;
mod dirty;
mod moved_managers;
mod sessions;

pub use sessions::{PlannerInput, PlannerInputError};

use crate::{
    model::{IdGen, Mode, NetworkId, NodeId, Service, ServiceId, Slot, Timestamp, WallTime},
    plan::{
        allocator::{AddressAllocator, TableProgress},
        dependencies,
        draft::Draft,
        job_runs,
        liveness::{GRACE_PERIODS, Liveness, heartbeat_period},
        node_health::NodeHealth,
        orchestrator::{census::Census, drain, job, replicated, slot, slot::SlotState, standalone},
        outcome, reaper, rebalancer,
        scheduler::Scheduler,
        updater,
    },
    store::{Change, Event, StoreView},
};
use applied_tables::AppliedTables;
use dirty::{DirtySet, Timer};
use moved_managers::MovedManagers;
use sessions::SessionInputs;
use std::time::Duration;

/// One batch of reports or of a service's slots takes at most this fraction of a turn's budget. The rest lets the
/// same turn reconcile and schedule the batch's tasks, and serve other services.
const BATCHES_PER_TURN: usize = 3;

/// The changes that one call of `Planner::turn` proposes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Sorted by kind and id, with at most one change per object.
    pub changes: Vec<Change>,
    /// Whether the budget ran out with work remaining, so another turn is needed.
    pub more: bool,
    /// The tickets of the `PlannerInput::Reports` that this plan includes or that need no change. They may be
    /// acknowledged once all entries in flight up to this plan are durable.
    pub reports_taken: Vec<u64>,
    /// The number of silent nodes and of all nodes, if evictions are paused.
    pub evictions_paused: Option<(usize, usize)>,
}

/// The inputs of a turn other than the view.
#[derive(Debug)]
pub struct TurnContext<'a> {
    pub ids: &'a mut IdGen,
    /// Cluster time, no later than that of the entry which will hold the plan.
    pub now: Timestamp,
    pub wall: WallTime,
    /// The number of slots, tasks and nodes that the turn may process, at a few microseconds each.
    pub budget: usize,
}

#[derive(Debug, Default)]
pub struct Planner {
    dirty: DirtySet,
    scheduler: Scheduler,
    liveness: Liveness,
    health: NodeHealth,
    moved_managers: MovedManagers,
    applied_tables: AppliedTables,
    sessions: SessionInputs,
    /// The heartbeat period according to the latest view.
    period: Duration,
    /// Whether the cluster is on hold. Only the nodes' states and reports are then stored.
    is_on_hold: bool,
    /// The time by which all live nodes have reported to this leader.
    reports_due: Timestamp,
}

impl Planner {
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts planning as the new leader: marks everything dirty and gives every node a grace period to
    /// reconnect.
    pub fn lead(&mut self, view: &StoreView, now: Timestamp) {
        *self = Self::default();
        self.moved_managers = MovedManagers::from_view(view);
        self.replan(view, now);
        self.restart_liveness(view, now);
    }

    /// Discards state derived from plans that were not committed. Session input is kept. Reports in those
    /// plans were never acknowledged, so workers resend them.
    pub fn replan(&mut self, view: &StoreView, now: Timestamp) {
        self.period = heartbeat_period(view);
        self.is_on_hold = view.is_on_hold();
        self.sessions.requeue(view);
        self.liveness.requeue(watched_nodes(view), now);
        self.applied_tables.begin_round(view, now);
        self.scheduler.restart(view);
        self.dirty.restart(view);
        for node in view.nodes() {
            self.health.node_changed(view, &node.id);
        }
        for task in view.tasks() {
            self.scheduler.task_changed(task);
        }
    }

    /// Resets every node's heartbeat expiry. Used by a new leader, and by one whose own loop stalled.
    pub fn restart_liveness(&mut self, view: &StoreView, now: Timestamp) {
        self.reports_due = now.after(heartbeat_period(view).saturating_mul(GRACE_PERIODS));
        self.liveness
            .restart(watched_nodes(view), now, heartbeat_period(view));
    }

    /// Marks as dirty the objects affected by changes that the planner did not make.
    pub fn observe(&mut self, view: &StoreView, events: &[Event]) {
        for event in events {
            self.dirty.observe(view, event, &mut self.scheduler);
            self.moved_managers.observe(view, event);
        }
        self.health.wake(view);
        if self.is_on_hold != view.is_on_hold() {
            self.replan(view, view.now());
        }
        self.period = heartbeat_period(view);
    }

    /// Processes input from a worker session.
    pub fn handle(
        &mut self,
        view: &StoreView,
        input: PlannerInput,
        now: Timestamp,
    ) -> Result<(), PlannerInputError> {
        if let PlannerInput::Heartbeat { node, applied_tables } = &input {
            self.applied_tables.heartbeat(view, node, *applied_tables, now);
            self.moved_managers.heartbeat(node);
        }
        self.sessions.handle(view, input, &mut self.liveness, now)
    }

    /// Returns how far the live nodes have applied their network tables, which determines when quarantines
    /// end.
    pub fn table_progress(&mut self, view: &StoreView, now: Timestamp) -> TableProgress {
        self.applied_tables.progress(view, now)
    }

    pub fn has_work(&self) -> bool {
        self.sessions.has_work() || (!self.is_on_hold && (self.dirty.has_work() || self.scheduler.has_work()))
    }

    /// Returns when the next turn is due even if nothing changes.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        [
            self.dirty.next_timer(),
            self.liveness.next_deadline(),
            self.scheduler.next_deadline(),
            self.health.next_deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Returns the heartbeat period to send to workers in `Welcome`.
    pub fn heartbeat_period(&self) -> Duration {
        self.period
    }

    /// Reconciles dirty objects within the budget and returns the resulting changes. `view` is the applied
    /// state plus the entries that are proposed but not yet applied. The caller must propose the plan or call
    /// `replan`. The result is deterministic given the view, the planner's state and the context.
    pub fn turn(&mut self, view: &StoreView, ctx: TurnContext<'_>) -> Plan {
        let allocator = AddressAllocator::new(self.table_progress(view, ctx.now));
        let mut draft = Draft::new(view, allocator, ctx.ids, ctx.now, ctx.wall);
        let awaited = self
            .moved_managers
            .postpone(&mut draft, &mut self.liveness, self.period);
        self.dirty.nodes.extend(awaited);
        let verdicts = self.liveness.evaluate(ctx.now, self.period);
        let nodes = self.sessions.write_verdicts(&mut draft, &verdicts);
        let batch = ctx.budget.div_ceil(BATCHES_PER_TURN);
        let (changed, reports_taken, used) = self.sessions.write(&mut draft, batch);
        if !(nodes.is_empty() && changed.is_empty()) {
            // Recompute the progress: address quarantines no longer wait for a node that this turn declares
            // down.
            let progress = self.table_progress(draft.view(), ctx.now);
            draft.set_table_progress(progress);
        }
        for node in nodes.into_iter().chain(changed) {
            self.health.node_changed(draft.view(), &node);
            self.dirty.nodes.insert(node);
        }
        self.dirty
            .nodes
            .extend(self.health.reconcile(&mut draft, self.period));
        self.mark_touched(&mut draft, ChangeSource::Other);
        self.dirty.fire(ctx.now);
        self.scheduler.fire(ctx.now);
        let mut left = ctx.budget.saturating_sub(used);
        while left > 0 && !self.is_on_hold {
            let used = self.step(&mut draft, left, batch);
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

    /// Performs one unit of work and returns its cost, or 0 if there was none. `batch` limits the slots of one
    /// service that it changes or marks.
    fn step(&mut self, draft: &mut Draft<'_>, budget: usize, batch: usize) -> usize {
        if let Some(node) = self.dirty.nodes.pop_first() {
            return self.dirty.expand_node(draft.view(), &node, &mut self.scheduler);
        }
        if let Some(cost) = self.dirty.expand_next_service(draft.view(), batch) {
            return cost;
        }
        if let Some(service) = self.dirty.dependencies.pop_first() {
            self.reconcile_dependencies(draft, &service);
            return 1;
        }
        if let Some((service, slot)) = self.dirty.slots.pop_first() {
            self.reconcile_slot(draft, &service, &slot);
            self.mark_touched(draft, ChangeSource::Other);
            return 1;
        }
        if let Some(service) = self.dirty.backlog.pop_ready(&mut self.dirty.services) {
            return self.run_batch(draft, &service, batch, Self::reconcile_service);
        }
        if let Some(service) = self.dirty.backlog.pop_ready(&mut self.dirty.updates) {
            return self.run_batch(draft, &service, batch, Self::reconcile_update);
        }
        if let Some(service) = self.dirty.backlog.pop_ready(&mut self.dirty.drains) {
            return self.run_batch(draft, &service, batch, Self::reconcile_drain);
        }
        if let Some(service) = self.dirty.backlog.pop_ready(&mut self.dirty.schedules) {
            return self.run_batch(draft, &service, batch, Self::reconcile_schedule);
        }
        if let Some(service) = self.dirty.revisions.pop_first() {
            reaper::reap_revisions(draft, &service);
            return 1;
        }
        if let Some(service) = self.dirty.removals.pop_first() {
            self.reconcile_removal(draft, &service);
            return 1;
        }
        if let Some(network) = self.dirty.networks.pop_first() {
            return self.reconcile_network(draft, &network, budget);
        }
        if self.scheduler.has_work() {
            let used = self.scheduler.run(draft, budget);
            self.mark_touched(draft, ChangeSource::Scheduler);
            return used.max(1);
        }
        // Rebalance after the scheduler, so that the moves of other services have taken their resources.
        if let Some(service) = self.dirty.backlog.pop_ready(&mut self.dirty.rebalances) {
            return draft.view().nodes().count()
                + self.run_batch(draft, &service, batch, Self::reconcile_rebalance);
        }
        if let Some(service) = self.dirty.backlog.pop_ready(&mut self.dirty.outcomes) {
            return self.run_batch(draft, &service, batch, Self::reconcile_outcome);
        }
        usize::from(self.dirty.backlog.resume())
    }

    /// Runs a component that decides about a whole service, and returns its cost. A service that fills its batch
    /// continues after all other work.
    fn run_batch(
        &mut self,
        draft: &mut Draft<'_>,
        id: &ServiceId,
        batch: usize,
        reconcile: fn(&mut Self, &mut Draft<'_>, &Service, &Census, usize),
    ) -> usize {
        let Some(service) = draft.view().service(id).cloned() else {
            return 1;
        };
        let census = self.dirty.censuses.remove(id).unwrap_or_default();
        census.debug_verify(draft.view(), &service);
        let before = draft.len();
        reconcile(self, draft, &service, &census, batch);
        self.dirty.censuses.insert(id.clone(), census);
        self.mark_touched(draft, ChangeSource::Other);
        let changes = draft.len().saturating_sub(before);
        if changes >= batch {
            self.dirty.backlog.defer(id, None);
        }
        1 + changes
    }

    fn reconcile_slot(&mut self, draft: &mut Draft<'_>, id: &ServiceId, slot: &Slot) {
        let mut exhausted = None;
        let retry_at = match draft.view().service(id).cloned() {
            None => reaper::remove_slot(draft, id, slot),
            Some(service) => {
                match outcome::observe_slot(draft, &service, slot) {
                    Some(at) if at > draft.now => self.dirty.wake_at(at, Timer::Outcome(id.clone())),
                    due => self.dirty.outcomes.extend(due.map(|_| id.clone())),
                }
                let outcome = slot::reconcile(draft, &service, slot, self.dirty.awaiting.detail(id));
                let census = self.dirty.censuses.entry(id.clone()).or_default();
                census.record(draft.view(), &service, slot);
                let is_counted = match service.spec.mode {
                    Mode::Replicated { .. } => outcome.state == SlotState::Vacant,
                    // A finished task lets the job start the next one within its concurrency limit.
                    Mode::ReplicatedJob { .. } => outcome.state != SlotState::Live,
                    Mode::Global | Mode::GlobalJob => false,
                };
                if is_counted || service.spec.own.is_some() {
                    self.dirty.services.insert(id.clone());
                }
                if slot::is_updating(&service) {
                    self.dirty.updates.insert(id.clone());
                }
                self.dirty.mark_active_automation(&service);
                self.dirty.slot_waits(id, slot, &outcome.waits);
                exhausted = outcome.waits.exhausted;
                if outcome.state != SlotState::Live && reaper::should_auto_remove(draft.view(), &service) {
                    if outcome.state == SlotState::Ended {
                        self.remove_ended(draft, &service, slot);
                    } else if draft.view().tasks_of_slot(id, slot).next().is_none() {
                        // The last task to finish was a surplus one, and its slot is now empty. Recheck the
                        // other slots, since only a slot with a finished task triggers the service's removal.
                        let others = draft.view().tasks_of_service(id);
                        self.dirty
                            .slots
                            .extend(others.map(|task| (id.clone(), task.slot.clone())));
                    }
                }
                outcome.waits.retry_at
            }
        };
        self.dirty.set_address_wait(id, slot, exhausted);
        self.scheduler.slot_changed(draft.view(), id, slot);
        if let Some(at) = retry_at {
            self.dirty.wake_at(at, Timer::Slot(id.clone(), slot.clone()));
        }
    }

    /// Removes a service with `--rm`. Waits until a later Raft entry than the one with its
    /// task's final status, because watchers would otherwise see only the deletions and miss that status.
    fn remove_ended(&mut self, draft: &mut Draft<'_>, service: &Service, slot: &Slot) {
        let ends = draft
            .view()
            .tasks_of_service(&service.id)
            .map(|task| task.status.at);
        let remove_at = ends.max().unwrap_or_default().after(Duration::from_millis(1));
        if remove_at > draft.now {
            self.dirty
                .wake_at(remove_at, Timer::Slot(service.id.clone(), slot.clone()));
        } else {
            self.remove_service(draft, service);
        }
    }

    fn reconcile_service(&mut self, draft: &mut Draft<'_>, service: &Service, census: &Census, batch: usize) {
        let id = &service.id;
        if let Some(standalone) = &service.spec.own {
            return standalone::reconcile(draft, service, standalone);
        }
        let is_done = match service.spec.mode {
            Mode::Replicated { replicas } => {
                let surplus = self.dirty.surplus.entry(id.clone()).or_default();
                replicated::reconcile(draft, (service, replicas), &census.replicas, surplus, batch)
            }
            Mode::ReplicatedJob {
                completions,
                concurrent,
            } => job::reconcile(draft, service, (completions, concurrent), &census.job, batch),
            // The sweep of a global service covers every node.
            Mode::Global | Mode::GlobalJob => true,
        };
        if is_done {
            self.dirty.surplus.remove(id);
        } else {
            self.dirty.services.insert(id.clone());
        }
    }

    /// Removes a service of a removed stack once its dependents have stopped.
    fn reconcile_removal(&mut self, draft: &mut Draft<'_>, id: &ServiceId) {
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
        self.health.wake(draft.view());
        self.dirty.nodes.extend(self.health.reconcile(draft, self.period));
        self.dirty.service_gone(draft.view(), service);
        self.scheduler.service_changed();
    }

    /// Lets a service's tasks start if its dependencies are met, or else records the unmet ones.
    fn reconcile_dependencies(&mut self, draft: &mut Draft<'_>, id: &ServiceId) {
        let service = draft.view().service(id).cloned();
        let Some(service) = service.filter(|service| service.awaits_dependencies) else {
            self.dirty.awaiting.remove(id);
            return;
        };
        if let Some(detail) = dependencies::describe_unmet(draft.view(), &service) {
            if self.dirty.awaiting.insert(&service, detail) {
                self.dirty.sweeps.insert(id.clone());
            }
            return;
        }
        self.dirty.awaiting.remove(id);
        let mut next = Service::clone(&service);
        next.awaits_dependencies = false;
        self.dirty.mark_service(&next);
        draft.put_service(next);
    }

    fn reconcile_update(&mut self, draft: &mut Draft<'_>, service: &Service, census: &Census, batch: usize) {
        let id = &service.id;
        let before = draft.len();
        if let Some(at) = updater::reconcile(draft, service, &census.update, batch) {
            self.dirty.wake_at(at, Timer::Update(id.clone()));
        } else if draft.len() != before {
            self.dirty.updates.insert(id.clone());
        }
        // Recheck the service after a rollback, or once its slots no longer need to keep history for the
        // updater.
        let phase = |service: &Service| {
            (
                service.revision,
                service.update.as_ref().map(|update| update.state),
            )
        };
        let next = draft.view().service(id).cloned();
        if let Some(next) = next.filter(|next| phase(next) != phase(service)) {
            self.dirty.mark_service(&next);
        }
    }

    fn reconcile_outcome(
        &mut self,
        draft: &mut Draft<'_>,
        service: &Service,
        census: &Census,
        _batch: usize,
    ) {
        if let Some(at) = outcome::reconcile(draft, service, &census.job) {
            self.dirty.wake_at(at, Timer::Outcome(service.id.clone()));
        }
    }

    fn reconcile_drain(&mut self, draft: &mut Draft<'_>, service: &Service, census: &Census, batch: usize) {
        let id = &service.id;
        let progress = drain::reconcile(draft, service, &census.drain, batch);
        if !progress.is_pending {
            self.dirty.draining.remove(id);
        }
        if let Some(at) = progress.retry_at {
            self.dirty.wake_at(at, Timer::Drain(id.clone()));
        }
    }

    fn reconcile_schedule(
        &mut self,
        draft: &mut Draft<'_>,
        service: &Service,
        census: &Census,
        _batch: usize,
    ) {
        if let Some(at) = job_runs::reconcile(draft, service, &census.job, self.reports_due) {
            self.dirty.wake_at(at, Timer::Schedule(service.id.clone()));
        }
        let next = draft.view().service(&service.id);
        if let Some(next) = next.filter(|next| next.automation.job.runs != service.automation.job.runs) {
            self.dirty.mark_service(next);
        }
    }

    fn reconcile_rebalance(
        &mut self,
        draft: &mut Draft<'_>,
        service: &Service,
        census: &Census,
        batch: usize,
    ) {
        // A node that failed together with the previous leader still appears ready, and must get no replicas.
        let retry_at = if draft.now < self.reports_due {
            Some(self.reports_due)
        } else {
            rebalancer::reconcile(draft, service, &census.drain, batch)
        };
        if let Some(at) = retry_at {
            self.dirty.wake_at(at, Timer::Rebalance(service.id.clone()));
        }
    }

    /// Allocates a network's free addresses to waiting tasks, and deletes the network if it was removed and
    /// is unused.
    fn reconcile_network(&mut self, draft: &mut Draft<'_>, id: &NetworkId, budget: usize) -> usize {
        if let Some(at) = reaper::reap_network(draft, id) {
            self.dirty.wake_at(at, Timer::Network(id.clone()));
        }
        let mut used = 1;
        while let Some((service, slot)) = self.dirty.first_address_waiter(id) {
            if used > budget {
                self.dirty.networks.insert(id.clone());
                break;
            }
            used += 1;
            self.reconcile_slot(draft, &service, &slot);
            self.mark_touched(draft, ChangeSource::Other);
            if self.dirty.first_address_waiter(id) == Some((service, slot)) {
                // This slot got no address, so no later one would.
                break;
            }
        }
        used
    }

    /// Marks as dirty the objects affected by the plan's own task changes.
    fn mark_touched(&mut self, draft: &mut Draft<'_>, source: ChangeSource) {
        for touched in draft.take_touched() {
            self.dirty
                .touch(draft.view(), &touched, &mut self.scheduler, source);
        }
    }
}

/// The component that changed a task. The scheduler need not be notified of its own placements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeSource {
    Scheduler,
    Other,
}

/// Returns the nodes whose heartbeats are tracked.
fn watched_nodes(view: &StoreView) -> impl Iterator<Item = NodeId> {
    view.nodes()
        .filter(|node| sessions::is_watched(node))
        .map(|node| node.id.clone())
}
