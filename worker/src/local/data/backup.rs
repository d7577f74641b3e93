//! Backs up volumes: runs the hooks, and keeps the containers still during the last pass over the files.

use super::sources::DataSource;
use super::{DataJob, JobFailure, JobResult, Reply, Request, backups_of, end, repository_of, unexpected};
use crate::tasks::hooks::describe_failure;
use crate::tasks::node_runtime::run_hook;
use futures::future::join_all;
use shoal_agent_runtime::{ContainerId, ContainerState, DataUser};
use shoal_api::v1;
use shoal_core::model::{Backup, BackupHooks, Chunking, Consistency, Hook};
use shoal_data_protocol::{BackupJob, BackupSource, Command, DataProcess, Event, Job};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Streaming;

/// The time limit of one hook. It allows for a dump of a large database.
const HOOK_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long `post_backup` hooks wait for a task that was stopped for the backup to run again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The hooks of one service, or of any container if the name is empty.
type ServiceHooks = (String, BackupHooks);

impl DataJob {
    pub(super) async fn back_up(
        &self,
        settings: v1::BackupJob,
        requests: Streaming<v1::DataJobRequest>,
    ) -> JobResult<Vec<Backup>> {
        self.verify().await?;
        let sources = self.sources().await?;
        let consistency = Consistency::try_from(settings.consistency())?;
        let mut hooks: Vec<ServiceHooks> = Vec::new();
        for entry in &settings.hooks {
            // Without a running container, the files are at rest and need no hook.
            if self.hook_container(&sources, &entry.service).await?.is_some() {
                hooks.push((
                    entry.service.clone(),
                    entry.hooks.clone().unwrap_or_default().try_into()?,
                ));
            }
        }
        let work = async {
            for (service, hooks) in &hooks {
                self.unless_cancelled(self.run_hooks(
                    &sources,
                    service,
                    ("pre_backup", &hooks.pre),
                    Duration::ZERO,
                ))
                .await??;
            }
            self.copy(&sources, (consistency, &settings), requests).await
        };
        let mut result = work.await;
        let wait = if consistency == Consistency::Stop {
            RESTART_TIMEOUT
        } else {
            Duration::ZERO
        };
        for (service, hooks) in &hooks {
            let post = self
                .run_hooks(&sources, service, ("post_backup", &hooks.post), wait)
                .await;
            result = result.and_then(|backups| post.map(|()| backups));
        }
        result
    }

    async fn copy(
        &self,
        sources: &[DataSource],
        (consistency, settings): (Consistency, &v1::BackupJob),
        requests: Streaming<v1::DataJobRequest>,
    ) -> JobResult<Vec<Backup>> {
        let scratch = self.runtime.volumes().scratch(&self.operation).await?;
        let work = async {
            // The hooks may have taken long.
            self.verify().await?;
            let job = self.backup_job(sources, scratch.clone(), (consistency, settings.generation))?;
            let mut process = self.worker.facts.data_program.start(&job).await?;
            let captured = match consistency {
                Consistency::Live => Ok(()),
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
                    .unless_cancelled(self.commit(&mut process, consistency))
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

    async fn commit(&self, process: &mut DataProcess, consistency: Consistency) -> JobResult<Vec<Backup>> {
        if consistency != Consistency::Live {
            self.verify().await?;
            process.send(Command::Commit).await?;
        }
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
                description: serde_json::to_string(&source.description)?,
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
        match self.next_event(process).await? {
            Event::Captured => self.check_undisturbed(sources, users).await,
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
        let capture = self.unless_cancelled(self.capture(process, sources, &users));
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
        join_all(leases.into_iter().flatten().map(|lease| lease.thaw())).await;
        writers
            .iter()
            .for_each(|id| self.worker.pauses.set(id, self.runtime.is_paused(id)));
        result
    }

    /// Returns a running container of the service that mounts the volumes.
    async fn hook_container(&self, sources: &[DataSource], service: &str) -> JobResult<Option<ContainerId>> {
        let posted = self.worker.board.all();
        let is_of_service = |id: &ContainerId| {
            posted
                .iter()
                .any(|posted| posted.container == *id && posted.task.service_name == service)
        };
        let mut users = self.users(sources).await?;
        users.retain(|user| {
            user.state == ContainerState::Running && (service.is_empty() || is_of_service(&user.id))
        });
        Ok(users
            .into_iter()
            .max_by_key(|user| user.writes)
            .map(|user| user.id))
    }

    /// Runs hooks in order, after waiting for at most `wait` until the service has a running container.
    async fn run_hooks(
        &self,
        sources: &[DataSource],
        service: &str,
        (kind, hooks): (&str, &[Hook]),
        wait: Duration,
    ) -> JobResult<()> {
        let deadline = Instant::now() + wait;
        for (index, hook) in hooks.iter().enumerate() {
            let container = loop {
                match self.hook_container(sources, service).await? {
                    Some(container) => break container,
                    None if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                    None => {
                        return Err(JobFailure(format!(
                            "{kind}[{index}] was not run, because its container has stopped"
                        )));
                    }
                }
            };
            let result = timeout(HOOK_TIMEOUT, run_hook(&self.runtime, &container, hook)).await;
            let result = result.or(Err(JobFailure(format!(
                "{kind}[{index}] did not end within an hour"
            ))))?;
            if result.exit_code != Some(0) {
                return Err(JobFailure(describe_failure(kind, (index, hook), &result)));
            }
        }
        Ok(())
    }
}
