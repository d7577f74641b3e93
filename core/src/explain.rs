//! Why a service is not what it shall be: `service why`.
//!
//! Reads a view and says, freshly, what each waiting task waits for, whose turn it is, and what went
//! wrong last. Called by the shell for reading; nothing here is stored.

use crate::{
    allocator::Numbers,
    dependencies,
    model::{
        DesiredState, Mode, NodeId, RevisionKey, Service, Slot, Task, TaskId, TaskState, Timestamp,
        UpdateState, WaitCode, WaitOwner,
    },
    orchestrator::{
        drain,
        job::is_of_run,
        slot::{Standing, has_place, standing_of},
        tasks::is_live,
    },
    scheduler::{self, Demand, table::NodeTable},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Reasons listed at most: a reader needs the first few of a thousand alike.
const MAX_REASONS: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceWhy {
    pub running: u32,
    pub desired: u32,
    /// One line that answers "why is it not converged?", or that it is.
    pub summary: String,
    pub reasons: Vec<Reason>,
}

/// Why one task, or the whole service, waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    pub task: Option<TaskId>,
    pub slot: Option<Slot>,
    pub node: Option<NodeId>,
    /// A wait code's name, or a state's: `failed` and the like for a task that ended, `preparing` and the like for one that
    /// its node is at.
    pub code: &'static str,
    /// Absent where nobody need move.
    pub owner: Option<WaitOwner>,
    pub age: Duration,
    pub detail: String,
}

/// How many tasks of a service run, and how many shall.
pub fn counts(view: &StoreView, service: &Service) -> (u32, u32) {
    let live = || view.tasks_of_service(&service.id).filter(|task| is_live(task));
    // A slot has two of them for a moment where an update starts the new task first.
    let running = live()
        .filter(|task| task.status.state == TaskState::Running)
        .map(|task| &task.slot)
        .collect::<BTreeSet<_>>()
        .len();
    let desired = match service.spec.mode {
        Mode::Replicated { replicas } => replicas,
        // As in Swarm: how many may run at a time, also once the job is done.
        Mode::ReplicatedJob { concurrent, .. } => concurrent,
        Mode::GlobalJob => count(live().map(|task| &task.slot).collect::<BTreeSet<_>>().len()),
        Mode::Global => {
            let slots = by_slot(view, service);
            count(
                slots
                    .values()
                    .filter(|tasks| is_wanted(view, service, tasks))
                    .count(),
            )
        }
    };
    (count(running), desired)
}

/// Returns whether a slot of a global service should run. That includes one whose task failed and is not restarted.
fn is_wanted(view: &StoreView, service: &Service, tasks: &[Arc<Task>]) -> bool {
    let is_missing =
        |last: &Arc<Task>| last.status.state != TaskState::Complete && has_place(view, service, &last.slot);
    tasks.iter().any(|task| is_live(task)) || tasks.last().is_some_and(is_missing)
}

/// How many tasks of a job's current run have completed; 0 for any other service.
pub fn completed(view: &StoreView, service: &Service) -> u32 {
    if !service.spec.mode.is_job() {
        return 0;
    }
    let complete = view
        .tasks_of_service(&service.id)
        .filter(|task| is_of_run(service, task) && task.status.state == TaskState::Complete);
    count(complete.map(|task| &task.slot).collect::<BTreeSet<_>>().len())
}

/// Explains a service as it is at `now`.
pub fn service(view: &StoreView, service: &Service, now: Timestamp) -> ServiceWhy {
    let (running, desired) = counts(view, service);
    let mut reasons = update_reason(view, service, now);
    let mut fresh = Fresh::default();
    for tasks in by_slot(view, service).values() {
        reasons.extend(slot_reason(view, tasks, now, &mut fresh));
    }
    // A job's task is meant to complete.
    let is_job = service.spec.mode.is_job();
    reasons.retain(|reason| !is_job || reason.code != TaskState::Complete.name());
    let mut summary = summary(service, running, desired, &reasons);
    if is_job {
        let (completed, open) = (completed(view, service), !reasons.is_empty());
        summary = job_summary(service, (desired, completed), open.then_some(summary));
    }
    reasons.truncate(MAX_REASONS);
    ServiceWhy {
        running,
        desired,
        summary,
        reasons,
    }
}

