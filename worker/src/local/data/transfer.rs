//! Stages restored or moved volumes, installs them, and sets outdated copies aside.

use super::sources::{DataSource, Description};
use super::{DataJob, JobFailure, JobResult, Reply, Request, end, repository_of, unexpected};
use crate::host_paths::Action;
use bytes::BytesMut;
use shoal_agent_runtime::volumes::{DataPlace, VolumeSpec};
use shoal_api::limits::CHUNK_BYTES;
use shoal_api::v1::{self, StaleReason};
use shoal_core::volumes::is_path;
use shoal_core::{error_chain, model::is_project_image};
use shoal_data_protocol::{Command, DataProcess, Event, Job, Outcome};
use shoal_images::image::{Digest, Progress, Reference};
use std::collections::BTreeMap;
use std::path::PathBuf;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Notify;
use tonic::Streaming;

/// The file beside a staged folder that marks it as a compose project's.
const PROJECT_MARKER: &str = "project";

impl DataJob {
    /// Fetches images, given their references by digest.
    pub(super) async fn fetch_images(&self, images: BTreeMap<String, String>) -> JobResult<()> {
        let (storage, progress) = (&self.worker.storage, Progress::none());
        for (digest, image) in images {
            if is_project_image(&image) {
                storage
                    .project_files
                    .fetch(&image, &progress)
                    .await
                    .map_err(JobFailure)?;
                continue;
            }
            let digest: Digest = digest.parse()?;
            let pinned = image.parse::<Reference>()?.with_digest(digest.clone());
            let fetched = storage
                .image_fetcher
                .fetch(self.runtime.images(), (&pinned, &digest), &progress)
                .await;
            fetched.map_err(|error| {
                JobFailure(format!("cannot fetch image {image}: {}", error_chain(&error)))
            })?;
        }
        Ok(())
    }

    pub(super) async fn restore(&self) -> JobResult<()> {
        let sources = self.sources().await?;
        let copies = self
            .runtime
            .volumes()
            .stage(&self.operation, &places(&sources))
            .await?;
        for ((volume, source), target) in self.volumes.iter().zip(&sources).zip(copies) {
            let job = Job::Restore {
                repository: repository_of(volume)?,
                backup: volume.backup.clone(),
                target: target.clone(),
            };
            let Outcome::Restored { description } = self.execute(&job).await? else {
                return Err(JobFailure("shoal-data did not describe the backup".to_owned()));
            };
            self.seal(source, target, &description).await?;
        }
        Ok(())
    }

    pub(super) async fn send(&self, requests: Streaming<v1::DataJobRequest>) -> JobResult<()> {
        let sources = self.sources().await?;
        if let Some((name, dir)) = sources
            .iter()
            .find_map(|it| Some((&it.description.name, it.description.bound_dir.as_ref()?)))
        {
            return Err(JobFailure(format!(
                "volume {name} is bound to the folder {dir}, and only plain volumes can be moved"
            )));
        }
        let values: Result<_, _> = sources
            .iter()
            .map(|source| serde_json::to_string(&source.description))
            .collect();
        self.reply(Reply::Descriptions(v1::StringList { values: values? }))
            .await?;
        let dirs = sources
            .iter()
            .map(DataSource::existing_dir)
            .collect::<JobResult<_>>()?;
        self.transfer(&Job::Send { dirs }, &sources, requests).await
    }

    pub(super) async fn receive(&self, requests: Streaming<v1::DataJobRequest>) -> JobResult<()> {
        let sources = self.sources().await?;
        if let Some(source) = sources.iter().find(|source| source.dir.is_some()) {
            return Err(JobFailure(format!(
                "another volume named {} exists",
                source.description.name
            )));
        }
        let dirs = self
            .runtime
            .volumes()
            .stage(&self.operation, &places(&sources))
            .await?;
        self.transfer(&Job::Receive { dirs: dirs.clone() }, &sources, requests)
            .await?;
        for ((volume, source), copy) in self.volumes.iter().zip(&sources).zip(dirs) {
            self.seal(source, copy, &volume.description).await?;
        }
        Ok(())
    }

    pub(super) async fn install(&self, time: i64) -> JobResult<()> {
        let sources = self.sources().await?;
        self.stopped_users(&sources).await?;
        let volumes = self.runtime.volumes();
        for source in sources
            .iter()
            .filter(|source| source.description.bound_dir.is_some())
        {
            volumes.unmount(&source.description.name).await?;
        }
        let places = places(&sources);
        let copies = volumes.staged_paths(&self.operation, &places)?;
        volumes
            .install(
                &self.operation,
                &places,
                suffix("before", jiff::Timestamp::from_nanosecond(time.into())?),
            )
            .await?;
        for (volume, copy) in self
            .volumes
            .iter()
            .zip(copies)
            .filter(|(volume, _)| is_path(&volume.name))
        {
            let is_project = tokio::fs::try_exists(copy.with_file_name(PROJECT_MARKER)).await?;
            let action = if is_project { Action::Claim } else { Action::Hold };
            self.worker
                .storage
                .host_paths
                .inspect(vec![volume.name.clone()], action)
                .await?;
        }
        Ok(())
    }

