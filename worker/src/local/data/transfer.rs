//! Stages restored or moved volumes, installs them, and sets outdated copies aside.

use super::sources::{DataSource, Description, folder};
use super::{DataJob, JobFailure, JobResult, Reply, Request, end, repository_of, unexpected};
use crate::data::host_paths::PathProbe;
use bytes::BytesMut;
use shoal_agent_runtime::volumes::{DataPlace, Destination};
use shoal_api::limits::CHUNK_BYTES;
use shoal_api::v1::{self, StaleReason};
use shoal_core::data::volumes::noun;
use shoal_core::model::DataName;
use shoal_data_protocol::{Command, DataProcess, Event, Job, Outcome};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Notify;
use tonic::Streaming;

impl DataJob {
    /// Fetches images, given their references by digest.
    pub(super) async fn fetch_images(&self, images: BTreeMap<String, String>) -> JobResult<()> {
        self.worker
            .storage
            .fetch_images(&self.runtime, images)
            .await
            .map_err(JobFailure)
    }

    pub(super) async fn restore(&self) -> JobResult<()> {
        let mut destinations = Vec::new();
        for volume in &self.volumes {
            let job = Job::Describe {
                repository: repository_of(volume)?,
                backup: volume.backup.clone(),
            };
            let Outcome::Restored { description } = self.execute(&job).await? else {
                return Err(JobFailure("shoal-data did not describe the backup".to_owned()));
            };
            let mut destination = self.destination(volume, &description, true).await?;
            destination.spec.mark_restored();
            destinations.push(destination);
        }
        let staging = self
            .runtime
            .volumes()
            .stage(&self.operation, destinations)
            .await?;
        for (volume, target) in self.volumes.iter().zip(&staging.paths) {
            let job = Job::Restore {
                repository: repository_of(volume)?,
                backup: volume.backup.clone(),
                path: volume.path.clone(),
                target: target.clone(),
            };
            self.execute(&job).await?;
        }
        Ok(self.runtime.volumes().seal(&self.operation).await?)
    }

    pub(super) async fn send(&self, requests: Streaming<v1::DataJobRequest>) -> JobResult<()> {
        self.verify().await?;
        let data = self.data();
        let mut sources = self.sources().await?;
        let mut values = Vec::new();
        for source in &mut sources {
            let name = &source.description.name;
            self.runtime
                .volumes()
                .check_movable(source.existing_dir()?)
                .await?;
            let nested = data.nested(source, None).await?;
            if let Some(inner) = nested
                .iter()
                .find(|inner| DataName::parse(inner).is_volume() || DataName::parse(name).is_volume())
            {
                return Err(JobFailure(format!(
                    "{name} has the files of {} {inner} too, so it cannot be moved",
                    noun(inner)
                )));
            }
            for inner in &nested {
                data.ledger.verify(inner, None).await?;
            }
            // Only a project's folder takes precedence over a copy that stays here, and pins the users of its subfolders.
            let has_inner_mounts = data
                .host_paths()
                .keys()
                .any(|path| path != name && Path::new(path).starts_with(name));
            source.description.is_project |=
                has_inner_mounts || self.runtime.volumes().is_protected(source.place.clone()).await?;
            values.push(serde_json::to_string(&source.description)?);
        }
        self.reply(Reply::Descriptions(v1::StringList { values })).await?;
        let dirs = sources
            .iter()
            .map(DataSource::existing_dir)
            .collect::<JobResult<_>>()?;
        self.transfer(&Job::Send { dirs }, &sources, requests).await?;
        self.verify().await
    }

    pub(super) async fn receive(&self, requests: Streaming<v1::DataJobRequest>) -> JobResult<()> {
        let mut destinations = Vec::new();
        for volume in &self.volumes {
            destinations.push(self.destination(volume, &volume.description, false).await?);
        }
        let staging = self
            .runtime
            .volumes()
            .stage(&self.operation, destinations)
            .await?;
        self.transfer(
            &Job::Receive {
                dirs: staging.paths.clone(),
            },
            &[],
            requests,
        )
        .await?;
        Ok(self.runtime.volumes().seal(&self.operation).await?)
    }

