//! Reconciles one slot of a service: restarts, evictions, promotion to running, and task history.
//!
//! A slot has one live task (one that should run), or two during a `handover`. A
//! task is "held" while its desired state is `ready`: it is prepared but not started.
//!
//! - If the live task exits, the restart policy may create the next one, which is held until its delay has
//!   passed.
//! - If it is evicted, the next task is held until it has stopped. `drain` rate-limits moves off drained nodes, and
//!   `adoption` handles nodes that are down.
//! - A held task with nothing left to wait for is promoted to desired state `running`.

use super::{
    adoption, drain,
    eviction::{Eviction, eviction_reason},
    global, handover, job, sharing, standalone,
    tasks::{
        InheritedState, attach, attach_provisional, awaits_dependencies, create, is_live, is_stopping,
        lacks_address, slot_tasks, stop,
    },
};
use crate::{
    data::volumes,
    model::{
        DesiredState, RestartCondition, RestartHistory, RestartPolicy, Service, Slot, Task, TaskState,
        Timestamp, UpdateState, WaitCode,
    },
    plan::{
        allocator::AddressesExhausted,
        canary,
        dependencies::recovery,
        draft::Draft,
        one_offs, reaper,
        restart::{self, RestartDecision},
        waiting,
    },
    store::StoreView,
};
use std::{sync::Arc, time::Duration};

/// Interval for checking conditions whose changes do not wake this slot, such as whether another service's task
/// has released a static address.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state of a slot after reconciliation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotState {
    /// The slot has a task that should run.
    Live,
    /// The slot's last task finished and will not be replaced.
    Ended,
    Vacant,
}

/// The result of reconciling a slot.
#[derive(Clone, Debug)]
pub(crate) struct SlotOutcome {
    pub(crate) state: SlotState,
    pub(crate) waits: SlotWaits,
}

/// The conditions that a slot is waiting for. The planner reconciles it again when one changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlotWaits {
    /// When to reconcile again even if nothing changes.
    pub(crate) retry_at: Option<Timestamp>,
    /// Set if the slot's task is waiting for an address.
    pub(crate) exhausted: Option<AddressesExhausted>,
    /// Whether the slot's task is waiting for its turn to leave its node.
    pub(crate) drain: bool,
    /// Names of the dependencies that must run again, after a reboot or node loss, before the slot's task
    /// starts.
    pub(crate) recovery: Vec<String>,
}

impl SlotWaits {
    fn wake_at(&mut self, at: Option<Timestamp>) {
        self.retry_at = [self.retry_at, at].into_iter().flatten().min();
    }
}

/// Reconciles one slot. `awaited` describes the service's unmet dependencies, if any.
pub(crate) fn reconcile(
    draft: &mut Draft<'_>,
    service: &Service,
    slot: &Slot,
    awaited: Option<&str>,
) -> SlotOutcome {
    // Record the volumes' location before the task can be evicted.
    volumes::record_location(draft, service, slot);
    job::end_earlier_runs(draft, service, slot);
    let mut waits = SlotWaits::default();
    waits.wake_at(adoption::reconcile(draft, service, slot));
    let tasks = job::current_run_tasks(draft.view(), service, slot);
    if let Some(current) = current_task(service, &tasks) {
        waits.wake_at(handover::stop_predecessors(draft, service, current, &tasks));
        reconcile_live(draft, service, current, awaited, &mut waits);
        if sees_abandoned_files(draft.view(), service, current) {
            create(
                draft,
                service,
                slot,
                inherited_on_move(draft.view(), service, current),
            );
        }
    }
    let mut state = slot_state(draft.view(), service, slot);
    if state == SlotState::Vacant
        && let (true, Slot::Node(node)) = (global::is_global(service), slot)
        && global::is_eligible(draft.view(), service, node)
        && !job::is_between_runs(service)
    {
        create(draft, service, slot, InheritedState::default());
        state = SlotState::Live;
    }
    // Number of finished tasks to keep even if the history limit is lower. The updater needs the old task and
    // the failed one, an ended slot needs its last task, and the last task of a container whose files are
    // kept retains them on the node.
    let keep = match state {
        _ if service.spec.own.is_some() => 1,
        _ if is_updating(service) => 2,
        _ if service.is_scheduled() => job::recent_task_count(draft.view(), service, slot),
        _ if service.spec.task.container.keeps_files() => 1,
        SlotState::Ended => 1,
        // Keep the previous task: `recovery` reads it to detect a reboot or node loss.
        SlotState::Live if !service.spec.depends_on.is_empty() && is_held(draft.view(), service, slot) => 1,
        SlotState::Live | SlotState::Vacant => 0,
    };
    waits.wake_at(reaper::reap_slot(draft, service, slot, keep));
    SlotOutcome { state, waits }
}

