//! Tracks the convergence of services from watch events. Pure, so that it can be tested event by event.
//!
//! A service has converged when the newest task of every slot runs the current revision, no older task runs,
//! no update is in progress, and every task has outlived the monitor period. A job has converged when it has
//! completed. A service has failed when its update is paused, a slot keeps failing, or it stays blocked on a
//! problem that only a user can fix.

mod follow;
mod removal;
mod screen;
mod task;
mod watch;

pub(crate) use follow::{FollowOptions, follow};
pub(crate) use removal::{RemovalArgs, wait_for_removal};
pub(crate) use screen::Screen;
pub(crate) use watch::Watch;

use shoal_core::{
    model::{DesiredState, Mode, Service, Slot, Task, TaskId, TaskState, Timestamp, UpdateState, WaitOwner},
    restart,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use task::{describe, is_done, is_on_down_node, repeated_failure, wait_text};

/// Minimum time that all tasks must run together, however short the monitor period is.
const STABLE_FOR: Duration = Duration::from_secs(1);
/// How long to wait on a problem that only a user can fix.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of rejected tasks in one slot after which the wait fails.
const MAX_REJECTIONS: usize = 3;
/// Number of failed tasks in one slot after which the wait fails. Higher than `MAX_REJECTIONS`, because a
/// program may fail repeatedly while it waits for another service.
const MAX_FAILURES: usize = 6;
/// Maximum number of slots listed individually. Above it, slots are counted by state.
const MAX_LISTED_SLOTS: usize = 16;

/// The result of waiting for convergence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Converged,
    Failed(String),
}

/// The progress of the watched services, by ID.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    services: BTreeMap<String, ServiceProgress>,
    /// Whether the snapshot has ended, so that events describe new changes.
    live: bool,
}

#[derive(Debug, Default)]
struct ServiceProgress {
    service: Option<Service>,
    removed: bool,
    tasks: BTreeMap<TaskId, Task>,
    /// Tasks of the current revision that failed, by slot.
    failures: BTreeMap<Slot, Vec<TaskId>>,
    /// Consecutive failures before the watch started, by slot. They count once the slot fails again.
    failed_before: BTreeMap<Slot, usize>,
    /// For each running task: when it was first seen running, and its uptime at that point.
    uptimes: BTreeMap<TaskId, (Duration, Duration)>,
    /// A rollback was seen in progress, so its monitor period applies.
    is_rollback: bool,
    complete_since: Option<Duration>,
    /// Whether all tasks were already stable when the watch started.
    was_stable: bool,
    blocked_since: Option<Duration>,
    /// The reason why the watched update is being rolled back.
    rolled_back: Option<String>,
}

/// An event from the watch.
#[derive(Clone, Debug)]
pub(crate) enum WatchEvent {
    Service(Box<Service>),
    ServiceRemoved(String),
    Task(Box<Task>),
    TaskRemoved(Box<Task>),
    /// Discard all state: a new snapshot follows.
    Reset,
    /// The end of the snapshot, taken at this cluster time. Later events are live changes.
    SnapshotEnd {
        now: Timestamp,
    },
}

impl Progress {
    /// Creates a tracker for the services with these IDs.
    pub(crate) fn new(ids: &[String]) -> Self {
        let watched = ids.iter().map(|id| (id.clone(), ServiceProgress::default()));
        Self {
            services: watched.collect(),
            live: false,
        }
    }

    /// Applies an event. Returns the lines to print when the output is not a terminal.
    pub(crate) fn handle(&mut self, event: WatchEvent, now: Duration) -> Vec<String> {
        let mut lines = Vec::new();
        match event {
            WatchEvent::Reset => {
                self.live = false;
                self.services.values_mut().for_each(|watched| {
                    // Keep the rollback reason, which a snapshot does not contain.
                    let rolled_back = watched.rolled_back.take();
                    *watched = ServiceProgress {
                        rolled_back,
                        ..ServiceProgress::default()
                    };
                });
            }
            WatchEvent::SnapshotEnd { now: cluster_time } => {
                self.live = true;
                for watched in self.services.values_mut() {
                    watched.was_stable = watched.is_complete() && watched.all_stable_at(cluster_time);
                    watched.record_uptimes(now, cluster_time);
                    watched.failed_before = watched.failure_streaks();
                }
            }
            WatchEvent::Service(service) => {
                if let Some(watched) = self.services.get_mut(service.id.as_str()) {
                    if watched
                        .service
                        .as_ref()
                        .is_none_or(|old| old.revision != service.revision)
                    {
                        watched.failures.clear();
                        watched.failed_before.clear();
                    }
                    watched.record_rollback(&service);
                    watched.service = Some(*service);
                }
            }
            WatchEvent::ServiceRemoved(id) => {
                if let Some(watched) = self.services.get_mut(&id) {
                    watched.removed = true;
                }
            }
            WatchEvent::Task(task) => {
                if let Some(watched) = self.services.get_mut(task.service.as_str()) {
                    if task.status.state == TaskState::Running {
                        watched
                            .uptimes
                            .entry(task.id.clone())
                            .or_insert((now, Duration::ZERO));
                    }
                    lines.extend(watched.update_task(*task, self.live));
                }
            }
            WatchEvent::TaskRemoved(task) => {
                if let Some(watched) = self.services.get_mut(task.service.as_str()) {
                    watched.tasks.remove(&task.id);
                    watched.uptimes.remove(&task.id);
                }
            }
        }
        self.update_timers(now);
        lines
    }

