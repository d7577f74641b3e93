//! Which nodes run a manager, and where each is reached.
//!
//! A manager announces itself whenever it starts; the leader makes it a Raft member by that, and has it retired here once it
//! is none any more. The order of these steps is the shell's business.

use super::{
    Response, node,
    transaction::{Planned, Transaction},
};
use crate::{
    model::{ManagerStatus, Node, NodeId, Role, host_of},
    refusal::{Refusal, RefusalCode},
    store::StoreView,
};

pub(super) fn announce(
    tx: &mut Transaction<'_>,
    id: &NodeId,
    manager: &ManagerStatus,
    key_digest: [u8; 32],
) -> Planned<Response> {
    let node = node::known(&tx.view, id)?;
    if node.spec.role != Role::Manager {
        return Err(Refusal::new(
            RefusalCode::InUse,
            format!("node {id} runs a manager, and is a worker in the cluster"),
        )
        .with_hint("promote it first (`shoal node promote`)"));
    }
    refuse_taken_raft_id(&tx.view, id, manager.raft_id)?;
    if !has_taken_over(&tx.view, &node, &manager.address) {
        refuse_taken_address(&tx.view, id, &manager.address)?;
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

/// Returns whether `node` holds the host of `address`, and the manager that announced it has moved to another one. Managers
/// that swap their addresses would otherwise refuse each other.
fn has_taken_over(view: &StoreView, node: &Node, address: &str) -> bool {
    let is_there = |node: &Node| {
        let described = node.description.as_ref().filter(|it| !it.address.is_empty());
        described.map(|it| it.address == host_of(address))
    };
    let holder = other_manager(view, &node.id, |manager| manager.address == address);
    is_there(node) == Some(true) && holder.and_then(|holder| is_there(view.node(&holder)?)) == Some(false)
}

fn refuse_taken_raft_id(view: &StoreView, id: &NodeId, raft_id: u64) -> Planned<()> {
    let Some(holder) = other_manager(view, id, |manager| manager.raft_id == raft_id) else {
        return Ok(());
    };
    Err(Refusal::new(
        RefusalCode::Conflict,
        format!("the manager on node {holder} has the Raft id {raft_id} already: this state directory is a copy of its own"),
    )
    .with_hint("remove the state directory here, and join again"))
}

/// An empty address is nobody's.
pub(super) fn refuse_taken_address(view: &StoreView, id: &NodeId, address: &str) -> Planned<()> {
    let Some(holder) = other_manager(view, id, |manager| manager.address == address) else {
        return Ok(());
    };
    if address.is_empty() {
        return Ok(());
    }
    Err(Refusal::new(
        RefusalCode::Conflict,
        format!("the manager on node {holder} has the address {address} already"),
    )
    .with_field("address")
    .with_hint(format!(
        "advertise another address; or, if that node is gone for good, remove it first: \
         `shoal node rm --force {holder}`"
    )))
}

fn other_manager(view: &StoreView, id: &NodeId, is_it: impl Fn(&ManagerStatus) -> bool) -> Option<NodeId> {
    let mut others = view.nodes().filter(|other| other.id != *id);
    let holder = others.find(|other| other.manager.as_ref().is_some_and(&is_it))?;
    Some(holder.id.clone())
}

/// Nothing happens if the node has become a manager again meanwhile, with another Raft id.
pub(super) fn retire(tx: &mut Transaction<'_>, id: &NodeId, raft_id: u64) -> Planned<Response> {
    let node = node::known(&tx.view, id)?;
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
