//! Changes the cluster's records of volumes: backup settings, replicas and stale copies.

use super::{
    Response, data_secrets,
    transaction::{PlanResult, Transaction},
    volume_operation::{self, OperationProgress, OperationRequest},
};
use crate::{
    data::volumes::{self, backups::check_store_exists, holds, identity, usage},
    model::{
        Backup, BackupHooks, BackupPolicy, BackupStatus, ClusterVolume, DataId, DataName, Node, NodeId,
        NodeState, OperationId, StaleCopy, VolumeReplica, WallTime,
    },
    request::{
        limits::MAX_VOLUME_RECORDS,
        rejection::{Rejection, RejectionCode},
        validate::backup::{check_hooks, check_policy, check_volume_name},
    },
    store::{ObjectKey, StoreView, resolve},
};
use std::sync::Arc;

/// Maximum number of stale copies on removed nodes that a record remembers, in case their machines return.
const MAX_ORPHANED_COPIES: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeChange {
    /// Replaces the backup settings of all volumes of this name.
    Configure {
        name: String,
        policy: Option<BackupPolicy>,
        hooks: BackupHooks,
    },
    /// Removes the replicas that no longer exist, so that their tasks may start with an empty volume.
    Forget {
        name: String,
    },
    /// Starts an operation. Does nothing if one with this id exists.
    Start {
        id: OperationId,
        request: OperationRequest,
    },
    /// Records the progress of an operation, unless another attempt has begun since.
    Advance {
        id: OperationId,
        attempt: u32,
        progress: OperationProgress,
    },
    /// Cancels the operations on a volume.
    Cancel {
        name: String,
    },
    RemoveOperations(Vec<OperationId>),
    /// Records that the node has a replica of the volume.
    Track {
        name: String,
        node: NodeId,
    },
    MarkLate {
        name: String,
        replica: u32,
        late: bool,
    },
    /// Records that the node has no stale copy of the volume any more.
    ClearStale {
        name: String,
        node: NodeId,
    },
    /// Creates the generated secrets again that existing data depends on, and that a user has removed.
    UndeleteSecrets {
        name: String,
    },
    /// Deletes the versions of generated secrets that no data can need any more.
    AgeSecrets,
    /// Records backups that are newer than the state from which the cluster was restored.
    RecordStored(Vec<StoredBackup>),
}

/// The newest backup in a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBackup {
    pub name: String,
    pub replica: u32,
    pub store: String,
    pub backup: Backup,
}

pub(super) fn change(tx: &mut Transaction<'_>, change: &VolumeChange) -> PlanResult<Response> {
    match change {
        VolumeChange::Configure { name, policy, hooks } => configure(tx, name, policy.as_ref(), hooks)?,
        VolumeChange::Forget { name } => forget(tx, name)?,
        VolumeChange::Start { id, request } => volume_operation::start(tx, id, request)?,
        VolumeChange::Advance {
            id,
            attempt,
            progress,
        } => volume_operation::advance(tx, id, *attempt, progress)?,
        VolumeChange::Cancel { name } => volume_operation::cancel(tx, name)?,
        VolumeChange::RemoveOperations(ids) => {
            ids.iter()
                .for_each(|id| tx.delete(ObjectKey::VolumeOperation(id.clone())));
        }
        VolumeChange::Track { name, node } => {
            track(tx, name, resolve::node(tx.base(), node.as_str())?)?;
        }
        VolumeChange::MarkLate { name, replica, late } => {
            edit_status(tx, name, *replica, |status| status.late = *late);
        }
        VolumeChange::UndeleteSecrets { name } => data_secrets::undelete(tx, name)?,
        VolumeChange::AgeSecrets => data_secrets::age(tx),
        VolumeChange::RecordStored(stored) => {
            stored.iter().try_for_each(|stored| record_stored(tx, stored))?;
        }
        VolumeChange::ClearStale { name, node } => {
            clear_stale(tx, name, resolve::node(tx.base(), node.as_str())?);
        }
    }
    Ok(Response::Done)
}

/// Changes a volume's record, creating it if necessary and removing it once it is empty.
pub(super) fn edit<T>(
    tx: &mut Transaction<'_>,
    name: &str,
    change: impl FnOnce(&mut ClusterVolume) -> T,
) -> T {
    let empty = ClusterVolume {
        name: name.to_owned(),
        ..ClusterVolume::default()
    };
    let old = tx
        .view
        .cluster_volume(name)
        .map_or_else(|| empty.clone(), |old| ClusterVolume::clone(old));
    let mut new = old.clone();
    let result = change(&mut new);
    if new
        == (ClusterVolume {
            meta: new.meta,
            ..empty
        })
    {
        tx.delete(ObjectKey::ClusterVolume(name.to_owned()));
    } else if new != old {
        tx.put(new);
    }
    result
}

pub(super) fn edit_status(
    tx: &mut Transaction<'_>,
    name: &str,
    replica: u32,
    change: impl FnOnce(&mut BackupStatus),
) {
    edit(tx, name, |volume| {
        volume
            .replicas
            .get_mut(&replica)
            .map(|replica| change(&mut replica.backup))
    });
}

