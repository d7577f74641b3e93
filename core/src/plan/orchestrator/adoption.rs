//! Keeps the tasks of a silent node until they are replaced, and adopts them if the node returns first.
//!
//! Silence does not prove that a task has stopped. The task is therefore only disconnected: it gives up its slot and leaves
//! load balancing, but its node is not asked to stop it. That happens once there is another reason, such as a replacement
//! that has started. Otherwise the node's next report returns the slot to the task.

use super::{
    eviction::eviction_reason,
    job,
    slot::POLL_INTERVAL,
    tasks::{TaskNode, is_live, slot_tasks, stop, task_node},
};
use crate::{
    data::volumes::holds,
    model::{
        DesiredState, Node, NodeId, Service, Slot, Task, TaskState, Timestamp, UpdateState, WaitCode,
        reason_texts::NODE_DOWN,
    },
    plan::{
        dispatcher::TaskReport,
        draft::Draft,
        liveness::{GRACE_PERIODS, heartbeat_period},
        waiting,
    },
    store::StoreView,
};
use std::{sync::Arc, time::Duration};

/// How long clients and scheduled runs wait for a task whose node is down. It covers a restart of a switch or a daemon, and
/// is far below the 15 minutes for which TCP would retransmit.
const OUTAGE_TOLERANCE: Duration = Duration::from_secs(30);

/// The next step for a disconnected task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Stop(&'static str),
    AwaitNode,
    /// The task shares the namespaces of a task that is still disconnected.
    AwaitSharedContainer,
    /// Adopt the task when its node reports it, or at this time.
    AdoptBy(Timestamp),
}

/// Takes the slot from a task whose node is down. A task that cannot have started is stopped instead.
pub(super) fn disconnect(draft: &mut Draft<'_>, task: &Task) {
    if task.is_unassigned() || task.desired != DesiredState::Running {
        return stop(draft, task, DesiredState::Shutdown, NODE_DOWN);
    }
    // The later tasks of an abandoned start-first update have not replaced this one.
    let is_alone = !siblings(draft.view(), task).any(|other| is_live(other));
    draft.put_task(Task {
        desired: DesiredState::Shutdown,
        sequence: if is_alone {
            newest_sequence(draft.view(), task)
        } else {
            task.sequence
        },
        wait: Some(waiting::for_lost_node(
            task,
            WaitCode::NodeNotTaken,
            NODE_DOWN,
            draft.now,
        )),
        ..task.clone()
    });
}

/// Stops or adopts the slot's disconnected tasks, and closes connections that are no longer worth keeping. Returns when to
/// do so again.
pub(super) fn reconcile(draft: &mut Draft<'_>, service: &Service, slot: &Slot) -> Option<Timestamp> {
    let mut deadlines = Vec::new();
    for listed in slot_tasks(draft.view(), service, slot) {
        // An adoption changes the slot's other tasks.
        let Some(task) = draft.view().task(&listed.id).cloned() else {
            continue;
        };
        match task
            .is_disconnected()
            .then(|| verdict(draft.view(), service, &task))
        {
            None | Some(Verdict::AwaitNode) => deadlines.extend(reconcile_connections(draft, &task)),
            Some(Verdict::Stop(reason)) => stop(draft, &task, DesiredState::Shutdown, reason),
            Some(Verdict::AwaitSharedContainer) => deadlines.push(draft.now.after(POLL_INTERVAL)),
            Some(Verdict::AdoptBy(at)) if at > draft.now => deadlines.push(at),
            Some(Verdict::AdoptBy(_)) => adopt(draft, service, &task),
        }
    }
    deadlines.into_iter().min()
}

/// Adopts a disconnected task if the report shows that it has survived or completed. Call this before applying the report.
pub(crate) fn confirm(draft: &mut Draft<'_>, node: &NodeId, report: &TaskReport) {
    let view = draft.view();
    if let Some(task) = view
        .task(&report.task)
        .filter(|task| task.is_disconnected())
        .cloned()
        && let Some(service) = view.service(&task.service).cloned()
        && task.node.as_ref() == Some(node)
        && report.status.state <= TaskState::Complete
        && !view.is_on_hold()
        && matches!(verdict(view, &service, &task), Verdict::AdoptBy(_))
    {
        adopt(draft, &service, &task);
    }
}