    pub(super) async fn discard(&self) -> JobResult<()> {
        let mut places = Vec::new();
        for volume in &self.volumes {
            // A volume that cannot be replaced was never staged.
            places.extend(self.source(&volume.name).await.map(|source| source.place));
        }
        Ok(self.runtime.volumes().discard(&self.operation, &places).await?)
    }

    pub(super) async fn set_aside(&self, reason: StaleReason) -> JobResult<()> {
        let sources = self.sources().await?;
        self.stopped_users(&sources).await?;
        let is_moved = reason == StaleReason::Moved;
        for source in sources {
            let name = source.description.name;
            // Of a volume that binds a folder, only the volume is renamed.
            let place = if is_path(&name) {
                source.place
            } else {
                DataPlace::Volume(name.clone())
            };
            let suffix = suffix(
                if is_moved { "moved" } else { "diverged" },
                jiff::Timestamp::now(),
            );
            tracing::info!(
                volume = name,
                suffix,
                "setting an outdated copy of a volume aside"
            );
            self.runtime.volumes().set_aside(place, suffix, is_moved).await?;
            if is_path(&name) {
                self.worker
                    .storage
                    .host_paths
                    .inspect(vec![name], Action::Check)
                    .await?;
            }
        }
        Ok(())
    }

    /// Gives a complete copy the settings in `description`.
    async fn seal(&self, source: &DataSource, copy: PathBuf, description: &str) -> JobResult<()> {
        // A backup that restic made has no description.
        let description: Description = serde_json::from_str(description).unwrap_or_default();
        let is_same = description.name == source.description.name;
        if let Some(dir) = description
            .bound_dir
            .filter(|_| is_same && matches!(source.place, DataPlace::Volume(_)))
        {
            return Err(JobFailure(format!(
                "volume {} was bound to the folder {dir}; create it with the same options on this node first, or restore it under another name",
                description.name
            )));
        }
        if is_same && description.is_project {
            tokio::fs::write(copy.with_file_name(PROJECT_MARKER), "").await?;
        }
        let labels = if is_same {
            description.labels
        } else {
            Default::default()
        };
        Ok(self
            .runtime
            .volumes()
            .seal(
                copy,
                VolumeSpec {
                    labels,
                    ..VolumeSpec::default()
                },
            )
            .await?)
    }

    /// Runs one side of a move, and relays its data through the call.
    async fn transfer(
        &self,
        job: &Job,
        sources: &[DataSource],
        requests: Streaming<v1::DataJobRequest>,
    ) -> JobResult<()> {
        let (mut process, socket) = self.worker.facts.data_program.start_transfer(job).await?;
        let ((output, input), quiesced) = (socket.into_split(), Notify::new());
        let work = async {
            // Send all output before the result, since the other side needs it to finish.
            let running = async {
                tokio::try_join!(
                    self.supervise(&mut process, sources, &quiesced),
                    self.relay_output(output)
                )
            };
            tokio::select! {
                result = running => result.map(drop),
                () = relay_input(requests, input, &quiesced) => Err(JobFailure::cancelled()),
            }
        };
        let result = self.unless_cancelled(work).await.flatten();
        end(process).await;
        result
    }

    async fn supervise(
        &self,
        process: &mut DataProcess,
        sources: &[DataSource],
        quiesced: &Notify,
    ) -> JobResult<()> {
        match self.next_event(process).await? {
            Event::Done(_) => return Ok(()),
            Event::Ready { remaining } => self.reply(Reply::Ready(remaining)).await?,
            other => return Err(unexpected(&other)),
        }
        quiesced.notified().await;
        let users = self.stopped_users(sources).await?;
        process.send(Command::Quiesced).await?;
        self.outcome(process).await?;
        self.check_undisturbed(sources, &users).await
    }

    async fn relay_output(&self, mut output: OwnedReadHalf) -> JobResult<()> {
        loop {
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
            match output.read_buf(&mut chunk).await {
                Ok(1..) => self.reply(Reply::Data(chunk.freeze())).await?,
                // The process has exited, and reports why.
                Ok(0) | Err(_) => return Ok(()),
            }
        }
    }
}

/// Passes the leader's messages on until the call ends.
async fn relay_input(
    mut requests: Streaming<v1::DataJobRequest>,
    mut input: OwnedWriteHalf,
    quiesced: &Notify,
) {
    while let Ok(Some(message)) = requests.message().await {
        match message.request {
            // If the process has exited, it reports why.
            Some(Request::Data(bytes)) => drop(input.write_all(&bytes).await),
            Some(Request::Quiesced(_)) => quiesced.notify_one(),
            Some(Request::Job(_)) | None => return,
        }
    }
}

fn places(sources: &[DataSource]) -> Vec<DataPlace> {
    sources.iter().map(|source| source.place.clone()).collect()
}

fn suffix(kind: &str, time: jiff::Timestamp) -> String {
    format!(".{kind}-{}", time.strftime("%Y%m%d-%H%M%S"))
}
