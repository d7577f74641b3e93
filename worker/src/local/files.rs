//! `cp`, `diff`, `export` and `commit`: access to the files of a container on this node.
//!
//! Called on the local socket and by managers. Archives are streamed in chunks, with backpressure.

use super::images::{parse_reference, reader};
use super::{Blob, LocalService, error_status, target::Target};
use crate::clock;
use crate::session::board::PostedReport;
use crate::tasks::assignment::AssignedTask;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use shoal_agent_runtime::{
    ChangeKind, CommitError, CommitSpec, ContainerSpec, FileStream, FilesError, FilesRoot, Network, PathStat,
    PinnedImage, PutFiles,
};
use shoal_agent_runtime::{Mount, MountKind};
use shoal_api::convert::{Details, status};
use shoal_api::v1::{
    self, ErrorCode, container_path_read_response::Response, container_path_write_request::Request,
};
use shoal_core::error_chain;
use shoal_core::model::MountSource;
use std::path::Path;
use tonic::{Status, Streaming};

/// Number of changes per message, at a few hundred bytes each.
const CHANGES_PER_MESSAGE: usize = 1000;

pub(super) type PathRead = BoxStream<'static, Result<v1::ContainerPathReadResponse, Status>>;
pub(super) type Changes = BoxStream<'static, Result<v1::ContainerChangesResponse, Status>>;

impl LocalService {
    pub(super) async fn stat_path(
        &self,
        request: &v1::ContainerPathStatRequest,
    ) -> Result<v1::ContainerPathStatResponse, Status> {
        let target = self.resolve_settled(&request.container).await?;
        let at = self.files_root(&target).await;
        let stat = self.runtime.stat_path(at, &request.path).await;
        stat.map(stat_to_proto).map_err(|error| to_status(&error))
    }

    pub(super) async fn read_path(&self, request: v1::ContainerPathReadRequest) -> Result<PathRead, Status> {
        let target = self.resolve_settled(&request.container).await?;
        let at = self.files_root(&target).await;
        let name = Some(request.name).filter(|name| !name.is_empty());
        let read = self.runtime.read_path(at, &request.path, name).await;
        let (stat, archive) = read.map_err(|error| to_status(&error))?;
        self.events.container(&target.container, "archive-path", &[]);
        let first = Ok(Response::Stat(stat_to_proto(stat)));
        let messages =
            stream::once(async { first }).chain(chunks(archive).map(|chunk| chunk.map(Response::Data)));
        let messages = messages.map(|message| {
            message.map(|response| v1::ContainerPathReadResponse {
                response: Some(response),
            })
        });
        Ok(messages.boxed())
    }

    pub(super) async fn write_path(
        &self,
        mut request: Streaming<v1::ContainerPathWriteRequest>,
    ) -> Result<v1::ContainerPathWriteResponse, Status> {
        let first = request.message().await?.and_then(|first| first.request);
        let Some(Request::Options(options)) = first else {
            let details = Details::new(
                ErrorCode::Invalid,
                "the first message of a copy must be its options",
            );
            return Err(status(details));
        };
        let target = self.resolve_settled(&options.container).await?;
        let at = self.files_root(&target).await;
        let kept = self
            .last_posted(&target)
            .and_then(|posted| kept_paths(&posted.task, &at.mounts));
        let put = PutFiles {
            path: options.path,
            keep_kinds: options.keep_kinds,
            chown_to_user: options.own,
        };
        let archive = reader(request, |request| match request.request {
            Some(Request::Data(data)) => Some(data),
            Some(Request::Options(_)) | None => None,
        });
        let written = self.runtime.write_path(at, put, archive).await;
        written.map_err(|error| to_status(&error))?;
        self.events.container(&target.container, "extract-to-dir", &[]);
        Ok(v1::ContainerPathWriteResponse { kept })
    }

