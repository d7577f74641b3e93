//! Carries out one operation, and records each step in the store before it acts on it.

use super::{
    VolumeRunner,
    jobs::{JobError, JobInput, NodeJobs},
};
use shoal_api::v1::{self, data_job::Action, data_job_request::Request};
use shoal_core::{
    data::{
        backup_schedule::CHECK_PERCENT,
        volumes::{
            holds,
            replacement::{STOP_ERROR, STOP_TIMEOUT},
        },
    },
    model::{
        Backup, NodeId, NodeState, OperationId, OperationKind, OperationStep, OperationVolume, Repository,
        VolumeOperation,
    },
    plan::trust,
    request::{OperationProgress, VolumeChange},
    store::StoreView,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::{sync::watch, time::timeout};

/// One attempt at an operation.
pub(super) struct Attempt<'a> {
    pub(super) runner: &'a VolumeRunner,
    pub(super) jobs: &'a NodeJobs,
    pub(super) operation: Arc<VolumeOperation>,
    /// Whether the current job has stopped making progress.
    stalled: watch::Sender<bool>,
    warnings: Mutex<BTreeSet<String>>,
}

/// Why an attempt did not complete.
#[derive(Debug)]
pub(super) enum AttemptError {
    /// The operation has failed, for this reason.
    Failed(String),
    /// Contact with a node was lost, so its job may have had its effect.
    Lost(String),
    /// The operation is to be tried again.
    Interrupted(String),
}

pub(super) async fn run(runner: &VolumeRunner, jobs: &NodeJobs, id: &OperationId) -> Result<(), String> {
    let current = || {
        runner
            .handle
            .view()
            .volume_operation(id)
            .filter(|it| !it.is_finished())
            .cloned()
    };
    let Some(before) = current() else { return Ok(()) };
    let progress = OperationProgress::Begin;
    runner
        .propose(VolumeChange::Advance {
            id: id.clone(),
            attempt: before.attempts,
            progress,
        })
        .await?;
    let Some(operation) = current() else { return Ok(()) };
    let attempt = Attempt {
        runner,
        jobs,
        operation,
        stalled: watch::Sender::new(false),
        warnings: Mutex::default(),
    };
    let root_step = trust::root_step(&runner.handle.view());
    let result = tokio::select! {
        result = attempt.perform() => result,
        error = attempt.record_stalls() => return Err(error),
        () = jobs.until(|view| view.volume_operation(id).is_none_or(|it| it.is_finished())) => return Ok(()),
    };
    let progress = match result {
        Ok(backups) => {
            let warning = Vec::from_iter(attempt.warnings().iter().cloned()).join("; ");
            OperationProgress::Complete { backups, warning }
        }
        Err(AttemptError::Lost(error))
            if is_lost_to_rotation(&runner.handle.view(), &attempt.operation, root_step) =>
        {
            return Err(error);
        }
        Err(AttemptError::Failed(error) | AttemptError::Lost(error)) => {
            let kind = before.kind.name();
            let volume = before.volumes.first().map(|volume| &volume.name);
            tracing::warn!(kind, volume, error, "an operation on a volume failed");
            OperationProgress::Fail { error }
        }
        Err(AttemptError::Interrupted(error)) => return Err(error),
    };
    attempt.advance(progress).await
}

/// Returns whether a rotation of the root CA explains a lost connection. It closes all that began under the old root.
fn is_lost_to_rotation(view: &StoreView, operation: &VolumeOperation, first_step: u64) -> bool {
    let is_rotating = view
        .cluster()
        .is_some_and(|cluster| cluster.status.trust.rotation.is_some());
    let is_ready = view
        .node(&operation.node)
        .is_some_and(|node| node.status.state == NodeState::Ready);
    is_ready && (is_rotating || trust::root_step(view) != first_step)
}

/// Returns a job for the operation's volumes. A restore leaves out those without a backup.
pub(super) fn job(view: &StoreView, operation: &VolumeOperation, action: Action) -> v1::DataJob {
    let volumes = operation
        .volumes
        .iter()
        .filter(|it| operation.kind != OperationKind::Restore || it.has_files_to_restore());
    let volumes = volumes.map(|volume| v1::DataJobVolume {
        name: volume.name.clone(),
        repository: repository(view, volume).map(Into::into),
        backup: volume
            .backup
            .as_ref()
            .map(|backup| backup.id.clone())
            .unwrap_or_default(),
        chunking: volume
            .policy
            .as_ref()
            .map_or(0, |policy| v1::Chunking::from(policy.chunking).into()),
        description: String::new(),
        data: volume.data.as_ref().map(ToString::to_string).unwrap_or_default(),
        path: volume.path.clone(),
        exclude: volume
            .policy
            .iter()
            .flat_map(|policy| policy.exclude.clone())
            .collect(),
        lineage: None,
        deleted: volume
            .deleted
            .as_ref()
            .map(|deleted| deleted.id.clone())
            .unwrap_or_default(),
    });
    v1::DataJob {
        leader: None,
        operation: operation.id.to_string(),
        volumes: volumes.collect(),
        action: Some(action),
    }
}

