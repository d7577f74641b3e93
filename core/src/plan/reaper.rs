//! Garbage collection of the store: finished tasks beyond the history limit, tasks of removed services and
//! nodes, unreferenced revisions, removed networks whose quarantine has ended, and services that are removed
//! with their only task.
//!
//! The planner calls it per slot and per service. It never stops a task that should run.

use crate::{
    model::{
        DesiredState, Mode, NetworkId, PayloadKey, RestartCondition, RevisionKey, Service, ServiceId, Slot,
        Task, TaskState, Timestamp, WaitCode,
        reason_texts::{NODE_DISK_BROKEN, NODE_DOWN},
    },
    plan::{
        draft::Draft,
        orchestrator::tasks::{TaskNode, is_live, slot_tasks, stop, task_node},
        waiting,
    },
    store::{ObjectKey, StoreView},
};
use std::time::Duration;

/// How long a node must be down before its tasks are orphaned, as in Swarm.
pub const ORPHAN_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Number of revisions per service kept for history and rollback even if no task uses them.
const REVISIONS_KEPT: usize = 5;

/// Finished tasks kept per slot if there is no cluster object yet, as in Swarm.
const DEFAULT_HISTORY: u32 = 5;

/// Deletes a slot's stopped tasks that are marked for removal, and its finished tasks beyond the history
/// limit. At least `keep` finished tasks stay. Returns when to check again.
pub(crate) fn reap_slot(
    draft: &mut Draft<'_>,
    service: &Service,
    slot: &Slot,
    keep: usize,
) -> Option<Timestamp> {
    let mut retry_at = None;
    for task in slot_tasks(draft.view(), service, slot) {
        let at = orphan_if_lost(draft, &task);
        retry_at = [retry_at, at].into_iter().flatten().min();
    }
    let tasks = slot_tasks(draft.view(), service, slot);
    for task in tasks.iter().filter(|task| task.desired == DesiredState::Remove) {
        delete_if_stopped(draft, task);
    }
    let ended: Vec<_> = tasks
        .iter()
        .filter(|task| task.desired == DesiredState::Shutdown && task.status.state.is_terminal())
        .collect();
    let limit = draft
        .view()
        .cluster()
        .map_or(DEFAULT_HISTORY, |cluster| cluster.spec.task_history_limit);
    let keep = usize::try_from(limit).unwrap_or(usize::MAX).max(keep);
    for task in ended.iter().take(ended.len().saturating_sub(keep)) {
        draft.delete_task(&task.id);
    }
    retry_at
}

/// Stops and deletes the tasks in a slot of a removed service.
pub(crate) fn remove_slot(draft: &mut Draft<'_>, service: &ServiceId, slot: &Slot) -> Option<Timestamp> {
    let mut retry_at = None;
    let tasks: Vec<_> = draft.view().tasks_of_slot(service, slot).cloned().collect();
    for task in tasks {
        stop(draft, &task, DesiredState::Remove, "its service was removed");
        let Some(task) = draft.view().task(&task.id).cloned() else {
            continue;
        };
        let at = orphan_if_lost(draft, &task);
        retry_at = [retry_at, at].into_iter().flatten().min();
        if let Some(task) = draft.view().task(&task.id).cloned() {
            delete_if_stopped(draft, &task);
        }
    }
    retry_at
}

/// Returns whether a service with `--rm` should be removed now: its only task has
/// finished and will not be restarted.
pub(crate) fn should_auto_remove(view: &StoreView, service: &Service) -> bool {
    let requested = service.spec.lifecycle.is_removed_at_end && service.stack.is_none();
    let is_one = service.spec.mode == Mode::Replicated { replicas: 1 } || service.spec.own.is_some();
    let alone = is_one && service.spec.task.restart.condition == RestartCondition::None;
    // A container that was started again has a new run ahead of it, although its earlier tasks have finished.
    let awaits_task = || {
        let mut tasks = view.tasks_of_service(&service.id);
        let is_started = service.spec.own.is_some() && service.spec.mode == Mode::Replicated { replicas: 1 };
        is_started && !tasks.any(|task| crate::plan::orchestrator::job::in_current_run(service, task))
    };
    requested && alone && !awaits_task() && {
        let tasks = || view.tasks_of_service(&service.id);
        // Keep a standalone container that failed to start, so that its client can read the error and then
        // remove it. Earlier tasks may only have prepared its files.
        let has_run = |task: &Task| service.spec.own.is_none() || task.status.has_run();
        let newest = tasks().max_by_key(|task| task.sequence);
        newest.is_some_and(|task| has_run(task)) && tasks().all(|task| task.status.state.is_terminal())
    }
}