    pub(super) async fn install(&self, time: i64) -> JobResult<()> {
        let time = jiff::Timestamp::from_nanosecond(time.into())?;
        self.data()
            .install(&self.operation, time, &self.identities()?)
            .await?;
        Ok(())
    }

    pub(super) async fn discard(&self) -> JobResult<()> {
        Ok(self.runtime.volumes().discard(&self.operation).await?)
    }

    pub(super) async fn set_aside(&self, reason: StaleReason) -> JobResult<()> {
        if reason == StaleReason::Replaced {
            return self.delete().await;
        }
        let sources = self.sources().await?;
        self.stopped_users(&sources).await?;
        for source in &sources {
            self.data()
                .set_aside(source, reason == StaleReason::Moved)
                .await?;
        }
        Ok(())
    }

    /// Decides where a copy goes, given the description of its original. Only a restore `replaces` files, and only
    /// those of the volume or folder that it names.
    async fn destination(
        &self,
        volume: &v1::DataJobVolume,
        description: &str,
        mut replaces: bool,
    ) -> JobResult<Destination> {
        let data = self.data();
        let name = &volume.name;
        let mut source = data.source(name).await?;
        let exists = source.dir.is_some();
        // A backup that restic made has no description. A copy under another name is a plain volume.
        let original = serde_json::from_str(description)
            .ok()
            .filter(|it: &Description| it.name == *name);
        let kept = original
            .as_ref()
            .map(|original| original.exclude.as_ref().unwrap_or(&volume.exclude).clone());
        let kept = kept.unwrap_or_default();
        if !exists && !kept.is_empty() {
            let warning = format!(
                "the backup of {name} excludes {}, so the restored volume lacks those files",
                kept.join(", ")
            );
            self.warnings.lock().await.push(warning);
        }
        // A task that was rejected here for lack of the folder has left a volume that binds it.
        let is_other = match &source.description.bound_dir {
            Some(dir) => original.as_ref().and_then(|it| it.bound_dir.as_ref()) != Some(dir),
            None => exists && DataName::parse(name).is_volume(),
        };
        if is_other && !replaces {
            return Err(JobFailure(format!(
                "another volume named {name} exists; remove it there, or choose another node"
            )));
        }
        if let Some(original) = original {
            if !exists && !volume.path.is_empty() {
                return Err(JobFailure(format!("{name} does not exist; restore all of it")));
            }
            match (original.bound_dir.clone(), &source.place) {
                (Some(dir), DataPlace::Volume(_)) if !exists => {
                    (source, replaces) = (folder(&dir, original).await, false);
                }
                _ => {
                    source.description.labels = original.labels;
                    source.description.is_project |= original.is_project;
                }
            }
        }
        if let (DataPlace::Folder(dir), false) = (&source.place, replaces) {
            self.check_vacant(&source, dir).await?;
        }
        Ok(Destination {
            part: (exists && !volume.path.is_empty()).then(|| PathBuf::from(&volume.path)),
            kept,
            ..source.destination(replaces)
        })
    }

    /// Fails unless a folder that the node does not have yet can be created at `dir`.
    async fn check_vacant(&self, source: &DataSource, dir: &Path) -> JobResult<()> {
        let name = &source.description.name;
        let path = dir.to_owned();
        let problem = if tokio::task::spawn_blocking(move || PathProbe::new(&path))
            .await?
            .on_network
        {
            "is on a network file system; choose another node".to_owned()
        } else if !self.data().has_files(source).await? {
            return self.stopped_users(std::slice::from_ref(source)).await.map(drop);
        } else if DataName::parse(name).is_folder() {
            "already has files; rename it there, or choose another node".to_owned()
        } else {
            format!(
                "of volume {name} already has files; rename it there, or create the volume there to restore over them"
            )
        };
        Err(JobFailure(format!("the folder {} {problem}", dir.display())))
    }

    /// Runs one side of a move, and relays its data through the call.
    async fn transfer(
        &self,
        job: &Job,
        sources: &[DataSource],
        requests: Streaming<v1::DataJobRequest>,
    ) -> JobResult<()> {
        let (mut process, socket) = self.worker.facts.data_program.start_transfer(job).await?;
        let (output, input) = socket.into_split();
        let quiesced = Notify::new();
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
