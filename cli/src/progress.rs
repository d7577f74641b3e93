//! How far services have come, from the events of the watch: pure, so that it can be tested line by line.
//!
//! A service has converged when every slot's newest task runs the current revision, nothing older runs, no
//! update is under way, and every task has outlived the monitor period. It has failed when its update was paused, a slot keeps
//! failing, or something only a user can mend has held it up for a while: then waiting longer helps nobody.
//! A job has converged when it has completed.

mod follow;
mod gone;
mod screen;
mod task;
mod watch;

pub(crate) use follow::{Follow, follow};
pub(crate) use gone::{GoneArgs, until_gone};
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

/// How long all must have run together, however short the monitor period is.
const STABLE_FOR: Duration = Duration::from_secs(1);
/// How long a wait that only a user can end is watched.
const USER_PATIENCE: Duration = Duration::from_secs(10);
/// Tasks of one slot that could not even be started, after which it will not heal by itself.
const REJECTIONS: usize = 3;
/// Tasks of one slot that ended by themselves: more, since a program may wait for another by failing.
const FAILURES: usize = 6;
/// Slots shown one by one; more are counted by their state.
const SLOTS_SHOWN: usize = 16;

/// What came of the waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Converged,
    Failed(String),
}

/// The services watched, by id.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    services: BTreeMap<String, Watched>,
    /// What is told now happens now, and is not how things stood before.
    live: bool,
}

#[derive(Debug, Default)]
struct Watched {
    service: Option<Service>,
    removed: bool,
    tasks: BTreeMap<TaskId, Task>,
    /// Tasks of the current revision that failed, by slot.
    failures: BTreeMap<Slot, Vec<TaskId>>,
    /// Failures in a row before anybody watched, by slot: with another one they count.
    failed_before: BTreeMap<Slot, usize>,
    /// For each running task: when it was first seen running, and how long it had run by then.
    uptimes: BTreeMap<TaskId, (Duration, Duration)>,
    /// A rollback was seen in progress, so its monitor period applies.
    is_rollback: bool,
    complete_since: Option<Duration>,
    /// All had run for long enough before anybody watched.
    ran_before: bool,
    blocked_since: Option<Duration>,
    /// Why the update that was watched is taken back.
    rolled_back: Option<String>,
}

/// One thing the watch said.
#[derive(Clone, Debug)]
pub(crate) enum Seen {
    Service(Box<Service>),
    ServiceRemoved(String),
    Task(Box<Task>),
    TaskRemoved(Box<Task>),
    /// Forget everything: a snapshot follows.
    Reset,
    /// That is how things stood at this cluster time; from here on they happen.
    SnapshotEnd {
        now: Timestamp,
    },
}

impl Progress {
    /// Watches these services (ids).
    pub(crate) fn new(ids: &[String]) -> Self {
        let watched = ids.iter().map(|id| (id.clone(), Watched::default()));
        Self {
            services: watched.collect(),
            live: false,
        }
    }

    /// Takes an event in; the lines are what a plain (no terminal) progress says about it.
    pub(crate) fn handle(&mut self, seen: Seen, now: Duration) -> Vec<String> {
        let mut lines = Vec::new();
        match seen {
            Seen::Reset => {
                self.live = false;
                self.services.values_mut().for_each(|watched| {
                    // Nothing in a snapshot says it.
                    let rolled_back = watched.rolled_back.take();
                    *watched = Watched {
                        rolled_back,
                        ..Watched::default()
                    };
                });
            }
            Seen::SnapshotEnd { now: cluster_time } => {
                self.live = true;
                for watched in self.services.values_mut() {
                    watched.ran_before = watched.is_complete() && watched.have_run_since(cluster_time);
                    watched.note_uptimes(now, cluster_time);
                    watched.failed_before = watched.failing();
                }
            }
            Seen::Service(service) => {
                if let Some(watched) = self.services.get_mut(service.id.as_str()) {
                    if watched
                        .service
                        .as_ref()
                        .is_none_or(|old| old.revision != service.revision)
                    {
                        watched.failures.clear();
                        watched.failed_before.clear();
                    }
                    watched.note_rollback(&service);
                    watched.service = Some(*service);
                }
            }
            Seen::ServiceRemoved(id) => {
                if let Some(watched) = self.services.get_mut(&id) {
                    watched.removed = true;
                }
            }
            Seen::Task(task) => {
                if let Some(watched) = self.services.get_mut(task.service.as_str()) {
                    if task.status.state == TaskState::Running {
                        watched
                            .uptimes
                            .entry(task.id.clone())
                            .or_insert((now, Duration::ZERO));
                    }
                    lines.extend(watched.take(*task, self.live));
                }
            }
            Seen::TaskRemoved(task) => {
                if let Some(watched) = self.services.get_mut(task.service.as_str()) {
                    watched.tasks.remove(&task.id);
                    watched.uptimes.remove(&task.id);
                }
            }
        }
        self.look(now);
        lines
    }

