//! Explains why a service has not converged, for `service why`.
//!
//! Computes on demand what each task is waiting for, which component has to act, and the last failure. Called
//! by the I/O layer to serve reads; nothing here is stored.

mod automation;

pub use automation::automation;

use crate::{
    model::{
        DesiredState, Mode, NodeId, NodeState, PortMode, RestartCondition, RevisionKey, Service, Slot, Task,
        TaskId, TaskReason, TaskState, Timestamp, UpdateState, WaitCode, WaitOwner,
    },
    plan::{
        allocator::AddressAllocator,
        canary, dependencies, listeners, one_offs,
        orchestrator::{
            drain,
            job::{in_current_run, is_between_runs},
            slot::{SlotState, is_desired, state_of},
            tasks::{is_live, is_stopping},
        },
        scheduler::{self, Requirements, table::NodeTable},
    },
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// Maximum number of reasons listed. Large services repeat the same reason many times.
const MAX_REASONS: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceExplanation {
    pub running: u32,
    pub desired: u32,
    /// A one-line summary: "converged", or why the service is not.
    pub summary: String,
    pub reasons: Vec<WaitReason>,
}

/// Why one task, or the whole service, is waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitReason {
    pub task: Option<TaskId>,
    pub slot: Option<Slot>,
    pub node: Option<NodeId>,
    /// The name of a wait code or of a task state, such as `failed` for a finished task or `preparing` for
    /// one in progress on its node.
    pub code: &'static str,
    /// The component that has to act; `None` if no action is needed.
    pub owner: Option<WaitOwner>,
    pub age: Duration,
    pub detail: String,
}

/// Returns a service's running and desired task counts.
pub fn counts(view: &StoreView, service: &Service) -> (u32, u32) {
    let live = || view.tasks_of_service(&service.id).filter(|task| is_live(task));
    // Count slots, because a start-first update briefly runs two tasks in one.
    let running = live()
        .filter(|task| task.status.state == TaskState::Running && !task.slot.is_canary())
        .map(|task| &task.slot)
        .collect::<BTreeSet<_>>()
        .len();
    let desired = match service.spec.mode {
        Mode::Replicated { replicas } => replicas,
        _ if is_between_runs(service) => 0,
        // As in Swarm, this is the concurrency limit, even after the job is done.
        Mode::ReplicatedJob { concurrent, .. } => concurrent,
        Mode::GlobalJob => count(live().map(|task| &task.slot).collect::<BTreeSet<_>>().len()),
        Mode::Global => {
            let slots = by_slot(view, service);
            count(
                slots
                    .values()
                    .filter(|tasks| should_run(view, service, tasks))
                    .count(),
            )
        }
    };
    (count(running), desired)
}

/// Returns whether a slot of a global service counts as desired. A slot whose task failed and is not
/// restarted still counts.
fn should_run(view: &StoreView, service: &Service, tasks: &[Arc<Task>]) -> bool {
    let is_missing =
        |last: &Arc<Task>| last.status.state != TaskState::Complete && is_desired(view, service, &last.slot);
    tasks.iter().any(|task| is_live(task)) || tasks.last().is_some_and(is_missing)
}

/// Returns the number of slots whose task has completed and is not restarted; for a job, in the current run.
pub fn completed(view: &StoreView, service: &Service) -> u32 {
    if !service.spec.mode.is_job() {
        if service.spec.task.restart.condition == RestartCondition::Any {
            return 0;
        }
        let is_done = |tasks: &&Vec<Arc<Task>>| {
            state_of(view, tasks.iter()) == SlotState::Ended
                && tasks
                    .last()
                    .is_some_and(|task| task.status.state == TaskState::Complete)
        };
        return count(by_slot(view, service).values().filter(is_done).count());
    }
    let complete = view
        .tasks_of_service(&service.id)
        .filter(|task| in_current_run(service, task) && task.status.state == TaskState::Complete);
    count(complete.map(|task| &task.slot).collect::<BTreeSet<_>>().len())
}

