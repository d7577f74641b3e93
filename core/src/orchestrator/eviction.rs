//! The reasons for which a task may not stay on its node.
//!
//! Pure functions of a view. The slot orchestrator moves such tasks at once, or leaves planned moves to `drain`.

use super::{
    sharing,
    tasks::{NodeStanding, node_standing},
};
use crate::{
    allocator::reserved,
    constraint, host_paths,
    model::{Availability, NODE_DOWN, Task},
    store::{StoreView, held_by_task},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    NodeRemoved,
    NodeDown,
    Drain,
    Constraints,
    SharedContainerEnded,
    AddressClaimed,
    PathMissing,
}

impl Eviction {
    /// Returns whether a user's change of the node caused it, so that the task can keep running for a while.
    pub(crate) fn is_planned(self) -> bool {
        matches!(self, Self::Drain | Self::Constraints)
    }

    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::NodeRemoved => "its node was removed from the cluster",
            Self::NodeDown => NODE_DOWN,
            Self::Drain => "its node is being drained",
            Self::Constraints => "its node no longer meets the placement constraints",
            Self::SharedContainerEnded => "the container whose namespaces it shares has ended or shall end",
            Self::PathMissing => "its node lacks a bound path that another node has",
            Self::AddressClaimed => "its address was chosen for a task of another service",
        }
    }
}

/// Why the task may not stay where it is, if so.
pub(crate) fn must_leave(view: &StoreView, task: &Task) -> Option<Eviction> {
    task.node.as_ref()?;
    let service = view.service(&task.service);
    // A container of a node's own stays with its files, whatever becomes of the node: as in Swarm, where draining leaves it.
    let is_own = service.is_some_and(|service| service.spec.own.is_some());
    let node = match node_standing(view, task) {
        NodeStanding::Gone => return Some(Eviction::NodeRemoved),
        NodeStanding::Down(_) if is_own => return None,
        NodeStanding::There(_) if is_own && task.network_container.is_none() => return None,
        NodeStanding::Down(_) => return Some(Eviction::NodeDown),
        NodeStanding::There(node) => node,
    };
    match node.spec.availability {
        Availability::Drain => return Some(Eviction::Drain),
        Availability::Active | Availability::Pause => {}
    }
    if task.network_container.is_some() {
        // It is where that container is, whatever else is said of placement.
        return sharing::has_lost_network(view, task).then_some(Eviction::SharedContainerEnded);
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
    (!met).then_some(Eviction::Constraints)
}
