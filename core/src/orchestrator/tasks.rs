//! Making and stopping tasks, and the questions about them that every orchestrator asks.
//!
//! A new task of a slot is held at `ready` while an older one of the slot may still run, so that a slot
//! never runs twice.

use super::{sharing, slot};
use crate::{
    allocator::{Lack, late, reserved},
    dependencies::recovery,
    model::{
        Availability, DesiredState, GenericResources, Meta, Node, NodeId, NodeState, Restarts, Service, Slot,
        StopOptions, Task, TaskId, TaskState, TaskStatus, Timestamp, WaitCode, WaitOwner,
    },
    planner::Draft,
    store::StoreView,
    waiting,
};
use std::sync::Arc;

/// Shall it run, now or later?
pub(crate) fn is_live(task: &Task) -> bool {
    task.desired <= DesiredState::Running
}

/// Has no node ever been told of it?
pub(crate) fn is_unassigned(task: &Task) -> bool {
    task.status.state < TaskState::Assigned
}

/// Where a task's node stands, as far as the task is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeStanding<'a> {
    There(&'a Node),
    Down(&'a Node),
    /// Removed from the cluster, or the task never had one.
    Gone,
}

pub(crate) fn node_standing<'a>(view: &'a StoreView, task: &Task) -> NodeStanding<'a> {
    match task.node.as_ref().and_then(|id| view.node(id)) {
        None => NodeStanding::Gone,
        Some(node) => match node.status.state {
            NodeState::Down => NodeStanding::Down(node),
            NodeState::Unknown | NodeState::Ready => NodeStanding::There(node),
        },
    }
}

/// Returns whether the node exists and takes no new tasks: it is paused, drained or not ready.
pub(crate) fn is_closed(view: &StoreView, node: &NodeId) -> bool {
    view.node(node).is_some_and(|node| {
        (node.status.state, node.spec.availability) != (NodeState::Ready, Availability::Active)
    })
}

/// Returns whether the task's node takes no new tasks.
pub(crate) fn has_closed_node(view: &StoreView, task: &Task) -> bool {
    task.node.as_ref().is_some_and(|node| is_closed(view, node))
}

/// Returns whether the scheduler found no node for the task, for a reason that will not pass by itself.
pub(crate) fn is_unplaceable(task: &Task) -> bool {
    let owner = task.wait.as_ref().map(|wait| wait.code.owner());
    is_unassigned(task) && owner == Some(WaitOwner::User)
}

/// Need nobody wait for it any more? A node that is down runs nothing that counts.
pub(crate) fn is_stopped(view: &StoreView, task: &Task) -> bool {
    task.status.state.is_terminal()
        || is_unassigned(task)
        || !matches!(node_standing(view, task), NodeStanding::There(_))
}

/// The tasks of a slot, oldest first.
pub(crate) fn of_slot(view: &StoreView, service: &Service, slot: &Slot) -> Vec<Arc<Task>> {
    let mut tasks: Vec<_> = view.tasks_of_slot(&service.id, slot).cloned().collect();
    tasks.sort_by(|a, b| (a.sequence, &a.id).cmp(&(b.sequence, &b.id)));
    tasks
}

/// What a new task inherits from the one before it.
#[derive(Debug, Default)]
pub(crate) struct Heritage {
    pub(crate) restarts: Restarts,
    pub(crate) not_before: Option<Timestamp>,
    /// The revision to go on with while the service's current one still awaits others.
    pub(crate) revision: Option<u64>,
}

/// Must the slot's next task wait for this one? Not where an update starts the new task first: the old one is asked to
/// stop only once the new one runs.
pub(crate) fn is_in_the_way(view: &StoreView, task: &Task) -> bool {
    !is_live(task) && !is_stopped(view, task)
}

/// Do the service's dependencies hold back tasks of this revision? Where one of them has run in the slot before, they did
/// let it start. `slot` has the tasks of the slot.
pub(crate) fn awaits_others(service: &Service, slot: &[Arc<Task>], revision: u64) -> bool {
    let has_run = |task: &Arc<Task>| task.revision == revision && task.status.started.is_some();
    service.awaits_dependencies && !slot.iter().any(has_run)
}

