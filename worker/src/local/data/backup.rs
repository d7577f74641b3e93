//! Backs up volumes: runs the hooks, and keeps the containers still during the last pass over the files.

use super::hooks::{HookPlan, START_TIMEOUT};
use super::sources::{DataSource, Description};
use super::{DataJob, JobFailure, JobResult, Reply, Request, backups_of, end, repository_of, unexpected};
use futures::future::join_all;
use shoal_agent_runtime::{ContainerId, ContainerState, DataUser};
use shoal_api::v1;
use shoal_core::model::{Backup, Chunking, Consistency};
use shoal_data_protocol::{BackupJob, BackupSource, Command, DataProcess, Event, Job};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::Streaming;

impl DataJob {
    pub(super) async fn back_up(
        &self,
        settings: v1::BackupJob,
        requests: Streaming<v1::DataJobRequest>,
    ) -> JobResult<Vec<Backup>> {
        self.verify().await?;
        let sources = self.sources().await?;
        let consistency = Consistency::try_from(settings.consistency())?;
        let plan = self
            .unless_cancelled(self.plan_hooks(&sources, &settings.hooks))
            .await??;
        let work = async {
            for (service, hooks) in &plan.active {
                self.unless_cancelled(self.run_hooks(
                    &sources,
                    service,
                    ("pre_backup", &hooks.pre),
                    Duration::ZERO,
                ))
                .await??;
            }
            self.copy(&sources, (consistency, &settings), &plan, requests)
                .await
        };
        let mut result = work.await;
        let wait = if consistency == Consistency::Stop {
            START_TIMEOUT
        } else {
            Duration::ZERO
        };
        for (service, hooks) in &plan.active {
            let post = self
                .run_hooks(&sources, service, ("post_backup", &hooks.post), wait)
                .await;
            result = result.and_then(|backups| match post {
                Ok(()) => Ok(backups),
                Err(JobFailure(cause)) => Err(JobFailure(format!(
                    "{cause}; the backup itself is complete, and can be restored"
                ))),
            });
        }
        result
    }

    async fn copy(
        &self,
        sources: &[DataSource],
        (consistency, settings): (Consistency, &v1::BackupJob),
        plan: &HookPlan,
        requests: Streaming<v1::DataJobRequest>,
    ) -> JobResult<Vec<Backup>> {
        let scratch = self.runtime.volumes().scratch(&self.operation).await?;
        let work = async {
            // The hooks may have taken long.
            self.verify().await?;
            let job = self.backup_job(sources, scratch.clone(), (consistency, settings.generation))?;
            let mut process = self.worker.facts.data_program.start(&job).await?;
            let captured = match consistency {
                Consistency::Live => self
                    .unless_cancelled(self.await_captured(&mut process))
                    .await
                    .flatten(),
                Consistency::Pause => {
                    self.capture_frozen(&mut process, sources, Duration::from_nanos(settings.max_pause_ns))
                        .await
                }
                Consistency::Stop => self
                    .unless_cancelled(self.capture_stopped(&mut process, sources, requests))
                    .await
                    .flatten(),
            };
            let outcome = match captured {
                Ok(()) => self
                    .unless_cancelled(self.commit(&mut process, sources, plan))
                    .await
                    .flatten(),
                Err(error) => Err(error),
            };
            end(process).await;
            outcome
        };
        let result = work.await;
        if let Err(error) = tokio::fs::remove_dir_all(&scratch).await {
            tracing::warn!(%error, path = %scratch.display(), "cannot remove the temporary files of a backup");
        }
        result
    }

    async fn commit(
        &self,
        process: &mut DataProcess,
        sources: &[DataSource],
        plan: &HookPlan,
    ) -> JobResult<Vec<Backup>> {
        self.verify().await?;
        self.check_skipped(sources, plan).await?;
        process.send(Command::Commit).await?;
        self.outcome(process).await.map(backups_of)
    }