    /// Updates the times since which each service has been complete or blocked.
    fn update_timers(&mut self, now: Duration) {
        for watched in self.services.values_mut() {
            let keep = |since: Option<Duration>, holds: bool| if holds { since.or(Some(now)) } else { None };
            watched.complete_since = keep(watched.complete_since, watched.is_complete());
            watched.was_stable &= watched.complete_since.is_some();
            watched.blocked_since = keep(watched.blocked_since, watched.blocked_reason().is_some());
        }
    }

    /// Returns the outcome, or `None` if it is still open.
    pub(crate) fn outcome(&self, now: Duration) -> Option<Outcome> {
        if !self.live {
            return None;
        }
        if let Some(reason) = self.services.values().find_map(|watched| watched.failure(now)) {
            return Some(Outcome::Failed(reason));
        }
        let stable = |watched: &ServiceProgress| watched.stable_at().is_some_and(|at| now >= at);
        self.services.values().all(stable).then_some(Outcome::Converged)
    }

    /// Returns the hint to print after a failure.
    pub(crate) fn failure_hint(&self) -> &'static str {
        let is_paused = |watched: &ServiceProgress| {
            let update = watched
                .service
                .as_ref()
                .and_then(|service| service.update.as_ref());
            let states = [UpdateState::Paused, UpdateState::RollbackPaused];
            update.is_some_and(|update| states.contains(&update.state))
        };
        if self
            .services
            .values()
            .any(|watched| watched.rolled_back.is_some())
        {
            "Run `shoal service history` to see the revisions, and `shoal service ps` to see why the \
             update failed."
        } else if self.services.values().any(is_paused) {
            "Continue with `shoal service resume` or another `shoal service update`, or revert with \
             `shoal service rollback`. See `shoal service ps` for details."
        } else if self
            .services
            .values()
            .any(|watched| watched.final_failure().is_some())
        {
            "The change is stored. See `shoal service logs` and `shoal service ps` for details; `shoal \
             service update --force` starts it again."
        } else {
            "The change is stored and the cluster keeps retrying. See `shoal service ps` and `shoal \
             service why` for details."
        }
    }

    /// Returns the next time at which the outcome can change without an event.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        let stable: Option<Vec<_>> = self.services.values().map(ServiceProgress::stable_at).collect();
        let blocked = self.services.values().filter_map(|watched| watched.blocked_since);
        // Success needs the last service to become stable; failure needs only the first to time out.
        let stable = stable.into_iter().flatten().max();
        let timeout_at = blocked.min().map(|since| since + BLOCKED_TIMEOUT);
        [stable, timeout_at].into_iter().flatten().min()
    }

    /// Returns the lines to display on a terminal.
    pub(crate) fn block(&self) -> Vec<String> {
        self.services.values().flat_map(ServiceProgress::block).collect()
    }

    /// Returns one line per service, printed last when the output is not a terminal.
    pub(crate) fn summary(&self) -> Vec<String> {
        self.services.values().map(ServiceProgress::headline).collect()
    }
}

impl ServiceProgress {
    fn name(&self) -> &str {
        self.service
            .as_ref()
            .map_or("service", |service| &service.spec.name)
    }

    /// Returns whether the task failed. Exit code 0 is a failure too if the program is meant to keep running.
    fn has_failed(&self, task: &Task) -> bool {
        let must_run = self
            .service
            .as_ref()
            .is_some_and(|service| !is_done(task, service));
        let state = task.status.state;
        let has_failed = matches!(state, TaskState::Failed | TaskState::Rejected) && !restart::was_lost(task);
        has_failed || (state == TaskState::Complete && must_run)
    }

    /// Returns the number of consecutive failures of each slot that has a failed task of this revision and is
    /// not running again yet.
    fn failure_streaks(&self) -> BTreeMap<Slot, usize> {
        let revision = self.service.as_ref().map(|service| service.revision);
        let ours = self.tasks.values().filter(|task| Some(task.revision) == revision);
        let failed = ours.filter(|task| self.has_failed(task));
        let slots: BTreeSet<&Slot> = failed.map(|task| &task.slot).collect();
        let newest = self.newest_tasks();
        let waiting = newest
            .into_iter()
            .filter(|(slot, task)| slots.contains(slot) && task.status.state < TaskState::Running);
        waiting
            .map(|(slot, task)| {
                (
                    slot.clone(),
                    usize::try_from(task.restarts.streak).unwrap_or(usize::MAX),
                )
            })
            .collect()
    }

