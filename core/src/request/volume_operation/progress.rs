//! Records the steps of an operation, and applies its result to the volumes' records.
//!
//! A move or restore takes effect in one entry, which also releases the tasks. If it fails before that entry,
//! the tasks start again where they were.

use crate::{
    model::{
        Backup, BackupStatus, Node, NodeId, OperationId, OperationKind, OperationStep, OperationVolume,
        Service, StaleCopy, StaleReason, VolumeNode, VolumeOperation,
    },
    rejection::{Rejection, RejectionCode},
    request::{
        transaction::{PlanResult, Transaction},
        volume_record::{add_stale, edit, edit_status, place},
    },
    resolve,
    volumes::{self, holds},
};

/// An operation fails if this many leaders have begun it. It may be what brings them down.
const MAX_ATTEMPTS: u32 = 5;

/// Maximum length of a stored error. Part of it comes from nodes and from stores.
const MAX_ERROR_CHARS: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationProgress {
    /// A leader begins or resumes the operation. Unless the data is already being installed, it starts over.
    Begin,
    Step(OperationStep),
    /// The operation has succeeded.
    Complete {
        /// For a backup, one for each volume. After a removal, the newest remaining one.
        backups: Vec<Backup>,
        /// A problem that does not affect the result.
        warning: String,
    },
    Fail {
        error: String,
    },
    /// The node has removed the operation's partial data.
    Discarded,
}

pub(in crate::request) fn advance(
    tx: &mut Transaction<'_>,
    id: &OperationId,
    attempt: u32,
    progress: &OperationProgress,
) -> PlanResult<()> {
    let is_cleanup = *progress == OperationProgress::Discarded;
    let stored = tx
        .base()
        .volume_operation(id)
        .filter(|it| it.attempts == attempt && it.is_finished() == is_cleanup);
    let stored = stored.ok_or_else(|| {
        Rejection::new(
            RejectionCode::Stale,
            "the operation has ended or was started over",
        )
    })?;
    let mut operation = VolumeOperation::clone(stored);
    match progress {
        OperationProgress::Begin if operation.step == OperationStep::Installing => {
            operation.attempts = attempt.saturating_add(1);
        }
        OperationProgress::Begin if attempt >= MAX_ATTEMPTS => {
            fail(tx, &mut operation, "it was interrupted too often");
        }
        OperationProgress::Begin => {
            (operation.attempts, operation.step) = (attempt + 1, OperationStep::Copying);
        }
        OperationProgress::Step(step) => operation.step = *step,
        OperationProgress::Complete { backups, warning } => {
            complete(tx, &mut operation, backups)?;
            (operation.step, operation.error) = (OperationStep::Completed, one_line(warning));
        }
        OperationProgress::Fail { error } => fail(tx, &mut operation, error),
        OperationProgress::Discarded => operation.staged = false,
    }
    tx.put(operation);
    Ok(())
}

pub(in crate::request) fn cancel(tx: &mut Transaction<'_>, name: &str) -> PlanResult<()> {
    let operations = tx.base().volume_operations();
    let running =
        operations.filter(|it| !it.is_finished() && it.volumes.iter().any(|volume| volume.name == name));
    for operation in running {
        if operation.step == OperationStep::Installing {
            let message = format!(
                "the {} of volume {name} is in its last step and cannot be cancelled",
                operation.kind.name()
            );
            return Err(Rejection::new(RejectionCode::InUse, message));
        }
        let mut operation = VolumeOperation::clone(operation);
        fail(tx, &mut operation, "it was cancelled");
        tx.put(operation);
    }
    match tx.is_empty() {
        true => Err(Rejection::new(
            RejectionCode::NotFound,
            format!("no operation on volume {name:?} is in progress"),
        )),
        false => Ok(()),
    }
}

/// Ends the operations on the volume that are waiting for a lost node, so that it can be restored elsewhere.
pub(super) fn supersede(tx: &mut Transaction<'_>, name: &str) {
    let view = tx.base();
    let is_stuck = |it: &VolumeOperation| {
        !it.is_finished() && it.involves(name, &it.node) && holds::is_lost(view, &it.node)
    };
    for operation in view.volume_operations().filter(|it| is_stuck(it)) {
        let mut operation = VolumeOperation::clone(operation);
        fail(tx, &mut operation, "its node was lost");
        tx.put(operation);
    }
}