/// Returns whether the task has outlived an abandoned replacement that put other project files into their volume. Only a
/// new task brings the earlier files back.
fn sees_abandoned_files(view: &StoreView, service: &Service, task: &Task) -> bool {
    if !is_updating(service) || task.revision != service.revision || task.status.state != TaskState::Running {
        return false;
    }
    let seeds = |task: &Task| {
        let mounts = &view.revision(&task.revision_key())?.task.container.mounts;
        Some(Vec::from_iter(
            mounts.iter().filter_map(|mount| mount.source.seed()),
        ))
    };
    let last = view
        .tasks_of_slot(&service.id, &task.slot)
        .max_by_key(|it| it.sequence);
    last.is_some_and(|last| !last.is_unassigned() && seeds(last) != seeds(task))
}

fn is_held(view: &StoreView, service: &Service, slot: &Slot) -> bool {
    view.tasks_of_slot(&service.id, slot)
        .any(|task| task.desired == DesiredState::Ready)
}

/// Returns the slot's current task: the newest live one, preferring the current revision.
pub(crate) fn current_task<'a>(service: &Service, tasks: &'a [Arc<Task>]) -> Option<&'a Arc<Task>> {
    let live = || tasks.iter().rev().filter(|task| is_live(task));
    live()
        .find(|task| task.revision == service.revision)
        .or_else(|| live().next())
}

/// Returns whether an update or rollback is in progress.
pub(crate) fn is_updating(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    matches!(state, Some(UpdateState::Updating | UpdateState::RollingBack))
}

/// Returns the slot's state, derived from its tasks.
pub(crate) fn slot_state(view: &StoreView, service: &Service, slot: &Slot) -> SlotState {
    let tasks = job::current_run_tasks(view, service, slot);
    state_of(view, tasks.iter())
}

/// Returns whether the slot's task of the current revision has ended without success, and is not restarted.
pub(crate) fn has_failed(view: &StoreView, service: &Service, slot: &Slot) -> bool {
    let tasks = job::current_run_tasks(view, service, slot);
    final_failure(view, service, &tasks).is_some()
}

/// Returns the task for which [`has_failed`] holds. Its predecessor may still run. `tasks` are the slot's, oldest first.
pub(crate) fn final_failure<'a>(
    view: &StoreView,
    service: &Service,
    tasks: &'a [Arc<Task>],
) -> Option<&'a Arc<Task>> {
    let last = tasks.last().filter(|task| task.revision == service.revision)?;
    let own = tasks.iter().filter(|task| task.revision == service.revision);
    let has_succeeded = || last.status.state == TaskState::Complete && !one_offs::is_server(view, service);
    (state_of(view, own) == SlotState::Ended && !has_succeeded()).then_some(last)
}

/// Returns a slot's state given its tasks, oldest first.
pub(crate) fn state_of<'a>(
    view: &StoreView,
    tasks: impl DoubleEndedIterator<Item = &'a Arc<Task>>,
) -> SlotState {
    let mut newest = None;
    for task in tasks.rev() {
        if is_live(task) {
            return SlotState::Live;
        }
        if newest.is_none() && task.desired == DesiredState::Shutdown {
            newest = Some(task);
        }
    }
    match newest {
        Some(task) if task.dismissed || returns_to_node(view, task) => SlotState::Vacant,
        Some(task) if restart::is_final(&policy(view, task), task) => SlotState::Ended,
        Some(_) | None => SlotState::Vacant,
    }
}

/// Returns whether this task of a global service was stopped by the managers, for example to drain its node.
/// The node then gets a new task once it is eligible again, whatever the restart policy is.
fn returns_to_node(view: &StoreView, task: &Task) -> bool {
    task.status.state == TaskState::Shutdown
        && matches!(task.slot, Slot::Node(_))
        && view
            .service(&task.service)
            .is_some_and(|service| !service.spec.mode.is_job())
}