/// Returns the number of the volume's replica on the node, and records one if there is none. The number is that
/// of its task if possible. A volume that succeeds a vanished one continues its repository.
pub(super) fn track(tx: &mut Transaction<'_>, name: &str, node: &Node) -> PlanResult<u32> {
    check_capacity(&tx.view, name)?;
    let view = tx.base();
    let now = tx.wall;
    let data = identity::of(node, name);
    Ok(edit(tx, name, |volume| {
        if let Some((number, _)) = volume.replica_on(&node.id) {
            identify(volume, number, data, now);
            return number;
        }
        let find = |is_free: &dyn Fn(&VolumeReplica) -> bool| {
            volume
                .replicas
                .iter()
                .find(|(_, it)| is_free(it))
                .map(|(number, _)| *number)
        };
        let rejoined =
            find(&|it| it.hostname == node.name() && it.may_be(data) && holds::is_lost(view, &it.node));
        let has_vanished =
            |it: &VolumeReplica| is_removed_from_node(view, name, it) && !is_busy(view, name, &it.node);
        let slot = || {
            usage::slot_number(&usage::users_on(view, &node.id), name)
                .filter(|number| volume.replicas.get(number).is_none_or(has_vanished))
        };
        let number = rejoined
            .or_else(slot)
            .or_else(|| find(&has_vanished))
            .unwrap_or_else(|| unused_number(volume));
        place(volume, number, node, BackupStatus::starting(now));
        identify(volume, number, data, now);
        number
    }))
}

/// Records the identity of a replica's data. Its first identity adopts the existing backups, and any later one
/// begins a new history.
pub(super) fn identify(volume: &mut ClusterVolume, number: u32, data: Option<&DataId>, now: WallTime) {
    let Some((replica, data)) = volume.replicas.get_mut(&number).zip(data) else {
        return;
    };
    let status = &mut replica.backup;
    match replica.data.replace(data.clone()) {
        None => status.adopted = status.last.is_some(),
        Some(old) if old == *data => {}
        Some(_) => {
            *status = BackupStatus {
                store: status.store.clone(),
                ..BackupStatus::starting(now)
            }
        }
    }
}

pub(super) fn unused_number(volume: &ClusterVolume) -> u32 {
    (1..=u32::MAX)
        .find(|number| !volume.replicas.contains_key(number))
        .unwrap_or(u32::MAX)
}

/// Records that the replica is on the node. `status` applies if the replica is new.
pub(super) fn place(volume: &mut ClusterVolume, number: u32, node: &Node, status: BackupStatus) {
    let (backup, data) = volume
        .replicas
        .remove(&number)
        .map_or((status, None), |old| (old.backup, old.data));
    let hostname = node.name().to_owned();
    let node = node.id.clone();
    volume.replicas.insert(
        number,
        VolumeReplica {
            node,
            hostname,
            backup,
            data,
        },
    );
}

pub(super) fn add_stale(tx: &mut Transaction<'_>, name: &str, copy: StaleCopy) {
    let view = tx.base();
    edit(tx, name, |volume| {
        volume.stale.retain(|old| old.node != copy.node);
        volume.stale.push(copy);
        let is_orphaned = |copy: &StaleCopy| view.node(&copy.node).is_none();
        if volume.stale.iter().filter(|copy| is_orphaned(copy)).count() > MAX_ORPHANED_COPIES
            && let Some(oldest) = volume.stale.iter().position(is_orphaned)
        {
            volume.stale.remove(oldest);
        }
    });
}

/// Returns whether an operation is using the volume on the node.
pub(super) fn is_busy(view: &StoreView, name: &str, node: &NodeId) -> bool {
    view.volume_operations()
        .any(|operation| !operation.is_finished() && operation.involves(name, node))
}

pub(super) fn check_capacity(view: &StoreView, name: &str) -> PlanResult<()> {
    if let Some(rejection) = Rejection::from_field_errors(check_volume_name(name)) {
        return Err(rejection);
    }
    check_room(view, name)
}

pub(super) fn check_room(view: &StoreView, name: &str) -> PlanResult<()> {
    if view.cluster_volume(name).is_none() && view.cluster_volumes().count() >= MAX_VOLUME_RECORDS {
        let message = format!("a cluster keeps records of at most {MAX_VOLUME_RECORDS} volume names");
        return Err(Rejection::new(RejectionCode::TooLarge, message)
            .with_hint("remove old ones with `shoal volume forget`"));
    }
    Ok(())
}

fn is_removed_from_node(view: &StoreView, name: &str, replica: &VolumeReplica) -> bool {
    view.node(&replica.node)
        .is_some_and(|node| node.status.state == NodeState::Ready && !volumes::reports(node, name))
}

fn configure(
    tx: &mut Transaction<'_>,
    name: &str,
    policy: Option<&BackupPolicy>,
    hooks: &BackupHooks,
) -> PlanResult<()> {
    let view = tx.base();
    check_capacity(view, name)?;
    let mut errors = check_hooks("", hooks);
    errors.extend(
        policy
            .into_iter()
            .flat_map(|policy| check_policy("backup", policy)),
    );
    if let Some(rejection) = Rejection::from_field_errors(errors) {
        return Err(rejection);
    }
    if let Some(policy) = policy {
        check_store_exists(view, &policy.store)?;
    }
    edit(tx, name, |volume| {
        volume.policy = policy.cloned();
        volume.hooks = hooks.clone();
        volume.ended_policy = None;
    });
    Ok(())
}