/// Makes the slot's next task, of the service's current revision unless it inherits another.
pub(crate) fn create(draft: &mut Draft<'_>, service: &Service, slot: &Slot, heritage: Heritage) {
    let before = of_slot(draft.view(), service, slot);
    let revision = heritage.revision.unwrap_or(service.revision);
    let stops_first = |old: &Arc<Task>| is_live(old) && !slot::starts_first(service, old, revision);
    let held = before.iter().any(stops_first)
        || before.iter().any(|task| is_in_the_way(draft.view(), task))
        || before
            .last()
            .is_some_and(|last| recovery::applies(draft.view(), service, last))
        || heritage.not_before.is_some_and(|at| at > draft.now)
        || awaits_others(service, &before, revision);
    let own = service.spec.own.as_ref();
    let earlier = own.map_or(0, |own| own.earlier_tasks);
    let sequence = before.iter().map(|task| task.sequence).fold(earlier, u64::max) + 1;
    let node = match slot {
        Slot::Replica(_) => own.map(|own| own.node.clone()),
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
        },
        attachments: Vec::new(),
        generic: GenericResources::new(),
        not_before: heritage.not_before,
        network_container: None,
        sequence,
        restarts: heritage.restarts,
        wait: None,
        stop: StopOptions::default(),
    };
    if attach(draft, &mut task).is_none() {
        sharing::follow(draft, &mut task);
    }
    draft.put_task(task);
}

/// Does it wait for an address? Then it is not to be placed yet.
pub(crate) fn lacks_address(task: &Task) -> bool {
    let code = task.wait.as_ref().map(|wait| wait.code);
    task.status.state == TaskState::New && code == Some(WaitCode::NoAddress)
}

/// Gives a new task its addresses. Where a network has none it waits, and the caller hears of the first such network. It
/// waits too for an address that its user chose and an older task still has, until that one has ended.
pub(crate) fn attach(draft: &mut Draft<'_>, task: &mut Task) -> Option<Lack> {
    let revision = draft.view().revision(&task.revision_key()).cloned();
    let networks = revision.as_ref().map_or(&[][..], |revision| &revision.networks);
    let service = draft.view().service(&task.service).cloned();
    let reserved = service
        .as_ref()
        .map_or(&[][..], |service| &service.endpoint.reserved);
    if let Some((place, other)) = reserved::occupant(draft.view(), reserved, &task.id) {
        let addresses = place.addresses.iter().map(|address| address.to_string());
        let addresses = addresses.collect::<Vec<_>>().join(", ");
        let detail = format!("waits for the end of task {other}, which has its address {addresses}");
        if !lacks_address(task) {
            task.wait = Some(waiting::wait(task, WaitCode::NoAddress, detail, draft.now));
        }
        return None;
    }
    match draft.addresses(networks, reserved) {
        Ok(attachments) => {
            task.attachments = attachments;
            task.wait = Some(waiting::wait(task, WaitCode::Unscheduled, "", draft.now));
            None
        }
        Err(lack) => {
            // Which network it is may change with every look, and `explain` says it freshly.
            if !lacks_address(task) || lack.late.is_some() {
                let detail = no_address(draft.view(), &lack);
                task.wait = Some(waiting::wait(task, WaitCode::NoAddress, detail, draft.now));
            }
            Some(lack)
        }
    }
}

fn no_address(view: &StoreView, lack: &Lack) -> String {
    let network = &lack.network;
    let name = view
        .network(network)
        .map_or(network.as_str(), |network| network.spec.name.as_str());
    let late = lack
        .late
        .as_ref()
        .map(|node| format!(", and {}", late(view, node)));
    format!("network {name:?} has no address free{}", late.unwrap_or_default())
}

/// Asks for a task's end. One that no node was told of is simply forgotten.
pub(crate) fn stop(draft: &mut Draft<'_>, task: &Task, desired: DesiredState, why: &str) {
    if is_unassigned(task) {
        draft.delete_task(&task.id);
        return;
    }
    if task.desired >= desired {
        return;
    }
    let mut next = task.clone();
    next.desired = desired;
    next.wait =
        (!task.status.state.is_terminal()).then(|| waiting::wait(task, WaitCode::Stopping, why, draft.now));
    draft.put_task(next);
}

/// Calls `visit` with the number and the tasks of each replica, in order and oldest task first. A service can have 100,000
/// replicas, so nothing is allocated for each.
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