fn by_slot<'a>(view: &'a StoreView, service: &Service) -> BTreeMap<&'a Slot, Vec<Arc<Task>>> {
    let mut slots: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for task in view.tasks_of_service(&service.id) {
        if is_of_run(service, task) {
            slots.entry(&task.slot).or_default().push(task.clone());
        }
    }
    for tasks in slots.values_mut() {
        tasks.sort_by_key(|task| task.sequence);
    }
    slots
}

fn update_reason(view: &StoreView, service: &Service, now: Timestamp) -> Vec<Reason> {
    let Some(update) = &service.update else {
        return Vec::new();
    };
    let (code, owner) = match update.state {
        UpdateState::Completed | UpdateState::RolledBack => return Vec::new(),
        UpdateState::Updating => ("updating", WaitOwner::Updater),
        UpdateState::Paused => ("update-paused", WaitOwner::User),
        UpdateState::RollingBack => ("rolling-back", WaitOwner::Updater),
        UpdateState::RollbackPaused => ("rollback-paused", WaitOwner::User),
    };
    // The tasks of the old revision run on meanwhile, so that none of them says it.
    let awaited = service
        .awaits_dependencies
        .then(|| dependencies::awaited(view, service))
        .flatten();
    vec![Reason {
        task: None,
        slot: None,
        node: None,
        code,
        owner: Some(owner),
        age: now.since(update.since),
        detail: awaited.unwrap_or_else(|| update.message.clone()),
    }]
}

/// The scheduler's verdicts, worked out once a revision, or once a task that is born with its node.
#[derive(Default)]
struct Fresh {
    table: Option<NodeTable>,
    verdicts: BTreeMap<(RevisionKey, Option<NodeId>), String>,
    numbers: Numbers,
}

impl Fresh {
    /// Which of the task's networks have no address free.
    fn lack(&mut self, view: &StoreView, task: &Task, now: Timestamp) -> Option<String> {
        let revision = view.revision(&task.revision_key())?;
        self.numbers.tell(view, &revision.networks, now)
    }

    fn verdict(&mut self, view: &StoreView, task: &Task, now: Timestamp) -> String {
        let key = (task.revision_key(), task.node.clone());
        let table = self.table.get_or_insert_with(|| NodeTable::of(view, now));
        if let Some(verdict) = scheduler::volumes::verdict(table, view, task, now) {
            return verdict;
        }
        if let Some(verdict) = self.verdicts.get(&key) {
            return verdict.clone();
        }
        let verdict = view.revision(&key.0).map_or_else(String::new, |revision| {
            scheduler::verdict(table, &Demand::of(view, revision), key.1.as_ref())
        });
        self.verdicts.insert(key, verdict.clone());
        verdict
    }
}

fn slot_reason(view: &StoreView, tasks: &[Arc<Task>], now: Timestamp, fresh: &mut Fresh) -> Option<Reason> {
    let task = match tasks.iter().rev().find(|task| is_live(task)) {
        Some(live) => live,
        None => {
            let ended = standing_of(view, tasks.iter()) == Standing::Ended;
            let last = tasks
                .iter()
                .rev()
                .find(|task| task.desired == DesiredState::Shutdown);
            return last.filter(|_| ended).map(|task| ended_reason(task, now));
        }
    };
    let service = view.service(&task.service)?;
    if let Some(eviction) = drain::planned_eviction(view, service, task) {
        return Some(Reason {
            code: "moving",
            owner: Some(WaitOwner::Orchestrator),
            detail: format!(
                "{}; it moves once other replicas have started",
                eviction.message()
            ),
            ..under_way(task, now)
        });
    }
    let Some(wait) = &task.wait else {
        let running = task.status.state == TaskState::Running;
        return (!running).then(|| {
            let before = tasks.iter().filter(|old| old.revision == task.revision);
            with_failure(under_way(task, now), before, task)
        });
    };
    let mut detail = if is_schedulers(wait.code) {
        fresh.verdict(view, task, now)
    } else if wait.code == WaitCode::NoAddress && !has_chosen_address(view, task) {
        // Only the leader knows what the nodes have dropped: it writes who is late into the wait.
        let rested = || {
            format!(
                "{}: one that has rested is given when every node has dropped it",
                wait.detail
            )
        };
        fresh.lack(view, task, now).unwrap_or_else(rested)
    } else {
        wait.detail.clone()
    };
    if let Some(not_before) = task.not_before.filter(|_| wait.code == WaitCode::RestartDelay) {
        // Whole milliseconds: finer says nothing to a reader.
        let left = u64::try_from(not_before.since(now).as_millis()).unwrap_or(u64::MAX);
        detail = format!("starts in {:?}", Duration::from_millis(left));
    }
    if detail.is_empty() {
        detail.clone_from(&task.status.message);
    }
    let reason = Reason {
        task: Some(task.id.clone()),
        slot: Some(task.slot.clone()),
        node: task.node.clone(),
        code: wait.code.name(),
        owner: Some(wait.code.owner()),
        age: now.since(wait.since),
        detail,
    };
    Some(with_failure(reason, tasks.iter(), task))
}