/// Deletes the revisions that are neither referenced nor kept as history.
pub(crate) fn reap_revisions(draft: &mut Draft<'_>, id: &ServiceId) {
    let view = draft.view();
    let service = view.service(id);
    let kept = if service.is_some() { REVISIONS_KEPT } else { 0 };
    let numbers: Vec<u64> = view.revisions_of_service(id).map(|r| r.key.number).collect();
    if numbers.len() <= kept {
        return;
    }
    let current = service.map(|service| service.revision);
    // Keep the rollback targets.
    let previous = service.and_then(|service| service.previous_revision);
    let of_previous_spec = service.and_then(|service| Some(service.previous_spec.as_ref()?.revision));
    let of_previous_release = service.and_then(|service| Some(service.release.previous.as_ref()?.revision));
    // The outcome of the stack's deploy is that of its revisions.
    let stack = service.and_then(|service| view.stack(service.stack.as_ref()?));
    let deployed = stack.and_then(|stack| stack.deployed.get(id)).copied();
    let key = |number: &u64| RevisionKey {
        service: id.clone(),
        number: *number,
    };
    let unreferenced: Vec<u64> = numbers
        .into_iter()
        .filter(|number| !view.has_tasks_of_revision(&key(number)))
        .filter(|number| {
            ![current, previous, of_previous_spec, of_previous_release, deployed].contains(&Some(*number))
        })
        .collect();
    for number in unreferenced
        .iter()
        .take(unreferenced.len().saturating_sub(kept.saturating_sub(1)))
    {
        let key = key(number);
        let payloads = draft
            .view()
            .revision(&key)
            .map(|revision| revision.payloads.clone());
        draft.delete(ObjectKey::Revision(key));
        for payload in payloads.into_iter().flatten() {
            reap_payload_version(draft, payload);
        }
    }
}

/// Deletes a version of a secret or config if no revision refers to it and it is not the newest.
fn reap_payload_version(draft: &mut Draft<'_>, key: PayloadKey) {
    let view = draft.view();
    let payload = view.payload(&key.payload);
    let is_newest = payload.is_some_and(|payload| payload.version == key.number);
    if !is_newest && !view.is_payload_referenced(&key) && view.payload_version(&key).is_some() {
        draft.delete(ObjectKey::PayloadVersion(key));
    }
}

/// Deletes a removed network once none of its addresses is in use or quarantined. If only quarantined
/// addresses remain, returns when their quarantine ends.
pub(crate) fn reap_network(draft: &mut Draft<'_>, id: &NetworkId) -> Option<Timestamp> {
    let network = draft
        .view()
        .network(id)
        .filter(|network| network.status.removed)?;
    if draft.view().holders(id).next().is_some() {
        return None;
    }
    let quarantined_until = draft.quarantined_until(network);
    if quarantined_until.is_none() {
        draft.delete(ObjectKey::Network(id.clone()));
    }
    quarantined_until
}

fn delete_if_stopped(draft: &mut Draft<'_>, task: &Task) {
    let gone = matches!(task_node(draft.view(), task), TaskNode::Gone);
    if task.status.state.is_terminal() || task.is_unassigned() || gone {
        draft.delete_task(&task.id);
    }
}

/// Marks a stopping task as orphaned if its node was removed or has been down for `ORPHAN_AFTER`. If the node
/// has been down for less, returns the time at which the task will be orphaned.
fn orphan_if_lost(draft: &mut Draft<'_>, task: &Task) -> Option<Timestamp> {
    if task.status.state.is_terminal() || task.is_unassigned() || is_live(task) {
        return None;
    }
    let due = match task_node(draft.view(), task) {
        TaskNode::Up(node) => {
            if crate::plan::node_health::is_abandoned(draft.view(), node, task) {
                let wait = Some(waiting::for_lost_node(
                    task,
                    WaitCode::Stopping,
                    NODE_DISK_BROKEN,
                    draft.now,
                ));
                draft.put_task(Task { wait, ..task.clone() });
            }
            return None;
        }
        TaskNode::Down(node) => node.status.at.after(ORPHAN_AFTER),
        TaskNode::Gone => draft.now,
    };
    if due > draft.now && task.is_disconnected() {
        return Some(due);
    }
    if due > draft.now {
        // Record that the node is down, so that clients waiting for the task to stop can see why it does not.
        let mut next = task.clone();
        next.wait = Some(waiting::for_lost_node(
            task,
            WaitCode::Stopping,
            NODE_DOWN,
            draft.now,
        ));
        draft.put_task(next);
        return Some(due);
    }
    let mut next = task.clone();
    next.status.state = TaskState::Orphaned;
    next.status.message = "its node was lost".to_owned();
    next.status.at = draft.now;
    next.status.wall = draft.wall;
    next.wait = None;
    draft.put_task(next);
    None
}