    /// Returns when the service counts as stable. A completed job cannot fail, so it needs no delay.
    fn stable_at(&self) -> Option<Duration> {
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

    /// Returns when the youngest running task will have outlived the monitor period.
    fn monitored_until(&self) -> Duration {
        let monitor = self
            .service
            .as_ref()
            .map_or(Duration::ZERO, |service| match self.is_rollback {
                true => service.spec.rollback.monitor,
                false => service.spec.update.monitor,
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

    /// Records a rollback. One requested by a user is not a failure; it is recognized by leaving a previous
    /// revision.
    fn record_rollback(&mut self, service: &Service) {
        let update = service.update.as_ref();
        self.is_rollback |= update.is_some_and(|update| update.state == UpdateState::RollingBack);
        let Some(update) = update.filter(|_| service.previous_revision.is_none()) else {
            return;
        };
        if update.state == UpdateState::RollingBack && self.rolled_back.is_none() {
            self.rolled_back = Some(update.message.clone());
        }
    }

    fn slot_name(&self, slot: &Slot) -> String {
        match slot {
            Slot::Replica(number) => format!("{}.{number}", self.name()),
            Slot::Node(node) => format!("{}.{node}", self.name()),
        }
    }

    fn update_task(&mut self, task: Task, live: bool) -> Option<String> {
        let current = self
            .service
            .as_ref()
            .is_none_or(|service| service.revision == task.revision);
        let before = self.tasks.insert(task.id.clone(), task.clone());
        if !current {
            return None;
        }
        if self.has_failed(&task) {
            // Failures in the snapshot may have been fixed long ago.
            if !live {
                return None;
            }
            let failures = self.failures.entry(task.slot.clone()).or_default();
            if !failures.contains(&task.id) {
                failures.push(task.id.clone());
            }
        }
        let text = describe(&task);
        if !live && task.status.state >= TaskState::Running {
            return None;
        }
        let changed = before.is_none_or(|before| describe(&before) != text);
        changed.then(|| format!("{}: {text}", self.slot_name(&task.slot)))
    }

    /// Returns the newest task of each slot, preferring tasks that are desired to run.
    fn newest_tasks(&self) -> BTreeMap<&Slot, &Task> {
        let mut newest: BTreeMap<&Slot, &Task> = BTreeMap::new();
        for task in self.tasks.values().filter(|task| !is_on_down_node(task)) {
            let best = newest.entry(&task.slot).or_insert(task);
            let rank = |task: &Task| (task.desired <= DesiredState::Running, task.sequence);
            if rank(task) > rank(best) {
                *best = task;
            }
        }
        newest
    }

    fn is_complete(&self) -> bool {
        let Some(service) = &self.service else {
            return self.removed;
        };
        if self.removed {
            return true;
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
            !task.status.state.is_terminal() && task.desired > DesiredState::Running && !is_on_down_node(task)
        });
        match service.spec.mode {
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

    /// Counts the nodes on which a global service runs or has ended permanently. Drained and lost nodes do
    /// not count.
    fn global_node_count(&self, service: &Service) -> usize {
        let counts = |task: &&&Task| {
            let has_ended =
                restart::ended_by_itself(task) && restart::is_final(&service.spec.task.restart, task);
            task.desired <= DesiredState::Running || (has_ended && task.revision == service.revision)
        };
        self.newest_tasks().values().filter(counts).count()
    }

    /// Counts the nodes on which a global job runs or has ended. Lost nodes and earlier runs do not count.
    fn job_node_count(&self, service: &Service) -> usize {
        let counts = |task: &&&Task| {
            let is_open = task.desired <= DesiredState::Running || restart::ended_by_itself(task);
            task.revision == service.revision && is_open
        };
        self.newest_tasks().values().filter(counts).count()
    }

    /// Returns the problem that blocks the service, if only a user can fix it.
    fn blocked_reason(&self) -> Option<String> {
        let update = self.service.as_ref().and_then(|service| service.update.as_ref());
        if let Some(reason) = update.and_then(|update| update.blocked()) {
            return Some(format!("the update of {} cannot finish: {reason}", self.name()));
        }
        self.newest_tasks().values().find_map(|task| {
            let wait = task.wait.as_ref()?;
            let name = self.slot_name(&task.slot);
            (wait.code.owner() == WaitOwner::User).then(|| format!("{name} waits: {}", wait_text(task)))
        })
    }

    fn failure(&self, now: Duration) -> Option<String> {
        let service = self.service.as_ref()?;
        let name = &service.spec.name;
        let update = service.update.as_ref();
        if let Some(update) = update.filter(|update| update.revision == service.revision) {
            let operation = match update.state {
                UpdateState::Paused => Some("update"),
                UpdateState::RollbackPaused => Some("rollback"),
                UpdateState::Updating
                | UpdateState::Completed
                | UpdateState::RollingBack
                | UpdateState::RolledBack => None,
            };
            if let Some(operation) = operation {
                return Some(format!("the {operation} of {name} is paused: {}", update.message));
            }
        }
        if let Some(reason) = self.rolled_back.as_ref().filter(|_| self.is_complete()) {
            return Some(format!("{name} runs its earlier revision again: {reason}"));
        }
        // A job may fail up to its `max_attempts`.
        let policy = &service.spec.task.restart;
        let has_limit = service.spec.mode.is_job() && policy.max_attempts.is_some();
        for (slot, failed) in self.failures.iter().filter(|_| !has_limit) {
            let last = failed.last().and_then(|id| self.tasks.get(id));
            let rejected = failed.iter().filter_map(|id| self.tasks.get(id));
            let rejected = rejected
                .filter(|task| task.status.state == TaskState::Rejected)
                .count();
            let before = self.failed_before.get(slot).copied().unwrap_or_default();
            if rejected >= MAX_REJECTIONS || failed.len().saturating_add(before) >= MAX_FAILURES {
                return Some(repeated_failure(&self.slot_name(slot), last));
            }
        }
        if let Some(reason) = self.final_failure() {
            return Some(reason);
        }
        let since = self.blocked_since?;
        (now >= since + BLOCKED_TIMEOUT).then(|| self.blocked_reason().unwrap_or_default())
    }

    /// Returns a failure that the restart policy does not retry.
    fn final_failure(&self) -> Option<String> {
        let service = self.service.as_ref()?;
        let (slot, task) = self.newest_tasks().into_iter().find(|(_, task)| {
            let failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
            failed && task.revision == service.revision && restart::is_final(&service.spec.task.restart, task)
        })?;
        let name = self.slot_name(slot);
        Some(format!("{name} {} and is not restarted", describe(task)))
    }

    fn headline(&self) -> String {
        let newest = self.newest_tasks();
        let Some(service) = &self.service else {
            return "waiting for the service".to_owned();
        };
        let done: Vec<_> = newest.values().filter(|task| is_done(task, service)).collect();
        // Tasks of other modes may complete too, if the restart policy allows it.
        let have_ended = !done.is_empty() && done.iter().all(|task| task.status.state == TaskState::Complete);
        let desired = match service.spec.mode {
            Mode::Replicated { replicas } => replicas.to_string(),
            Mode::ReplicatedJob { completions, .. } => completions.to_string(),
            Mode::Global => self.global_node_count(service).to_string(),
            Mode::GlobalJob => self.job_node_count(service).to_string(),
        };
        let state = if service.spec.mode.is_job() || have_ended {
            "completed"
        } else {
            "running"
        };
        let suffix = if self.is_complete() { "" } else { " …" };
        let serves = |task: &&Task| {
            task.revision != service.revision
                && task.status.state == TaskState::Running
                && task.desired <= DesiredState::Running
        };
        let before = self.tasks.values().filter(serves).count();
        if before > 0 {
            let (name, updated) = (self.name(), done.len());
            return format!(
                "{name}: {updated} of {desired} updated, {} running{suffix}",
                updated + before
            );
        }
        format!("{}: {} of {desired} {state}{suffix}", self.name(), done.len())
    }

    fn block(&self) -> Vec<String> {
        let mut lines = vec![self.headline()];
        let newest = self.newest_tasks();
        if newest.len() > MAX_LISTED_SLOTS {
            let mut counts: BTreeMap<TaskState, usize> = BTreeMap::new();
            for task in newest.values() {
                *counts.entry(task.status.state).or_default() += 1;
            }
            let counts: Vec<_> = counts
                .iter()
                .map(|(state, count)| format!("{count} {}", state.name()))
                .collect();
            lines.push(format!("  {}", counts.join(", ")));
            lines.extend(self.blocked_reason().map(|text| format!("  {text}")));
            return lines;
        }
        for (slot, task) in newest {
            let name = self.slot_name(slot);
            lines.push(format!("  {name}  {}", describe(task)));
            // In a slot that keeps failing, the newest task has no error yet, so show the last failure.
            let last = self.failures.get(slot).and_then(|failed| failed.last());
            if let Some(failed) = last
                .and_then(|id| self.tasks.get(id))
                .filter(|failed| failed.id != task.id)
            {
                lines.push(format!("  {name}  before: {}", describe(failed)));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests;
