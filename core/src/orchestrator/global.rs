//! Global services and jobs: one slot on every node that fits.
//!
//! A task of a global service is born with its node; the scheduler only checks that it fits there now.

use super::tasks::is_closed;
use crate::{
    constraint,
    model::{NodeId, Service, ServiceId, Slot},
    store::StoreView,
};

/// Shall the service have a task on this node? A paused node takes none that it does not have.
pub(crate) fn wants(view: &StoreView, service: &Service, node: &NodeId) -> bool {
    !is_closed(view, node) && fits(view, service, node)
}

/// Returns whether the node exists and meets the service's current constraints.
pub(crate) fn fits(view: &StoreView, service: &Service, node: &NodeId) -> bool {
    let constraints = constraint::parse_all(&service.spec.task.placement.constraints);
    view.node(node)
        .is_some_and(|node| constraints.iter().all(|constraint| constraint.matches(node)))
}

/// Every slot that the service has or may want.
pub(crate) fn slots(view: &StoreView, service: &ServiceId) -> Vec<Slot> {
    let mut slots: Vec<Slot> = view.nodes().map(|node| Slot::Node(node.id.clone())).collect();
    slots.extend(view.tasks_of_service(service).map(|task| task.slot.clone()));
    slots.sort();
    slots.dedup();
    slots
}

pub(crate) fn is_global(service: &Service) -> bool {
    service.spec.mode.is_global()
}
