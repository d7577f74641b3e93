//! Records the steps of an operation, and applies its result to the volumes' records.
//!
//! A move or restore takes effect in one entry, which also releases the tasks. If it fails before that entry,
//! the tasks start again where they were.

use super::data::is_copy;
use crate::{
    data::volumes::{self, history::History, holds},
    model::{
        Backup, BackupPolicy, BackupStatus, Node, NodeId, OperationId, OperationKind, OperationStep,
        OperationVolume, RestorePoint, Service, StaleCopy, StaleReason, VolumeNode, VolumeOperation,
        VolumeReplica, VolumeSlot, WallTime,
    },
    plan::dependencies::completion,
    request::{
        data_secrets,
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
        volume_record::{add_stale, edit, edit_status, identify, place},
    },
    store::resolve,
};
use std::{collections::BTreeSet, path::Path};

/// An operation fails if this many leaders have begun it. It may be what brings them down.
const MAX_ATTEMPTS: u32 = 5;

/// Maximum length of a stored error. Part of it comes from nodes and from stores.
const MAX_ERROR_CHARS: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationProgress {
    /// A leader begins or resumes the operation. Unless the data is already being installed, it starts over.
    Begin,
    Step(OperationStep),
    /// The job has stopped making progress, or has resumed.
    Stalled(bool),
    /// A backup has got past damage in a repository. This makes a check due, whose result the status shows.
    FoundDamage,
    /// The result of removing a volume's expired backups. The error is empty after a success.
    Retention {
        name: String,
        replica: u32,
        error: String,
    },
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
            set_stalled(tx, &operation, false);
        }
        OperationProgress::Step(step) => operation.step = *step,
        OperationProgress::Stalled(stalled) => set_stalled(tx, &operation, *stalled),
        OperationProgress::FoundDamage => {
            for volume in &operation.volumes {
                edit_status(tx, &volume.name, volume.replica, |status| {
                    if status.check_error.is_empty() {
                        status.checked_at = WallTime::default();
                    }
                });
            }
        }
        OperationProgress::Retention { name, replica, error } => {
            edit_status(tx, name, *replica, |status| {
                status.retention_error = one_line(error);
            });
        }
        OperationProgress::Complete { backups, warning } => {
            set_stalled(tx, &operation, false);
            complete(tx, &mut operation, backups)?;
            let mut warnings = vec![warning.clone(), outdate_migrations(tx, &operation)];
            if operation.kind == OperationKind::Restore {
                for volume in operation.volumes.iter().filter(|volume| !is_copy(volume)) {
                    warnings.extend(data_secrets::follow_restore(tx, volume));
                }
            }
            let warnings = Vec::from_iter(warnings.into_iter().filter(|text| !text.is_empty()));
            (operation.step, operation.error) = (OperationStep::Completed, one_line(&warnings.join("; ")));
        }
        OperationProgress::Fail { error } => fail(tx, &mut operation, error),
        OperationProgress::Discarded => operation.staged = false,
    }
    tx.put(operation);
    Ok(())
}

/// Records that no migration has run on the data of a completed restore. Returns a warning, or an empty string.
fn outdate_migrations(tx: &mut Transaction<'_>, operation: &VolumeOperation) -> String {
    if operation.kind != OperationKind::Restore {
        return String::new();
    }
    let mut migrations = BTreeSet::new();
    for volume in &operation.volumes {
        let affected = completion::migrations_on(tx.base(), &volume.name);
        migrations.extend(affected.into_iter().map(|service| service.spec.name.as_str()));
        for revision in completion::forget_data(&tx.view, &volume.name) {
            tx.put(revision);
        }
    }
    if migrations.is_empty() {
        return String::new();
    }
    let names = Vec::from_iter(migrations).join(", ");
    format!("the restored data may lack the changes of {names}; the next deploy repeats them")
}

/// Ends the backup that follows a restore, so that it does not block the user's next attempt. It stays due.
pub(super) fn preempt(tx: &mut Transaction<'_>, new: &VolumeOperation) {
    let view = tx.base();
    let is_scheduled = |it: &OperationVolume| it.policy.as_ref().is_some_and(BackupPolicy::is_scheduled);
    if new.volumes.iter().any(is_scheduled) {
        return;
    }
    let follows_restore = |volume: &OperationVolume| {
        let record = view
            .cluster_volume(&volume.name)
            .and_then(|it| it.replicas.get(&volume.replica));
        is_scheduled(volume) && record.is_some_and(|it| it.backup.has_unsaved_restore())
    };
    let is_needed =
        |volume: &OperationVolume| new.volumes.iter().any(|it| it.repository == volume.repository);
    for old in view.volume_operations().filter(|it| !it.is_finished()) {
        if old.volumes.iter().any(follows_restore) && old.volumes.iter().any(is_needed) {
            set_stalled(tx, old, false);
            tx.put(VolumeOperation {
                step: OperationStep::Failed,
                error: format!("it was postponed for a {}", new.kind.name()),
                ..VolumeOperation::clone(old)
            });
        }
    }
}

