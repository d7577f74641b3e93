//! Adds, updates and removes nodes.
//!
//! A node's role states whether it should be a manager. Raft membership follows asynchronously (see
//! `manager`), so the I/O layer checks beforehand that a quorum would remain.

use super::{
    Response, check_version, container, manager,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{Cluster, Node, NodeDescription, NodeId, NodeSpec, NodeState, Role, Version, WallTime, host_of},
    request::{
        rejection::{Rejection, RejectionCode},
        validate,
    },
    store::{ObjectKey, StoreView, resolve},
};
use std::{sync::Arc, time::Duration};

/// Minimum time for which a removed node stays revoked. Its certificate may have been issued with a longer
/// lifetime than the cluster's current setting.
const MIN_CERTIFICATE_LIFE: Duration = Duration::from_secs(90 * 24 * 3600);

pub(super) fn update(
    tx: &mut Transaction<'_>,
    reference: &str,
    version: Version,
    spec: &NodeSpec,
) -> PlanResult<Response> {
    let node = resolve::node(tx.base(), reference)?;
    check_version(tx, node.clone(), "node", reference, version)?;
    if let Some(rejection) = Rejection::from_field_errors(validate::node(spec)) {
        return Err(rejection);
    }
    if spec.role == Role::Worker {
        check_not_last_manager(tx.base(), node, reference)?;
    }
    let reported = node
        .description
        .as_ref()
        .map(|description| description.model_version);
    if let (Role::Worker, Role::Manager, Some(supported)) = (node.spec.role, spec.role, reported) {
        crate::plan::upgrade::check_manager(tx.base(), node, supported)?;
    }
    let response = Response::Node { id: node.id.clone() };
    if *spec != node.spec {
        tx.put(Node {
            spec: spec.clone(),
            ..Node::clone(node)
        });
    }
    Ok(response)
}

pub(super) fn remove(tx: &mut Transaction<'_>, reference: &str, force: bool) -> PlanResult<Response> {
    let node = match former_entry(tx.base(), reference) {
        Some(former) => former,
        None => resolve::node(tx.base(), reference)?,
    };
    check_not_last_manager(tx.base(), node, reference)?;
    let in_use =
        |message: String, hint: &str| Err(Rejection::new(RejectionCode::InUse, message).with_hint(hint));
    if !force && (node.spec.role == Role::Manager || node.manager.is_some()) {
        return in_use(
            format!("node {reference:?} is a manager"),
            "demote it first (`shoal node demote`), or use --force if it is lost for good",
        );
    }
    match node.status.state {
        NodeState::Unknown | NodeState::Ready if !force => {
            return in_use(
                format!("node {reference:?} is not down"),
                "run `shoal cluster leave` on it first, so that no containers are left running there, \
                 or use --force",
            );
        }
        NodeState::Down | NodeState::Unknown | NodeState::Ready => {}
    }
    tx.findings
        .extend(crate::review::data::of_node_removal(tx.base(), node));
    let id = node.id.clone();
    container::remove_all_on_node(tx, &id);
    super::network::remove_all_on_node(tx, &id);
    super::volume_record::forget_deleted(tx, &id);
    tx.delete(ObjectKey::Node(id.clone()));
    revoke_node(tx, &id);
    Ok(Response::Node { id })
}

/// Returns the node with this host name that has been down the longest. A machine that left and rejoined
/// leaves such a stale node behind.
fn former_entry<'v>(view: &'v StoreView, hostname: &str) -> Option<&'v Arc<Node>> {
    let is_former = |node: &&Arc<Node>| {
        let described = node.description.as_ref();
        node.status.state == NodeState::Down && described.is_some_and(|it| it.hostname == hostname)
    };
    view.nodes().filter(is_former).min_by_key(|node| node.status.at)
}

