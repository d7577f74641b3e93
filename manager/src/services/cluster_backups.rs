//! The `ClusterBackups` service: backs up the cluster to a store or to the client, and resumes a restored one.

mod resume;

use super::{refusal_status, volumes::VolumesService, write_error_status};
use crate::services::author::Author;
use crate::{
    leader::backup::{BackupError, ClusterBackups, Trigger, blocking, check_cluster},
    routing::NodeRouter,
};
use shoal_api::{
    convert::{Details, Malformed, status},
    limits::STREAM_CHUNKS,
    v1::{self, ErrorCode, cluster_backups_server, export_cluster_response::Part},
};
use shoal_core::{error_chain, model::SecretText};
use std::{io, sync::Arc};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, mpsc},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

/// Maximum number of concurrent exports. Each has a copy of the state in memory and of the images on disk.
const MAX_EXPORTS: usize = 2;

type ExportSender = mpsc::Sender<Result<v1::ExportClusterResponse, Status>>;

#[derive(Debug)]
pub(crate) struct ClusterBackupsService {
    backups: ClusterBackups,
    nodes: NodeRouter,
    volumes: VolumesService,
    exports: Arc<Semaphore>,
    shutdown: CancellationToken,
}

impl ClusterBackupsService {
    pub(crate) fn new(
        backups: ClusterBackups,
        nodes: NodeRouter,
        volumes: VolumesService,
        shutdown: CancellationToken,
    ) -> Self {
        Self {
            backups,
            nodes,
            volumes,
            exports: Arc::new(Semaphore::new(MAX_EXPORTS)),
            shutdown,
        }
    }
}

#[tonic::async_trait]
impl cluster_backups_server::ClusterBackups for ClusterBackupsService {
    type ExportStream = ReceiverStream<Result<v1::ExportClusterResponse, Status>>;

    async fn back_up(
        &self,
        request: Request<v1::BackUpClusterRequest>,
    ) -> Result<Response<v1::BackUpClusterResponse>, Status> {
        let backup = self.backups.back_up(&request.get_ref().store, Trigger::User);
        let stored = self.shutdown.run_until_cancelled(backup).await;
        let stored = stored.ok_or_else(stopping)?.map_err(backup_status)?;
        Ok(Response::new(v1::BackUpClusterResponse {
            store: stored.store,
            backup: Some(stored.backup.into()),
            summary: Some(summary(stored.images, stored.warnings)),
        }))
    }

    async fn export(
        &self,
        request: Request<v1::ExportClusterRequest>,
    ) -> Result<Response<Self::ExportStream>, Status> {
        let password = request.into_inner().password.filter(|it| !it.text.is_empty());
        let password = password.ok_or_else(|| Malformed::new("password", "is empty"))?;
        check_cluster(&self.backups.handle.view()).map_err(refusal_status)?;
        let permit = Arc::clone(&self.exports).try_acquire_owned().map_err(|_busy| {
            let message = format!("this manager is already writing {MAX_EXPORTS} backup files");
            status(Details::new(ErrorCode::Busy, message).with_hint("try again when one is complete"))
        })?;
        let (sender, receiver) = mpsc::channel(STREAM_CHUNKS);
        let backups = self.backups.clone();
        let shutdown = self.shutdown.clone();
        tokio::spawn(async move {
            let writer = ChunkWriter {
                sender: sender.clone(),
                shutdown: shutdown.clone(),
                runtime: Handle::current(),
            };
            let last = tokio::select! {
                summary = export(&backups, password.into(), writer) => summary.map_err(backup_status),
                () = shutdown.cancelled() => Err(stopping()),
                () = sender.closed() => return,
            };
            drop(permit);
            // The client may have disconnected.
            drop(sender.send(last.map(|it| response(Part::Summary(it)))).await);
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn resume(
        &self,
        request: Request<v1::ResumeClusterRequest>,
    ) -> Result<Response<v1::ResumeClusterResponse>, Status> {
        let author = &Author::of(&request)?;
        let resumed = resume::resume(author, &self.volumes, &self.nodes, request.get_ref());
        resumed.await.map(Response::new)
    }
}

async fn export(
    backups: &ClusterBackups,
    password: SecretText,
    writer: ChunkWriter,
) -> Result<v1::ClusterBackupSummary, BackupError> {
    let staged = backups.stage().await?;
    let summary = summary(staged.manifest.images.len(), staged.manifest.warnings.clone());
    blocking(move || staged.write_file(writer, &password)).await?;
    Ok(summary)
}

/// Sends each write to the client as one message, from a blocking thread.
struct ChunkWriter {
    sender: ExportSender,
    shutdown: CancellationToken,
    runtime: Handle,
}

impl io::Write for ChunkWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let send = self.sender.send(Ok(response(Part::Data(data.to_vec()))));
        match self.runtime.block_on(self.shutdown.run_until_cancelled(send)) {
            Some(Ok(())) => Ok(data.len()),
            Some(Err(_)) | None => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn response(part: Part) -> v1::ExportClusterResponse {
    v1::ExportClusterResponse { part: Some(part) }
}

fn summary(images: usize, warnings: Vec<String>) -> v1::ClusterBackupSummary {
    let images = u32::try_from(images).unwrap_or(u32::MAX);
    v1::ClusterBackupSummary { images, warnings }
}

fn stopping() -> Status {
    status(Details::new(
        ErrorCode::Unavailable,
        "the manager stopped during the backup",
    ))
}

fn backup_status(error: BackupError) -> Status {
    let message = error_chain(&error);
    match error {
        BackupError::Rejected(rejection) => refusal_status(rejection),
        BackupError::Record(error) => write_error_status(error),
        BackupError::Staging(_) => {
            let hint = "its state directory needs room for a copy of the images that no registry has";
            status(Details::new(ErrorCode::Disk, message).with_hint(hint))
        }
        // Managers would retry `Unavailable`, and record a failure for each attempt.
        BackupError::EarlierCluster | BackupError::Job(_) => status(Details::new(ErrorCode::Busy, message)),
    }
}
