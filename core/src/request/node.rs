//! Adding, changing and removing nodes.
//!
//! A node's role says whether it shall be a manager. Its place in Raft follows by itself (see `manager`), so that the shell
//! checks beforehand whether a majority would be left.

use super::{
    Response, check_version, container, manager,
    transaction::{Planned, Transaction},
};
use crate::{
    model::{Cluster, Node, NodeDescription, NodeId, NodeSpec, NodeState, Role, Version, WallTime, host_of},
    refusal::{Refusal, RefusalCode},
    resolve,
    store::{ObjectKey, StoreView},
    validate,
};
use std::{sync::Arc, time::Duration};

/// Certificates were made for so long at least, whatever the cluster's setting is now.
const LEAST_CERTIFICATE_LIFE: Duration = Duration::from_secs(90 * 24 * 3600);

pub(super) fn update(
    tx: &mut Transaction<'_>,
    reference: &str,
    version: Version,
    spec: &NodeSpec,
) -> Planned<Response> {
    let node = resolve::node(tx.base(), reference)?;
    check_version("node", reference, version, node.meta.version)?;
    if let Some(refusal) = Refusal::of_faults(validate::node(spec)) {
        return Err(refusal);
    }
    if spec.role == Role::Worker {
        keep_a_manager(tx.base(), node, reference)?;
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

pub(super) fn remove(tx: &mut Transaction<'_>, reference: &str, force: bool) -> Planned<Response> {
    let node = match former_entry(tx.base(), reference) {
        Some(former) => former,
        None => resolve::node(tx.base(), reference)?,
    };
    keep_a_manager(tx.base(), node, reference)?;
    let in_use = |message: String, hint: &str| Err(Refusal::new(RefusalCode::InUse, message).with_hint(hint));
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
                "run `shoal cluster leave` on it first, so that nothing runs there unseen, or use --force",
            );
        }
        NodeState::Down | NodeState::Unknown | NodeState::Ready => {}
    }
    let id = node.id.clone();
    container::remove_all_of(tx, &id);
    tx.delete(ObjectKey::Node(id.clone()));
    refuse_from_now_on(tx, &id);
    Ok(Response::Node { id })
}

/// Returns the node of this host name that has been down the longest. A machine that has joined again leaves such an entry.
fn former_entry<'v>(view: &'v StoreView, hostname: &str) -> Option<&'v Arc<Node>> {
    let is_former = |node: &&Arc<Node>| {
        let described = node.description.as_ref();
        node.status.state == NodeState::Down && described.is_some_and(|it| it.hostname == hostname)
    };
    view.nodes().filter(is_former).min_by_key(|node| node.status.at)
}

/// The removed node's certificate may be valid for long. Managers that do not know all nodes yet refuse it by this.
fn refuse_from_now_on(tx: &mut Transaction<'_>, node: &NodeId) {
    let Some(cluster) = tx.view.cluster() else { return };
    let mut cluster = Cluster::clone(cluster);
    // An external CA chooses the life of certificates itself.
    let life = if cluster.spec.external_cas.is_empty() {
        cluster.spec.certificate_life.max(LEAST_CERTIFICATE_LIFE)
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

/// Without a manager nothing could be changed any more. One that has joined and never ran does not count beside one that did.
fn keep_a_manager(view: &StoreView, node: &Node, reference: &str) -> Planned<()> {
    let counts = |other: &Node| other.manager.is_some() || node.manager.is_none();
    let mut others = view.nodes().filter(|other| other.id != node.id);
    if node.spec.role == Role::Worker || others.any(|other| other.spec.role == Role::Manager && counts(other))
    {
        return Ok(());
    }
    Err(Refusal::new(
        RefusalCode::InUse,
        format!("node {reference:?} is the last manager of the cluster"),
    )
    .with_hint("promote another node first (`shoal node promote`)"))
}

pub(super) fn add(tx: &mut Transaction<'_>, node: &Node, hostname: &str, address: &str) -> Planned<Response> {
    if tx.view.node(&node.id).is_none() {
        refuse_taken_hostname(&tx.view, hostname)?;
        if node.spec.role == Role::Manager {
            manager::refuse_taken_address(&tx.view, &node.id, address)?;
        }
        refuse_taken_host(&tx.view, host_of(address))?;
        tx.put(node.clone());
    }
    Ok(Response::Node { id: node.id.clone() })
}

/// Containers on both would be looked for on one of them.
fn refuse_taken_host(view: &StoreView, host: &str) -> Planned<()> {
    let Some(holder) = holder(view, host, |described| &described.address) else {
        return Ok(());
    };
    Err(Refusal::new(
        RefusalCode::Conflict,
        format!("the cluster has a node with the address {host} already: {}", holder.id),
    )
    .with_field("address")
    .with_hint(format!(
        "advertise an address of this machine's own (`--advertise-addr`); or, if it was that node, remove it first: \
         `shoal node rm --force {}`",
        holder.id
    )))
}

/// The node that is not down and says this of itself. One that has never had a session is known by its id alone: whoever
/// failed to join may try again.
fn holder<'v>(
    view: &'v StoreView,
    what: &str,
    said: impl Fn(&NodeDescription) -> &String,
) -> Option<&'v Arc<Node>> {
    let mut there = view.nodes().filter(|node| node.status.state != NodeState::Down);
    let has_it = |node: &&Arc<Node>| {
        node.description
            .as_ref()
            .is_some_and(|described| said(described) == what)
    };
    there.find(has_it).filter(|_| !what.is_empty())
}

fn refuse_taken_hostname(view: &StoreView, hostname: &str) -> Planned<()> {
    let Some(holder) = holder(view, hostname, |described| &described.hostname) else {
        return Ok(());
    };
    Err(Refusal::new(
        RefusalCode::Conflict,
        format!("the cluster has a node with the host name {hostname:?} already: {}", holder.id),
    )
    .with_field("hostname")
    .with_hint(format!(
        "give this machine another host name; or, if it is that node, remove it first: `shoal node rm --force {}`",
        holder.id
    )))
}

pub(super) fn record_key(tx: &mut Transaction<'_>, id: &NodeId, digest: [u8; 32]) -> Planned<Response> {
    let node = known(&tx.view, id)?;
    if node.key_digest != Some(digest) {
        tx.put(Node {
            key_digest: Some(digest),
            ..node
        });
    }
    Ok(Response::Done)
}

pub(super) fn known(view: &StoreView, id: &NodeId) -> Planned<Node> {
    let unknown = || {
        Refusal::new(
            RefusalCode::NotFound,
            format!("node {id} does not belong to the cluster"),
        )
    };
    view.node(id).map(|node| Node::clone(node)).ok_or_else(unknown)
}