    pub(super) async fn export_container(
        &self,
        request: &v1::ContainerExportRequest,
    ) -> Result<Blob, Status> {
        let target = self.resolve_target(&request.container).await?;
        let mut archive = self.runtime.export(&target.container).await;
        if let (Err(FilesError::NotFound(_)), Some(files)) = (&archive, target.layer_id()) {
            archive = self.runtime.export(&files).await;
        }
        let archive = chunks(archive.map_err(|error| to_status(&error))?);
        self.events.container(&target.container, "export", &[]);
        Ok(archive
            .map(|chunk| chunk.map(|data| v1::ImageBytes { data }))
            .boxed())
    }

    pub(super) async fn list_changes(
        &self,
        request: &v1::ContainerChangesRequest,
    ) -> Result<Changes, Status> {
        let target = self.resolve_target(&request.container).await?;
        let mut changes = self.runtime.changes(&target.container).await;
        if let (Err(FilesError::NotFound(_)), Some(files)) = (&changes, target.layer_id()) {
            changes = self.runtime.changes(&files).await;
        }
        let changes = changes
            .map_err(|error| to_status(&error))?
            .into_iter()
            .map(|change| {
                let kind = match change.kind {
                    ChangeKind::Modified => v1::ContainerChangeKind::Modified,
                    ChangeKind::Added => v1::ContainerChangeKind::Added,
                    ChangeKind::Deleted => v1::ContainerChangeKind::Deleted,
                };
                v1::ContainerChange {
                    kind: kind.into(),
                    path: change.path.to_string_lossy().into_owned(),
                }
            });
        let batches = stream::iter(changes).chunks(CHANGES_PER_MESSAGE);
        Ok(batches
            .map(|changes| Ok(v1::ContainerChangesResponse { changes }))
            .boxed())
    }

    pub(super) async fn commit_container(
        &self,
        request: v1::ContainerCommitRequest,
    ) -> Result<v1::ContainerCommitResponse, Status> {
        let target = self.resolve_target(&request.container).await?;
        let name = match request.reference.as_str() {
            "" => None,
            text => Some(parse_reference(text)?),
        };
        let reference = request.reference.clone();
        let comment = request.message.clone();
        let configs = request.configs.iter().map(|json| serde_json::from_str(json));
        let configs: Result<_, _> = configs.collect();
        let spec = CommitSpec {
            configs: configs.map_err(|error| error_status(ErrorCode::Invalid, &error))?,
            name,
            author: request.author,
            message: request.message,
            changes: request.changes,
            container_spec: self.image_settings(&target),
            without_pause: request.without_pause,
        };
        let service = self.clone();
        let work = async move {
            let events = &service.events;
            let container = &target.container;
            let pauses = !spec.without_pause && target.is_running && !service.runtime.is_paused(container);
            if pauses {
                service.mark_pausing(&target);
                events.container(container, "pause", &[]);
            }
            let mut committed = service.runtime.commit(&target.container, spec.clone()).await;
            if let (Err(CommitError::NotFound(_)), Some(files)) = (&committed, target.layer_id()) {
                committed = service.runtime.commit(&files, spec).await;
            }
            service.sync_pause_state(&target);
            if let Ok(image) = &committed {
                events.committed(container, &image.id, &reference, &comment).await;
            }
            if pauses {
                events.container(container, "unpause", &[]);
            }
            committed
        };
        // Finish the commit even if the caller disconnects, because the container is paused until then.
        let committed = tokio::spawn(work.boxed()).await;
        let committed = committed.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let committed = committed.map_err(|error| {
            let code = match &error {
                CommitError::NotFound(_) => ErrorCode::NotFound,
                CommitError::Digest(_) | CommitError::Change(_) => ErrorCode::Invalid,
                CommitError::Building(_) => ErrorCode::Image,
                CommitError::Pause { .. } => ErrorCode::Internal,
            };
            error_status(code, &error)
        })?;
        Ok(v1::ContainerCommitResponse {
            id: committed.id.to_string(),
            digest: committed.digest.to_string(),
        })
    }
}

