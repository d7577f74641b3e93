//! Records which nodes run a manager, and at which addresses.
//!
//! A manager sends `Announce` on every start, and the leader then adds it to Raft. After a manager has left
//! Raft, `Retire` clears its manager status. The I/O layer orders these steps.

use super::{
    Response, node,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{ManagerStatus, Node, NodeId, Role, host_of},
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};

pub(super) fn announce(
    tx: &mut Transaction<'_>,
    id: &NodeId,
    manager: &ManagerStatus,
    key_digest: [u8; 32],
) -> PlanResult<Response> {
    let node = node::get(&tx.view, id)?;
    if node.spec.role != Role::Manager {
        return Err(Rejection::new(
            RejectionCode::InUse,
            format!("node {id} runs a manager, but its role in the cluster is worker"),
        )
        .with_hint("promote it first (`shoal node promote`)"));
    }
    crate::plan::upgrade::check_manager(&tx.view, &node, manager.entry_version)?;
    check_raft_id_free(&tx.view, id, manager.raft_id)?;
    if !has_taken_over(&tx.view, &node, &manager.address) {
        check_address_free(&tx.view, id, &manager.address)?;
    }
    let announced = Node {
        manager: Some(manager.clone()),
        key_digest: Some(key_digest),
        ..node.clone()
    };
    if announced != node {
        tx.put(announced);
    }
    Ok(Response::Node { id: id.clone() })
}

/// Returns whether `node` has taken over `address` from another manager: `node` now reports that host, and
/// the manager recorded at `address` reports a different one. Without this exception, two managers that swap
/// addresses would block each other.
fn has_taken_over(view: &StoreView, node: &Node, address: &str) -> bool {
    let is_there = |node: &Node| {
        let described = node.description.as_ref().filter(|it| !it.address.is_empty());
        described.map(|it| it.address == host_of(address))
    };
    let holder = other_manager(view, &node.id, |manager| manager.address == address);
    is_there(node) == Some(true) && holder.and_then(|holder| is_there(view.node(&holder)?)) == Some(false)
}

fn check_raft_id_free(view: &StoreView, id: &NodeId, raft_id: u64) -> PlanResult<()> {
    let Some(holder) = other_manager(view, id, |manager| manager.raft_id == raft_id) else {
        return Ok(());
    };
    Err(Rejection::new(
        RejectionCode::Conflict,
        format!(
            "the manager on node {holder} has the Raft id {raft_id} already: this state directory is a \
             copy of that node's"
        ),
    )
    .with_hint("run `shoal cluster leave --force` here, and join again"))
}

/// Rejects an address that another manager has. An empty address never conflicts.
pub(super) fn check_address_free(view: &StoreView, id: &NodeId, address: &str) -> PlanResult<()> {
    let Some(holder) = other_manager(view, id, |manager| manager.address == address) else {
        return Ok(());
    };
    if address.is_empty() {
        return Ok(());
    }
    Err(Rejection::new(
        RejectionCode::Conflict,
        format!("the manager on node {holder} has the address {address} already"),
    )
    .with_field("address")
    .with_hint(format!(
        "advertise another address; or, if that node is gone for good, remove it first: \
         `shoal node rm --force {holder}`"
    )))
}

fn other_manager(
    view: &StoreView,
    id: &NodeId,
    predicate: impl Fn(&ManagerStatus) -> bool,
) -> Option<NodeId> {
    let mut others = view.nodes().filter(|other| other.id != *id);
    let holder = others.find(|other| other.manager.as_ref().is_some_and(&predicate))?;
    Some(holder.id.clone())
}

/// Clears a node's manager status, unless it has since rejoined Raft with another id.
pub(super) fn retire(tx: &mut Transaction<'_>, id: &NodeId, raft_id: u64) -> PlanResult<Response> {
    let node = node::get(&tx.view, id)?;
    if node
        .manager
        .as_ref()
        .is_some_and(|manager| manager.raft_id == raft_id)
    {
        tx.put(Node {
            manager: None,
            ..node
        });
    }
    Ok(Response::Done)
}
