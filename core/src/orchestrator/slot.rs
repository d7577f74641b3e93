//! One slot of a service: restarts, moves away from nodes that must not have it, promotion, history. It has one live task,
//! and a second one while an update or a drain starts the new task first.
//!
//! ```text
//! live task ended ──► restart policy ──► next task, held until its delay has passed
//! its node lost ──► next task, held until the old one has stopped (`drain` paces planned moves)
//! held and nothing to wait for ──► desired running
//! ```

use super::{
    drain,
    eviction::{Eviction, must_leave},
    global, job, own, sharing,
    tasks::{
        Heritage, attach, awaits_others, create, is_in_the_way, is_live, is_unassigned, lacks_address,
        of_slot, stop,
    },
};
use crate::{
    allocator::Lack,
    dependencies::recovery,
    model::{
        DesiredState, RestartCondition, RestartPolicy, Restarts, Service, Slot, Task, TaskState, Timestamp,
        UpdateOrder, UpdateState, WaitCode,
    },
    planner::Draft,
    reaper,
    restart::{self, Decision},
    store::StoreView,
    updater, volumes, waiting,
};
use std::{sync::Arc, time::Duration};

/// When to look again whether the last task with a chosen address has ended. It may be another service's, whose end nobody
/// tells this slot of.
const OCCUPIED: Duration = Duration::from_secs(1);

/// What a slot is, once it is in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It has a task that shall run.
    Live,
    /// Its last task ended and nothing follows.
    Ended,
    Vacant,
}

/// What looking at a slot found.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) standing: Standing,
    pub(crate) waits: SlotWaits,
}

/// What the slot waits for. The planner reconciles it again when that changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlotWaits {
    /// When to look again though nothing happens.
    pub(crate) again_at: Option<Timestamp>,
    /// Its task waits for an address.
    pub(crate) lack: Option<Lack>,
    /// Its task must leave its node and waits for its turn.
    pub(crate) drain: bool,
    /// Names of the services whose recovery its task waits for.
    pub(crate) recovery: Vec<String>,
}

impl SlotWaits {
    fn wake_at(&mut self, at: Option<Timestamp>) {
        self.again_at = [self.again_at, at].into_iter().flatten().min();
    }
}

/// Puts one slot in order. `awaited` says what the service's dependencies wait for, if they do.
pub(crate) fn reconcile(
    draft: &mut Draft<'_>,
    service: &Service,
    slot: &Slot,
    awaited: Option<&str>,
) -> Outcome {
    // Before it may leave its node.
    volumes::remember(draft, service, slot);
    job::end_earlier_runs(draft, service, slot);
    let tasks = job::of_run(draft.view(), service, slot);
    let mut waits = SlotWaits::default();
    if let Some(holder) = holder(service, &tasks) {
        for other in tasks.iter().filter(|task| is_live(task) && task.id != holder.id) {
            if !stays_beside(draft, service, (other, holder), &mut waits) {
                stop(draft, other, DesiredState::Shutdown, "another task has its slot");
            }
        }
        reconcile_live(draft, service, holder, awaited, &mut waits);
    }
    let mut standing = standing(draft.view(), service, slot);
    if standing == Standing::Vacant
        && let (true, Slot::Node(node)) = (global::is_global(service), slot)
        && global::wants(draft.view(), service, node)
    {
        create(draft, service, slot, Heritage::default());
        standing = Standing::Live;
    }
    // An update is known by the old task and by the one that failed, an end by the task that ended. The last task of a
    // container keeps its files on its node.
    let keep = match standing {
        _ if service.spec.own.is_some() => 1,
        _ if is_updating(service) => 2,
        Standing::Ended => 1,
        // A recovery is known by the task that was lost.
        Standing::Live if !service.spec.depends_on.is_empty() && is_held(draft.view(), service, slot) => 1,
        Standing::Live | Standing::Vacant => 0,
    };
    waits.wake_at(reaper::reap_slot(draft, service, slot, keep));
    Outcome { standing, waits }
}

fn is_held(view: &StoreView, service: &Service, slot: &Slot) -> bool {
    view.tasks_of_slot(&service.id, slot)
        .any(|task| task.desired == DesiredState::Ready)
}

