//! Carries out one operation, and records each step in the store before it acts on it.

use super::{
    VolumeRunner,
    jobs::{JobCall, JobError, JobInput, NodeJobs},
};
use shoal_api::v1::{self, data_job::Action, data_job_event::Event, data_job_request::Request};
use shoal_core::{
    backup_schedule::CHECK_PERCENT,
    model::{
        Backup, Consistency, OperationId, OperationKind, OperationStep, OperationVolume, Repository,
        VolumeOperation,
    },
    request::{OperationProgress, VolumeChange},
    store::StoreView,
    volumes::{backups, holds},
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// How long an operation waits for tasks to stop. Their grace period is usually ten seconds.
const STOP_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// One attempt at an operation.
pub(super) struct Attempt<'a> {
    pub(super) runner: &'a VolumeRunner,
    pub(super) jobs: &'a NodeJobs,
    pub(super) operation: Arc<VolumeOperation>,
}

/// Why an attempt did not complete.
#[derive(Debug)]
pub(super) enum AttemptError {
    /// The operation has failed, for this reason.
    Failed(String),
    /// The operation is to be tried again.
    Interrupted(String),
}

/// The backups that an operation reports, and a warning.
type Completion = (Vec<Backup>, String);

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
    };
    let result = tokio::select! {
        result = attempt.perform() => result,
        () = jobs.until(|view| view.volume_operation(id).is_none_or(|it| it.is_finished())) => return Ok(()),
    };
    let progress = match result {
        Ok((backups, warning)) => OperationProgress::Complete { backups, warning },
        Err(AttemptError::Failed(error)) => {
            let (kind, volume) = (
                before.kind.name(),
                before.volumes.first().map(|volume| &volume.name),
            );
            tracing::warn!(kind, volume, error, "an operation on a volume failed");
            OperationProgress::Fail { error }
        }
        Err(AttemptError::Interrupted(error)) => return Err(error),
    };
    attempt.advance(progress).await
}

/// Returns a job for the operation's volumes. A restore leaves out those without a backup.
pub(super) fn job(view: &StoreView, operation: &VolumeOperation, action: Action) -> v1::DataJob {
    let volumes = operation
        .volumes
        .iter()
        .filter(|it| operation.kind != OperationKind::Restore || it.backup.is_some());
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
    });
    v1::DataJob {
        leader: None,
        operation: operation.id.to_string(),
        volumes: volumes.collect(),
        action: Some(action),
    }
}

fn repository(view: &StoreView, volume: &OperationVolume) -> Option<Repository> {
    Some(
        view.backup_store(&volume.policy.as_ref()?.store)?
            .repository(&volume.repository),
    )
}

