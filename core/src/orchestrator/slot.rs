//! One slot of a service: restarts, moves away from nodes that must not have it, promotion, history. It has one live task,
//! and a second one while an update starts the new task first.
//!
//! ```text
//! live task ended ──► restart policy ──► next task, held until its delay has passed
//! its node lost, draining or no longer fitting ──► next task, held until the old one has stopped
//! held and nothing to wait for ──► desired running
//! ```

use super::{
    global, job, own, sharing,
    tasks::{
        Heritage, NodeStanding, attach, awaits_others, create, is_in_the_way, is_live, lacks_address,
        node_standing, of_slot, stop,
    },
};
use crate::{
    allocator::{Lack, reserved},
    constraint, host_paths,
    model::{
        Availability, DesiredState, RestartCondition, RestartPolicy, Restarts, Service, Slot, Task,
        TaskState, Timestamp, UpdateState, WaitCode,
    },
    planner::Draft,
    reaper,
    restart::{self, Decision},
    store::{StoreView, held_by_task},
    volumes, waiting,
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
    /// When to look again though nothing happens.
    pub(crate) again_at: Option<Timestamp>,
    /// Its task waits for an address.
    pub(crate) lack: Option<Lack>,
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
    let (mut again_at, mut lack) = (None, None);
    if let Some(holder) = holder(service, &tasks) {
        for other in tasks.iter().filter(|task| is_live(task) && task.id != holder.id) {
            if !stays_beside(draft.view(), other, holder) {
                stop(draft, other, DesiredState::Shutdown, "another task has its slot");
            }
        }
        (again_at, lack) = reconcile_live(draft, service, holder, awaited);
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
        Standing::Live | Standing::Vacant => 0,
    };
    let reaped = reaper::reap_slot(draft, service, slot, keep);
    Outcome {
        standing,
        again_at: [again_at, reaped].into_iter().flatten().min(),
        lack,
    }
}

/// The task that the slot belongs to: the newest live one, of the current revision if there is one.
pub(crate) fn holder<'a>(service: &Service, tasks: &'a [Arc<Task>]) -> Option<&'a Arc<Task>> {
    let live = || tasks.iter().rev().filter(|task| is_live(task));
    live()
        .find(|task| task.revision == service.revision)
        .or_else(|| live().next())
}

/// Does the old task run on until the new one does?
fn stays_beside(view: &StoreView, old: &Task, new: &Task) -> bool {
    old.revision != new.revision
        && old.status.state == TaskState::Running
        && new.status.state != TaskState::Running
        && must_leave(view, old).is_none()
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
        Some(task) if restart::is_final(&policy(view, task), task) => Standing::Ended,
        Some(_) | None => Standing::Vacant,
    }
}

fn reconcile_live(
    draft: &mut Draft<'_>,
    service: &Service,
    task: &Task,
    awaited: Option<&str>,
) -> (Option<Timestamp>, Option<Lack>) {
    if task.status.state.is_terminal() {
        restart_ended(draft, service, task);
        return (None, None);
    }
    if let Some(why) = must_leave(draft.view(), task) {
        relocate(draft, service, task, why);
        return (None, None);
    }
    promote(draft, service, task, awaited)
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
fn relocate(draft: &mut Draft<'_>, service: &Service, task: &Task, why: &str) {
    let policy = policy(draft.view(), task);
    stop(draft, task, DesiredState::Shutdown, why);
    // The next task of a container is made once this one has ended, since it gets its files.
    let follows = service.spec.own.is_none() && has_place(draft.view(), service, &task.slot);
    if restart::is_final(&policy, task) || !follows {
        return;
    }
    let heritage = Heritage {
        restarts: task.restarts.clone(),
        not_before: task.not_before,
        revision: running_revision(draft.view(), service, task),
    };
    create(draft, service, &task.slot, heritage);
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

/// Why the task may not stay where it is, if so.
pub(crate) fn must_leave(view: &StoreView, task: &Task) -> Option<&'static str> {
    task.node.as_ref()?;
    let service = view.service(&task.service);
    // A container of a node's own stays with its files, whatever becomes of the node: as in Swarm, where draining leaves it.
    let is_own = service.is_some_and(|service| service.spec.own.is_some());
    let node = match node_standing(view, task) {
        NodeStanding::Gone => return Some("its node was removed from the cluster"),
        NodeStanding::Down(_) if is_own => return None,
        NodeStanding::There(_) if is_own && task.network_container.is_none() => return None,
        NodeStanding::Down(_) => return Some("its node is down"),
        NodeStanding::There(node) => node,
    };
    match node.spec.availability {
        Availability::Drain => return Some("its node is being drained"),
        Availability::Active | Availability::Pause => {}
    }
    if task.network_container.is_some() {
        // It is where that container is, whatever else is said of placement.
        return sharing::has_lost_network(view, task)
            .then_some("the container whose namespaces it shares has ended or shall end");
    }
    if reserved::is_claimed(view, &task.service, held_by_task(task)) {
        return Some("its address was chosen for a task of another service");
    }
    if host_paths::misplaced(view, task).is_some() {
        return Some("its node lacks a bound path that another node has");
    }
    let revision = view.revision(&task.revision_key())?;
    let met = constraint::parse_all(&revision.task.placement.constraints)
        .iter()
        .all(|constraint| constraint.matches(node));
    (!met).then_some("its node no longer meets the placement constraints")
}

/// Lets a held task go once nothing holds it, and gives it the addresses that it waits for.
fn promote(
    draft: &mut Draft<'_>,
    service: &Service,
    task: &Task,
    awaited: Option<&str>,
) -> (Option<Timestamp>, Option<Lack>) {
    let mut next = task.clone();
    let slot = of_slot(draft.view(), service, &task.slot);
    let awaits = awaits_others(service, &slot, task.revision);
    let mut again_at = None;
    let lack = lacks_address(task).then(|| attach(draft, &mut next)).flatten();
    if lack.is_none() && lacks_address(&next) {
        again_at = Some(draft.now.after(OCCUPIED));
    }
    if sharing::awaits_network(task) {
        sharing::follow(draft, &mut next);
    }
    if task.desired == DesiredState::Ready {
        let delayed = task.not_before.filter(|at| *at > draft.now);
        again_at = [again_at, delayed].into_iter().flatten().min();
        let old_runs = slot.iter().any(|other| is_in_the_way(draft.view(), other));
        if delayed.is_none() && !old_runs && !awaits {
            next.desired = DesiredState::Running;
        }
    }
    if task.status.state == TaskState::Ready {
        let held = awaits && next.desired == DesiredState::Ready;
        next.wait = if held {
            let detail = awaited.unwrap_or_default();
            Some(waiting::wait(&next, WaitCode::Dependency, detail, draft.now))
        } else {
            next.wait = next.wait.filter(|wait| wait.code != WaitCode::Dependency);
            waiting::after_report(&next, None, draft.now)
        };
    }
    draft.put_task(next);
    (again_at, lack)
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