/// Adds the node to `removed_nodes` until its certificate expires, so that even managers without the full
/// node list reject it.
fn revoke_node(tx: &mut Transaction<'_>, node: &NodeId) {
    let Some(cluster) = tx.view.cluster() else { return };
    let mut cluster = Cluster::clone(cluster);
    // An external CA chooses the certificate lifetime itself, so the revocation must never expire.
    let life = if cluster.spec.external_cas.is_empty() {
        cluster.spec.certificate_life.max(MIN_CERTIFICATE_LIFE)
    } else {
        Duration::MAX
    };
    let life = i64::try_from(life.as_nanos()).unwrap_or(i64::MAX);
    let now = tx.wall;
    let removed = &mut cluster.status.removed_nodes;
    removed.retain(|_, until| *until > now);
    removed.insert(node.clone(), WallTime(now.0.saturating_add(life)));
    tx.put(cluster);
}

/// Rejects demoting or removing the last manager. If `node` has run as a manager, nodes that have the manager
/// role but have never run as one do not count.
fn check_not_last_manager(view: &StoreView, node: &Node, reference: &str) -> PlanResult<()> {
    let counts = |other: &Node| other.manager.is_some() || node.manager.is_none();
    let mut others = view.nodes().filter(|other| other.id != node.id);
    if node.spec.role == Role::Worker || others.any(|other| other.spec.role == Role::Manager && counts(other))
    {
        return Ok(());
    }
    Err(Rejection::new(
        RejectionCode::InUse,
        format!("node {reference:?} is the last manager of the cluster"),
    )
    .with_hint("promote another node first (`shoal node promote`)"))
}

pub(super) fn add(
    tx: &mut Transaction<'_>,
    node: &Node,
    hostname: &str,
    address: &str,
) -> PlanResult<Response> {
    if tx.view.node(&node.id).is_none() {
        check_hostname_free(&tx.view, hostname)?;
        if node.spec.role == Role::Manager {
            manager::check_address_free(&tx.view, &node.id, address)?;
        }
        check_host_free(&tx.view, host_of(address))?;
        tx.put(node.clone());
    }
    Ok(Response::Node { id: node.id.clone() })
}

/// Rejects an address that another node has, since traffic for both nodes' containers would go to one of
/// them.
fn check_host_free(view: &StoreView, host: &str) -> PlanResult<()> {
    let Some(holder) = holder(view, host, |described| &described.address) else {
        return Ok(());
    };
    Err(Rejection::new(
        RejectionCode::Conflict,
        format!("the cluster has a node with the address {host} already: {}", holder.id),
    )
    .with_field("address")
    .with_hint(format!(
        "advertise an address of this machine's own (`--advertise-addr`); or, if it was that node, remove it first: \
         `shoal node rm --force {}`",
        holder.id
    )))
}

/// Returns the node that is not down and whose description has `value` in `field`. A node that never opened a
/// session has no description, so it does not block the retry of a failed join.
fn holder<'v>(
    view: &'v StoreView,
    value: &str,
    field: impl Fn(&NodeDescription) -> &String,
) -> Option<&'v Arc<Node>> {
    let mut live = view
        .nodes_known_as(value)
        .filter(|node| node.status.state != NodeState::Down);
    let matches = |node: &&Arc<Node>| {
        node.description
            .as_ref()
            .is_some_and(|described| field(described) == value)
    };
    live.find(matches)
}

fn check_hostname_free(view: &StoreView, hostname: &str) -> PlanResult<()> {
    let Some(holder) = holder(view, hostname, |described| &described.hostname) else {
        return Ok(());
    };
    Err(Rejection::new(
        RejectionCode::Conflict,
        format!("the cluster has a node with the host name {hostname:?} already: {}", holder.id),
    )
    .with_field("hostname")
    .with_hint(format!(
        "give this machine another host name; or, if it is that node, remove it first: `shoal node rm --force {}`",
        holder.id
    )))
}

pub(super) fn record_key(tx: &mut Transaction<'_>, id: &NodeId, digest: [u8; 32]) -> PlanResult<Response> {
    let node = get(&tx.view, id)?;
    if node.key_digest != Some(digest) {
        tx.put(Node {
            key_digest: Some(digest),
            ..node
        });
    }
    Ok(Response::Done)
}

pub(super) fn get(view: &StoreView, id: &NodeId) -> PlanResult<Node> {
    let unknown = || {
        Rejection::new(
            RejectionCode::NotFound,
            format!("node {id} does not belong to the cluster"),
        )
    };
    view.node(id).map(|node| Node::clone(node)).ok_or_else(unknown)
}
