//! Bridge networks that belong to one node, as Docker's do.
//!
//! Their names and subnets need to be unique only on that node, and they are removed with it.

use super::{PlanResult, Transaction};
use crate::{
    model::{NetworkSpec, NodeId, Role},
    request::node,
    store::format,
};

/// Checks that the owner exists, and returns the spec to store. While a manager is too old to store an
/// owner, a manager's network is created cluster-wide, as earlier releases did. A worker's is rejected later,
/// because workers may not create cluster-wide objects.
pub(super) fn resolve_spec(tx: &Transaction<'_>, spec: &NetworkSpec) -> PlanResult<NetworkSpec> {
    let owner = spec.node.as_ref().map(|id| node::get(&tx.view, id));
    let owner = owner
        .transpose()
        .map_err(|rejection| rejection.with_field("node"))?;
    if tx.version >= format::NODE_NETWORKS || owner.is_some_and(|node| node.spec.role == Role::Worker) {
        return Ok(spec.clone());
    }
    Ok(NetworkSpec {
        node: None,
        host_gateways: false,
        created_with: String::new(),
        ..spec.clone()
    })
}

/// Removes the networks of a removed node. Its containers must already have been removed.
pub(in crate::request) fn remove_all_on_node(tx: &mut Transaction<'_>, node: &NodeId) {
    for network in tx.base().networks() {
        if network.spec.node.as_ref() == Some(node) && !network.status.removed {
            super::delete(tx, network);
        }
    }
}