pub(super) fn repository(view: &StoreView, volume: &OperationVolume) -> Option<Repository> {
    Some(
        view.backup_store(&volume.policy.as_ref()?.store)?
            .repository(&volume.repository),
    )
}

impl Attempt<'_> {
    /// Returns the backups that the operation reports.
    async fn perform(&self) -> Result<Vec<Backup>, AttemptError> {
        let check = |percent| self.simple(Action::Check(percent));
        match self.operation.kind {
            OperationKind::Backup => return self.back_up().await,
            OperationKind::RemoveBackup => return self.remove_backup().await,
            OperationKind::Check => drop(check(CHECK_PERCENT.into()).await?),
            OperationKind::FullCheck => drop(check(100).await?),
            OperationKind::Restore | OperationKind::Move => self.replace().await?,
        }
        Ok(Vec::new())
    }

    pub(super) fn job(&self, action: Action) -> v1::DataJob {
        job(&self.runner.handle.view(), &self.operation, action)
    }

    /// Runs a job on the operation's node that needs no further message.
    pub(super) async fn simple(&self, action: Action) -> Result<v1::DataJobResult, JobError> {
        self.run_on(&self.operation.node, self.job(action)).await
    }

    pub(super) async fn run_on(
        &self,
        node: &NodeId,
        job: v1::DataJob,
    ) -> Result<v1::DataJobResult, JobError> {
        let work = async {
            self.jobs
                .start(node, job)
                .await?
                .finish(|progress| self.report(progress))
                .await
        };
        tokio::select! {
            result = work => result.inspect(|result| self.warn(result.warnings.clone())),
            error = self.jobs.node_lost(node) => Err(error),
        }
    }

    pub(super) fn warn(&self, warnings: impl IntoIterator<Item = String>) {
        self.warnings().extend(warnings);
    }

    fn warnings(&self) -> MutexGuard<'_, BTreeSet<String>> {
        // Ignoring poisoning is safe: the warnings are independent.
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records when the jobs stall and resume. Returns only if that fails.
    async fn record_stalls(&self) -> String {
        let mut changes = self.stalled.subscribe();
        let mut stalled = false;
        loop {
            // The sender lives as long as `self`, so this cannot fail.
            drop(changes.wait_for(|now| *now != stalled).await);
            stalled = !stalled;
            if let Err(error) = self.advance(OperationProgress::Stalled(stalled)).await {
                return error;
            }
        }
    }

    pub(super) fn report(&self, progress: v1::DataJobProgress) {
        self.stalled.send_replace(progress.stalled);
        self.runner.with_transfers(|transfers| {
            let entry = transfers.entry(self.operation.id.clone()).or_default();
            (entry.done, entry.total) = (progress.done, progress.total);
        });
    }

    pub(super) async fn advance(&self, progress: OperationProgress) -> Result<(), String> {
        let id = self.operation.id.clone();
        let attempt = self.operation.attempts;
        self.runner
            .propose(VolumeChange::Advance {
                id,
                attempt,
                progress,
            })
            .await
    }

    pub(super) async fn enter(&self, step: OperationStep) -> Result<(), AttemptError> {
        self.advance(OperationProgress::Step(step))
            .await
            .map_err(AttemptError::Interrupted)
    }

    pub(super) fn report_remaining(&self, remaining: u64) {
        self.runner.with_transfers(|transfers| {
            transfers.entry(self.operation.id.clone()).or_default().remaining = remaining;
        });
    }

    /// Answers a backup that is ready for its last pass. The tasks stay stopped until the operation leaves that step.
    pub(super) async fn quiesce(&self, input: &JobInput, remaining: u64) -> Result<(), AttemptError> {
        self.report_remaining(remaining);
        self.enter(OperationStep::Stopping).await?;
        let stopped = self.jobs.until(|view| holds::is_quiet(view, &self.operation));
        timeout(STOP_TIMEOUT, stopped)
            .await
            .or(Err(AttemptError::Failed(STOP_ERROR.to_owned())))?;
        input.send(Request::Quiesced(v1::NoParameters {})).await;
        Ok(())
    }
}

impl From<JobError> for AttemptError {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Failed { .. } => Self::Failed(error.to_string()),
            JobError::Lost { .. } => Self::Lost(error.to_string()),
        }
    }
}
