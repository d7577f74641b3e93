//! A container's files: copy, diff, export and commit.
//!
//! The local `shoald` does the work. Data is streamed in chunks, whatever its size.

use super::{
    attach, change,
    resolve::{self, ResolvedContainer},
};
use crate::{
    calls::App,
    error::ApiError,
    images::{changes_parameter, progress::await_first_message, with_tag},
    request::Request,
    response::{HttpResponse, created, empty, json, stream},
    shoald::request_id,
    time::rfc3339,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::StreamExt;
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use shoal_api::{
    limits::CHUNK_BYTES,
    v1::{
        self, ContainerChangeKind, container_path_read_response::Response as Read,
        container_path_write_request::Request as WriteInput,
    },
};
use std::io;

/// Response header with the base64-encoded stat of a path.
const STAT_HEADER: &str = "x-docker-container-path-stat";
const TAR: &str = "application/x-tar";

/// Returns the task id under which the node keeps the container's files. A container that was never started
/// has none yet, so this runs a task that prepares the files and volumes and stops before the process starts.
async fn ensure_files(app: &App, reference: &str) -> Result<String, ApiError> {
    let resolved = ResolvedContainer::get(app, reference).await?;
    let ResolvedContainer::Standalone(standalone) = &resolved else {
        return resolved.files_task_id();
    };
    // Wait for a concurrent preparation, whose task exists before its files do.
    let lock = app.attachments.lock_start(&standalone.id).await;
    let current = ResolvedContainer::get(app, &standalone.id).await?;
    if current.task_id().is_some() {
        return current.files_task_id();
    }
    // Finish even if the client disconnects, or the container would be left half started.
    let app = app.clone();
    let id = standalone.id.clone();
    let preparing = tokio::spawn(async move {
        let _lock = lock;
        prepare_files(&app, &id).await
    });
    let prepared = preparing.await;
    prepared.map_err(|error| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, error))?
}

async fn prepare_files(app: &App, id: &str) -> Result<String, ApiError> {
    let container = Some(resolve::local_reference(id));
    let rpc = v1::StartContainerRequest {
        container: container.clone(),
        request_id: request_id(),
        awaits_client: true,
    };
    let mut containers = app.shoald.containers();
    let started = containers.start_container(rpc).await?.into_inner();
    // Ignore a failure here: it is recorded in the task's status.
    let _prepared = attach::wait_for_task(app, &started).await;
    let rpc = v1::StopContainerRequest {
        container,
        request_id: request_id(),
        options: None,
    };
    containers.stop_container(rpc).await?;
    change::wait_for(app, id, v1::ContainerCondition::NotRunning).await?;
    ResolvedContainer::get(app, id).await?.files_task_id()
}

/// Returns a function that gives errors about the request's path Docker's wording.
fn path_error(request: &Request) -> impl Fn(tonic::Status) -> ApiError + use<> {
    let missing = format!(
        "Could not find the file {} in container {}",
        request.text("path"),
        request.name()
    );
    move |status| {
        let details = shoal_api::convert::error_details(&status);
        match (details.code(), details.field.as_str()) {
            (v1::ErrorCode::NotFound, "path") => ApiError::not_found(&missing),
            _ => status.into(),
        }
    }
}

fn path(request: &Request) -> Result<String, ApiError> {
    match request.text("path") {
        "" => Err(ApiError::bad_request("expected a path, found none")),
        path => Ok(path.to_owned()),
    }
}

pub(super) async fn stat(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let container = ensure_files(&app, &request.name()).await?;
    let rpc = v1::ContainerPathStatRequest {
        container,
        path: path(&request)?,
    };
    let path_stat = app
        .shoald
        .local()
        .container_path_stat(rpc)
        .await
        .map_err(path_error(&request))?
        .into_inner();
    let mut response = empty(StatusCode::OK);
    set_stat_header(&mut response, &path_stat);
    Ok(response)
}

fn set_stat_header(response: &mut HttpResponse, stat: &v1::ContainerPathStatResponse) {
    let details = json!({
        "name": stat.name, "size": stat.size, "mode": go_mode(stat.mode), "mtime": rfc3339(stat.modified_at),
        "linkTarget": stat.link_target,
    });
    // Base64 is always a valid header value.
    if let Ok(value) = HeaderValue::from_str(&STANDARD.encode(details.to_string())) {
        response.headers_mut().insert(STAT_HEADER, value);
    }
}

/// Converts a stat(2) mode to Go's `os.FileMode`.
fn go_mode(mode: u32) -> u32 {
    let kind = match mode & 0o170_000 {
        0o040_000 => 1 << 31,
        0o120_000 => 1 << 27,
        0o060_000 => 1 << 26,
        0o020_000 => 1 << 26 | 1 << 21,
        0o010_000 => 1 << 25,
        0o140_000 => 1 << 24,
        _ => 0,
    };
    let special = [(0o4000, 23), (0o2000, 22), (0o1000, 20)];
    let special = special.into_iter().filter(|(bit, _)| mode & bit != 0);
    special.fold(kind | mode & 0o777, |all, (_, shift)| all | 1 << shift)
}