/// Explains the state of a service at `now`.
pub fn service(view: &StoreView, service: &Service, now: Timestamp) -> ServiceExplanation {
    let (running, desired) = counts(view, service);
    let mut reasons = update_reason(view, service, now);
    reasons.extend(unpublished_ports(view, service));
    let mut cache = DiagnosisCache::default();
    for tasks in by_slot(view, service).values() {
        reasons.extend(slot_reason(view, tasks, now, &mut cache));
    }
    // A completed task is the goal of a job, so do not list it as a reason.
    let is_job = service.spec.mode.is_job();
    reasons.retain(|reason| !is_job || reason.code != TaskState::Complete.name());
    let mut summary = summary(service, running, desired, &reasons);
    if is_between_runs(service) {
        "no run is active".clone_into(&mut summary);
        reasons.clear();
    } else if is_job {
        let completed = completed(view, service);
        let open = !reasons.is_empty();
        summary = job_summary(service, (desired, completed), open.then_some(summary));
    }
    let is_looping = || {
        super::problems::of_service(view, service, now)
            .iter()
            .any(|problem| problem.kind == "crash-loop")
    };
    if reasons.is_empty() && is_looping() {
        summary.push_str(" for now, but in a crash loop");
    }
    reasons.truncate(MAX_REASONS);
    ServiceExplanation {
        running,
        desired,
        summary,
        reasons,
    }
}

/// Returns why a slot's task is not running, as `CODE: DETAIL`. `tasks` are the slot's, oldest first.
pub(crate) fn describe_slot(view: &StoreView, tasks: &[Arc<Task>], now: Timestamp) -> Option<String> {
    let reason = slot_reason(view, tasks, now, &mut DiagnosisCache::default())?;
    Some(format!("{}: {}", reason.code, reason.detail))
}

/// Returns the tasks of each slot, oldest first. For a job, these are the tasks of the current run.
pub(crate) fn by_slot<'a>(view: &'a StoreView, service: &Service) -> BTreeMap<&'a Slot, Vec<Arc<Task>>> {
    let mut slots: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for task in view.tasks_of_service(&service.id) {
        if in_current_run(service, task) {
            slots.entry(&task.slot).or_default().push(task.clone());
        }
    }
    for tasks in slots.values_mut() {
        tasks.sort_by_key(|task| task.sequence);
    }
    slots
}

fn update_reason(view: &StoreView, service: &Service, now: Timestamp) -> Vec<WaitReason> {
    let Some(update) = &service.update else {
        return Vec::new();
    };
    let (code, owner) = match update.state {
        UpdateState::Completed | UpdateState::RolledBack => return Vec::new(),
        UpdateState::Updating if canary::awaits_user(service) => ("updating", WaitOwner::User),
        UpdateState::Updating => ("updating", WaitOwner::Updater),
        UpdateState::Paused => ("update-paused", WaitOwner::User),
        UpdateState::RollingBack => ("rolling-back", WaitOwner::Updater),
        UpdateState::RollbackPaused => ("rollback-paused", WaitOwner::User),
    };
    // Show unmet dependencies on the update itself. The old revision's tasks keep running meanwhile, so no
    // task reports them.
    let awaited = service
        .awaits_dependencies
        .then(|| dependencies::describe_unmet(view, service))
        .flatten();
    let awaited = one_offs::awaited_run(view, service)
        .map(one_offs::describe_wait)
        .or(awaited);
    vec![WaitReason {
        task: None,
        slot: None,
        node: None,
        code,
        owner: Some(owner),
        age: now.since(update.since),
        detail: awaited.unwrap_or_else(|| update.message.clone()),
    }]
}

