//! `Local.RunDataJob`: carries out one step of a backup, restore or move for the leader.
//!
//! `shoal-data` does the copying. A job ends when its call does, or when a newer leader sends one. It runs in
//! its own task, so that it still thaws containers and runs hooks afterwards.

mod archive;
mod backup;
mod hooks;
mod registry;
mod sources;
mod staging;
mod transfer;
mod trash;

pub(super) use archive::ExportStream;
pub(crate) use registry::DataJobs;

use super::{LocalService, WorkerView};
use crate::data::trash::Trash;
use futures::{StreamExt as _, stream::BoxStream};
use shoal_agent_runtime::Runtime;
use shoal_api::convert::{Details, status};
use shoal_api::limits::STREAM_CHUNKS;
use shoal_api::v1::{
    self, ErrorCode, data_job::Action, data_job_event::Event as Reply, data_job_request::Request,
};
use shoal_core::error_chain;
use shoal_core::model::{Backup, Repository};
use shoal_data_protocol::{Command, DataProcess, Event, Job, Outcome, STALL_TIMEOUT, STALL_WARNING};
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

pub(super) type DataJobEvents = BoxStream<'static, Result<v1::DataJobEvent, Status>>;

/// Maximum number of warnings that are passed on from one process. They end up in one line.
const MAX_WARNINGS: usize = 8;

/// Why a job failed, as a message for a user.
#[derive(Debug)]
struct JobFailure(String);

type JobResult<T> = Result<T, JobFailure>;

/// A running job.
struct DataJob {
    runtime: Runtime,
    worker: WorkerView,
    operation: String,
    volumes: Vec<v1::DataJobVolume>,
    replies: mpsc::Sender<Result<v1::DataJobEvent, Status>>,
    /// Cancelled when a newer leader takes over.
    superseded: CancellationToken,
    warnings: Mutex<Vec<String>>,
}

impl LocalService {
    pub(super) async fn start_data_job(
        &self,
        mut requests: Streaming<v1::DataJobRequest>,
    ) -> Result<DataJobEvents, Status> {
        let first = requests.message().await?.and_then(|message| message.request);
        let Some(Request::Job(v1::DataJob {
            leader,
            operation,
            volumes,
            action: Some(action),
        })) = first
        else {
            return Err(status(Details::new(
                ErrorCode::Invalid,
                "expected a job with an action that this node knows",
            )));
        };
        let worker = self.worker.borrow().clone();
        let worker = worker.ok_or_else(|| {
            status(Details::new(
                ErrorCode::Unavailable,
                "the node's worker is not running",
            ))
        })?;
        let superseded = worker.storage.data_jobs.admit(leader.map(Into::into));
        let superseded = superseded
            .ok_or_else(|| status(Details::new(ErrorCode::Stale, "the cluster has a newer leader")))?;
        let (replies, receiver) = mpsc::channel(STREAM_CHUNKS);
        let job = DataJob {
            runtime: self.runtime.clone(),
            worker,
            operation,
            volumes,
            replies,
            superseded,
            warnings: Mutex::default(),
        };
        tokio::spawn(async move {
            let last = match Box::pin(job.run(action, requests)).await {
                Ok(result) => Reply::Done(result),
                Err(JobFailure(message)) => Reply::Failed(message),
            };
            // The leader may be gone.
            drop(job.reply(last).await);
        });
        Ok(ReceiverStream::new(receiver).boxed())
    }
}

impl DataJob {
    async fn run(
        &self,
        action: Action,
        requests: Streaming<v1::DataJobRequest>,
    ) -> JobResult<v1::DataJobResult> {
        let is_exclusive = !matches!(action, Action::Measure(_));
        let names = self
            .volumes
            .iter()
            .filter(|volume| is_exclusive && !volume.name.is_empty());
        let names = names.map(|volume| volume.name.clone()).collect();
        let _lock = self
            .unless_cancelled(self.worker.storage.data_jobs.lock(names))
            .await?;
        let mut result = v1::DataJobResult::default();
        match action {
            Action::Backup(settings) => result.backups = to_wire(self.back_up(settings, requests).await?),
            Action::FetchImages(job) => self.unless_cancelled(self.fetch_images(job.images)).await??,
            Action::Restore(_) => self.restore().await?,
            Action::Send(_) => self.send(requests).await?,
            Action::Receive(_) => self.receive(requests).await?,
            Action::Install(install) => self.install(install.time).await?,
            Action::Discard(_) => self.discard().await?,
            Action::Undelete(_) => self.undelete().await?,
            Action::Delete(_) => self.delete().await?,
            Action::SetAside(job) => self.set_aside(job.reason()).await?,
            Action::Measure(_) => result.sizes = self.unless_cancelled(self.measure()).await?,
            Action::Init(_) => drop(self.maintain(|repository, _| Job::Init { repository }).await?),
            Action::List(_) => {
                result.backups = to_wire(self.list().await?);
            }
            Action::ListRepositories(_) => {
                if let Outcome::Repositories(paths) = self
                    .maintain(|repository, _| Job::Repositories { repository })
                    .await?
                {
                    result.repositories = paths;
                }
            }
            Action::Retain(_) => {
                return Err(Status::invalid_argument("the leader must name the backups to expire").into());
            }
            Action::Expire(ids) => self.expire(ids.values).await?,
            Action::Pin(pinned) => drop(
                self.maintain(|repository, backup| Job::Pin {
                    repository,
                    backup,
                    pinned,
                })
                .await?,
            ),
            Action::Remove(_) => drop(
                self.maintain(|repository, backup| Job::Remove { repository, backup })
                    .await?,
            ),
            Action::Check(percent) => {
                let read_percent = u8::try_from(percent)?;
                self.maintain(|repository, _| Job::Check {
                    repository,
                    read_percent,
                })
                .await?;
            }
        }
        result.warnings = std::mem::take(&mut *self.warnings.lock().await);
        Ok(result)
    }