pub(super) async fn read(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let container = ensure_files(&app, &request.name()).await?;
    let rpc = v1::ContainerPathReadRequest {
        container,
        path: path(&request)?,
        name: String::new(),
    };
    let mut chunks = app
        .shoald
        .local()
        .container_path_read(rpc)
        .await
        .map_err(path_error(&request))?
        .into_inner();
    let first = chunks.message().await?.and_then(|first| first.response);
    let Some(Read::Stat(path_stat)) = first else {
        return Err(ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "shoald sent no file information",
        ));
    };
    let data = chunks.map(|chunk| match chunk.map_err(io::Error::other)?.response {
        Some(Read::Data(data)) => Ok(data),
        Some(Read::Stat(_)) | None => Ok(bytes::Bytes::new()),
    });
    let mut response = stream(TAR, data);
    set_stat_header(&mut response, &path_stat);
    Ok(response)
}

pub(super) async fn write(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let container = ensure_files(&app, &request.name()).await?;
    let options = v1::ContainerPathWriteOptions {
        container,
        path: path(&request)?,
        keep_kinds: request.flag("noOverwriteDirNonDir"),
        own: request.flag("copyUIDGID"),
    };
    let message = |sent| v1::ContainerPathWriteRequest { request: Some(sent) };
    let first = futures::stream::iter([message(WriteInput::Options(options))]);
    let error = path_error(&request);
    let data = request
        .terminated_archive(CHUNK_BYTES)
        .map(move |data| message(WriteInput::Data(data)));
    app.shoald
        .local()
        .container_path_write(first.chain(data))
        .await
        .map_err(error)?;
    Ok(empty(StatusCode::OK))
}

pub(super) async fn changes(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let container = ensure_files(&app, &request.name()).await?;
    let mut batches = app
        .shoald
        .local()
        .container_changes(v1::ContainerChangesRequest { container })
        .await?
        .into_inner();
    let mut changes = Vec::new();
    while let Some(batch) = batches.message().await? {
        changes.extend(batch.changes.iter().map(change));
    }
    Ok(json(&if changes.is_empty() {
        Value::Null
    } else {
        changes.into()
    }))
}

fn change(change: &v1::ContainerChange) -> Value {
    let kind = match change.kind() {
        ContainerChangeKind::Modified | ContainerChangeKind::Unspecified => 0,
        ContainerChangeKind::Added => 1,
        ContainerChangeKind::Deleted => 2,
    };
    json!({"Path": change.path, "Kind": kind})
}

pub(super) async fn export(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let container = ensure_files(&app, &request.name()).await?;
    let chunks = app
        .shoald
        .local()
        .container_export(v1::ContainerExportRequest { container })
        .await?;
    let chunks = await_first_message(chunks.into_inner()).await?;
    Ok(stream(
        TAR,
        chunks.map(|chunk| chunk.map(|chunk| chunk.data).map_err(io::Error::other)),
    ))
}

pub(super) async fn commit(app: App, mut request: Request) -> Result<HttpResponse, ApiError> {
    let container = ensure_files(&app, request.text("container")).await?;
    let created_with = ResolvedContainer::get(&app, request.text("container"))
        .await?
        .created_with();
    // The node knows the container's other settings.
    let own = created_with.map(|body| {
        json!({"ExposedPorts": body["ExposedPorts"], "Healthcheck": body["Healthcheck"], "Volumes": body["Volumes"]})
    });
    let configs = own
        .into_iter()
        .chain([request.take_json()])
        .filter(|config| !config.is_null());
    let rpc = v1::ContainerCommitRequest {
        container,
        reference: with_tag(request.text("repo"), request.text("tag")),
        author: request.text("author").to_owned(),
        message: request.text("comment").to_owned(),
        configs: configs.map(|config| config.to_string()).collect(),
        changes: changes_parameter(&request),
        without_pause: !request.flag_or("pause", true),
    };
    let image = app.shoald.local().container_commit(rpc).await?.into_inner();
    Ok(created(&json!({ "Id": image.id })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_modes_to_go() {
        for (mode, expect) in [
            (0o100_644, 0o644),
            (0o040_755, 1 << 31 | 0o755),
            (0o041_777, 1 << 31 | 1 << 20 | 0o777),
            (0o120_777, 1 << 27 | 0o777),
            (0o104_755, 1 << 23 | 0o755),
            (0o020_666, 1 << 26 | 1 << 21 | 0o666),
        ] {
            assert_eq!(go_mode(mode), expect, "{mode:o}");
        }
    }
}