    fn backup_job(
        &self,
        sources: &[DataSource],
        scratch: PathBuf,
        (consistency, generation): (Consistency, u64),
    ) -> JobResult<Job> {
        let sources = sources.iter().zip(&self.volumes).map(|(source, volume)| {
            Ok(BackupSource {
                dir: source.existing_dir()?,
                repository: repository_of(volume)?,
                chunking: Chunking::try_from(volume.chunking())?,
                generation,
                lineage: volume.lineage.clone().map(TryInto::try_into).transpose()?,
                exclude: volume.exclude.clone(),
                description: serde_json::to_string(&Description {
                    exclude: Some(volume.exclude.clone()),
                    ..source.description.clone()
                })?,
            })
        });
        Ok(Job::Backup(BackupJob {
            sources: sources.collect::<JobResult<_>>()?,
            scratch,
            consistent: consistency != Consistency::Live,
            host: self.worker.description.borrow().hostname.clone(),
        }))
    }

    /// Waits until `shoal-data` needs the writes to cease. Returns the bytes that it expects to read then.
    async fn await_ready(&self, process: &mut DataProcess) -> JobResult<u64> {
        match self.next_event(process).await? {
            Event::Ready { remaining } => Ok(remaining),
            other => Err(unexpected(&other)),
        }
    }

    /// Runs the last pass, and verifies that none of the containers has run meanwhile.
    async fn capture(
        &self,
        process: &mut DataProcess,
        sources: &[DataSource],
        users: &[DataUser],
    ) -> JobResult<()> {
        process.send(Command::Quiesced).await?;
        self.await_captured(process).await?;
        self.check_undisturbed(sources, users).await
    }

    /// Waits until `shoal-data` no longer reads the files.
    async fn await_captured(&self, process: &mut DataProcess) -> JobResult<()> {
        match self.next_event(process).await? {
            Event::Captured => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    async fn capture_stopped(
        &self,
        process: &mut DataProcess,
        sources: &[DataSource],
        mut requests: Streaming<v1::DataJobRequest>,
    ) -> JobResult<()> {
        self.reply(Reply::Ready(self.await_ready(process).await?)).await?;
        let Ok(Some(v1::DataJobRequest {
            request: Some(Request::Quiesced(_)),
        })) = requests.message().await
        else {
            return Err(JobFailure::cancelled());
        };
        self.capture(process, sources, &self.stopped_users(sources).await?)
            .await?;
        self.reply(Reply::Captured(v1::NoParameters {})).await
    }

    async fn capture_frozen(
        &self,
        process: &mut DataProcess,
        sources: &[DataSource],
        limit: Duration,
    ) -> JobResult<()> {
        let remaining = self.unless_cancelled(self.await_ready(process)).await??;
        let users = self.users(sources).await?;
        let writers = users
            .iter()
            .filter(|user| user.writes && user.state == ContainerState::Running && !user.is_paused);
        let writers: Vec<&ContainerId> = writers.map(|user| &user.id).collect();
        writers.iter().for_each(|id| self.worker.pauses.set(id, true));
        let deadline = Instant::now() + limit;
        let leases = join_all(writers.iter().map(|id| self.runtime.freeze_for(id, limit))).await;
        let unfrozen = writers
            .iter()
            .zip(&leases)
            .find_map(|(id, lease)| Some((*id, lease.as_ref().err()?)));
        let running = || {
            users
                .iter()
                .filter(|user| user.writes && user.state == ContainerState::Running)
        };
        let capture = self.unless_cancelled(async {
            for user in running() {
                self.runtime.copy_logs_out(&user.id).await?;
            }
            self.capture(process, sources, &users).await
        });
        let mut result = match unfrozen {
            Some((id, error)) => Err(JobFailure(format!(
                "cannot freeze container {}: {error}",
                self.container_name(id)
            ))),
            None if writers.is_empty() => capture.await.flatten(),
            None => timeout_at(deadline, capture)
                .await
                .unwrap_or(Err(JobFailure::cancelled()))
                .flatten(),
        };
        if !writers.is_empty() && Instant::now() >= deadline {
            result = Err(JobFailure(format!(
                "the last pass over {} MB of changed files took longer than the pause of {limit:?}; raise max_pause, or use the consistency stop",
                remaining / 1_000_000
            )));
        }
        for user in running() {
            let removed = self.runtime.remove_log_copies(&user.id).await;
            result = result.and(removed.map_err(JobFailure::from));
        }
        join_all(leases.into_iter().flatten().map(|lease| lease.thaw())).await;
        writers
            .iter()
            .for_each(|id| self.worker.pauses.set(id, self.runtime.is_paused(id)));
        result
    }
}