    async fn list(&self) -> JobResult<Vec<Backup>> {
        self.maintain(|repository, _| Job::List { repository })
            .await
            .map(backups_of)
    }

    async fn expire(&self, backups: Vec<String>) -> JobResult<()> {
        self.maintain(|repository, _| Job::Expire { repository, backups })
            .await
            .map(drop)
    }

    /// Runs a job on the first volume's repository and backup.
    async fn maintain(&self, job: impl FnOnce(Repository, String) -> Job) -> JobResult<Outcome> {
        let volume = self
            .volumes
            .first()
            .ok_or_else(|| JobFailure("the job names no repository".to_owned()))?;
        self.execute(&job(repository_of(volume)?, volume.backup.clone()))
            .await
    }

    /// Runs `shoal-data` to its end.
    async fn execute(&self, job: &Job) -> JobResult<Outcome> {
        let mut process = self.worker.facts.data_program.start(job).await?;
        let result = self.unless_cancelled(self.outcome(&mut process)).await;
        end(process).await;
        result?
    }

    async fn outcome(&self, process: &mut DataProcess) -> JobResult<Outcome> {
        match self.next_event(process).await? {
            Event::Done(outcome) => {
                self.warnings
                    .lock()
                    .await
                    .extend(process.warnings().iter().take(MAX_WARNINGS).cloned());
                Ok(outcome)
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the next event of `shoal-data` other than progress, and lets it have the space of the trash.
    async fn next_event(&self, process: &mut DataProcess) -> JobResult<Event> {
        loop {
            match self.next_unless_stalled(process).await? {
                Event::Progress { done, total } => self.report_progress(done, total, false),
                Event::NeedsRoom { dir, bytes } => {
                    Trash::new(&self.runtime).make_room(&dir, bytes).await;
                    process.send(Command::Proceed).await?;
                }
                event => return Ok(event),
            }
        }
    }

    /// Returns the next event. Reports a job on a repository that stays silent, and eventually fails it.
    async fn next_unless_stalled(&self, process: &mut DataProcess) -> JobResult<Event> {
        if self.volumes.iter().all(|volume| volume.repository.is_none()) {
            return Ok(process.next().await?);
        }
        if let Ok(event) = timeout(STALL_WARNING, process.next()).await {
            return Ok(event?);
        }
        self.report_progress(0, 0, true);
        let event = timeout(STALL_TIMEOUT, process.next()).await.map_err(|_elapsed| {
            JobFailure(format!(
                "the backup store made no progress for {} minutes",
                STALL_TIMEOUT.as_secs() / 60
            ))
        })?;
        self.report_progress(0, 0, false);
        Ok(event?)
    }

    /// Sends the progress to the leader if there is room.
    fn report_progress(&self, done: u64, total: u64, stalled: bool) {
        let event = Some(Reply::Progress(v1::DataJobProgress { done, total, stalled }));
        drop(self.replies.try_send(Ok(v1::DataJobEvent { event })));
    }

    async fn reply(&self, reply: Reply) -> JobResult<()> {
        let sent = self.replies.send(Ok(v1::DataJobEvent { event: Some(reply) }));
        self.unless_cancelled(sent)
            .await?
            .or(Err(JobFailure::cancelled()))
    }

    async fn unless_cancelled<T>(&self, work: impl Future<Output = T>) -> JobResult<T> {
        tokio::select! {
            biased;
            () = self.superseded.cancelled() => Err(JobFailure::cancelled()),
            () = self.replies.closed() => Err(JobFailure::cancelled()),
            result = work => Ok(result),
        }
    }
}

impl JobFailure {
    fn cancelled() -> Self {
        Self("the leader has ended the job".to_owned())
    }
}

impl<E: std::error::Error> From<E> for JobFailure {
    fn from(error: E) -> Self {
        Self(error_chain(&error))
    }
}

/// Waits until the process has exited, so that the next job finds its files unchanged.
async fn end(process: DataProcess) {
    if let Err(error) = process.kill().await {
        tracing::debug!(%error, "cannot kill shoal-data");
    }
}

fn repository_of(volume: &v1::DataJobVolume) -> JobResult<Repository> {
    Ok(volume.repository.clone().unwrap_or_default().try_into()?)
}

fn backups_of(outcome: Outcome) -> Vec<Backup> {
    match outcome {
        Outcome::Backups(backups) => backups,
        Outcome::Empty | Outcome::Repositories(_) | Outcome::Restored { .. } => Vec::new(),
    }
}

fn to_wire(backups: Vec<Backup>) -> Vec<v1::Backup> {
    backups.into_iter().map(Into::into).collect()
}

fn unexpected(event: &Event) -> JobFailure {
    JobFailure(format!("shoal-data sent an unexpected message: {event:?}"))
}
