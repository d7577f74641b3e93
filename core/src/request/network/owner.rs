//! Bridge networks that belong to one node, as Docker's do.
//!
//! Their names and subnets need to be unique only on that node, and they are removed with it.

use super::{PlanResult, Transaction};
use crate::{
    model::{NetworkSpec, NodeId},
    request::node,
};

/// Checks that the network's owner exists, if it has one.
pub(super) fn check_exists(tx: &Transaction<'_>, spec: &NetworkSpec) -> PlanResult<()> {
    if let Some(id) = &spec.node {
        node::get(&tx.view, id).map_err(|rejection| rejection.with_field("node"))?;
    }
    Ok(())
}

/// Removes the networks of a removed node. Its containers must already have been removed.
pub(in crate::request) fn remove_all_on_node(tx: &mut Transaction<'_>, node: &NodeId) {
    for network in tx.base().networks() {
        if network.spec.node.as_ref() == Some(node) && !network.status.removed {
            super::delete(tx, network);
        }
    }
}
