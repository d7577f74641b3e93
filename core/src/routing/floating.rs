//! Decides which nodes may hold a floating address. The leader asks them whether they can.
//!
//! An assignment never expires, so a cluster without a quorum keeps its addresses.

use crate::{
    model::{FloatingAddress, FloatingSpec, Node, NodeId, constraint},
    routing::routes,
    store::{StoreView, format},
};
use std::net::IpAddr;

pub fn all(view: &StoreView) -> impl Iterator<Item = (IpAddr, &FloatingAddress)> {
    view.cluster()
        .into_iter()
        .flat_map(|it| &it.status.addresses)
        .map(|(address, it)| (*address, it))
}

pub fn get(view: &StoreView, address: IpAddr) -> Option<&FloatingAddress> {
    view.cluster()?.status.addresses.get(&address)
}

/// Returns whether the node matches the constraints of the address and of its hook, and serves the routes if there are any.
pub fn matches(view: &StoreView, spec: &FloatingSpec, node: &Node) -> bool {
    let of_routes = view
        .cluster()
        .filter(|_| needs_proxy(view))
        .map(|it| &it.spec.routing.nodes);
    of_routes
        .into_iter()
        .chain([&spec.nodes])
        .chain(
            view.service_by_name(&spec.hook)
                .map(|it| &it.spec.task.placement.constraints),
        )
        .flat_map(|it| constraint::parse_all(it))
        .all(|it| it.matches(node))
        && node
            .description
            .as_ref()
            .is_some_and(|it| it.model_version >= format::SITES)
}

/// Returns whether a holder may keep the address. A paused node does.
pub fn may_keep(view: &StoreView, spec: &FloatingSpec, node: &Node) -> bool {
    node.status.state == crate::model::NodeState::Ready
        && node.spec.availability != crate::model::Availability::Drain
        && !node.status.avoided
        && matches(view, spec, node)
}

/// Returns the nodes that may take the address: those with the fewest addresses first, and managers before workers, because
/// they also serve the dashboard.
pub fn candidates<'a>(view: &'a StoreView, spec: &FloatingSpec) -> Vec<&'a Node> {
    let held = |node: &NodeId| {
        all(view)
            .filter(|(_, it)| it.holder.as_ref() == Some(node))
            .count()
    };
    let mut nodes: Vec<&Node> = view.nodes().map(AsRef::as_ref).collect();
    nodes.retain(|it| it.is_active() && matches(view, spec, it));
    nodes.sort_by_key(|it| (held(&it.id), it.manager.is_none()));
    nodes
}

pub fn needs_proxy(view: &StoreView) -> bool {
    routes::all(view).next().is_some()
}

/// Returns the name of the service that runs the address's hook.
pub fn hook_name(address: IpAddr) -> String {
    format!("address-{}-hook", address.to_string().replace(['.', ':'], "-"))
}
