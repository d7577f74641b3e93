//! Image transfers: pull, import, push, load and save.
//!
//! Registry credentials come with each request and are never stored.

use super::{
    changes_parameter, inspect_image, platform,
    progress::{Transfer, await_first_message, failure, lines},
    with_tag,
};
use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, json_lines, stream},
};
use futures::{FutureExt, Stream, StreamExt, TryStreamExt, future::BoxFuture, stream::BoxStream};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::{
    limits::CHUNK_BYTES,
    v1::{self, image_import_request},
};
use shoal_core::store::registry::image_registry;
use shoal_docker_json::container::image::split;
use std::io;

pub(super) async fn create(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    match (request.text("fromImage"), request.text("fromSrc")) {
        ("", "-") => import(app, request).await,
        ("", "") => Err(ApiError::bad_request(
            "expected fromImage or fromSrc, found neither",
        )),
        ("", source) => Err(ApiError::unsupported(format!(
            "fromSrc={source:?} (anything other than `-`)"
        ))),
        (name, _) => {
            let reference = with_tag(name, request.text("tag"));
            pull(app, request, reference).await
        }
    }
}

/// Associates the request's credentials with the image's registry.
pub(crate) fn login_for(login: Option<Vec<u8>>, image: &str) -> Option<v1::RegistryLogin> {
    login.map(|credential| v1::RegistryLogin {
        registry: image_registry(image).to_owned(),
        credential,
    })
}

/// Stream of progress lines.
type Lines = BoxStream<'static, Value>;

async fn pull(app: App, request: Request, reference: String) -> Result<HttpResponse, ApiError> {
    let (_, tag) = split(&reference);
    let rpc = v1::ImagePullRequest {
        login: login_for(request.login(), &reference),
        reference: reference.clone(),
        platform: match platform::architecture(request.text("platform"))?.as_str() {
            "" => String::new(),
            architecture => format!("linux/{architecture}"),
        },
    };
    if tag.is_some() || reference.contains('@') {
        return Ok(json_lines(pull_one(&app, rpc).await?));
    }
    // As in Docker, pulling without a tag pulls all tags.
    let tags_request = v1::ImageTagsRequest {
        repository: reference.clone(),
        login: rpc.login.clone(),
    };
    let tags = app
        .shoald
        .local()
        .image_tags(tags_request)
        .await?
        .into_inner()
        .tags;
    let pulls = tags.into_iter().map(move |tag| v1::ImagePullRequest {
        reference: with_tag(&reference, &tag),
        ..rpc.clone()
    });
    Ok(json_lines(run_in_sequence(app, pulls.collect(), |app, rpc| {
        async move { pull_one(&app, rpc).await }.boxed()
    })))
}

/// Runs transfers in sequence, stopping at the first that fails to start.
fn run_in_sequence<T: Send + 'static>(
    app: App,
    transfers: Vec<T>,
    start: fn(App, T) -> BoxFuture<'static, Result<Lines, ApiError>>,
) -> impl Stream<Item = Value> + Send + 'static {
    let streams = futures::stream::unfold(transfers.into_iter(), move |mut rest| {
        let next = rest.next();
        let app = app.clone();
        async move {
            Some(match start(app, next?).await {
                Ok(lines) => (lines, rest),
                Err(error) => (
                    futures::stream::iter([failure(&error)]).boxed(),
                    Vec::new().into_iter(),
                ),
            })
        }
    });
    streams.flatten()
}

async fn pull_one(app: &App, rpc: v1::ImagePullRequest) -> Result<Lines, ApiError> {
    let reference = rpc.reference.clone();
    let before = inspect_image(app, reference.clone()).await.ok();
    let before = before.and_then(|response| response.image).map(|image| image.id);
    let mut messages = app.shoald.local().image_pull(rpc).await?.into_inner();
    // Skip notes about retries, so that a registry that never answers yields an HTTP error.
    let progress = loop {
        let message = messages.message().await?;
        let progress = message.as_ref().and_then(|message| message.progress.as_ref());
        if !matches!(progress, Some(v1::image_progress::Progress::Status(_))) {
            break message;
        }
    };
    let messages = futures::stream::iter(progress.map(Ok)).chain(messages);
    let (name, tag) = split(&reference);
    let first = json!({"status": format!("Pulling from {name}"), "id": tag.unwrap_or_default()});
    let lines = lines(messages, Transfer::Pull, move |done| {
        let outcome = if before.as_ref() == Some(&done.id) {
            "Image is up to date"
        } else {
            "Downloaded newer image"
        };
        vec![
            json!({"status": format!("Digest: {}", done.digest)}),
            json!({"status": format!("Status: {outcome} for {}", done.reference)}),
        ]
    });
    Ok(futures::stream::iter([first]).chain(lines).boxed())
}