/// Whatever the newest task does just now, the failure of the one before it is what a user looks for.
fn with_failure<'t>(
    mut reason: Reason,
    tasks: impl DoubleEndedIterator<Item = &'t Arc<Task>>,
    task: &Task,
) -> Reason {
    let mut before = tasks.rev().skip_while(|old| old.id != task.id).skip(1);
    if let Some(error) = before.find_map(|old| old.status.error.as_deref()) {
        let separator = if reason.detail.is_empty() { "" } else { "; " };
        reason.detail = format!("{}{separator}the last task failed: {error}", reason.detail);
    }
    reason
}

/// What it waits for is then said on the task.
fn has_chosen_address(view: &StoreView, task: &Task) -> bool {
    let service = view.service(&task.service);
    service.is_some_and(|service| !service.endpoint.reserved.is_empty())
}

/// It waits for nothing that has a name, and does not run yet: its node is at it.
fn under_way(task: &Task, now: Timestamp) -> Reason {
    Reason {
        task: Some(task.id.clone()),
        slot: Some(task.slot.clone()),
        node: task.node.clone(),
        code: task.status.state.name(),
        owner: Some(WaitOwner::Worker),
        age: now.since(task.status.at),
        detail: task.status.message.clone(),
    }
}

fn ended_reason(task: &Task, now: Timestamp) -> Reason {
    let error = task.status.error.as_deref().unwrap_or("");
    Reason {
        task: Some(task.id.clone()),
        slot: Some(task.slot.clone()),
        node: task.node.clone(),
        code: task.status.state.name(),
        owner: (task.status.state != TaskState::Complete).then_some(WaitOwner::User),
        age: now.since(task.status.at),
        detail: format!("its restart policy starts no other {error}")
            .trim_end()
            .to_owned(),
    }
}

fn is_schedulers(code: WaitCode) -> bool {
    matches!(
        code,
        WaitCode::NoReadyNode
            | WaitCode::InsufficientResources
            | WaitCode::ConstraintUnmet
            | WaitCode::HostPortTaken
            | WaitCode::MaxReplicasReached
            | WaitCode::VolumeNode
    )
}

fn summary(service: &Service, running: u32, desired: u32, reasons: &[Reason]) -> String {
    let waiting = reasons.iter().filter(|reason| reason.task.is_some());
    let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
    for reason in waiting {
        *kinds.entry(reason.code).or_default() += 1;
    }
    let mut parts: Vec<String> = kinds
        .iter()
        .map(|(code, count)| format!("{count} {code}"))
        .collect();
    if let Some(update) = reasons.iter().find(|reason| reason.task.is_none()) {
        parts.insert(0, format!("{}: {}", update.code, update.detail));
    }
    if !parts.is_empty() {
        parts.join(", ")
    } else if running == desired {
        "converged".to_owned()
    } else {
        match service.spec.mode {
            Mode::Replicated { .. } | Mode::ReplicatedJob { .. } => {
                "its tasks are starting or stopping".to_owned()
            }
            Mode::Global | Mode::GlobalJob => "no node fits".to_owned(),
        }
    }
}

/// How far a job is, and what holds it up if anything does.
fn job_summary(service: &Service, (live, completed): (u32, u32), waits: Option<String>) -> String {
    let total = service
        .spec
        .mode
        .replicas()
        .unwrap_or(live.saturating_add(completed));
    let progress = format!("{completed} of {total} completed");
    match waits {
        Some(waits) => format!("{progress}, {waits}"),
        None if total == 0 && service.spec.mode.is_global() => "no node fits".to_owned(),
        None => progress,
    }
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