/// Returns a reason for each node that cannot bind one of the service's ingress ports, whether or not it has a task.
fn unpublished_ports(view: &StoreView, service: &Service) -> Vec<WaitReason> {
    let ports = || {
        service
            .endpoint
            .ports
            .iter()
            .filter(|port| port.mode == PortMode::Ingress)
    };
    let nodes = view.nodes().filter(|node| node.status.state == NodeState::Ready);
    let problems = nodes.flat_map(|node| {
        node.description
            .iter()
            .flat_map(|it| &it.problems)
            .map(move |it| (node, it))
    });
    let reasons = problems.filter_map(|(node, problem)| {
        let reason = ports().find_map(|port| problem.about_port(port))?;
        Some(WaitReason {
            task: None,
            slot: None,
            node: Some(node.id.clone()),
            code: WaitCode::PortTaken.name(),
            owner: Some(WaitOwner::User),
            age: Duration::ZERO,
            detail: format!("on node {}, {reason}; {}", node.name(), problem.remedy),
        })
    });
    reasons.take(MAX_REASONS).collect()
}

/// Caches the explanations of scheduling failures by revision, and also by node for tasks that are pinned to
/// one.
#[derive(Default)]
struct DiagnosisCache {
    table: Option<NodeTable>,
    failures: BTreeMap<(RevisionKey, Option<NodeId>), String>,
    allocator: AddressAllocator,
}

impl DiagnosisCache {
    /// Describes which of the task's networks have no free address.
    fn address_exhaustion(&mut self, view: &StoreView, task: &Task, now: Timestamp) -> Option<String> {
        let revision = view.revision(&task.revision_key())?;
        self.allocator.describe_exhaustion(view, &revision.networks, now)
    }

    fn scheduling_failure(&mut self, view: &StoreView, task: &Task, now: Timestamp) -> String {
        let key = (task.revision_key(), task.node.clone());
        let table = self.table.get_or_insert_with(|| NodeTable::of(view, now));
        if let Some(failure) = scheduler::volumes::diagnose(table, view, task, now) {
            return failure;
        }
        if let Some(failure) = self.failures.get(&key) {
            return failure.clone();
        }
        let failure = view.revision(&key.0).map_or_else(String::new, |revision| {
            scheduler::diagnose(table, &Requirements::of(view, revision), key.1.as_ref())
        });
        self.failures.insert(key, failure.clone());
        failure
    }
}

fn slot_reason(
    view: &StoreView,
    tasks: &[Arc<Task>],
    now: Timestamp,
    cache: &mut DiagnosisCache,
) -> Option<WaitReason> {
    let task = match tasks.iter().rev().find(|task| is_live(task)) {
        Some(live) => live,
        None => {
            if state_of(view, tasks.iter()) != SlotState::Ended {
                return None;
            }
            let last = tasks
                .iter()
                .rev()
                .find(|task| task.desired == DesiredState::Shutdown);
            return last.map(|task| ended_reason(task, now));
        }
    };
    let service = view.service(&task.service)?;
    if let Some(eviction) = drain::planned_eviction(view, service, task) {
        return Some(WaitReason {
            code: "moving",
            owner: Some(WaitOwner::Orchestrator),
            detail: format!(
                "{}; it moves once other replicas have started",
                eviction.message()
            ),
            ..in_progress_reason(task, now)
        });
    }
    let Some(wait) = &task.wait else {
        let running = task.status.state == TaskState::Running;
        if !running {
            return Some(with_failure(in_progress_reason(task, now), tasks, task));
        }
        let (code, detail) = match listeners::closed_port(service, task) {
            _ if task.status.reason == Some(TaskReason::Paused) => {
                ("paused", "its processes are frozen".to_owned())
            }
            Some(port) => ("not-listening", format!("it {}", listeners::describe(port))),
            None => return None,
        };
        return Some(WaitReason {
            code,
            detail,
            ..in_progress_reason(task, now)
        });
    };
    let mut detail = if is_scheduler_wait(wait.code) && task.status.state < TaskState::Assigned {
        cache.scheduling_failure(view, task, now)
    } else if wait.code == WaitCode::NoAddress && !has_static_address(view, task) {
        // If no network appears full, a lagging node is prolonging a quarantine. Only the leader knows which
        // node, and it records that in the wait's detail.
        let quarantined = || {
            format!(
                "{}: a quarantined address is reused once every node has dropped it",
                wait.detail
            )
        };
        cache
            .address_exhaustion(view, task, now)
            .unwrap_or_else(quarantined)
    } else {
        describe_predecessor(view, task).unwrap_or_else(|| wait.detail.clone())
    };
    if let Some(not_before) = task.not_before
        && wait.code == WaitCode::RestartDelay
    {
        // Round to milliseconds for display.
        let left = u64::try_from(not_before.since(now).as_millis()).unwrap_or(u64::MAX);
        detail = format!("starts in {:?}", Duration::from_millis(left));
    }
    if detail.is_empty() {
        detail.clone_from(&task.status.message);
    }
    let reason = WaitReason {
        task: Some(task.id.clone()),
        slot: Some(task.slot.clone()),
        node: task.node.clone(),
        code: wait.code.name(),
        owner: Some(wait.code.owner()),
        age: now.since(wait.since),
        detail,
    };
    Some(with_failure(reason, tasks, task))
}

