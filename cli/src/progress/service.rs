//! The state of one watched service, and whether it has converged.
//!
//! A service has converged when the newest task of every slot runs the current revision, no older task runs,
//! no update is in progress, and every task has outlived the monitor period. A job has converged when it has
//! completed or has a schedule, and an update with canaries when they wait for their promotion.

use super::task::is_done;
use shoal_core::{
    model::{
        DesiredState, Mode, RollbackOrigin, Service, Slot, Task, TaskId, TaskState, Timestamp, UpdateState,
    },
    plan::restart,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Minimum time that all tasks must run together, however short the monitor period is.
const STABLE_FOR: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct ServiceProgress {
    pub(super) service: Option<Service>,
    /// The service as it was before the watch reconnected.
    pub(super) earlier: Option<Service>,
    /// The revision that the command has created, if that is known.
    pub(super) requested: Option<u64>,
    pub(super) removed: bool,
    /// Whether another request has replaced the watched revision.
    pub(super) superseded: bool,
    pub(super) tasks: BTreeMap<TaskId, Task>,
    /// Tasks of the current revision that failed, by slot.
    pub(super) failures: BTreeMap<Slot, Vec<TaskId>>,
    /// The failed tasks of all watched revisions.
    pub(super) failures_seen: BTreeSet<TaskId>,
    /// Consecutive failures before the watch started, by slot. They count towards the failure limit only if
    /// the slot fails again.
    pub(super) failed_before: BTreeMap<Slot, usize>,
    /// For each running task: when it was first seen running, and its uptime at that point.
    uptimes: BTreeMap<TaskId, (Duration, Duration)>,
    /// Whether a rollback was seen in progress. If so, the rollback's monitor period applies instead of the
    /// update's.
    is_rollback: bool,
    complete_since: Option<Duration>,
    /// Whether all tasks were already stable when the watch started.
    was_stable: bool,
    pub(super) blocked_since: Option<Duration>,
    /// The reason why the watched update is being rolled back.
    pub(super) rolled_back: Option<String>,
}

impl ServiceProgress {
    /// Discards all state before a new snapshot, except the history, which snapshots do not contain.
    pub(super) fn reset(&mut self) {
        *self = Self {
            rolled_back: self.rolled_back.take(),
            superseded: self.superseded,
            requested: self.requested,
            earlier: self.service.take().or(self.earlier.take()),
            ..Self::default()
        };
    }

    pub(super) fn end_snapshot(&mut self, now: Duration, cluster_time: Timestamp) {
        self.removed |= self.service.is_none();
        self.was_stable = self.is_complete() && self.all_stable_at(cluster_time);
        self.record_uptimes(now, cluster_time);
        self.failed_before = self.failure_streaks();
    }

    /// Stores a new version of the service. Returns a message if an automatic rollback has started.
    pub(super) fn update_service(&mut self, service: Service) -> Option<String> {
        if self
            .service
            .as_ref()
            .is_none_or(|old| old.revision != service.revision)
        {
            self.failures.clear();
            self.failed_before.clear();
        }
        let known = self.service.as_ref().or(self.earlier.as_ref());
        let known = known.map(|old| old.revision).or(self.requested);
        let is_replaced = known.is_some_and(|revision| revision != service.revision);
        self.removed |= service.removal.is_some();
        let service = self.service.insert(service);
        if service.runs_on_request() {
            self.tasks.clear();
        }
        let update = service.update.as_ref();
        // A rollback may have finished before the watch began, or while it reconnected.
        let rollback = update.filter(|update| {
            update.state == UpdateState::RollingBack
                || (is_replaced && update.state == UpdateState::RolledBack)
        });
        let is_automatic = service.rollback_origin() == Some(RollbackOrigin::Updater);
        self.superseded |= is_replaced && (rollback.is_none() || !is_automatic);
        let rollback = rollback?;
        self.is_rollback = true;
        // Only an automatic rollback is a failure, and it is reported once.
        if !is_automatic || self.rolled_back.is_some() {
            return None;
        }
        self.rolled_back = Some(rollback.message.clone());
        Some(format!("{}: {}", service.spec.name, rollback.message))
    }

    pub(super) fn update_task(&mut self, task: Task, now: Duration) {
        if task.status.state == TaskState::Running {
            self.uptimes
                .entry(task.id.clone())
                .or_insert((now, Duration::ZERO));
        }
        self.tasks.insert(task.id.clone(), task);
    }

    pub(super) fn remove_task(&mut self, id: &TaskId) {
        self.tasks.remove(id);
        self.uptimes.remove(id);
    }

    /// Updates the times since which the service has been complete or blocked.
    pub(super) fn update_timers(&mut self, now: Duration) {
        let keep = |since: Option<Duration>, holds: bool| holds.then(|| since.unwrap_or(now));
        self.complete_since = keep(self.complete_since, self.is_complete());
        self.was_stable &= self.complete_since.is_some();
        self.blocked_since = keep(self.blocked_since, self.blocked_reason().is_some());
    }

    /// Returns whether the service is a scheduled job, whose tasks are no result of the watched change.
    pub(super) fn runs_on_request(&self) -> bool {
        self.service.as_ref().is_some_and(Service::runs_on_request)
    }

    pub(super) fn name(&self) -> &str {
        let service = self.service.as_ref().or(self.earlier.as_ref());
        service.map_or("the service", |service| &service.spec.name)
    }

    pub(super) fn slot_name(&self, slot: &Slot) -> String {
        match slot {
            Slot::Replica(number) => format!("{}.{number}", self.name()),
            Slot::Node(node) => format!("{}.{node}", self.name()),
        }
    }

    /// Returns the newest task of each slot, preferring tasks that are desired to run.
    pub(super) fn newest_tasks(&self) -> BTreeMap<&Slot, &Task> {
        let mut newest: BTreeMap<&Slot, &Task> = BTreeMap::new();
        for task in self.tasks.values().filter(|task| !task.is_abandoned()) {
            let best = newest.entry(&task.slot).or_insert(task);
            let rank = |task: &Task| (task.desired <= DesiredState::Running, task.sequence);
            if rank(task) > rank(best) {
                *best = task;
            }
        }
        newest
    }

    /// Returns a slot whose surplus or outdated task is on a node that is down, and has no replacement.
    pub(super) fn unreached_slot(&self) -> Option<&Slot> {
        let revision = self.service.as_ref()?.revision;
        let newest = self.newest_tasks();
        let is_unreached = |task: &&Task| {
            task.is_abandoned()
                && (task.desired == DesiredState::Remove || task.revision != revision)
                && newest
                    .get(&task.slot)
                    .is_none_or(|other| other.sequence < task.sequence)
        };
        self.tasks.values().find(is_unreached).map(|task| &task.slot)
    }

    /// Returns whether all desired tasks, and no others, are running or have completed. Their monitor period
    /// need not be over.
    pub(super) fn is_complete(&self) -> bool {
        let Some(service) = &self.service else {
            return self.removed;
        };
        if self.removed || service.runs_on_request() {
            return true;
        }
        if let Some((_, canary)) = service.unpromoted_canary() {
            let is_paused = service
                .update
                .as_ref()
                .is_some_and(|update| update.state == UpdateState::Paused);
            return canary.healthy_since.is_some() && !is_paused;
        }
        let updating = service.update.as_ref().is_some_and(|update| {
            let in_progress = matches!(update.state, UpdateState::Updating | UpdateState::RollingBack);
            update.revision == service.revision && in_progress
        });
        if updating {
            return false;
        }
        let newest = self.newest_tasks();
        let done = newest.values().filter(|task| is_done(task, service)).count();
        // A task that is shutting down must not still run next to its replacement.
        let old_runs = self.tasks.values().any(|task| {
            !task.status.state.is_terminal() && task.desired > DesiredState::Running && !task.is_abandoned()
        });
        match service.spec.mode {
            _ if service.is_stopped() => !old_runs,
            Mode::Replicated { replicas } => {
                let desired = usize::try_from(replicas).unwrap_or(usize::MAX);
                let alive = newest
                    .values()
                    .filter(|task| !task.status.state.is_terminal())
                    .count();
                done >= desired && alive <= desired && !old_runs
            }
            Mode::Global => done > 0 && done == self.global_node_count(service) && !old_runs,
            Mode::ReplicatedJob { completions, .. } => {
                done >= usize::try_from(completions).unwrap_or(usize::MAX)
            }
            Mode::GlobalJob => done > 0 && done == self.job_node_count(service),
        }
    }

    pub(super) fn is_stable(&self, now: Duration) -> bool {
        self.stable_at().is_some_and(|at| now >= at)
    }

    /// Returns when the service counts as stable. A completed job cannot fail, so it needs no delay.
    pub(super) fn stable_at(&self) -> Option<Duration> {
        let mode = self.service.as_ref().map(|service| service.spec.mode);
        let is_final = matches!(mode, Some(Mode::ReplicatedJob { .. }));
        let wait = if is_final || self.was_stable {
            Duration::ZERO
        } else {
            STABLE_FOR
        };
        self.complete_since
            .map(|since| (since + wait).max(self.monitored_until()))
    }

    /// Counts the nodes on which a global service runs or has ended permanently. Drained and lost nodes do
    /// not count.
    pub(super) fn global_node_count(&self, service: &Service) -> usize {
        let counts = |task: &&&Task| {
            let has_ended =
                restart::ended_by_itself(task) && restart::is_final(&service.spec.task.restart, task);
            task.desired <= DesiredState::Running || (has_ended && task.revision == service.revision)
        };
        self.newest_tasks().values().filter(counts).count()
    }

    /// Counts the nodes on which a global job runs or has ended. Lost nodes and earlier runs do not count.
    pub(super) fn job_node_count(&self, service: &Service) -> usize {
        let counts = |task: &&&Task| {
            let is_open = task.desired <= DesiredState::Running || restart::ended_by_itself(task);
            task.revision == service.revision && is_open
        };
        self.newest_tasks().values().filter(counts).count()
    }

    /// Returns when the youngest running task will have outlived the monitor period.
    fn monitored_until(&self) -> Duration {
        let monitor = self.service.as_ref().map_or(Duration::ZERO, |service| {
            if self.is_rollback {
                service.spec.rollback.monitor
            } else {
                service.spec.update.monitor
            }
        });
        let running = self
            .tasks
            .values()
            .filter(|task| task.status.state == TaskState::Running && task.desired == DesiredState::Running);
        let uptimes = running.filter_map(|task| self.uptimes.get(&task.id));
        let ends = uptimes.map(|(seen_at, uptime)| seen_at.saturating_add(monitor.saturating_sub(*uptime)));
        ends.max().unwrap_or_default()
    }

    /// Records the uptimes of the running tasks in a snapshot.
    fn record_uptimes(&mut self, now: Duration, cluster_time: Timestamp) {
        let running = self
            .tasks
            .values()
            .filter(|task| task.status.state == TaskState::Running);
        let uptimes = running.map(|task| (task.id.clone(), (now, cluster_time.since(task.status.at))));
        self.uptimes = uptimes.collect();
    }

    /// Returns whether the newest task of every slot has run for at least `STABLE_FOR`.
    fn all_stable_at(&self, now: Timestamp) -> bool {
        let newest = self.newest_tasks();
        let mut tasks = newest.values();
        tasks.all(|task| task.status.at.after(STABLE_FOR) <= now)
    }
}