fn verdict(view: &StoreView, service: &Service, task: &Task) -> Verdict {
    if siblings(view, task).any(|other| has_replaced(other, task)) {
        return Verdict::Stop("another task has its slot");
    }
    if holds::is_task_held(view, task) || holds::mounts_stale_copy(view, task) {
        return Verdict::Stop("its data has been restored or moved");
    }
    if !job::in_current_run(service, task) || job::is_between_runs(service) {
        return Verdict::Stop("its run has ended");
    }
    match task_node(view, task) {
        TaskNode::Up(node) => verdict_after_return(view, service, task, node),
        TaskNode::Down(_) | TaskNode::Gone => Verdict::AwaitNode,
    }
}

fn verdict_after_return(view: &StoreView, service: &Service, task: &Task, node: &Node) -> Verdict {
    let is_sidecar = task.network_container.is_some();
    let is_shared =
        |other: &Arc<Task>| other.is_disconnected() && other.status.container == task.network_container;
    if is_sidecar && view.tasks_on_node(&node.id).any(is_shared) {
        Verdict::AwaitSharedContainer
    } else if let Some(eviction) = eviction_reason(view, task) {
        Verdict::Stop(eviction.message())
    } else if has_missed_update(view, service, task) {
        Verdict::Stop("its service was changed while its node was down")
    } else if is_sidecar {
        // The node has confirmed the shared container, possibly after it reported this task.
        Verdict::AdoptBy(node.status.at)
    } else {
        Verdict::AdoptBy(
            node.status
                .at
                .after(heartbeat_period(view).saturating_mul(GRACE_PERIODS)),
        )
    }
}

fn siblings<'a>(view: &'a StoreView, task: &'a Task) -> impl Iterator<Item = &'a Arc<Task>> {
    view.tasks_of_slot(&task.service, &task.slot)
        .filter(|other| other.id != task.id)
}

/// Returns the sequence number that makes the task the newest of its slot.
fn newest_sequence(view: &StoreView, task: &Task) -> u64 {
    let later = siblings(view, task).map(|other| other.sequence + 1);
    later.fold(task.sequence, u64::max)
}

/// Returns whether `other` has started a process in place of `task`.
fn has_replaced(other: &Task, task: &Task) -> bool {
    let has_started = other.status.started.is_some()
        || (TaskState::Starting..=TaskState::Complete).contains(&other.status.state);
    has_started && (is_live(other) || other.sequence > task.sequence)
}

/// Returns whether an update has finished without the task. An unfinished one replaces an adopted task in its own order.
fn has_missed_update(view: &StoreView, service: &Service, task: &Task) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    matches!(
        state,
        None | Some(UpdateState::Completed | UpdateState::RolledBack)
    ) && !service.spec.mode.is_job()
        && task.revision != service.revision
        && !siblings(view, task).any(|other| is_live(other) && other.revision == task.revision)
}

/// Returns the slot to the task, and withdraws its replacements.
fn adopt(draft: &mut Draft<'_>, service: &Service, task: &Task) {
    let slot = slot_tasks(draft.view(), service, &task.slot);
    for other in slot.iter().filter(|other| other.id != task.id) {
        stop(
            draft,
            other,
            DesiredState::Shutdown,
            "the task that it was to replace is back",
        );
    }
    // The newest task determines the state of its slot.
    let mut next = Task {
        desired: DesiredState::Running,
        sequence: newest_sequence(draft.view(), task),
        ..task.clone()
    };
    next.wait = waiting::after_report(&next, None, draft.now);
    draft.put_task(next);
}

/// Closes the connections to a task on a down node once a replacement has a node, or the outage is no longer short. Returns
/// when that is due.
fn reconcile_connections(draft: &mut Draft<'_>, task: &Task) -> Option<Timestamp> {
    if task.is_unassigned()
        || task.status.state.is_terminal()
        || task.requested_state() != DesiredState::Running
    {
        return None;
    }
    let view = draft.view();
    let has_successor = || siblings(view, task).any(|other| is_live(other) && !other.is_unassigned());
    let expected_until = match task_node(view, task) {
        TaskNode::Down(node) => Some(node.status.at.after(OUTAGE_TOLERANCE)),
        TaskNode::Up(_) | TaskNode::Gone => None,
    };
    let wait = match expected_until {
        Some(until) if until > draft.now && !has_successor() => return Some(until),
        Some(_) => Some(waiting::for_lost_node(
            task,
            WaitCode::NoReadyNode,
            NODE_DOWN,
            draft.now,
        )),
        None if task.is_expected_to_run() => return None,
        None => waiting::after_report(task, None, draft.now),
    };
    draft.put_task(Task { wait, ..task.clone() });
    None
}