fn forget(tx: &mut Transaction<'_>, name: &str) -> PlanResult<()> {
    let view = tx.base();
    let Some(old) = view.cluster_volume(name) else {
        if let Some(node) = view.nodes().find(|node| volumes::reports(node, name)) {
            return Err(still_exists(name, node.name()));
        }
        let message = format!("the cluster has no record of volume {name:?}");
        return Err(
            Rejection::new(RejectionCode::NotFound, message).with_hint("see `shoal volume ls --cluster`")
        );
    };
    if crate::data::mirror::of(view, name).is_some() {
        return Err(
            Rejection::new(RejectionCode::InUse, format!("volume {name} has a mirror"))
                .with_hint("see `shoal volume recover`, or remove it with `shoal volume rm`"),
        );
    }
    let exists = |replica: &VolumeReplica| {
        is_busy(view, name, &replica.node)
            || view
                .node(&replica.node)
                .is_some_and(|node| volumes::reports(node, name))
    };
    if let Some(replica) = old.replicas.values().next()
        && old.replicas.values().all(exists)
    {
        return Err(still_exists(name, &replica.hostname));
    }
    edit(tx, name, |volume| {
        volume.replicas.retain(|_, replica| exists(replica));
        if volume.replicas.is_empty() {
            (
                volume.policy,
                volume.ended_policy,
                volume.hooks,
                volume.owner,
                volume.mirror,
            ) = Default::default();
        }
    });
    Ok(())
}

/// Makes the tasks of a volume wait for its recovery, if the restored cluster does not know its backups and no node has it.
fn record_stored(tx: &mut Transaction<'_>, stored: &StoredBackup) -> PlanResult<()> {
    let StoredBackup {
        name,
        replica,
        store,
        backup,
    } = stored;
    let view = tx.base();
    let hold = view.cluster().and_then(|cluster| cluster.status.hold);
    let known = view
        .cluster_volume(name)
        .and_then(|volume| volume.replicas.get(replica));
    let is_on_host = |node: &&Arc<Node>| node.name() == backup.host;
    let is_back = view.nodes().any(|node| {
        node.status.state == NodeState::Ready
            && (volumes::reports(node, name) || (is_on_host(&node) && node.meta.created_at < backup.time))
    });
    if hold.is_none_or(|hold| backup.time <= hold.backup_time)
        || is_back
        || known.is_some_and(|known| known.backup.last.is_some())
    {
        return Ok(());
    }
    check_capacity(&tx.view, name)?;
    // A node whose last report lacks the volume would count as having deleted it.
    let holder = view
        .nodes()
        .filter(is_on_host)
        .find(|node| volumes::reports(node, name));
    let record = VolumeReplica {
        node: holder.map_or_else(|| NodeId::mint(tx.ids), |node| node.id.clone()),
        hostname: backup.host.clone(),
        backup: BackupStatus {
            last: Some(backup.clone()),
            store: store.clone(),
            ..BackupStatus::starting(tx.wall)
        },
        data: backup.lineage.as_ref().and_then(|lineage| lineage.data.clone()),
    };
    edit(tx, name, |volume| volume.replicas.insert(*replica, record));
    Ok(())
}

/// Forgets the replicas that a user has deleted from a node which is being removed, so that no recovery brings them back.
pub(super) fn forget_deleted(tx: &mut Transaction<'_>, node: &NodeId) {
    let view = tx.base();
    for volume in view.cluster_volumes().filter(|volume| volume.mirror.is_none()) {
        if volume.replica_on(node).is_some() && holds::is_deleted(view, node, &volume.name) {
            edit(tx, &volume.name, |volume| {
                volume.replicas.retain(|_, replica| replica.node != *node);
            });
        }
    }
}

fn still_exists(name: &str, host: &str) -> Rejection {
    let step = match DataName::parse(name) {
        DataName::Folder(_) => "rename or remove it there first".to_owned(),
        DataName::Volume(_) => format!("remove it there (`shoal volume --node {host} rm {name}`)"),
    };
    let message = format!("{} {name} is still on node {host}", volumes::noun(name));
    Rejection::new(RejectionCode::InUse, message)
        .with_hint(format!("{step}, or remove the node if it is lost"))
}

fn clear_stale(tx: &mut Transaction<'_>, name: &str, node: &Node) {
    if volumes::reports(node, name) {
        return;
    }
    let view = tx.base();
    edit(tx, name, |volume| {
        // The original node may still return, even though another one has its host name.
        for copy in volume
            .stale
            .iter_mut()
            .filter(|copy| copy.hostname == node.name())
        {
            copy.hostname.clear();
        }
        volume.stale.retain(|copy| {
            copy.node != node.id && !(copy.hostname.is_empty() && view.node(&copy.node).is_none())
        });
    });
}