    /// Notes since when things are as they are.
    fn look(&mut self, now: Duration) {
        for watched in self.services.values_mut() {
            let keep = |since: Option<Duration>, holds: bool| if holds { since.or(Some(now)) } else { None };
            watched.complete_since = keep(watched.complete_since, watched.is_complete());
            watched.ran_before &= watched.complete_since.is_some();
            watched.blocked_since = keep(watched.blocked_since, watched.blocked().is_some());
        }
    }

    /// What came of it, once that can be said.
    pub(crate) fn outcome(&self, now: Duration) -> Option<Outcome> {
        if !self.live {
            return None;
        }
        if let Some(reason) = self.services.values().find_map(|watched| watched.failure(now)) {
            return Some(Outcome::Failed(reason));
        }
        let stable = |watched: &Watched| watched.stable_at().is_some_and(|at| now >= at);
        self.services.values().all(stable).then_some(Outcome::Converged)
    }

    /// What becomes of services that have failed, and who goes on.
    pub(crate) fn advice(&self) -> &'static str {
        let is_paused = |watched: &Watched| {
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
            "`shoal service history` shows what was tried, and `shoal service ps` how it failed."
        } else if self.services.values().any(is_paused) {
            "It goes on with `shoal service resume` or another `shoal service update`, or back with `shoal service rollback`; `shoal service ps` says more."
        } else if self
            .services
            .values()
            .any(|watched| watched.final_failure().is_some())
        {
            "The change is stored. `shoal service logs` and `shoal service ps` say more; `shoal service update --force` starts it again."
        } else {
            "The change is stored and the cluster goes on trying. `shoal service ps` and `shoal service why` say more."
        }
    }

    /// When the outcome may change without an event.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        let stable: Option<Vec<_>> = self.services.values().map(Watched::stable_at).collect();
        let blocked = self.services.values().filter_map(|watched| watched.blocked_since);
        // The last to become stable decides; the first to run out of patience does.
        let stable = stable.into_iter().flatten().max();
        let given_up = blocked.min().map(|since| since + USER_PATIENCE);
        [stable, given_up].into_iter().flatten().min()
    }

    /// The block shown on a terminal.
    pub(crate) fn block(&self) -> Vec<String> {
        self.services.values().flat_map(Watched::block).collect()
    }

    /// One line per service: what a plain progress ends with.
    pub(crate) fn summary(&self) -> Vec<String> {
        self.services.values().map(Watched::headline).collect()
    }
}

impl Watched {
    fn name(&self) -> &str {
        self.service
            .as_ref()
            .map_or("service", |service| &service.spec.name)
    }

    /// Exit code 0 counts too where the program is meant to keep running.
    fn has_failed(&self, task: &Task) -> bool {
        let must_run = self
            .service
            .as_ref()
            .is_some_and(|service| !is_done(task, service));
        let state = task.status.state;
        let has_failed = matches!(state, TaskState::Failed | TaskState::Rejected) && !restart::was_lost(task);
        has_failed || (state == TaskState::Complete && must_run)
    }

    /// How often the tasks of each slot have failed in a row, where the last one of this revision did.
    fn failing(&self) -> BTreeMap<Slot, usize> {
        let revision = self.service.as_ref().map(|service| service.revision);
        let ours = self.tasks.values().filter(|task| Some(task.revision) == revision);
        let failed = ours.filter(|task| self.has_failed(task));
        let slots: BTreeSet<&Slot> = failed.map(|task| &task.slot).collect();
        let newest = self.newest();
        let waits = newest
            .into_iter()
            .filter(|(slot, task)| slots.contains(slot) && task.status.state < TaskState::Running);
        waits
            .map(|(slot, task)| {
                (
                    slot.clone(),
                    usize::try_from(task.restarts.streak).unwrap_or(usize::MAX),
                )
            })
            .collect()
    }

