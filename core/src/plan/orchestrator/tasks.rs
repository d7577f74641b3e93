//! Creating and stopping tasks, and the task predicates that all orchestrators share.
//!
//! A new task keeps the desired state `ready` while an older task of its slot may still be running, so that a
//! slot does not run two containers at once.

use super::{handover, sharing};
use crate::{
    model::{
        DesiredState, GenericResources, Meta, Node, NodeId, NodeState, RestartHistory, Service, Slot,
        StopOptions, Task, TaskId, TaskState, TaskStatus, Timestamp, Wait, WaitCause, WaitCode, WaitOwner,
    },
    plan::{
        allocator::{AddressesExhausted, lagging_node_message, reserved},
        canary,
        dependencies::recovery,
        draft::Draft,
        node_health, upgrade, waiting,
    },
    store::StoreView,
};
use std::sync::Arc;

/// Returns whether the task should run, now or later.
pub(crate) fn is_live(task: &Task) -> bool {
    task.desired <= DesiredState::Running
}

/// The state of a task's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskNode<'a> {
    Up(&'a Node),
    Down(&'a Node),
    /// The node was removed from the cluster, or the task never had one.
    Gone,
}

pub(crate) fn task_node<'a>(view: &'a StoreView, task: &Task) -> TaskNode<'a> {
    match task.node.as_ref().and_then(|id| view.node(id)) {
        None => TaskNode::Gone,
        Some(node) => match node.status.state {
            NodeState::Down => TaskNode::Down(node),
            NodeState::Unknown | NodeState::Ready => TaskNode::Up(node),
        },
    }
}

/// Returns whether the node exists and takes no new tasks: it is paused, drained, avoided or not ready.
pub(crate) fn is_unschedulable(view: &StoreView, node: &NodeId) -> bool {
    view.node(node).is_some_and(|node| !node.is_active())
}

/// Returns whether the task's node takes no new tasks.
pub(crate) fn has_unschedulable_node(view: &StoreView, task: &Task) -> bool {
    task.node
        .as_ref()
        .is_some_and(|node| is_unschedulable(view, node))
}

/// Returns whether the scheduler found no node for the task, for a reason that needs user action.
pub(crate) fn is_unplaceable(task: &Task) -> bool {
    let owner = task.wait.as_ref().map(|wait| wait.code.owner());
    task.is_unassigned() && owner == Some(WaitOwner::User)
}

/// Returns whether the planner no longer waits for the task to stop. A task on a node that is down may still run, so this
/// does not protect data.
pub(crate) fn is_stopped(view: &StoreView, task: &Task) -> bool {
    task.status.state.is_terminal()
        || task.is_unassigned()
        || !matches!(task_node(view, task), TaskNode::Up(node) if !node_health::is_abandoned(view, node, task))
}

/// Returns the tasks of a slot, oldest first.
pub(crate) fn slot_tasks(view: &StoreView, service: &Service, slot: &Slot) -> Vec<Arc<Task>> {
    let mut tasks: Vec<_> = view.tasks_of_slot(&service.id, slot).cloned().collect();
    tasks.sort_by(|a, b| (a.sequence, &a.id).cmp(&(b.sequence, &b.id)));
    tasks
}

/// The state that a new task inherits from its predecessor.
#[derive(Debug, Default)]
pub(crate) struct InheritedState {
    pub(crate) restarts: RestartHistory,
    pub(crate) not_before: Option<Timestamp>,
    /// The revision to keep using while the service's current one awaits its dependencies.
    pub(crate) revision: Option<u64>,
}

/// Returns whether the task is still stopping, which blocks its slot's next task. A start-first update is
/// unaffected: it stops the old task only once the new one runs.
pub(crate) fn is_stopping(view: &StoreView, task: &Task) -> bool {
    !is_live(task) && !is_stopped(view, task)
}

/// Returns whether a task of this revision must wait for the service's dependencies. It need not if a task of
/// that revision has run in the slot since a user last stopped or started it. `slot` lists the slot's tasks, oldest first.
pub(crate) fn awaits_dependencies(service: &Service, slot: &[Arc<Task>], revision: u64) -> bool {
    let has_run = |task: &Arc<Task>| task.revision == revision && task.status.started.is_some();
    service.awaits_dependencies && !slot.iter().rev().take_while(|task| !task.dismissed).any(has_run)
}

