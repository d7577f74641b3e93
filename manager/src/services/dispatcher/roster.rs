//! A node's role and the addresses of the managers, which each session sends to its node.
//!
//! Sessions are woken only when a manager changes, and compare the result with what they last sent.

use crate::{driver::DriverHandle, node_events::NodeEvents, services::members::manager_addresses};
use shoal_api::v1;
use shoal_core::{
    model::{NodeId, Role},
    plan::dispatcher::Position,
    routing::routes::dashboard_host,
    store::StoreView,
};
use tokio::sync::watch;

/// Notifies `roster` of every change to a manager, until dropped.
pub(crate) async fn sync_roster(handle: DriverHandle, roster: watch::Sender<()>) {
    let mut events = NodeEvents::new(handle);
    loop {
        events.next().await;
        roster.send_replace(());
    }
}

/// Returns a node's membership message, or `None` if the node was removed. The manager list is rotated per node to
/// spread the sessions.
pub(super) fn membership(view: &StoreView, node: &NodeId) -> Option<v1::Membership> {
    let role = view.node(node)?.spec.role;
    let step = shoal_core::plan::trust::root_step(view);
    let mut managers = manager_addresses(view);
    let number: usize = node.as_str().bytes().map(usize::from).sum();
    if let Some(first) = number.checked_rem(managers.len()) {
        managers.rotate_left(first);
    }
    Some(v1::Membership {
        role: v1::Role::from(role).into(),
        managers,
        serves_dashboard: role == Role::Manager && dashboard_host(view).is_some(),
        addresses: crate::leader::floating::of_node(view, view.node(node)?),
        mirrors: crate::leader::mirrors::of_node(view, node),
        due_root_step: if view.node(node)?.root_step == step {
            0
        } else {
            step
        },
        position: Some(Position::of(view).into()),
    })
}