/// The task that the slot belongs to: the newest live one, of the current revision if there is one.
pub(crate) fn holder<'a>(service: &Service, tasks: &'a [Arc<Task>]) -> Option<&'a Arc<Task>> {
    let live = || tasks.iter().rev().filter(|task| is_live(task));
    live()
        .find(|task| task.revision == service.revision)
        .or_else(|| live().next())
}

/// Returns whether the old task keeps running for now. With start-first it runs until the new task does. With stop-first it
/// runs until the new task has a node, which only matters where the updater did not stop it at once.
fn stays_beside(
    draft: &Draft<'_>,
    service: &Service,
    (old, new): (&Task, &Task),
    waits: &mut SlotWaits,
) -> bool {
    if old.status.state != TaskState::Running || new.status.state == TaskState::Running {
        return false;
    }
    if must_leave(draft.view(), old).is_some() {
        let until = drain::planned_eviction(draft.view(), service, old)
            .and_then(|_| drain::awaited_until(new, draft.now));
        waits.wake_at(until);
        if until.is_none() {
            return false;
        }
    }
    starts_first(service, old, new.revision) || is_unassigned(new)
}

/// Returns whether a task of `revision` starts before the old task stops.
pub(super) fn starts_first(service: &Service, old: &Task, revision: u64) -> bool {
    let config = match &service.update {
        Some(update) if old.revision != revision => updater::config(service, update),
        Some(_) | None => &service.spec.update,
    };
    config.order == UpdateOrder::StartFirst
}

/// Is an update or a rollback under way?
pub(crate) fn is_updating(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    matches!(state, Some(UpdateState::Updating | UpdateState::RollingBack))
}

/// What the slot is, judged by its tasks alone.
pub(crate) fn standing(view: &StoreView, service: &Service, slot: &Slot) -> Standing {
    let tasks = job::of_run(view, service, slot);
    standing_of(view, tasks.iter())
}

/// The same for tasks already gathered, oldest first.
pub(crate) fn standing_of<'a>(
    view: &StoreView,
    tasks: impl DoubleEndedIterator<Item = &'a Arc<Task>>,
) -> Standing {
    let mut newest = None;
    for task in tasks.rev() {
        if is_live(task) {
            return Standing::Live;
        }
        if newest.is_none() && task.desired == DesiredState::Shutdown {
            newest = Some(task);
        }
    }
    match newest {
        Some(task) if returns_to_node(view, task) => Standing::Vacant,
        Some(task) if restart::is_final(&policy(view, task), task) => Standing::Ended,
        Some(_) | None => Standing::Vacant,
    }
}

/// Returns whether the managers stopped this task of a global service, as for a drain. Its node then gets a new task
/// whatever the restart policy is.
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
    match must_leave(draft.view(), task) {
        Some(_) if drain::planned_eviction(draft.view(), service, task).is_some() => waits.drain = true,
        Some(eviction) => relocate(draft, service, task, eviction),
        None => promote(draft, service, task, awaited, waits),
    }
}

/// The task has ended though it should run.
fn restart_ended(draft: &mut Draft<'_>, service: &Service, task: &Task) {
    let policy = policy(draft.view(), task);
    stop(draft, task, DesiredState::Shutdown, "");
    let Decision::Again { not_before, restarts } = restart::decide(&policy, task) else {
        return;
    };
    if !has_place(draft.view(), service, &task.slot) {
        return;
    }
    // What a revision did wrong is not held against the next.
    let revision = running_revision(draft.view(), service, task);
    let same = service.spec.own.is_some() || task.revision == revision.unwrap_or(service.revision);
    let restarts = if same { restarts } else { Restarts::default() };
    let heritage = Heritage {
        restarts,
        not_before: Some(not_before),
        revision,
    };
    create(draft, service, &task.slot, heritage);
}

/// The task must leave its node: no fault of its own, so that it counts as no attempt and has no delay.
pub(super) fn relocate(draft: &mut Draft<'_>, service: &Service, task: &Task, eviction: Eviction) {
    let policy = policy(draft.view(), task);
    stop(draft, task, DesiredState::Shutdown, eviction.message());
    // The next task of a container is made once this one has ended, since it gets its files.
    let follows = service.spec.own.is_none() && has_place(draft.view(), service, &task.slot);
    // A planned move is not a restart, so the restart policy does not prevent it. A task that lacks a path never ran.
    let is_move = eviction == Eviction::PathMissing || (eviction.is_planned() && drain::is_movable(service));
    if follows && (is_move || !restart::is_final(&policy, task)) {
        let heritage = moved(draft.view(), service, task);
        create(draft, service, &task.slot, heritage);
    }
}

