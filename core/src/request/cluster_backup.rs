//! Records the results of the cluster's own backups, and guards and ends the hold after a restore.

use super::{
    AutomationChange, JobAction, OperationRequest, Request, Response, RoutingChange, VolumeChange,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{Backup, BackupPolicy, BackupStatus, Cluster, WallTime},
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};

/// Maximum number of stored warnings, and maximum length of a stored message in characters. They are part of
/// the cluster object.
const MAX_WARNINGS: usize = 20;
const MAX_MESSAGE_CHARS: usize = 1024;

/// A result of the cluster's backup schedule, or of a backup that a user requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupReport {
    Completed {
        backup: Backup,
        warnings: Vec<String>,
    },
    Failed(String),
    /// The repository was checked. The error is empty if it is intact.
    Checked(String),
    Late,
    /// The running job has stopped making progress, or has resumed.
    Stalled(bool),
    /// The result of removing expired backups. The error is empty after a success.
    Retention(String),
    /// A backup was removed, and this is the newest remaining one.
    Removed(Option<Backup>),
}

/// Records a result. If the cluster has a policy, only the results for its store count.
pub(super) fn record(tx: &mut Transaction<'_>, store: &str, report: &BackupReport) -> PlanResult<Response> {
    let mut cluster = current(&tx.view)?;
    let policy = cluster.spec.backup.as_ref();
    if policy.is_some_and(|policy| policy.store != store) {
        return Ok(Response::Done);
    }
    let shorten = |text: &String| text.chars().take(MAX_MESSAGE_CHARS).collect::<String>();
    let status = &mut cluster.status.backup;
    match report {
        BackupReport::Completed { backup, warnings } => {
            status.record_success(store, backup.clone(), tx.wall);
            cluster.status.backup_warnings = warnings.iter().take(MAX_WARNINGS).map(shorten).collect();
        }
        BackupReport::Failed(error) => status.record_failure(&shorten(error), tx.wall),
        BackupReport::Checked(error) => status.record_check(&shorten(error), tx.wall),
        BackupReport::Removed(newest) if status.store == store => status.last.clone_from(newest),
        BackupReport::Removed(_) => {}
        BackupReport::Stalled(stalled) => status.stalled = *stalled,
        BackupReport::Retention(error) => status.retention_error = shorten(error),
        // A backup may have completed since the caller found it overdue.
        BackupReport::Late => status.late = policy.is_some_and(|policy| status.is_late(policy, tx.wall)),
    }
    tx.put(cluster);
    Ok(Response::Done)
}

/// Adjusts the status to the cluster's new policy. A schedule starts over if it is new or has another store.
pub(super) fn apply_policy(cluster: &mut Cluster, old: Option<&BackupPolicy>, now: WallTime) {
    let scheduled_store = |policy: &BackupPolicy| policy.is_scheduled().then(|| policy.store.clone());
    match cluster.spec.backup.as_ref().and_then(scheduled_store) {
        None => cluster.status.backup.late = false,
        Some(store) if old.and_then(scheduled_store).as_ref() == Some(&store) => {}
        Some(_) => {
            cluster.status.backup = BackupStatus {
                restored: cluster.status.backup.restored.take(),
                ..BackupStatus::starting(now)
            };
            cluster.status.backup_warnings.clear();
        }
    }
}

/// Ends the hold, if there is one.
pub(super) fn resume(tx: &mut Transaction<'_>) -> PlanResult<Response> {
    let mut cluster = current(&tx.view)?;
    if cluster.status.hold.take().is_some() {
        tx.put(cluster);
    }
    Ok(Response::Done)
}

/// Rejects a request whose client would wait for tasks to start or stop while the cluster is on hold. Services
/// and stacks can be removed, so that they never start.
pub(super) fn check_hold(view: &StoreView, request: &Request) -> PlanResult<()> {
    match request {
        Request::AsNode { request, .. }
        | Request::AsUser { request, .. }
        | Request::Gated { request, .. }
        | Request::WithMirrors { request, .. } => check_hold(view, request),
        Request::CreateService { .. }
        | Request::RunService { .. }
        | Request::ChangeMirror { .. }
        | Request::UpdateService { .. }
        | Request::RollbackService { .. }
        | Request::RestorePreviousSpec { .. }
        | Request::ScaleServices { .. }
        | Request::CreateContainer { .. }
        | Request::ChangeContainer { .. }
        | Request::ChangeServices { .. }
        | Request::DeployStack { .. }
        | Request::DeployProject { .. }
        | Request::RollbackStack { .. }
        | Request::ChangeRouting(RoutingChange::Promote { .. })
        | Request::ChangeAutomation(
            AutomationChange::Rebalance { .. }
            | AutomationChange::Scale { .. }
            | AutomationChange::Job {
                action: JobAction::Run,
                ..
            },
        )
        | Request::ConvertCluster { .. }
        | Request::ChangeVolumes(VolumeChange::Start {
            request:
                OperationRequest::Backup { .. }
                | OperationRequest::Restore { .. }
                | OperationRequest::Undelete { .. }
                | OperationRequest::Move { .. }
                | OperationRequest::RemoveBackup { .. },
            ..
        }) if view.is_on_hold() => Err(on_hold()),
        _ => Ok(()),
    }
}

/// Returns the rejection for an operation that must wait until the cluster is resumed.
pub fn on_hold() -> Rejection {
    Rejection::new(RejectionCode::InUse, "the cluster is on hold after a restore")
        .with_hint("run `shoal cluster resume` on a manager first")
}

fn current(view: &StoreView) -> PlanResult<Cluster> {
    let cluster = view.cluster().map(|cluster| Cluster::clone(cluster));
    cluster.ok_or_else(|| Rejection::new(RejectionCode::NotFound, "there is no cluster yet"))
}