async fn import(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let options = v1::ImageImportOptions {
        reference: with_tag(request.text("repo"), request.text("tag")),
        changes: changes_parameter(&request),
        message: request.text("message").to_owned(),
        os: String::new(),
        arch: platform::architecture(request.text("platform"))?,
    };
    let message = |request| v1::ImageImportRequest {
        request: Some(request),
    };
    let first = message(image_import_request::Request::Options(options));
    let data = request
        .terminated_archive(CHUNK_BYTES)
        .map(move |data| message(image_import_request::Request::Data(data)));
    let messages = futures::stream::iter([first]).chain(data);
    let messages = app.shoald.local().image_import(messages).await?;
    // As in Docker, respond when the image exists: some clients do not read the body.
    let messages = messages.into_inner().try_collect::<Vec<_>>().await;
    let messages = messages.map_err(|status| match ApiError::from(status) {
        // An import looks up no image, so the archive or a change is at fault.
        error if error.status == StatusCode::NOT_FOUND => ApiError::bad_request(error.message),
        error => error,
    })?;
    let messages = futures::stream::iter(messages).map(Ok);
    Ok(json_lines(lines(messages, Transfer::Load, |done| {
        vec![json!({ "status": done.id })]
    })))
}

pub(super) async fn load(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let quiet = request.flag("quiet");
    let data = request
        .archive_chunks(CHUNK_BYTES)
        .map(|data| v1::ImageLoadRequest { data });
    let started = async {
        let messages = app.shoald.local().image_load(data).await?;
        await_first_message(messages.into_inner()).await
    };
    let messages = match started.await {
        Ok(messages) => messages,
        // Docker reports this error in the stream, and clients look for it there.
        Err(error) if error.status != StatusCode::SERVICE_UNAVAILABLE => {
            return Ok(json_lines(futures::stream::iter([failure(&error)])));
        }
        Err(error) => return Err(error),
    };
    let lines = lines(messages, Transfer::Load, |done| {
        let message = match done.reference.as_str() {
            "" => format!("Loaded image ID: {}\n", done.id),
            name => format!("Loaded image: {name}\n"),
        };
        vec![json!({ "stream": message })]
    });
    let is_wanted = move |line: &Value| !quiet || line.get("progressDetail").is_none();
    Ok(json_lines(
        lines.filter(move |line| std::future::ready(is_wanted(line))),
    ))
}

pub(super) async fn save(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    archive(app, vec![request.name()]).await
}

pub(super) async fn save_many(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    archive(app, request.texts("names")).await
}

async fn archive(app: App, references: Vec<String>) -> Result<HttpResponse, ApiError> {
    let chunks = app
        .shoald
        .local()
        .image_save(v1::ImageSaveRequest { references })
        .await?;
    let chunks = await_first_message(chunks.into_inner()).await?;
    let chunks = chunks.map(|chunk| chunk.map(|chunk| chunk.data).map_err(io::Error::other));
    Ok(stream("application/x-tar", chunks))
}

pub(super) async fn push(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let name = request.name();
    let reference = with_tag(&name, request.text("tag"));
    let login = login_for(request.login(), &reference);
    let rpc = |reference: String| v1::ImagePushRequest {
        reference,
        login: login.clone(),
    };
    if split(&reference).1.is_some() {
        if inspect_image(&app, reference.clone())
            .await
            .is_err_and(|error| error.status == StatusCode::NOT_FOUND)
        {
            return Ok(missing_locally(split(&name).0));
        }
        return Ok(json_lines(push_one(&app, rpc(reference)).await?));
    }
    // As in Docker, pushing without a tag pushes all local tags.
    let listed = app
        .shoald
        .local()
        .image_list(v1::ImageListRequest::default())
        .await?;
    let names = listed
        .into_inner()
        .images
        .into_iter()
        .flat_map(|image| image.references);
    let names: Vec<_> = names
        .filter(|reference| split(reference).0 == name)
        .map(rpc)
        .collect();
    if names.is_empty() {
        return Ok(missing_locally(&name));
    }
    Ok(json_lines(run_in_sequence(app, names, |app, rpc| {
        async move { push_one(&app, rpc).await }.boxed()
    })))
}

/// Reports a missing image in the progress stream, as Docker does.
fn missing_locally(name: &str) -> HttpResponse {
    let error = ApiError::not_found(format!("An image does not exist locally with the tag: {name}"));
    json_lines(futures::stream::iter([failure(&error)]))
}

async fn push_one(app: &App, rpc: v1::ImagePushRequest) -> Result<Lines, ApiError> {
    let (name, tag) = split(&rpc.reference);
    let name = name.to_owned();
    let tag = tag.unwrap_or_default().to_owned();
    let stored = inspect_image(app, rpc.reference.clone()).await?;
    let size = stored.manifest_json.len();
    let messages = app.shoald.local().image_push(rpc).await?;
    let messages = await_first_message(messages.into_inner()).await?;
    let first = json!({"status": format!("The push refers to repository [{name}]")});
    let lines = lines(messages, Transfer::Push, move |done| {
        vec![
            json!({"status": format!("{tag}: digest: {} size: {size}", done.digest)}),
            json!({"progressDetail": {}, "aux": {"Tag": tag, "Digest": done.digest, "Size": size}}),
        ]
    });
    Ok(futures::stream::iter([first]).chain(lines).boxed())
}