impl Attempt<'_> {
    async fn perform(&self) -> Result<Completion, AttemptError> {
        let check = |percent| self.simple(Action::Check(percent));
        match self.operation.kind {
            OperationKind::Backup => return self.back_up().await,
            OperationKind::RemoveBackup => {
                self.simple(Action::Remove(v1::NoParameters {})).await?;
                let newest = self
                    .simple(Action::List(v1::NoParameters {}))
                    .await?
                    .backups
                    .pop();
                return Ok((newest.into_iter().map(Into::into).collect(), String::new()));
            }
            OperationKind::Check => drop(check(CHECK_PERCENT.into()).await?),
            OperationKind::FullCheck => drop(check(100).await?),
            OperationKind::Restore | OperationKind::Move => self.replace().await?,
        }
        Ok(Completion::default())
    }

    pub(super) fn job(&self, action: Action) -> v1::DataJob {
        job(&self.runner.handle.view(), &self.operation, action)
    }

    /// Runs a job on the operation's node that needs no further message.
    pub(super) async fn simple(&self, action: Action) -> Result<v1::DataJobResult, JobError> {
        let node = &self.operation.node;
        let work = async {
            self.jobs
                .start(node, self.job(action))
                .await?
                .finish(|progress| self.report(progress))
                .await
        };
        tokio::select! {
            result = work => result,
            error = self.jobs.node_lost(node) => Err(error),
        }
    }

    pub(super) fn report(&self, progress: v1::DataJobProgress) {
        self.runner.with_transfers(|transfers| {
            let entry = transfers.entry(self.operation.id.clone()).or_default();
            (entry.done, entry.total) = (progress.done, progress.total);
        });
    }

    async fn advance(&self, progress: OperationProgress) -> Result<(), String> {
        let (id, attempt) = (self.operation.id.clone(), self.operation.attempts);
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

    /// Stops the tasks that use the volumes, and keeps them stopped until the operation leaves that step.
    pub(super) async fn stop_tasks(&self) -> Result<(), AttemptError> {
        self.enter(OperationStep::Stopping).await?;
        let stopped = timeout(
            STOP_TIMEOUT,
            self.jobs.until(|view| holds::is_quiet(view, &self.operation)),
        )
        .await;
        stopped.or(Err(AttemptError::Failed(
            "the tasks that use the volume did not stop within 15 minutes".to_owned(),
        )))
    }

    /// Answers a job that is ready for its last pass.
    pub(super) async fn quiesce(&self, input: &JobInput, remaining: u64) -> Result<(), AttemptError> {
        self.runner.with_transfers(|transfers| {
            transfers.entry(self.operation.id.clone()).or_default().remaining = remaining;
        });
        self.stop_tasks().await?;
        input.send(Request::Quiesced(v1::NoParameters {})).await;
        Ok(())
    }

    async fn back_up(&self) -> Result<Completion, AttemptError> {
        let node = &self.operation.node;
        for volume in &self.operation.volumes {
            self.check_history(volume).await?;
        }
        let job = self.job(Action::Backup(self.backup_settings()));
        let backups = tokio::select! {
            result = async { self.follow_backup(self.jobs.start(node, job).await?).await } => result?,
            error = self.jobs.node_lost(node) => return Err(error.into()),
        };
        let mut warning = String::new();
        for volume in &self.operation.volumes {
            let keep = volume
                .policy
                .as_ref()
                .map(|policy| policy.keep)
                .filter(|keep| !keep.keeps_all());
            if let Some((keep, repository)) = keep.zip(repository(&self.runner.handle.view(), volume))
                && let Err(error) = self
                    .jobs
                    .on_repository(node, (repository, ""), Action::Retain(keep.into()))
                    .await
            {
                tracing::warn!(volume = volume.name, %error, "cannot remove old backups");
                warning = format!("old backups of {} were not removed: {error}", volume.name);
            }
        }
        Ok((backups, warning))
    }

    /// Fails if a schedule would continue the backups of another cluster, or of a volume that was lost.
    async fn check_history(&self, volume: &OperationVolume) -> Result<(), AttemptError> {
        let first = {
            let view = self.runner.handle.view();
            backups::first_backup_since(&view, volume).zip(repository(&view, volume))
        };
        let Some((since, repository)) = first else {
            return Ok(());
        };
        let list = Action::List(v1::NoParameters {});
        let listed = self
            .jobs
            .on_repository(&self.operation.node, (repository, ""), list)
            .await?;
        if listed
            .iter()
            .all(|backup| i128::from(backup.generation) >= i128::from(since.0))
        {
            return Ok(());
        }
        let name = &volume.name;
        Err(AttemptError::Failed(format!(
            "the store has earlier backups of {name} that this cluster has no record of; restore one (shoal volume \
             restore {name}), or continue them with the present data (shoal volume backup {name})"
        )))
    }

    async fn follow_backup(&self, mut call: JobCall) -> Result<Vec<Backup>, AttemptError> {
        loop {
            match call.next().await? {
                Event::Progress(progress) => self.report(progress),
                Event::Ready(remaining) => self.quiesce(&call.input, remaining).await?,
                Event::Captured(_) => self.enter(OperationStep::Copying).await?,
                Event::Done(result) => return Ok(result.backups.into_iter().map(Into::into).collect()),
                Event::Data(_) | Event::Descriptions(_) | Event::Failed(_) => {}
            }
        }
    }

    /// Combines the volumes' policies: the strictest consistency applies to all.
    fn backup_settings(&self) -> v1::BackupJob {
        let policies = || {
            self.operation
                .volumes
                .iter()
                .filter_map(|volume| volume.policy.as_ref())
        };
        let mut strictest = [Consistency::Stop, Consistency::Pause].into_iter();
        let consistency = strictest.find(|it| policies().any(|policy| policy.consistency == *it));
        let max_pause = policies()
            .map(|policy| policy.max_pause)
            .max()
            .unwrap_or_default();
        let hooks = backups::hooks(&self.runner.handle.view(), &self.operation).into_iter();
        v1::BackupJob {
            consistency: v1::Consistency::from(consistency.unwrap_or(Consistency::Live)).into(),
            max_pause_ns: u64::try_from(max_pause.as_nanos()).unwrap_or(u64::MAX),
            generation: u64::try_from(self.operation.meta.created_at.0).unwrap_or(0),
            hooks: hooks
                .map(|(service, hooks)| v1::ServiceHooks {
                    service,
                    hooks: Some(hooks.into()),
                })
                .collect(),
        }
    }
}

impl From<JobError> for AttemptError {
    fn from(error: JobError) -> Self {
        Self::Failed(error.to_string())
    }
}
