//! `cp`, `diff`, `export` and `commit`: the files of a container of this node.
//!
//! Called on the local socket and by managers. Archives travel in pieces, as fast as the slower side takes them.

use super::images::{reader, reference};
use super::{Blob, LocalService, refuse, target::Target};
use crate::board::Posted;
use crate::clock;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use shoal_agent_runtime::{
    ChangeKind, CommitError, CommitSpec, ContainerSpec, FileStream, FilesError, FilesRoot, Network, PathStat,
    PinnedImage, PutFiles,
};
use shoal_api::convert::{Details, status};
use shoal_api::v1::{
    self, ErrorCode, container_path_read_response::Response, container_path_write_request::Request,
};
use tonic::{Status, Streaming};

/// Changes in one message: some hundred bytes each.
const BATCH: usize = 1000;

pub(super) type PathRead = BoxStream<'static, Result<v1::ContainerPathReadResponse, Status>>;
pub(super) type Changes = BoxStream<'static, Result<v1::ContainerChangesResponse, Status>>;

impl LocalService {
    pub(super) async fn stat_path(
        &self,
        request: &v1::ContainerPathStatRequest,
    ) -> Result<v1::ContainerPathStatResponse, Status> {
        let target = self.target(&request.container).await?;
        let (at, path) = self.place(&target, &request.path).await;
        let stat = self.runtime.stat_path(at, &path).await;
        stat.map(described).map_err(|error| refused(&error))
    }

    pub(super) async fn read_path(&self, request: v1::ContainerPathReadRequest) -> Result<PathRead, Status> {
        let target = self.target(&request.container).await?;
        let (at, path) = self.place(&target, &request.path).await;
        // The root of a volume has no name of its own.
        let last = || request.path.rsplit('/').find(|part| !part.is_empty());
        let is_root = path.split('/').all(|part| matches!(part, "" | "."));
        let own = last().filter(|last| is_root && *last != ".").map(str::to_owned);
        let name = Some(request.name.clone()).filter(|name| !name.is_empty()).or(own);
        let read = self.runtime.read_path(at, &path, name).await;
        let (stat, archive) = read.map_err(|error| refused(&error))?;
        let first = Ok(Response::Stat(described(stat)));
        let messages =
            stream::once(async { first }).chain(pieces(archive).map(|piece| piece.map(Response::Data)));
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
            let details = Details::of(
                ErrorCode::Invalid,
                "the first message of a copy must be its options",
            );
            return Err(status(details));
        };
        let target = self.target(&options.container).await?;
        let (at, path) = self.place(&target, &options.path).await;
        let put = PutFiles {
            path,
            keep_kinds: options.keep_kinds,
            chown_to_user: options.own,
        };
        let archive = reader(request, |request| match request.request {
            Some(Request::Data(data)) => Some(data),
            Some(Request::Options(_)) | None => None,
        });
        let written = self.runtime.write_path(at, put, archive).await;
        written.map_err(|error| refused(&error))?;
        Ok(v1::ContainerPathWriteResponse {})
    }

    pub(super) async fn export_container(
        &self,
        request: &v1::ContainerExportRequest,
    ) -> Result<Blob, Status> {
        let target = self.target(&request.container).await?;
        let mut archive = self.runtime.export(&target.container).await;
        if let (Err(FilesError::NotFound(_)), Some(files)) = (&archive, target.files()) {
            archive = self.runtime.export(&files).await;
        }
        let archive = pieces(archive.map_err(|error| refused(&error))?);
        Ok(archive
            .map(|piece| piece.map(|data| v1::ImageBytes { data }))
            .boxed())
    }

    pub(super) async fn list_changes(
        &self,
        request: &v1::ContainerChangesRequest,
    ) -> Result<Changes, Status> {
        let target = self.target(&request.container).await?;
        let mut changes = self.runtime.changes(&target.container).await;
        if let (Err(FilesError::NotFound(_)), Some(files)) = (&changes, target.files()) {
            changes = self.runtime.changes(&files).await;
        }
        let changes = changes
            .map_err(|error| refused(&error))?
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
        let batches = stream::iter(changes).chunks(BATCH);
        Ok(batches
            .map(|changes| Ok(v1::ContainerChangesResponse { changes }))
            .boxed())
    }

    pub(super) async fn commit_container(
        &self,
        request: v1::ContainerCommitRequest,
    ) -> Result<v1::ContainerCommitResponse, Status> {
        let target = self.target(&request.container).await?;
        let name = match request.reference.as_str() {
            "" => None,
            text => Some(reference(text)?),
        };
        let spec = CommitSpec {
            name,
            author: request.author,
            message: request.message,
            changes: request.changes,
            container_spec: self.made_with(&target),
            without_pause: request.without_pause,
        };
        let service = self.clone();
        let work = async move {
            if !spec.without_pause {
                service.expect_pause(&target);
            }
            let mut kept = service.runtime.commit(&target.container, spec.clone()).await;
            if let (Err(CommitError::NotFound(_)), Some(files)) = (&kept, target.files()) {
                kept = service.runtime.commit(&files, spec).await;
            }
            service.note_pause(&target);
            kept
        };
        // It ends although its caller may have gone: the container is paused until then.
        let kept = tokio::spawn(work.boxed()).await;
        let kept = kept.map_err(|error| refuse(ErrorCode::Internal, &error))?;
        let kept = kept.map_err(|error| {
            let code = match &error {
                CommitError::NotFound(_) => ErrorCode::NotFound,
                CommitError::Digest(_) | CommitError::Change(_) => ErrorCode::Invalid,
                CommitError::Building(_) => ErrorCode::Image,
                CommitError::Pause { .. } => ErrorCode::Internal,
            };
            refuse(code, &error)
        })?;
        Ok(v1::ContainerCommitResponse {
            id: kept.id.to_string(),
            digest: kept.digest.to_string(),
        })
    }
}