fn set_stalled(tx: &mut Transaction<'_>, operation: &VolumeOperation, stalled: bool) {
    for volume in &operation.volumes {
        edit_status(tx, &volume.name, volume.replica, |status| {
            status.stalled = stalled;
        });
    }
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
    if tx.is_empty() {
        Err(Rejection::new(
            RejectionCode::NotFound,
            format!("no operation on volume {name:?} is in progress"),
        ))
    } else {
        Ok(())
    }
}

/// Ends the operations on a mirror's former primary. A restore there must not complete after the tasks have moved on.
pub(in crate::request) fn abandon(tx: &mut Transaction<'_>, name: &str, node: &NodeId) {
    for operation in tx
        .base()
        .volume_operations()
        .filter(|it| !it.is_finished() && it.involves(name, node))
    {
        let mut operation = VolumeOperation::clone(operation);
        fail(tx, &mut operation, "its mirror has changed its primary");
        tx.put(operation);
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
    let error = one_line(error);
    let now = tx.wall;
    let view = tx.base();
    set_stalled(tx, operation, false);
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
        lineage: backup.lineage.clone(),
        damage: String::new(),
        ..*backup
    });
    for volume in &mut operation.volumes {
        let name = &volume.name;
        let replica = volume.replica;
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
                let reason = match operation.kind {
                    OperationKind::Move => StaleReason::Moved,
                    _ if volume.deleted.is_some() => StaleReason::Replaced,
                    _ => StaleReason::Diverged,
                };
                install(tx, volume, target, reason)?;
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
    let view = tx.base();
    let name = &volume.name;
    let has_data = reason == StaleReason::Moved || volume.has_files_to_restore();
    if has_data && !volumes::reports(target, name) {
        let message = format!("node {} has not reported volume {name}", target.name());
        return Err(Rejection::new(RejectionCode::NotFound, message));
    }
    let now = tx.wall;
    let recorded_name = view
        .cluster_volume(name)
        .and_then(|it| Some(it.replicas.get(&volume.replica)?.hostname.as_str()));
    edit(tx, name, |record| {
        record.stale.retain(|copy| copy.node != target.id);
        if has_data {
            // The replaced copy may have begun a repository of its own.
            let is_replaced = |replica: &VolumeReplica| {
                volume.deleted.is_some() && Some(&replica.node) == volume.source.as_ref()
            };
            record
                .replicas
                .retain(|number, replica| *number == volume.replica || !is_replaced(replica));
            place(record, volume.replica, target, BackupStatus::starting(now));
            identify(record, volume.replica, volume.data.as_ref(), now);
        } else {
            record
                .replicas
                .retain(|_, replica| Some(&replica.node) != volume.source.as_ref());
        }
    });
    record_restore(tx, volume);
    crate::request::mirror::supersede(tx, name, &target.id)?;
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

/// Records which backup the replica's data now stems from.
fn record_restore(tx: &mut Transaction<'_>, volume: &OperationVolume) {
    let Some((policy, backup)) = volume.policy.as_ref().zip(volume.backup.as_ref()) else {
        return;
    };
    if is_copy(volume) {
        return;
    }
    let mut point = RestorePoint {
        store: policy.store.clone(),
        backup: backup.id.clone(),
        epoch: History::of_cluster(tx.base()).epoch(),
        supersedes: volume.supersedes,
    };
    edit_status(tx, &volume.name, volume.replica, |status| {
        match &status.last {
            Some(last) => {
                point.supersedes = point.supersedes.max(last.generation);
            }
            None => {
                (status.last, status.store) = (Some(backup.clone()), policy.store.clone());
                (status.error, status.failures, status.late) = Default::default();
            }
        }
        if volume.path.is_empty() {
            status.restored = Some(point);
        } else if !status.has_unsaved_restore() {
            status.restored = Some(RestorePoint {
                backup: String::new(),
                ..point
            });
        }
    });
}

/// Changes the recorded location of the replicas that use the volume on `source`.
pub(in crate::request) fn redirect_tasks(
    tx: &mut Transaction<'_>,
    name: &str,
    source: &NodeId,
    target: &NodeId,
) {
    let follows = |service: &str, number: u32, found: &VolumeNode| {
        let is_own = VolumeSlot::of_volume(name) == Some(VolumeSlot { service, number });
        found.node == *source && (is_own || found.volumes.iter().any(|it| Path::new(it).starts_with(name)))
    };
    let services: Vec<_> = tx
        .view
        .services()
        .filter(|service| {
            let mut locations = service.volume_nodes.iter();
            locations.any(|(number, found)| follows(&service.spec.name, *number, found))
        })
        .cloned()
        .collect();
    for service in services {
        let mut service = Service::clone(&service);
        for (number, location) in &mut service.volume_nodes {
            if follows(&service.spec.name, *number, location) {
                location.node = target.clone();
            }
        }
        tx.put(service);
    }
}