/// Returns whether a user has stopped or started the task's slot since the task was created.
pub(crate) fn is_dismissed(view: &StoreView, task: &Task) -> bool {
    let mut slot = view.tasks_of_slot(&task.service, &task.slot);
    slot.any(|other| other.dismissed && other.sequence >= task.sequence)
}

/// Creates the slot's next task, with the service's current revision unless it inherits another.
pub(crate) fn create(draft: &mut Draft<'_>, service: &Service, slot: &Slot, inherited: InheritedState) {
    let before = slot_tasks(draft.view(), service, slot);
    let revision = inherited.revision.or(canary::stable_revision(service, slot));
    let revision = revision.unwrap_or(service.revision);
    let stops_first =
        |old: &Arc<Task>| is_live(old) && !handover::starts_first(draft.view(), service, old, revision);
    let held = before.iter().any(stops_first)
        || service.is_scheduled()
        || before.iter().any(|task| is_stopping(draft.view(), task))
        || before
            .last()
            .is_some_and(|last| recovery::applies(draft.view(), service, last))
        || inherited.not_before.is_some_and(|at| at > draft.now)
        || awaits_dependencies(service, &before, revision);
    let standalone = service.spec.own.as_ref();
    let earlier = standalone.map_or(0, |standalone| standalone.earlier_tasks);
    let sequence = before.iter().map(|task| task.sequence).fold(earlier, u64::max) + 1;
    let node = match slot {
        Slot::Replica(_) => standalone.map(|standalone| standalone.node.clone()),
        Slot::Node(node) => Some(node.clone()),
    };
    let mut task = Task {
        id: TaskId::mint(draft.ids),
        meta: Meta::default(),
        service: service.id.clone(),
        revision,
        slot: slot.clone(),
        node,
        desired: if held {
            DesiredState::Ready
        } else {
            DesiredState::Running
        },
        status: TaskStatus {
            state: TaskState::New,
            attempt: 0,
            message: "created".to_owned(),
            error: None,
            exit_code: None,
            container: None,
            pid: None,
            at: draft.now,
            wall: draft.wall,
            started: None,
            reason: None,
            oom_kills: 0,
            has_anonymous_volumes: false,
            listening: Default::default(),
        },
        attachments: Vec::new(),
        generic: GenericResources::new(),
        not_before: inherited.not_before,
        network_container: None,
        sequence,
        restarts: inherited.restarts,
        wait: None,
        stop: StopOptions::default(),
        run: if service.is_scheduled() {
            service.automation.job.last_number()
        } else {
            0
        },
        dismissed: false,
        is_provisional: false,
    };
    if attach(draft, &mut task).is_none() {
        sharing::assign_shared_container(draft, &mut task);
    }
    draft.put_task(task);
}

/// Returns whether the task is waiting for an address, and must not be scheduled yet.
pub(crate) fn lacks_address(task: &Task) -> bool {
    let code = task.wait.as_ref().map(|wait| wait.code);
    task.status.state == TaskState::New && code == Some(WaitCode::NoAddress)
}