fn reconcile_live(
    draft: &mut Draft<'_>,
    service: &Service,
    task: &Task,
    awaited: Option<&str>,
    waits: &mut SlotWaits,
) {
    if task.status.state.is_terminal() {
        return restart_ended(draft, service, task);
    }
    match eviction_reason(draft.view(), task) {
        Some(_) if drain::planned_eviction(draft.view(), service, task).is_some() => waits.drain = true,
        Some(eviction) => relocate(draft, service, task, eviction),
        None => promote(draft, service, task, awaited, waits),
    }
}

/// Returns whether the task has certainly not started, so that replacing it is no restart and cannot double a run.
fn is_unstarted(task: &Task) -> bool {
    task.desired == DesiredState::Ready
}

/// Applies the restart policy to a task that finished although it should be running.
fn restart_ended(draft: &mut Draft<'_>, service: &Service, task: &Task) {
    let mut policy = policy(draft.view(), task);
    if is_unstarted(task) && restart::was_lost(task) && policy.condition == RestartCondition::None {
        policy.condition = RestartCondition::OnFailure;
    }
    stop(draft, task, DesiredState::Shutdown, "");
    let RestartDecision::Restart { not_before, restarts } = restart::decide(&policy, task) else {
        return;
    };
    if !is_desired(draft.view(), service, &task.slot) {
        return;
    }
    // A new revision starts with an empty restart history.
    let revision = running_revision(draft.view(), service, task);
    let same = service.spec.own.is_some() || task.revision == revision.unwrap_or(service.revision);
    let restarts = if same { restarts } else { RestartHistory::default() };
    let inherited = InheritedState {
        restarts,
        not_before: Some(not_before),
        revision,
    };
    create(draft, service, &task.slot, inherited);
}

/// Stops an evicted task and replaces it. An eviction counts as no restart attempt and adds no delay.
pub(super) fn relocate(draft: &mut Draft<'_>, service: &Service, task: &Task, eviction: Eviction) {
    let policy = policy(draft.view(), task);
    if eviction == Eviction::NodeDown {
        adoption::disconnect(draft, task);
    } else {
        stop(draft, task, DesiredState::Shutdown, eviction.message());
    }
    // A standalone container's next task reuses this one's files, so it is created only after this one has
    // finished.
    let follows = service.spec.own.is_none() && is_desired(draft.view(), service, &task.slot);
    // Replace the task regardless of the restart policy if this is a move rather than a restart: a planned
    // move, an operation on its volume, or a task that never ran. A job's task would repeat its work.
    let is_move = eviction == Eviction::PathMissing
        || (matches!(eviction, Eviction::VolumeHeld | Eviction::DataReassigned)
            && !service.spec.mode.is_job())
        || is_unstarted(task)
        || (eviction.is_planned() && drain::is_movable(service));
    if follows && (is_move || !restart::is_final(&policy, task)) {
        // The task's own revision would mount reassigned data again.
        let inherited = if eviction == Eviction::DataReassigned {
            InheritedState::default()
        } else {
            inherited_on_move(draft.view(), service, task)
        };
        create(draft, service, &task.slot, inherited);
    }
}

/// Returns the state that the replacement of an evicted task inherits.
pub(crate) fn inherited_on_move(view: &StoreView, service: &Service, task: &Task) -> InheritedState {
    let mut restarts = task.restarts.clone();
    if task.status.state == TaskState::Running {
        restarts.streak = 0;
    }
    InheritedState {
        restarts,
        not_before: task.not_before,
        revision: running_revision(view, service, task),
    }
}

/// Returns the revision for the task's replacement if that should keep the task's revision: the service's
/// current revision still waits for its dependencies, while the task's has already run in this slot. Before
/// canaries are promoted, it is the previous revision.
fn running_revision(view: &StoreView, service: &Service, task: &Task) -> Option<u64> {
    let slot = slot_tasks(view, service, &task.slot);
    let runs = service.awaits_dependencies && !awaits_dependencies(service, &slot, task.revision);
    runs.then_some(task.revision)
        .or(canary::stable_revision(service, &task.slot))
}

