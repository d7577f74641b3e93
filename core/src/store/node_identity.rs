//! Keeps host names and addresses unique among nodes that are not down. The first node to use one keeps it.
//!
//! The dispatcher calls `check` for every session. The leader calls `resolve` before it stores a description,
//! which also settles claims that reach different managers at the same time.

use crate::{
    model::{Node, NodeDescription, NodeId, NodeProblem, NodeState},
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};

/// Rejects a node's session if another node has its address. Also rejects it if another node has its host
/// name and it has no previous name to fall back on.
///
/// A node that is not down and still holds a different address in the store is admitted anyway, until
/// `resolve` has released that address. Two nodes that swap addresses would otherwise block each other.
pub fn check(view: &StoreView, id: &NodeId, hostname: &str, address: &str) -> Result<(), Rejection> {
    let reject = |problem: NodeProblem| {
        Err(Rejection::new(RejectionCode::Conflict, problem.what).with_hint(problem.remedy))
    };
    if let Some(holder) = holder(view, id, address, address_of)
        && held(view, id, address_of).is_none()
    {
        return reject(address_taken(address, holder));
    }
    match holder(view, id, hostname, hostname_of) {
        Some(holder) if previous_name(view, id).is_none() => reject(name_taken(hostname, holder)),
        Some(_) | None => Ok(()),
    }
}

/// Removes a host name or address that belongs to another node from a description, and records the conflict
/// as a problem.
pub(crate) fn resolve(view: &StoreView, id: &NodeId, description: &mut NodeDescription) {
    if let Some(holder) = holder(view, id, &description.hostname, hostname_of) {
        description
            .problems
            .insert(0, name_taken(&description.hostname, holder));
        description.hostname = previous_name(view, id).unwrap_or(id.as_str()).to_owned();
    }
    if let Some(holder) = holder(view, id, &description.address, address_of) {
        description
            .problems
            .insert(0, address_taken(&description.address, holder));
        description.address.clear();
        description.encryption = None;
    }
}

type Field = fn(&NodeDescription) -> &str;

fn hostname_of(description: &NodeDescription) -> &str {
    &description.hostname
}

fn address_of(description: &NodeDescription) -> &str {
    &description.address
}

/// Returns the node's host name or address, as selected by `field`. A node that is down has no claim to
/// either.
fn held_by(node: &Node, field: Field) -> Option<&str> {
    let value = field(node.description.as_ref()?);
    (node.status.state != NodeState::Down && !value.is_empty()).then_some(value)
}

fn held<'v>(view: &'v StoreView, id: &NodeId, field: Field) -> Option<&'v str> {
    held_by(view.node(id)?, field)
}

/// Returns another node whose host name or address, as selected by `field`, is `value`. Returns `None` if
/// node `id` already has that value, so duplicates that earlier releases stored are left alone.
fn holder<'v>(view: &'v StoreView, id: &NodeId, value: &str, field: Field) -> Option<&'v NodeId> {
    if value.is_empty() || held(view, id, field) == Some(value) {
        return None;
    }
    let holder = view
        .nodes_known_as(value)
        .find(|node| held_by(node, field) == Some(value))?;
    Some(&holder.id)
}

/// Returns the node's stored host name, unless another node has taken it meanwhile.
fn previous_name<'v>(view: &'v StoreView, id: &NodeId) -> Option<&'v str> {
    let name = hostname_of(view.node(id)?.description.as_ref()?);
    holder(view, id, name, hostname_of).is_none().then_some(name)
}

fn name_taken(hostname: &str, holder: &NodeId) -> NodeProblem {
    NodeProblem {
        what: format!("this machine's host name {hostname:?} belongs to node {holder}"),
        remedy: "give this machine a unique host name".to_owned(),
        kind: None,
        ..NodeProblem::default()
    }
}

fn address_taken(address: &str, holder: &NodeId) -> NodeProblem {
    NodeProblem {
        what: format!("the advertised address {address} belongs to node {holder}"),
        remedy: "advertise an address of this machine's own (`advertise` in shoald.toml)".to_owned(),
        kind: None,
        ..NodeProblem::default()
    }
}
