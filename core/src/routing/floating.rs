//! Decides which nodes may hold a floating address. The leader asks them whether they can.
//!
//! An assignment never expires, so a cluster without a quorum keeps its addresses.

use super::routes::ProxyProblem;
use crate::{
    model::{FloatingAddress, FloatingSpec, Node, NodeId, PathFault, ServiceId, TaskState, constraint},
    routing::routes,
    store::StoreView,
};
use std::{cmp::Ordering, collections::BTreeSet, net::IpAddr};

/// The most services that one check asks a node to reach.
const MAX_SUSPECTS: usize = 16;

/// How well a node serves the visitors of an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// `None` if the address's link has no gateway.
    pub gateway: Option<GatewayResponse>,
    /// Whether the host's firewall closes a port of the routes.
    pub is_firewalled: bool,
    /// The routed services of which the node reaches no task.
    pub unserved: BTreeSet<ServiceId>,
}

/// The best response of a gateway. Some ignore probes from every host, so only a comparison between nodes means anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GatewayResponse {
    None,
    Neighbour,
    Echo,
}

impl Reach {
    /// Returns whether no other node can be better.
    pub fn is_flawless(&self) -> bool {
        matches!(self.gateway, None | Some(GatewayResponse::Echo))
            && !self.is_firewalled
            && self.unserved.is_empty()
    }

    /// Returns whether visitors would gain from a move to this node. Between equals, an address stays where it is.
    pub fn is_better_than(&self, other: &Self) -> bool {
        let gateways = self
            .gateway
            .zip(other.gateway)
            .map_or(Ordering::Equal, |(own, other)| own.cmp(&other));
        let order = (other.is_firewalled.cmp(&self.is_firewalled))
            .then(gateways)
            .then(other.unserved.len().cmp(&self.unserved.len()));
        order == Ordering::Greater
    }
}

/// Returns whether the service's running tasks are all behind paths that the node reports as blocked.
pub(crate) fn is_cut_off(view: &StoreView, node: &Node, service: &ServiceId) -> bool {
    let Some(own) = node.description.as_ref().filter(|own| !own.paths.is_empty()) else {
        return false;
    };
    let is_blocked = |peer: &NodeId| {
        let address = view
            .node(peer)
            .and_then(|peer| peer.description.as_ref()?.address.parse().ok());
        address.is_some_and(|address| own.paths.get(&address) == Some(&PathFault::Blocked))
    };
    let running = view
        .tasks_of_service(service)
        .filter(|task| task.status.state == TaskState::Running);
    let mut nodes = running.filter_map(|task| task.node.as_ref()).peekable();
    nodes.peek().is_some() && nodes.all(is_blocked)
}

/// Returns up to `MAX_SUSPECTS` routed services from which the node is cut off.
pub fn cut_off_services(view: &StoreView, node: &Node) -> BTreeSet<ServiceId> {
    view.routed_services()
        .filter(|service| is_cut_off(view, node, &service.id))
        .map(|service| service.id.clone())
        .take(MAX_SUSPECTS)
        .collect()
}

/// Returns the services that a node may be unable to serve, judging by its paths and by its proxy's `report`.
pub fn suspect_services(view: &StoreView, node: &Node, report: &[ProxyProblem]) -> BTreeSet<ServiceId> {
    let names = report
        .iter()
        .filter_map(|problem| problem.unreachable_service.as_ref());
    let reported = names.filter_map(|name| Some(view.service_by_name(name)?.id.clone()));
    cut_off_services(view, node)
        .into_iter()
        .chain(reported)
        .take(MAX_SUSPECTS)
        .collect()
}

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
    let of_routes = match view.cluster() {
        Some(cluster) if needs_proxy(view) => Some(&cluster.spec.routing.nodes),
        _ => None,
    };
    of_routes
        .into_iter()
        .chain([&spec.nodes])
        .chain(
            view.service_by_name(&spec.hook)
                .map(|it| &it.spec.task.placement.constraints),
        )
        .flat_map(|it| constraint::parse_all(it))
        .all(|it| it.matches(node))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::IdGen;

    #[test]
    fn an_address_moves_only_to_a_node_that_is_better_and_never_back() {
        let service = ServiceId::mint(&mut IdGen::from_number(1));
        let behind = |gateway| Reach {
            gateway,
            ..Reach::default()
        };
        let healthy = behind(Some(GatewayResponse::Echo));
        let best_first = [
            healthy.clone(),
            Reach {
                unserved: [service].into(),
                ..healthy.clone()
            },
            behind(Some(GatewayResponse::Neighbour)),
            behind(Some(GatewayResponse::None)),
            Reach {
                is_firewalled: true,
                ..healthy
            },
        ];
        for (rank, one) in best_first.iter().enumerate() {
            assert_eq!(one.is_flawless(), rank == 0);
            for (other_rank, other) in best_first.iter().enumerate() {
                assert_eq!(one.is_better_than(other), rank < other_rank, "{one:?} {other:?}");
            }
        }
        assert!(!behind(None).is_better_than(&best_first[3]) && !best_first[0].is_better_than(&behind(None)));
    }
}