impl LocalService {
    /// Returns a container's file system, with the mounts that it needs if it is not running.
    async fn files_root(&self, target: &Target) -> FilesRoot {
        let mut root = FilesRoot::from(&target.container);
        if let Some(posted) = self.last_posted(target) {
            root.mounts = self.runtime_mounts(&posted).await;
        }
        root
    }

    /// Returns the latest report of the task that has or had the container, matching by container ID or by
    /// layer ID.
    pub(super) fn last_posted(&self, target: &Target) -> Option<PostedReport> {
        let of_target = |posted: &PostedReport| {
            posted.container == target.container || posted.task.layer().as_ref() == Some(&target.container)
        };
        let posted = self.board()?.all().into_iter().filter(of_target);
        posted.max_by_key(|posted| posted.wall)
    }

    /// Returns the settings that `commit` copies into the image, taken from the container's task. They are
    /// needed if the container is stopped, or exits before the commit.
    fn image_settings(&self, target: &Target) -> Option<ContainerSpec> {
        let posted = self.last_posted(target)?;
        let container = &posted.task.spec.container;
        let image = PinnedImage {
            reference: container.image.clone(),
            digest: container.image_digest.clone().unwrap_or_default(),
        };
        let mut spec = ContainerSpec::new(target.container.clone(), image, Network::None);
        spec.labels.clone_from(&container.labels);
        spec.entrypoint.clone_from(&container.command);
        spec.command.clone_from(&container.args);
        spec.env = container.env.clone().into_iter().collect();
        spec.workdir.clone_from(&container.workdir);
        spec.user.clone_from(&container.user);
        spec.stop_signal = container
            .stop_signal
            .as_deref()
            .and_then(|name| name.parse().ok());
        Some(spec)
    }
}

fn chunks(archive: FileStream) -> BoxStream<'static, Result<bytes::Bytes, Status>> {
    archive
        .map(|chunk| chunk.map_err(|error| to_status(&error)))
        .boxed()
}

fn stat_to_proto(stat: PathStat) -> v1::ContainerPathStatResponse {
    v1::ContainerPathStatResponse {
        name: stat.name,
        size: stat.size,
        mode: stat.mode,
        modified_at: clock::to_wall(stat.modified).0,
        link_target: stat.link_target.unwrap_or_default(),
    }
}

fn to_status(error: &FilesError) -> Status {
    let code = match error {
        FilesError::Missing { .. } | FilesError::NotFound(_) => ErrorCode::NotFound,
        FilesError::NotDirectory { .. }
        | FilesError::VirtualFs { .. }
        | FilesError::NulInPath
        | FilesError::Truncated
        | FilesError::Unpack(_) => ErrorCode::Invalid,
        FilesError::Removed(_) => ErrorCode::InUse,
        FilesError::Disk(_) | FilesError::Snapshot(_) | FilesError::Volume(_) | FilesError::Stopped => {
            ErrorCode::Internal
        }
    };
    let mut details = Details::new(code, error_chain(error));
    if matches!(
        error,
        FilesError::Missing { .. } | FilesError::NotDirectory { .. } | FilesError::NulInPath
    ) {
        details = details.with_field("path");
    }
    status(details)
}

/// Describes which of a replica's files its successor has. Returns `None` if the container keeps them all.
fn kept_paths(task: &AssignedTask, mounts: &[Mount]) -> Option<v1::KeptPaths> {
    let container = &task.spec.container;
    let is_kept = |mount: &Mount| match mount.kind {
        MountKind::Bind => true,
        MountKind::Volume => {
            let mut own = container
                .mounts
                .iter()
                .filter(|own| Path::new(&own.target) == mount.target);
            own.any(|own| matches!(own.source, MountSource::Volume { name: Some(_), .. }))
                || (task.keeps_anonymous_volumes
                    && !container.lifecycle.is_ephemeral(&mount.target.to_string_lossy()))
        }
        MountKind::Tmpfs | MountKind::Image => false,
    };
    (!task.own && !container.keeps_files()).then(|| v1::KeptPaths {
        mounts: mounts
            .iter()
            .map(|mount| (mount.target.display().to_string(), is_kept(mount)))
            .collect(),
    })
}