/// Returns what the replacement of a task that leaves its node inherits.
pub(super) fn moved(view: &StoreView, service: &Service, task: &Task) -> Heritage {
    let mut restarts = task.restarts.clone();
    if task.status.state == TaskState::Running {
        restarts.streak = 0;
    }
    Heritage {
        restarts,
        not_before: task.not_before,
        revision: running_revision(view, service, task),
    }
}

/// The revision of the task, where it may run and the service's current one still awaits others.
fn running_revision(view: &StoreView, service: &Service, task: &Task) -> Option<u64> {
    let slot = of_slot(view, service, &task.slot);
    let runs = service.awaits_dependencies && !awaits_others(service, &slot, task.revision);
    runs.then_some(task.revision)
}

/// A slot of a global service ends with its node's fitness, that of a container when a user stops it.
pub(crate) fn has_place(view: &StoreView, service: &Service, slot: &Slot) -> bool {
    match slot {
        Slot::Replica(_) => {
            let own = service.spec.own.as_ref();
            own.is_none_or(|container| own::shall_run(service) && own::has_node(view, container))
        }
        Slot::Node(node) => global::wants(view, service, node),
    }
}

/// Lets a held task go once nothing holds it, and gives it the addresses that it waits for.
fn promote(
    draft: &mut Draft<'_>,
    service: &Service,
    task: &Task,
    awaited: Option<&str>,
    waits: &mut SlotWaits,
) {
    let mut next = task.clone();
    let slot = of_slot(draft.view(), service, &task.slot);
    let mut dependency =
        awaits_others(service, &slot, task.revision).then(|| awaited.unwrap_or_default().to_owned());
    waits.lack = lacks_address(task).then(|| attach(draft, &mut next)).flatten();
    if waits.lack.is_none() && lacks_address(&next) {
        waits.wake_at(Some(draft.now.after(OCCUPIED)));
    }
    if sharing::awaits_network(task) {
        sharing::follow(draft, &mut next);
    }
    if task.desired == DesiredState::Ready {
        let view = draft.view();
        let delayed = task.not_before.filter(|at| *at > draft.now);
        waits.wake_at(delayed);
        let before = slot.iter().rfind(|other| other.sequence < task.sequence);
        if let Some(wait) = before.and_then(|before| recovery::wait(view, service, before, draft.now)) {
            waits.wake_at(wait.again_at);
            waits.recovery = wait.watched;
            dependency.get_or_insert(wait.detail);
        }
        let old_runs = slot.iter().filter(|other| other.id != task.id).any(|other| {
            is_in_the_way(view, other) || (is_live(other) && !starts_first(service, other, task.revision))
        });
        if delayed.is_none() && !old_runs && dependency.is_none() {
            next.desired = DesiredState::Running;
        }
    }
    if task.status.state == TaskState::Ready {
        next.wait = match dependency.filter(|_| next.desired == DesiredState::Ready) {
            Some(detail) => Some(waiting::wait(&next, WaitCode::Dependency, detail, draft.now)),
            None => {
                next.wait = next.wait.filter(|wait| wait.code != WaitCode::Dependency);
                waiting::after_report(&next, None, draft.now)
            }
        };
    }
    draft.put_task(next);
}

/// The restart policy that the task was made with; Swarm's default for one whose revision is gone. A job's task that completed
/// is not started again: `any` means on-failure there, as in Swarm.
fn policy(view: &StoreView, task: &Task) -> RestartPolicy {
    let revision = view.revision(&task.revision_key());
    let mut policy = revision.map_or_else(RestartPolicy::default, |revision| revision.task.restart);
    let service = view.service(&task.service);
    if let Some(service) = service.filter(|service| service.spec.own.is_some()) {
        // It may be changed while the container runs.
        return service.spec.task.restart;
    }
    let is_job = service.is_some_and(|service| service.spec.mode.is_job());
    if is_job && policy.condition == RestartCondition::Any {
        policy.condition = RestartCondition::OnFailure;
    }
    policy
}
