//! Starts backups, restores, moves and checks of volumes, after rejecting those that cannot succeed.

mod data;
mod progress;
mod transfer;
mod undelete;

pub use progress::OperationProgress;
pub(super) use progress::{abandon, advance, cancel, redirect_tasks};
pub use transfer::RestoredVolume;
pub(super) use undelete::check_operator;

use super::{
    transaction::{PlanResult, Transaction},
    volume_record::{check_capacity, track},
};
use crate::{
    data::volumes::{self, backups, usage},
    model::{
        Backup, BackupPolicy, Consistency, DataName, DeletedVolume, Meta, Node, NodeId, NodeState,
        OperationId, OperationKind, OperationStep, OperationVolume, VolumeOperation,
    },
    request::{
        limits::{MAX_OPERATION_VOLUMES, MAX_VOLUME_OPERATIONS},
        rejection::{Rejection, RejectionCode},
    },
    store::{StoreView, resolve},
};
use std::{collections::BTreeSet, sync::Arc};

/// An operation that a user or a schedule asks for. Nodes are given by name or id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationRequest {
    /// Backs up volumes of one node at one instant.
    Backup {
        names: BTreeSet<String>,
        /// Needed only if several nodes have the volumes.
        node: Option<String>,
        /// Overrides the policy's.
        store: Option<String>,
        /// Overrides the policy's.
        consistency: Option<Consistency>,
        /// False if a user has asked for it.
        is_scheduled: bool,
    },
    Restore {
        volumes: Vec<RestoredVolume>,
        /// Defaults to the volumes' node, or to any eligible one if that is lost.
        to: Option<String>,
    },
    /// Brings volumes back from the trash of a node, in place of those that have their names now.
    Undelete {
        node: NodeId,
        volumes: Vec<DeletedVolume>,
    },
    /// Moves volumes, and all others that their tasks use.
    Move {
        names: BTreeSet<String>,
        from: Option<String>,
        to: Option<String>,
        /// Whether all data leaves the node, so that no other replica should move there to make room.
        empties_node: bool,
    },
    Check {
        name: String,
        replica: u32,
        store: String,
        read_all: bool,
    },
    RemoveBackup {
        name: String,
        replica: u32,
        store: String,
        backup: Backup,
    },
}

/// An operation's kind, its node and its volumes.
type OperationPlan = (OperationKind, NodeId, Vec<OperationVolume>);

pub(super) fn start(
    tx: &mut Transaction<'_>,
    id: &OperationId,
    request: &OperationRequest,
) -> PlanResult<()> {
    let view = tx.base();
    if view.volume_operation(id).is_some() {
        return Ok(());
    }
    let (kind, node, volumes) = match request {
        OperationRequest::Backup {
            names,
            node,
            store,
            consistency,
            is_scheduled,
        } => {
            let node = find_node(view, names, node.as_deref())?;
            backup(tx, names, node, (store.as_deref(), *consistency), *is_scheduled)?
        }
        OperationRequest::Restore { volumes, to } => transfer::restore(tx, volumes, to.as_deref())?,
        OperationRequest::Undelete { node, volumes } => undelete::plan(tx, node, volumes)?,
        OperationRequest::Move {
            names,
            from,
            to,
            empties_node,
        } => {
            let from = find_node(view, names, from.as_deref())?;
            transfer::move_volumes(tx, names, (from, *empties_node), to.as_deref())?
        }
        OperationRequest::Check {
            name,
            replica,
            store,
            read_all,
        } => {
            let kind = if *read_all {
                OperationKind::FullCheck
            } else {
                OperationKind::Check
            };
            maintenance(view, kind, (name, *replica, store), None)?
        }
        OperationRequest::RemoveBackup {
            name,
            replica,
            store,
            backup,
        } => {
            check_writable(view, store)?;
            maintenance(
                view,
                OperationKind::RemoveBackup,
                (name, *replica, store),
                Some(backup.clone()),
            )?
        }
    };
    let mut operation = VolumeOperation {
        id: id.clone(),
        meta: Meta::default(),
        kind,
        node,
        volumes,
        step: OperationStep::Copying,
        attempts: 0,
        error: String::new(),
        staged: kind.installs(),
    };
    super::mirror::check_operation(view, &operation)?;
    data::prepare(tx, &mut operation)?;
    progress::preempt(tx, &operation);
    check_conflicts(&tx.view, &operation)?;
    tx.put(operation);
    Ok(())
}