fn one_line(text: &str) -> String {
    text.chars()
        .take(MAX_ERROR_CHARS)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

fn fail(tx: &mut Transaction<'_>, operation: &mut VolumeOperation, error: &str) {
    let (error, now, view) = (one_line(error), tx.wall, tx.base());
    for volume in &operation.volumes {
        match operation.kind {
            OperationKind::Backup => edit_status(tx, &volume.name, volume.replica, |status| {
                status.record_failure(&error, now);
            }),
            OperationKind::Check | OperationKind::FullCheck => {
                edit_status(tx, &volume.name, volume.replica, |status| {
                    status.record_check(&error, now);
                });
            }
            // The target may have installed its copy, which must not be mistaken for the replica.
            OperationKind::Restore | OperationKind::Move
                if operation.step == OperationStep::Installing
                    && volume
                        .source
                        .as_ref()
                        .is_some_and(|source| *source != operation.node) =>
            {
                let hostname = view
                    .node(&operation.node)
                    .map(|node| node.name().to_owned())
                    .unwrap_or_default();
                add_stale(
                    tx,
                    &volume.name,
                    StaleCopy {
                        node: operation.node.clone(),
                        hostname,
                        reason: StaleReason::Diverged,
                    },
                );
            }
            OperationKind::Restore | OperationKind::Move | OperationKind::RemoveBackup => {}
        }
    }
    (operation.step, operation.error) = (OperationStep::Failed, error);
}

fn complete(tx: &mut Transaction<'_>, operation: &mut VolumeOperation, backups: &[Backup]) -> PlanResult<()> {
    let now = tx.wall;
    let mut backups = backups.iter().map(|backup| Backup {
        id: one_line(&backup.id),
        host: one_line(&backup.host),
        ..*backup
    });
    for volume in &mut operation.volumes {
        let (name, replica) = (&volume.name, volume.replica);
        let store = volume.policy.as_ref().map_or("", |policy| policy.store.as_str());
        match operation.kind {
            OperationKind::Backup => {
                let backup = backups.next().ok_or_else(|| {
                    Rejection::new(
                        RejectionCode::Invalid,
                        format!("the node reported no backup of {name}"),
                    )
                })?;
                edit_status(tx, name, replica, |status| {
                    status.record_success(store, backup.clone(), now);
                });
                volume.backup = Some(backup);
            }
            OperationKind::Check | OperationKind::FullCheck => {
                edit_status(tx, name, replica, |status| status.record_check("", now));
            }
            OperationKind::RemoveBackup => edit_status(tx, name, replica, |status| {
                if status.store == store {
                    status.last = backups.next();
                }
            }),
            OperationKind::Restore | OperationKind::Move => {
                let target = resolve::node(tx.base(), operation.node.as_str())?;
                let is_move = operation.kind == OperationKind::Move;
                install(
                    tx,
                    volume,
                    target,
                    if is_move {
                        StaleReason::Moved
                    } else {
                        StaleReason::Diverged
                    },
                )?;
            }
        }
    }
    Ok(())
}

/// Makes the target's copy the replica, and directs the tasks of the previous copy to it.
fn install(
    tx: &mut Transaction<'_>,
    volume: &OperationVolume,
    target: &Node,
    reason: StaleReason,
) -> PlanResult<()> {
    let (view, name) = (tx.base(), &volume.name);
    let has_data = reason == StaleReason::Moved || volume.backup.is_some();
    if has_data && !volumes::reports(target, name) {
        let message = format!("node {} has not reported volume {name}", target.name());
        return Err(Rejection::new(RejectionCode::NotFound, message));
    }
    let mut status = BackupStatus::starting(tx.wall);
    if let Some(policy) = volume
        .policy
        .as_ref()
        .filter(|_| volume.repository == volumes::backups::repository_path(name, volume.replica))
    {
        (status.last, status.store) = (volume.backup.clone(), policy.store.clone());
    }
    let recorded_name = view
        .cluster_volume(name)
        .and_then(|it| Some(it.replicas.get(&volume.replica)?.hostname.as_str()));
    edit(tx, name, |record| {
        record.stale.retain(|copy| copy.node != target.id);
        if let Some(replica) = record
            .replicas
            .get_mut(&volume.replica)
            .filter(|it| it.backup.last.is_none() && status.last.is_some())
        {
            // The restored backup is the first that the cluster knows of.
            replica.backup = BackupStatus {
                attempted_at: replica.backup.attempted_at,
                ..status.clone()
            };
        }
        match has_data {
            true => place(record, volume.replica, target, status),
            false => record
                .replicas
                .retain(|_, replica| Some(&replica.node) != volume.source.as_ref()),
        }
    });
    let Some(source) = volume.source.as_ref().filter(|source| **source != target.id) else {
        return Ok(());
    };
    // A target with the same host name is a new machine, or has just replaced its own copy.
    let hostname = view
        .node(source)
        .map(|node| node.name())
        .or(recorded_name)
        .filter(|name| *name != target.name());
    add_stale(
        tx,
        name,
        StaleCopy {
            node: source.clone(),
            hostname: hostname.unwrap_or_default().to_owned(),
            reason,
        },
    );
    redirect_tasks(tx, name, source, &target.id);
    Ok(())
}

/// Changes the recorded location of the replicas that use the volume on `source`.
fn redirect_tasks(tx: &mut Transaction<'_>, name: &str, source: &NodeId, target: &NodeId) {
    let follows = |node: &VolumeNode| node.node == *source && node.volumes.contains(name);
    let services: Vec<_> = tx
        .view
        .services()
        .filter(|service| service.volume_nodes.values().any(follows))
        .cloned()
        .collect();
    for service in services {
        let mut service = Service::clone(&service);
        for location in service
            .volume_nodes
            .values_mut()
            .filter(|location| follows(location))
        {
            location.node = target.clone();
        }
        tx.put(service);
    }
}
