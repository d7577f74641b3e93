//! The reasons why a task must leave its node.
//!
//! The slot orchestrator moves such tasks at once, or leaves planned moves to `drain`.

use super::{
    sharing,
    tasks::{TaskNode, task_node},
};
use crate::{
    data::{
        host_paths,
        volumes::{holds, writers},
    },
    model::{Availability, Slot, Task, constraint, reason_texts::NODE_DOWN},
    plan::{allocator::reserved, node_health},
    store::{StoreView, held_by_task},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    NodeRemoved,
    NodeDown,
    Drain,
    Constraints,
    NodeUnhealthy,
    SharedContainerEnded,
    AddressClaimed,
    PathMissing,
    VolumeHeld,
    DataReassigned,
    /// Its replacement needs the replica's anonymous volume.
    VolumeWanted,
}

impl Eviction {
    /// Returns whether the task can keep running for a while.
    pub(crate) fn is_planned(self) -> bool {
        matches!(self, Self::Drain | Self::Constraints | Self::NodeUnhealthy)
    }

    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::NodeRemoved => "its node was removed from the cluster",
            Self::NodeDown => NODE_DOWN,
            Self::Drain => "its node is being drained",
            Self::Constraints => "its node no longer meets the placement constraints",
            Self::NodeUnhealthy => "its node is unhealthy",
            Self::SharedContainerEnded => {
                "the container whose namespaces it shares has stopped or is stopping"
            }
            Self::PathMissing => "its node lacks a bound path that another node has",
            Self::VolumeHeld => "its volume is being backed up, restored or moved",
            Self::DataReassigned => "its data has been given to another service",
            Self::VolumeWanted => "its replacement needs its anonymous volume",
            Self::AddressClaimed => "its address is reserved for a task of another service",
        }
    }
}

/// Returns why the task must leave its node, or `None` if it may stay.
pub(crate) fn eviction_reason(view: &StoreView, task: &Task) -> Option<Eviction> {
    match placement_eviction(view, task) {
        Some(eviction) if !eviction.is_planned() => Some(eviction),
        _ if writers::blocks_new_owner(view, task) => Some(Eviction::DataReassigned),
        _ if writers::blocks_replacement(view, task) => Some(Eviction::VolumeWanted),
        planned => planned,
    }
}

fn placement_eviction(view: &StoreView, task: &Task) -> Option<Eviction> {
    task.node.as_ref()?;
    let service = view.service(&task.service);
    // A standalone container stays with its files even if the node is down or drained, as in Swarm.
    let is_standalone = service.is_some_and(|service| service.spec.own.is_some());
    let node = match task_node(view, task) {
        TaskNode::Gone => return Some(Eviction::NodeRemoved),
        TaskNode::Down(_) if is_standalone || crate::data::mirror::placement::awaits_failover(view, task) => {
            return None;
        }
        TaskNode::Up(_) if is_standalone && task.network_container.is_none() => return None,
        TaskNode::Down(_) => return Some(Eviction::NodeDown),
        TaskNode::Up(node) => node,
    };
    match node.spec.availability {
        Availability::Drain if !is_standalone => return Some(Eviction::Drain),
        Availability::Drain | Availability::Active | Availability::Pause => {}
    }
    // The replacement of such a task would get the same node. The scheduler holds it back instead.
    let awaits_scheduler =
        task.is_unassigned() && task.network_container.is_some() && matches!(task.slot, Slot::Replica(_));
    if !is_standalone && !awaits_scheduler && holds::is_task_held(view, task) {
        return Some(Eviction::VolumeHeld);
    }
    if task.network_container.is_some() {
        // The task follows the shared container, regardless of placement rules.
        return sharing::has_lost_shared_container(view, task).then_some(Eviction::SharedContainerEnded);
    }
    if reserved::is_claimed(view, &task.service, held_by_task(task)) {
        return Some(Eviction::AddressClaimed);
    }
    if host_paths::misplaced(view, task).is_some() {
        return Some(Eviction::PathMissing);
    }
    let revision = view.revision(&task.revision_key())?;
    let met = constraint::parse_all(&revision.task.placement.constraints)
        .iter()
        .all(|constraint| constraint.matches(node));
    (!met)
        .then_some(Eviction::Constraints)
        .or_else(|| node_health::evicts(view, node, task).then_some(Eviction::NodeUnhealthy))
}