/// Returns the ready node that has all the volumes.
fn find_node<'a>(
    view: &'a StoreView,
    names: &BTreeSet<String>,
    reference: Option<&str>,
) -> PlanResult<&'a Arc<Node>> {
    let named = reference
        .map(|reference| resolve::node(view, reference))
        .transpose()?;
    let candidates = view
        .nodes()
        .filter(|node| named.is_none_or(|named| named.id == node.id));
    let nodes: Vec<_> = candidates
        .filter(|node| names.iter().all(|name| volumes::has(view, node, name)))
        .collect();
    let subject = describe(names);
    match (nodes.as_slice(), named) {
        ([node], _) => check_ready(node).map(|()| *node),
        ([], named) => {
            let is_missing = |name: &&String| !DataName::parse(name).exists(view);
            let message = match (named, names.iter().find(is_missing)) {
                (Some(node), _) => format!("node {} does not have {subject}", node.name()),
                (None, Some(name)) => format!("no node has volume {name} on its own disk"),
                (None, None) => {
                    let message = format!("{subject} are not on the same node");
                    return Err(Rejection::new(RejectionCode::NotFound, message)
                        .with_hint("run one command for each node; `shoal volume ls --cluster` shows them"));
                }
            };
            let hint = "use the names and paths in `shoal volume ls --cluster`";
            Err(Rejection::new(RejectionCode::NotFound, message).with_hint(hint))
        }
        (several, _) => {
            let hosts: Vec<_> = several.iter().take(5).map(|node| node.name()).collect();
            let message = format!("several nodes have {subject}: {}", hosts.join(", "));
            Err(Rejection::new(RejectionCode::Invalid, message).with_hint("choose one with --node"))
        }
    }
}

fn describe(names: &BTreeSet<String>) -> String {
    let list = Vec::from_iter(names.iter().map(String::as_str)).join(", ");
    format!("volume{} {list}", if names.len() == 1 { "" } else { "s" })
}

fn check_ready(node: &Node) -> PlanResult<()> {
    match node.status.state {
        NodeState::Ready => Ok(()),
        NodeState::Unknown | NodeState::Down => Err(Rejection::new(
            RejectionCode::InUse,
            format!("node {} is not reachable", node.name()),
        )
        .with_hint("if it is lost, `shoal volume recover` restores its volumes from their backups")),
    }
}

fn check_writable(view: &StoreView, store: &str) -> PlanResult<()> {
    if backups::check_store_exists(view, store)?.read_only {
        Err(Rejection::new(
            RejectionCode::InUse,
            format!("backup store {store:?} is read-only in this cluster"),
        ))
    } else {
        Ok(())
    }
}

fn backup(
    tx: &mut Transaction<'_>,
    names: &BTreeSet<String>,
    node: &Node,
    (store, consistency): (Option<&str>, Option<Consistency>),
    is_scheduled: bool,
) -> PlanResult<OperationPlan> {
    let view = tx.base();
    let policies = backups::policies(view);
    let mut volumes = Vec::new();
    for name in names {
        let own = policies.get(&node.id).and_then(|of_node| of_node.get(name));
        let store = &backups::store_or_only(view, store.or(own.map(|policy| policy.store.as_str())))?.name;
        check_writable(view, store)?;
        let mut policy = own.cloned().unwrap_or_else(|| BackupPolicy::new(store.clone()));
        if policy.store != *store {
            // The policy's retention is not meant for backups in other stores.
            (policy.store, policy.keep) = (store.clone(), Default::default());
        }
        policy.every.take_if(|_| !is_scheduled);
        policy.cron.take_if(|_| !is_scheduled);
        policy.consistency = consistency.unwrap_or(policy.consistency);
        let replica = track(tx, name, node)?;
        volumes.push(OperationVolume {
            name: name.clone(),
            replica,
            source: Some(node.id.clone()),
            policy: Some(policy),
            repository: backups::repository_path(name, replica),
            ..OperationVolume::default()
        });
    }
    Ok((OperationKind::Backup, node.id.clone(), volumes))
}

