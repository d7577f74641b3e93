//! Limits on what one node may store in the cluster with its node certificate.
//!
//! Every manager keeps these objects in memory, and subnets and dynamic ports come from pools that all nodes
//! share. `docs/limits.md` lists the limits.

use super::PlanResult;
use crate::{
    model::{NetworkSpec, NodeId},
    plan::allocator::node_network_usage,
    request::{
        limits::{MAX_NODE_BYTES, MAX_NODE_CONTAINERS, MAX_NODE_NETWORKS, MAX_NODE_PORTS, encoded_bytes},
        rejection::{Rejection, RejectionCode},
    },
    store::StoreView,
};
use ipnet::IpNet;
use std::collections::BTreeMap;

/// Prefix length of the IPv6 subnets that are allocated from the pool.
const V6_SUBNET_LENGTH: u8 = 64;

/// Rejects a change from `before` to `after` that raises the node's usage beyond a limit.
pub(super) fn check_containers(before: &StoreView, after: &StoreView, node: &NodeId) -> PlanResult<()> {
    let limits = [
        ("containers", MAX_NODE_CONTAINERS),
        ("published ports", MAX_NODE_PORTS),
        ("bytes of container specs", MAX_NODE_BYTES),
    ];
    for (index, ((what, max), found)) in limits.into_iter().zip(usage(after, node)).enumerate() {
        if found > max && usage(before, node).get(index).is_none_or(|old| found > *old) {
            return Err(exceeded(what, max, found).with_hint("remove containers that are no longer needed"));
        }
    }
    Ok(())
}

/// Rejects a number of containers that exceeds the limit by itself, before any work is done for them.
pub(super) fn check_count(containers: usize) -> PlanResult<()> {
    if containers > MAX_NODE_CONTAINERS {
        Err(exceeded("containers", MAX_NODE_CONTAINERS, containers))
    } else {
        Ok(())
    }
}

/// Rejects a network beyond the node's limit, or one that takes more of the cluster's pools than usual.
pub(super) fn check_network(view: &StoreView, node: &NodeId, spec: &NetworkSpec) -> PlanResult<()> {
    let found = node_network_usage(view, node) + 1;
    if found > MAX_NODE_NETWORKS {
        let hint =
            "remove unused networks; one that has grown counts once for each subnet of the default size";
        return Err(exceeded("networks", MAX_NODE_NETWORKS, found).with_hint(hint));
    }
    let Some(pools) = view.cluster().map(|cluster| &cluster.spec.pools) else {
        return Ok(());
    };
    let is_pooled = |subnet: &&IpNet| {
        pools
            .iter()
            .any(|pool| pool.contains(*subnet) || subnet.contains(&pool))
    };
    let (v4, v6): (Vec<&IpNet>, Vec<&IpNet>) = spec
        .subnets
        .iter()
        .filter(is_pooled)
        .partition(|subnet| subnet.addr().is_ipv4());
    for (subnets, length) in [(v4, pools.v4_subnet_length), (v6, V6_SUBNET_LENGTH)] {
        if subnets.len() > 1 || subnets.iter().any(|subnet| subnet.prefix_len() < length) {
            let message = format!("a worker's network may take one /{length} of the cluster's address pools");
            return Err(Rejection::new(RejectionCode::TooLarge, message)
                .with_field("subnets")
                .with_hint("use a smaller subnet, or one outside the pools"));
        }
    }
    Ok(())
}

/// Returns the node's containers, their published ports and the size of their specs. A removed container
/// counts until its tasks are deleted, since the node can delay that by not reporting them.
fn usage(view: &StoreView, node: &NodeId) -> [usize; 3] {
    let mut containers = 0;
    let mut ports = 0;
    let mut bytes = 0;
    for container in view.containers_of_node(node) {
        containers += 1;
        ports += container.endpoint.ports.len();
        bytes += encoded_bytes(&container.spec);
    }
    let removed = view
        .tasks_on_node(node)
        .filter(|task| view.service(&task.service).is_none());
    let removed: BTreeMap<_, _> = removed.map(|task| (&task.service, task)).collect();
    for task in removed.into_values() {
        containers += 1;
        let revision = view.revision(&task.revision_key());
        let encoded = revision.and_then(|revision| postcard::to_extend(&revision.task, Vec::new()).ok());
        bytes += encoded.map_or(0, |encoded| encoded.len());
    }
    [containers, ports, bytes]
}

fn exceeded(what: &str, max: usize, found: usize) -> Rejection {
    let message = format!("expected at most {max} {what} on a worker, found {found}");
    Rejection::new(RejectionCode::TooLarge, message)
}
