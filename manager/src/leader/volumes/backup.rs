//! The steps of a backup: read each volume's history, continue it, and remove the backups that have expired.

use super::{
    jobs::{JobCall, JobError, host_name, repository_job},
    operation::{Attempt, AttemptError, repository},
};
use crate::driver::wall_now;
use shoal_api::v1::{self, data_job::Action, data_job_event::Event};
use shoal_core::{
    data::volumes::{backups, history::History},
    model::{Backup, BackupPolicy, Consistency, OperationStep, OperationVolume},
    request::OperationProgress,
};

impl Attempt<'_> {
    pub(super) async fn back_up(&self) -> Result<Vec<Backup>, AttemptError> {
        let node = &self.operation.node;
        let volumes = &self.operation.volumes;
        let mut histories = Vec::new();
        for volume in volumes {
            histories.push(self.read_history(volume).await?);
        }
        let job = self.backup_job(&histories)?;
        let made = tokio::select! {
            result = async { self.follow_backup(self.jobs.start(node, job).await?).await } => result?,
            error = self.jobs.node_lost(node) => return Err(error.into()),
        };
        for ((volume, (mut history, mut listed)), backup) in volumes.iter().zip(histories).zip(&made) {
            listed.push(backup.clone());
            history.release_instants(volumes.iter().map(|volume| volume.name.as_str()));
            self.expire(volume, &history, &listed).await?;
        }
        Ok(made)
    }

    /// Removes the operation's backup, and returns the newest remaining one of the volume's history.
    pub(super) async fn remove_backup(&self) -> Result<Vec<Backup>, AttemptError> {
        let mut newest = Vec::new();
        for volume in &self.operation.volumes {
            self.on_repository(volume, Action::Remove(v1::NoParameters {}))
                .await?;
            let (history, listed) = self.read_history(volume).await?;
            newest.extend(history.newest(&listed).cloned());
        }
        Ok(newest)
    }

    async fn read_history(&self, volume: &OperationVolume) -> Result<(History, Vec<Backup>), JobError> {
        let listed = self
            .on_repository(volume, Action::List(v1::NoParameters {}))
            .await?;
        let view = self.runner.handle.view();
        Ok((
            History::of_volume(&view, (&volume.name, volume.replica), None, &listed),
            listed,
        ))
    }

    /// Returns the job that continues the volumes' histories.
    fn backup_job(&self, histories: &[(History, Vec<Backup>)]) -> Result<v1::DataJob, AttemptError> {
        let now = wall_now();
        let generations = histories
            .iter()
            .map(|(history, listed)| history.next_generation(listed, now));
        let mut job = self.job(Action::Backup(
            self.backup_settings(generations.max().unwrap_or(0)),
        ));
        for ((volume, source), (history, listed)) in
            self.operation.volumes.iter().zip(&mut job.volumes).zip(histories)
        {
            let name = &volume.name;
            let is_scheduled = volume.policy.as_ref().is_some_and(BackupPolicy::is_scheduled);
            if is_scheduled && history.would_supersede(listed) {
                let replica = volume.replica;
                let host = host_name(&self.runner.handle.view(), &self.operation.node);
                return Err(AttemptError::Failed(format!(
                    "the store has earlier backups of {name} that this cluster has no record of; restore one (shoal \
                     volume restore {name} --replica {replica}), or begin a new history with the present data (shoal \
                     volume backup {name} --node {host})"
                )));
            }
            self.warn(history.rival_warning(name, listed));
            source.lineage = history
                .next_lineage(name, listed, (!is_scheduled).then_some(now))
                .map(Into::into);
        }
        Ok(job)
    }

    /// Applies the volume's retention and records the result. A failure does not fail the backup.
    async fn expire(
        &self,
        volume: &OperationVolume,
        history: &History,
        listed: &[Backup],
    ) -> Result<(), AttemptError> {
        let keep = volume
            .policy
            .as_ref()
            .map(|policy| policy.keep)
            .unwrap_or_default();
        let values = history.expired(listed, keep, wall_now());
        let mut error = String::new();
        if !keep.keeps_all()
            && let Err(failure) = self
                .on_repository(volume, Action::Expire(v1::StringList { values }))
                .await
        {
            error = failure.to_string();
            self.warn([format!(
                "old backups of {} were not removed: {error}",
                volume.name
            )]);
        }
        let name = volume.name.clone();
        let replica = volume.replica;
        self.advance(OperationProgress::Retention { name, replica, error })
            .await
            .map_err(AttemptError::Interrupted)
    }

    /// Runs a job on the volume's repository and backup. Returns the backups that it lists.
    async fn on_repository(&self, volume: &OperationVolume, action: Action) -> Result<Vec<Backup>, JobError> {
        let view = self.runner.handle.view();
        let node = backups::repository_node(&view, &self.operation.node);
        let repository = repository(&view, volume).ok_or_else(|| JobError::Failed {
            host: host_name(&view, &node),
            message: "the backup store was removed".to_owned(),
        })?;
        drop(view);
        let backup = volume.backup.as_ref().map_or("", |backup| backup.id.as_str());
        let result = self
            .run_on(&node, repository_job((repository, backup), action))
            .await?;
        Ok(result.backups.into_iter().map(Into::into).collect())
    }

    async fn follow_backup(&self, mut call: JobCall) -> Result<Vec<Backup>, AttemptError> {
        loop {
            match call.next().await? {
                Event::Progress(progress) => self.report(progress),
                Event::Ready(remaining) => self.quiesce(&call.input, remaining).await?,
                Event::Captured(_) => self.enter(OperationStep::Copying).await?,
                Event::Done(result) => {
                    if !result.warnings.is_empty() {
                        self.advance(OperationProgress::FoundDamage)
                            .await
                            .map_err(AttemptError::Interrupted)?;
                    }
                    self.warn(result.warnings);
                    return Ok(result.backups.into_iter().map(Into::into).collect());
                }
                Event::Data(_) | Event::Descriptions(_) | Event::Failed(_) => {}
            }
        }
    }

    /// Combines the volumes' policies: the strictest consistency applies to all.
    fn backup_settings(&self, generation: u64) -> v1::BackupJob {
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
            generation,
            hooks: hooks
                .map(|(service, hooks)| v1::ServiceHooks {
                    service,
                    hooks: Some(hooks.into()),
                })
                .collect(),
        }
    }
}