/// Plans an operation that needs only the repository. It runs on the replica's node if that is ready.
fn maintenance(
    view: &StoreView,
    kind: OperationKind,
    (name, replica, store): (&str, u32, &str),
    backup: Option<Backup>,
) -> PlanResult<OperationPlan> {
    check_capacity(view, name)?;
    backups::check_store_exists(view, store)?;
    let volume = OperationVolume {
        name: name.to_owned(),
        replica,
        source: None,
        policy: Some(BackupPolicy::new(store.to_owned())),
        repository: backups::repository_path(name, replica),
        backup,
        ..OperationVolume::default()
    };
    let record = view
        .cluster_volume(name)
        .and_then(|volume| volume.replicas.get(&replica));
    let own = record.and_then(|record| view.node(&record.node));
    let mut nodes = own
        .into_iter()
        .chain(view.nodes().filter(|node| node.manager.is_some()));
    let node = nodes.find(|node| node.status.state == NodeState::Ready);
    let node = node.ok_or_else(|| Rejection::new(RejectionCode::InUse, "no manager's node is ready"))?;
    Ok((kind, node.id.clone(), vec![volume]))
}

/// Rejects an operation if another one uses the same volume or repository, or if it exceeds a limit.
fn check_conflicts(view: &StoreView, new: &VolumeOperation) -> PlanResult<()> {
    let running: Vec<_> = view.volume_operations().filter(|it| !it.is_finished()).collect();
    if !(1..=MAX_OPERATION_VOLUMES).contains(&new.volumes.len()) {
        let message = format!(
            "expected 1 to {MAX_OPERATION_VOLUMES} volumes, found {}",
            new.volumes.len()
        );
        return Err(Rejection::new(RejectionCode::TooLarge, message));
    }
    if running.len() >= MAX_VOLUME_OPERATIONS {
        let message = format!("{MAX_VOLUME_OPERATIONS} operations on volumes are already running");
        return Err(Rejection::new(RejectionCode::TooLarge, message).with_hint("wait until some have ended"));
    }
    for volume in &new.volumes {
        let is_same = |other: &OperationVolume| {
            other.repository == volume.repository
                || (&other.name, other.replica) == (&volume.name, volume.replica)
        };
        let conflicts = |other: &&&Arc<VolumeOperation>| {
            other.volumes.iter().any(is_same)
                || new.nodes().iter().any(|node| other.involves(&volume.name, node))
        };
        if let Some(other) = running.iter().find(conflicts) {
            // A copy under a new name shares only the repository with the volume that is busy.
            let name = &other.volumes.iter().find(|it| is_same(it)).unwrap_or(volume).name;
            return Err(Rejection::new(
                RejectionCode::InUse,
                format!("a {} of volume {name} is in progress", other.kind.name()),
            )
            .with_hint(format!("wait for it, or run `shoal volume cancel {name}`")));
        }
    }
    Ok(())
}

/// Rejects an operation that would have to stop a standalone container. Only its user starts and stops one.
fn check_no_container(users: &[usage::DataUser<'_>], names: &BTreeSet<String>) -> PlanResult<()> {
    let mut running = users
        .iter()
        .filter(|user| user.service.spec.own.is_some() && user.is_active);
    match running.find(|user| !user.volumes.is_disjoint(names)) {
        Some(user) => {
            let message = format!(
                "container {} is using {}",
                user.service.spec.name,
                describe(&(&user.volumes & names))
            );
            Err(Rejection::new(RejectionCode::InUse, message).with_hint("stop it first"))
        }
        None => Ok(()),
    }
}