    /// When it counts that all is well. What has completed cannot fail any more.
    fn stable_at(&self) -> Option<Duration> {
        let mode = self.service.as_ref().map(|service| service.spec.mode);
        let is_final = matches!(mode, Some(Mode::ReplicatedJob { .. }));
        let wait = if is_final || self.ran_before {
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

    /// Records how long the running tasks of a snapshot have run.
    fn note_uptimes(&mut self, now: Duration, cluster_time: Timestamp) {
        let running = self
            .tasks
            .values()
            .filter(|task| task.status.state == TaskState::Running);
        let uptimes = running.map(|task| (task.id.clone(), (now, cluster_time.since(task.status.at))));
        self.uptimes = uptimes.collect();
    }

    /// Is every slot's newest task at least as old as what counts as stable?
    fn have_run_since(&self, now: Timestamp) -> bool {
        let newest = self.newest();
        let mut tasks = newest.values();
        tasks.all(|task| task.status.at.after(STABLE_FOR) <= now)
    }

    /// A rollback that a user asked for is no failure; it leaves a revision to go back to.
    fn note_rollback(&mut self, service: &Service) {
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

    fn take(&mut self, task: Task, live: bool) -> Option<String> {
        let current = self
            .service
            .as_ref()
            .is_none_or(|service| service.revision == task.revision);
        let before = self.tasks.insert(task.id.clone(), task.clone());
        if !current {
            return None;
        }
        if self.has_failed(&task) {
            // Failures that the history holds may long be mended.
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

    /// The newest task of each slot, by slot: of those that shall run, if there are any.
    fn newest(&self) -> BTreeMap<&Slot, &Task> {
        let mut newest: BTreeMap<&Slot, &Task> = BTreeMap::new();
        for task in self.tasks.values().filter(|task| !is_on_down_node(task)) {
            let known = newest.entry(&task.slot).or_insert(task);
            let rank = |task: &Task| (task.desired <= DesiredState::Running, task.sequence);
            if rank(task) > rank(known) {
                *known = task;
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
            let under_way = matches!(update.state, UpdateState::Updating | UpdateState::RollingBack);
            update.revision == service.revision && under_way
        });
        if updating {
            return false;
        }
        let newest = self.newest();
        let done = newest.values().filter(|task| is_done(task, service)).count();
        // Nothing that is on its way out may still run beside its successor.
        let old_runs = self.tasks.values().any(|task| {
            !task.status.state.is_terminal() && task.desired > DesiredState::Running && !is_on_down_node(task)
        });
        match service.spec.mode {
            Mode::Replicated { replicas } => {
                let wanted = usize::try_from(replicas).unwrap_or(usize::MAX);
                let alive = newest
                    .values()
                    .filter(|task| !task.status.state.is_terminal())
                    .count();
                done >= wanted && alive <= wanted && !old_runs
            }
            Mode::Global => done > 0 && done == self.nodes_of_global(service) && !old_runs,
            Mode::ReplicatedJob { completions, .. } => {
                done >= usize::try_from(completions).unwrap_or(usize::MAX)
            }
            Mode::GlobalJob => done > 0 && done == self.nodes_of_job(service),
        }
    }

    /// Counts the nodes on which a global service runs or has ended for good. Drained and lost nodes do not count.
    fn nodes_of_global(&self, service: &Service) -> usize {
        let counts = |task: &&&Task| {
            let has_ended =
                restart::ended_by_itself(task) && restart::is_final(&service.spec.task.restart, task);
            task.desired <= DesiredState::Running || (has_ended && task.revision == service.revision)
        };
        self.newest().values().filter(counts).count()
    }

    /// On how many nodes a global job runs or has ended: not those that were lost, nor those of an earlier run.
    fn nodes_of_job(&self, service: &Service) -> usize {
        let counts = |task: &&&Task| {
            let is_open = task.desired <= DesiredState::Running || restart::ended_by_itself(task);
            task.revision == service.revision && is_open
        };
        self.newest().values().filter(counts).count()
    }

    /// What holds the service up that only a user can mend.
    fn blocked(&self) -> Option<String> {
        let update = self.service.as_ref().and_then(|service| service.update.as_ref());
        if let Some(reason) = update.and_then(|update| update.blocked()) {
            return Some(format!("the update of {} cannot finish: {reason}", self.name()));
        }
        self.newest().values().find_map(|task| {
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
            let what = match update.state {
                UpdateState::Paused => Some("update"),
                UpdateState::RollbackPaused => Some("rollback"),
                UpdateState::Updating
                | UpdateState::Completed
                | UpdateState::RollingBack
                | UpdateState::RolledBack => None,
            };
            if let Some(what) = what {
                return Some(format!("the {what} of {name} is paused: {}", update.message));
            }
        }
        if let Some(reason) = self.rolled_back.as_ref().filter(|_| self.is_complete()) {
            return Some(format!("{name} runs its earlier revision again: {reason}"));
        }
        // A job may fail as often as it was allowed to.
        let policy = &service.spec.task.restart;
        let has_limit = service.spec.mode.is_job() && policy.max_attempts.is_some();
        for (slot, failed) in self.failures.iter().filter(|_| !has_limit) {
            let last = failed.last().and_then(|id| self.tasks.get(id));
            let rejected = failed.iter().filter_map(|id| self.tasks.get(id));
            let rejected = rejected
                .filter(|task| task.status.state == TaskState::Rejected)
                .count();
            let before = self.failed_before.get(slot).copied().unwrap_or_default();
            if rejected >= REJECTIONS || failed.len().saturating_add(before) >= FAILURES {
                return Some(repeated_failure(&self.slot_name(slot), last));
            }
        }
        if let Some(reason) = self.final_failure() {
            return Some(reason);
        }
        let since = self.blocked_since?;
        (now >= since + USER_PATIENCE).then(|| self.blocked().unwrap_or_default())
    }

    /// A failure that the restart policy does not retry.
    fn final_failure(&self) -> Option<String> {
        let service = self.service.as_ref()?;
        let (slot, task) = self.newest().into_iter().find(|(_, task)| {
            let failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
            failed && task.revision == service.revision && restart::is_final(&service.spec.task.restart, task)
        })?;
        let name = self.slot_name(slot);
        Some(format!("{name} {} and is not restarted", describe(task)))
    }

    fn headline(&self) -> String {
        let newest = self.newest();
        let Some(service) = &self.service else {
            return "waiting for the service".to_owned();
        };
        let done: Vec<_> = newest.values().filter(|task| is_done(task, service)).collect();
        // Programs of other services may end as well, if their restart policy lets them.
        let have_ended = !done.is_empty() && done.iter().all(|task| task.status.state == TaskState::Complete);
        let wanted = match service.spec.mode {
            Mode::Replicated { replicas } => replicas.to_string(),
            Mode::ReplicatedJob { completions, .. } => completions.to_string(),
            Mode::Global => self.nodes_of_global(service).to_string(),
            Mode::GlobalJob => self.nodes_of_job(service).to_string(),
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
                "{name}: {updated} of {wanted} updated, {} running{suffix}",
                updated + before
            );
        }
        format!("{}: {} of {wanted} {state}{suffix}", self.name(), done.len())
    }

    fn block(&self) -> Vec<String> {
        let mut lines = vec![self.headline()];
        let newest = self.newest();
        if newest.len() > SLOTS_SHOWN {
            let mut counts: BTreeMap<TaskState, usize> = BTreeMap::new();
            for task in newest.values() {
                *counts.entry(task.status.state).or_default() += 1;
            }
            let counts: Vec<_> = counts
                .iter()
                .map(|(state, count)| format!("{count} {}", state.name()))
                .collect();
            lines.push(format!("  {}", counts.join(", ")));
            lines.extend(self.blocked().map(|text| format!("  {text}")));
            return lines;
        }
        for (slot, task) in newest {
            let name = self.slot_name(slot);
            lines.push(format!("  {name}  {}", describe(task)));
            // The newest task of a slot that keeps failing says nothing yet; the last failure does.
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
