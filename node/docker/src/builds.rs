//! `/build`: builds an image from a context that is sent as an archive or named by a URL.
//!
//! The Dockerfile is inside the context. Build output is streamed to the client.

pub(crate) mod limits;
mod options;
mod output;
pub(crate) mod prune;

use crate::{
    calls::{App, Call, refused, served},
    error::ApiError,
    images::progress::await_first_message,
    implicit_cluster,
    request::Request,
    response::{HttpResponse, json_lines},
};
use futures::{StreamExt, stream};
use http::StatusCode;
use output::Output;
use shoal_api::{
    limits::CHUNK_BYTES,
    v1::{self, image_build_request::Request as BuildInput},
};

pub(crate) const CALLS: &[Call] = &[
    served!(
        "POST",
        "/build",
        [
            "buildargs",
            "cachefrom",
            "cpuperiod",
            "cpuquota",
            "cpusetcpus",
            "cpushares",
            "dockerfile",
            "extrahosts",
            "forcerm",
            "isolation",
            "labels",
            "memory",
            "memswap",
            "networkmode",
            "nocache",
            "platform",
            "pull",
            "q",
            "remote",
            "rm",
            "session",
            "shmsize",
            "t",
            "target",
            "ulimits",
            "version"
        ],
        "builds an image; the body is the context as an archive",
        build
    ),
    served!(
        "POST",
        "/build/prune",
        ["all", "filters", "keep-storage"],
        "removes cached steps and cache mounts that no build is using",
        prune::prune
    ),
    refused!(
        "POST",
        "/build/cancel",
        "a build ends when its client closes the connection"
    ),
];

async fn build(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let mut options = options::parse_options(&request)?;
    // Steps have a network only on a node that is in a cluster.
    implicit_cluster::ensure(&app).await?;
    let is_classic = options.all_stages;
    options.no_cache |= is_classic && !has_cache(&app, &request).await?;
    let mut output = if is_classic {
        Output::classic(request.flag("q"), options.references.clone())
    } else {
        Output::buildkit(request.flag("q"))
    };
    let message = |sent| v1::ImageBuildRequest { request: Some(sent) };
    let first = stream::iter([message(BuildInput::Options(options))]);
    let data = request
        .archive_chunks(CHUNK_BYTES)
        .map(move |data| message(BuildInput::Data(data)));
    let messages = app.shoald.local().image_build(first.chain(data)).await?;
    let messages = await_first_message(messages.into_inner())
        .await
        .map_err(|error| match error.status {
            // A missing Dockerfile is a build failure, not a missing resource.
            StatusCode::NOT_FOUND => ApiError::bad_request(error.message),
            _ => error,
        })?;
    Ok(json_lines(
        messages.flat_map(move |message| stream::iter(output.lines(message))),
    ))
}

/// Returns whether the build cache may be used: the client lists no `cachefrom` images, or at least one of
/// them exists locally. The cache itself is keyed by content, not by those images.
async fn has_cache(app: &App, request: &Request) -> Result<bool, ApiError> {
    let images: Vec<String> = match request.text("cachefrom") {
        "" | "null" => Vec::new(),
        text => serde_json::from_str(text)
            .map_err(|error| ApiError::bad_request(format!("cachefrom: {error}")))?,
    };
    for reference in &images {
        let reference = reference.clone();
        let rpc = v1::ImageInspectRequest { reference };
        if app.shoald.local().image_inspect(rpc).await.is_ok() {
            return Ok(true);
        }
    }
    Ok(images.is_empty())
}