impl LocalService {
    /// Where the files of a path are. What a container has mounted is not in its own files while it does not run: then it is
    /// looked for where it comes from.
    async fn place(&self, target: &Target, path: &str) -> (FilesRoot, String) {
        let in_container = || (FilesRoot::from(&target.container), path.to_owned());
        if target.is_running {
            return in_container();
        }
        let Some(posted) = self.last_posted(target) else {
            return in_container();
        };
        let mounts = self.mounts(&posted).await;
        let held = mounts
            .iter()
            .filter(|mount| !mount.source.is_empty() && mount.kind != "image");
        let below = held.filter_map(|mount| Some((mount, rest_below(&mount.target, path)?)));
        match below.max_by_key(|(mount, _)| mount.target.len()) {
            Some((mount, rest)) => (FilesRoot::Directory(mount.source.clone().into()), rest),
            None => in_container(),
        }
    }

    /// The task that has or last had the container, whether it was found by itself or by the files that it has left.
    fn last_posted(&self, target: &Target) -> Option<Posted> {
        let of_target = |posted: &Posted| {
            posted.container == target.container || posted.task.layer().as_ref() == Some(&target.container)
        };
        let posted = self.board()?.all().into_iter().filter(of_target);
        posted.max_by_key(|posted| posted.wall)
    }

    /// The settings of a container, as far as an image has them: for one that is stopped, or ends before it is committed.
    fn made_with(&self, target: &Target) -> Option<ContainerSpec> {
        let posted = self.last_posted(target)?;
        let wanted = &posted.task.spec.container;
        let image = PinnedImage {
            reference: wanted.image.clone(),
            digest: wanted.image_digest.clone().unwrap_or_default(),
        };
        let mut spec = ContainerSpec::new(target.container.clone(), image, Network::None);
        spec.labels.clone_from(&wanted.labels);
        spec.entrypoint.clone_from(&wanted.command);
        spec.command.clone_from(&wanted.args);
        spec.env = wanted.env.clone().into_iter().collect();
        spec.workdir.clone_from(&wanted.workdir);
        spec.user.clone_from(&wanted.user);
        spec.stop_signal = wanted.stop_signal.as_deref().and_then(|name| name.parse().ok());
        Some(spec)
    }
}

/// What is left of a path behind a directory that it leads through.
fn rest_below(directory: &str, path: &str) -> Option<String> {
    let mut parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
    let mut above = directory.split('/').filter(|part| !part.is_empty());
    let leads_through = above.all(|name| parts.next() == Some(name));
    let rest: Vec<&str> = parts.collect();
    // A way back up may lead out of it.
    let is_clear = leads_through && !path.split('/').any(|part| part == "..");
    let end = match path {
        path if path.ends_with("/.") => "/.",
        path if path.ends_with('/') => "/",
        _ => "",
    };
    is_clear.then(|| format!("/{}{end}", rest.join("/")))
}

fn pieces(archive: FileStream) -> BoxStream<'static, Result<bytes::Bytes, Status>> {
    archive
        .map(|piece| piece.map_err(|error| refused(&error)))
        .boxed()
}

fn described(stat: PathStat) -> v1::ContainerPathStatResponse {
    v1::ContainerPathStatResponse {
        name: stat.name,
        size: stat.size,
        mode: stat.mode,
        modified_at: clock::wall_of(stat.modified).0,
        link_target: stat.link_target.unwrap_or_default(),
    }
}

fn refused(error: &FilesError) -> Status {
    let code = match error {
        FilesError::Missing { .. } | FilesError::NotFound(_) => ErrorCode::NotFound,
        FilesError::NotDirectory { .. }
        | FilesError::VirtualFs { .. }
        | FilesError::NulInPath
        | FilesError::Truncated
        | FilesError::Unpack(_) => ErrorCode::Invalid,
        FilesError::Removed(_) => ErrorCode::InUse,
        FilesError::Disk(_) | FilesError::Snapshot(_) | FilesError::Stopped => ErrorCode::Internal,
    };
    let mut details = Details::of(code, crate::keeper::chain(error));
    if matches!(
        error,
        FilesError::Missing { .. } | FilesError::NotDirectory { .. } | FilesError::NulInPath
    ) {
        details = details.with_field("path");
    }
    status(details)
}

#[cfg(test)]
mod tests {
    use super::rest_below;

    #[test]
    fn paths_below_what_is_mounted() {
        for (directory, path, expect) in [
            ("/data", "/data/a/b", Some("/a/b")),
            ("/data/", "data/a/", Some("/a/")),
            ("/data", "/data", Some("/")),
            ("/data", "/data/.", Some("//.")),
            ("/data", "/database", None),
            ("/data", "/data/../etc", None),
            ("/data/sub", "/data", None),
        ] {
            assert_eq!(
                rest_below(directory, path).as_deref(),
                expect,
                "{directory} {path}"
            );
        }
    }
}