/// Names the older task of the slot that this one is waiting for.
fn describe_predecessor(view: &StoreView, task: &Task) -> Option<String> {
    task.wait_code()
        .filter(|code| *code == WaitCode::OldTaskStopping)?;
    let old = view
        .tasks_of_slot(&task.service, &task.slot)
        .find(|old| is_stopping(view, old))?;
    Some(if old.is_disconnected() {
        format!(
            "waits for the node of task {} to report whether that still runs",
            old.id
        )
    } else {
        format!("the slot's old task has not stopped yet: {}", old.id)
    })
}

/// Appends the most recent error among the earlier tasks of the same revision, unless another task has run since.
fn with_failure(mut reason: WaitReason, tasks: &[Arc<Task>], task: &Task) -> WaitReason {
    let before = tasks.iter().rev().skip_while(|old| old.id != task.id).skip(1);
    let mut before = before.take_while(|old| old.revision == task.revision);
    let last = before.find(|old| old.status.error.is_some() || old.status.has_run());
    if let Some(error) = last.and_then(|old| old.status.error.as_deref()) {
        let separator = if reason.detail.is_empty() { "" } else { "; " };
        reason.detail = format!("{}{separator}the last task failed: {error}", reason.detail);
    }
    reason
}

/// Returns whether the task's service has a static address. If so, a `NoAddress` wait already explains itself
/// in its detail.
fn has_static_address(view: &StoreView, task: &Task) -> bool {
    let service = view.service(&task.service);
    service.is_some_and(|service| !service.endpoint.reserved.is_empty())
}

/// Returns the reason for a task that has no wait code and is still being started by its node.
fn in_progress_reason(task: &Task, now: Timestamp) -> WaitReason {
    WaitReason {
        task: Some(task.id.clone()),
        slot: Some(task.slot.clone()),
        node: task.node.clone(),
        code: task.status.state.name(),
        owner: Some(WaitOwner::Worker),
        age: now.since(task.status.at),
        detail: task.status.message.clone(),
    }
}

fn ended_reason(task: &Task, now: Timestamp) -> WaitReason {
    let error = task.status.error.as_deref().unwrap_or("");
    WaitReason {
        task: Some(task.id.clone()),
        slot: Some(task.slot.clone()),
        node: task.node.clone(),
        code: task.status.state.name(),
        owner: (task.status.state != TaskState::Complete).then_some(WaitOwner::User),
        age: now.since(task.status.at),
        detail: if task.is_disconnected() {
            "its node is down and may still run it: bring the node back, or remove it with `shoal node rm`"
                .to_owned()
        } else if error.is_empty() {
            "its restart policy allows no further attempt".to_owned()
        } else {
            format!("its restart policy allows no further attempt: {error}")
        },
    }
}

fn is_scheduler_wait(code: WaitCode) -> bool {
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

fn summary(service: &Service, running: u32, desired: u32, reasons: &[WaitReason]) -> String {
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

/// Summarizes a job's progress and anything that blocks it.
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
