//! Global services and jobs: one slot on every eligible node.
//!
//! Their tasks are created with a node; the scheduler only checks that they fit there.

use super::tasks::is_unschedulable;
use crate::{
    data::volumes::holds,
    model::{NodeId, Service, Slot, constraint},
    store::StoreView,
};

/// Returns whether the service should get a task on this node. A paused node gets no new tasks.
pub(crate) fn is_eligible(view: &StoreView, service: &Service, node: &NodeId) -> bool {
    let is_held = || {
        holds::is_held(
            view,
            (&service.id, &Slot::Node(node.clone())),
            node,
            &service.spec.task,
        )
    };
    !service.is_stopped()
        && !is_unschedulable(view, node)
        && meets_constraints(view, service, node)
        && !is_held()
}

/// Returns whether the node exists and meets the service's current constraints.
pub(crate) fn meets_constraints(view: &StoreView, service: &Service, node: &NodeId) -> bool {
    let constraints = constraint::parse_all(&service.spec.task.placement.constraints);
    view.node(node)
        .is_some_and(|node| constraints.iter().all(|constraint| constraint.matches(node)))
}

pub(crate) fn is_global(service: &Service) -> bool {
    service.spec.mode.is_global()
}