/// Returns whether the slot should still have a task. A global slot ends when its node becomes ineligible, a
/// standalone container's when a user stops it.
pub(crate) fn is_desired(view: &StoreView, service: &Service, slot: &Slot) -> bool {
    match slot {
        Slot::Replica(_) => {
            let standalone = service.spec.own.as_ref();
            standalone.is_none_or(|container| {
                standalone::should_run(service) && standalone::has_node(view, container)
            })
        }
        Slot::Node(node) => global::is_eligible(view, service, node),
    }
}

/// Allocates the addresses that a task is waiting for, and changes its desired state from `ready` to
/// `running` once nothing blocks it.
fn promote(
    draft: &mut Draft<'_>,
    service: &Service,
    task: &Task,
    awaited: Option<&str>,
    waits: &mut SlotWaits,
) {
    let mut next = task.clone();
    let slot = slot_tasks(draft.view(), service, &task.slot);
    let mut dependency =
        awaits_dependencies(service, &slot, task.revision).then(|| awaited.unwrap_or_default().to_owned());
    waits.exhausted = lacks_address(task).then(|| attach(draft, &mut next)).flatten();
    if waits.exhausted.is_none() && lacks_address(&next) {
        waits.wake_at(Some(draft.now.after(POLL_INTERVAL)));
    }
    if sharing::awaits_shared_container(task) {
        // The scheduler holds replicas back.
        if service.spec.mode.is_global() && volumes::holds::wait_reason(draft.view(), task).is_some() {
            waits.wake_at(Some(draft.now.after(POLL_INTERVAL)));
        } else {
            sharing::assign_shared_container(draft, &mut next);
        }
    }
    if task.desired == DesiredState::Ready {
        let view = draft.view();
        let delayed = task.not_before.filter(|at| *at > draft.now);
        waits.wake_at(delayed);
        let before = slot.iter().rfind(|other| other.sequence < task.sequence);
        if let Some(wait) = before.and_then(|before| recovery::wait(view, service, before, draft.now)) {
            waits.wake_at(wait.retry_at);
            waits.recovery = wait.watched;
            dependency.get_or_insert(wait.detail);
        }
        let old_runs = slot.iter().filter(|other| other.id != task.id).any(|other| {
            is_stopping(view, other) || (is_live(other) && !handover::overlaps(view, service, other, task))
        });
        // A scheduled run is held until its node answers, so that a silent node cannot have started it.
        let awaits_node = service.is_scheduled() && task.status.state < TaskState::Ready;
        if delayed.is_none() && !awaits_node && !old_runs && dependency.is_none() {
            if attach_provisional(draft, service, &mut next) {
                next.desired = DesiredState::Running;
            } else {
                waits.wake_at(Some(draft.now.after(POLL_INTERVAL)));
            }
        }
    }
    // Once the task may start, only its node knows what it waits for.
    if task.status.state == TaskState::Ready && task.desired == DesiredState::Ready {
        next.wait = match dependency {
            Some(detail) if next.desired == DesiredState::Ready => {
                Some(waiting::wait(&next, WaitCode::Dependency, detail, draft.now))
            }
            _ => {
                next.wait = next.wait.filter(|wait| wait.code != WaitCode::Dependency);
                waiting::after_report(&next, None, draft.now)
            }
        };
    }
    draft.put_task(next);
}

/// Returns the restart policy of the task's revision, or Swarm's default if that is gone. As in Swarm, `any`
/// means `on-failure` for jobs, so completed tasks are not restarted.
fn policy(view: &StoreView, task: &Task) -> RestartPolicy {
    let revision = view.revision(&task.revision_key());
    let service = view.service(&task.service);
    // A client's view has no revisions.
    let spec = revision.map(|it| &it.task).or(service.map(|it| &it.spec.task));
    let mut policy = spec.map_or_else(RestartPolicy::default, |spec| spec.restart);
    if let Some(service) = service.filter(|service| service.spec.own.is_some()) {
        // A standalone container's policy can be changed while it runs.
        return service.spec.task.restart;
    }
    let is_job = service.is_some_and(|service| service.spec.mode.is_job());
    if is_job && policy.condition == RestartCondition::Any {
        policy.condition = RestartCondition::OnFailure;
    }
    // The default of `up` lets a service finish, which a server cannot do.
    if task.status.state == TaskState::Complete
        && service
            .is_some_and(|service| service.spec.lifecycle.finishes && one_offs::is_server(view, service))
    {
        policy.condition = RestartCondition::Any;
    }
    policy
}