/// Allocates a new task's addresses. If a network is full, the task waits and the first such network is
/// returned. The task also waits while another task holds one of its static addresses. If that is its running predecessor,
/// it is scheduled without addresses instead.
pub(crate) fn attach(draft: &mut Draft<'_>, task: &mut Task) -> Option<AddressesExhausted> {
    let revision = draft.view().revision(&task.revision_key()).cloned();
    let networks = revision.as_ref().map_or(&[][..], |revision| &revision.networks);
    let service = draft.view().service(&task.service).cloned();
    let reserved = service
        .as_ref()
        .map_or(&[][..], |service| &service.endpoint.reserved);
    if let Some((attachment, other)) = reserved::occupant(draft.view(), reserved, &task.id) {
        let is_predecessor =
            |old: &Arc<Task>| is_live(old) && old.service == task.service && old.slot == task.slot;
        let view = draft.view();
        let mut nodes = view.nodes().filter(|node| node.is_active());
        if view.task(other).is_some_and(is_predecessor)
            && nodes.all(|node| upgrade::supports_releases(view, node))
        {
            task.is_provisional = true;
            task.wait = Some(waiting::wait(task, WaitCode::Unscheduled, "", draft.now));
            return None;
        }
        let addresses = attachment.addresses.iter().map(|address| address.to_string());
        let addresses = addresses.collect::<Vec<_>>().join(", ");
        let detail = format!("waits for the end of task {other}, which has its address {addresses}");
        if !lacks_address(task) {
            task.wait = Some(waiting::wait(task, WaitCode::NoAddress, detail, draft.now));
        }
        return None;
    }
    match draft.allocate_addresses(networks, reserved) {
        Ok(attachments) => {
            task.attachments = attachments;
            task.wait = Some(waiting::wait(task, WaitCode::Unscheduled, "", draft.now));
            None
        }
        Err(exhausted) => {
            // Keep an existing wait, unless a lagging node must be named. The full network may differ on each
            // attempt, and `explain` recomputes it anyway.
            if !lacks_address(task) || exhausted.lagging_node.is_some() {
                let detail = no_address_detail(draft.view(), &exhausted);
                task.wait = Some(waiting::wait(task, WaitCode::NoAddress, detail, draft.now));
            }
            Some(exhausted)
        }
    }
}

/// Gives a provisional task the addresses that its predecessor has released. Returns whether the task has its addresses.
pub(super) fn attach_provisional(draft: &mut Draft<'_>, service: &Service, task: &mut Task) -> bool {
    if !task.is_provisional || !task.attachments.is_empty() {
        return true;
    }
    let reserved = &service.endpoint.reserved;
    let revision = draft.view().revision(&task.revision_key()).cloned();
    let networks = revision.as_ref().map_or(&[][..], |revision| &revision.networks);
    if reserved::occupant(draft.view(), reserved, &task.id).is_some() {
        return false;
    }
    let allocated = draft.allocate_addresses(networks, reserved);
    allocated
        .map(|attachments| task.attachments = attachments)
        .is_ok()
}

fn no_address_detail(view: &StoreView, exhausted: &AddressesExhausted) -> String {
    let network = &exhausted.network;
    let name = view
        .network(network)
        .map_or(network.as_str(), |network| network.spec.name.as_str());
    let lagging = exhausted
        .lagging_node
        .as_ref()
        .map(|node| format!(", and {}", lagging_node_message(view, node)));
    let blocker = exhausted
        .growth_blocker
        .as_ref()
        .map(|blocker| format!("; {blocker}"));
    format!(
        "network {name:?} has no address free{}{}",
        lagging.unwrap_or_default(),
        blocker.unwrap_or_default()
    )
}

/// Requests that a task stop. An unassigned task is deleted instead.
pub(crate) fn stop(draft: &mut Draft<'_>, task: &Task, desired: DesiredState, reason: &str) {
    stop_with_cause(draft, task, desired, reason, None);
}

/// Like [`stop`], and records the cause in the task's wait.
pub(crate) fn stop_with_cause(
    draft: &mut Draft<'_>,
    task: &Task,
    desired: DesiredState,
    reason: &str,
    cause: Option<WaitCause>,
) {
    if task.is_unassigned() {
        draft.delete_task(&task.id);
        return;
    }
    if task.requested_state() >= desired {
        return;
    }
    let mut next = task.clone();
    next.desired = desired;
    next.wait = (!task.status.state.is_terminal()).then(|| Wait {
        cause,
        ..waiting::wait(task, WaitCode::Stopping, reason, draft.now)
    });
    draft.put_task(next);
}

/// Calls `visit` for each replica in order, with its number and its tasks, oldest first. A service can have
/// 100,000 replicas, so one buffer is reused for all of them.
pub(crate) fn for_each_replica<'a>(
    view: &'a StoreView,
    service: &Service,
    mut visit: impl FnMut(u32, &[&'a Arc<Task>]),
) {
    let mut tasks = view.tasks_of_service(&service.id).peekable();
    let mut slot = Vec::new();
    while let Some(first) = tasks.next() {
        slot.clear();
        slot.push(first);
        while let Some(task) = tasks.next_if(|task| task.slot == first.slot) {
            slot.push(task);
        }
        if let Slot::Replica(number) = first.slot {
            slot.sort_by_key(|task| task.sequence);
            visit(number, &slot);
        }
    }
}
