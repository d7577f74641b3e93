//! `/build`: the classic builder, which takes the context as a tar archive.
//!
//! The Dockerfile is inside the archive. Build output is streamed to the client.

use crate::{
    calls::{App, Call, refused, served},
    error::ApiError,
    images::progress::{await_first_message, failure},
    request::Request,
    response::{HttpResponse, json, json_lines},
};
use futures::{StreamExt, stream};
use http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_api::{
    limits::CHUNK_BYTES,
    v1::{
        self, image_build_progress::Progress, image_build_request::Request as BuildInput,
        image_removal::Removal,
    },
};
use std::collections::BTreeMap;

pub(crate) const CALLS: &[Call] = &[
    served!(
        "POST",
        "/build",
        [
            "buildargs",
            "cachefrom",
            "dockerfile",
            "extrahosts",
            "forcerm",
            "isolation",
            "labels",
            "networkmode",
            "nocache",
            "platform",
            "pull",
            "q",
            "rm",
            "shmsize",
            "t",
            "target",
            "version"
        ],
        "the classic builder; the body is the context as an archive",
        build
    ),
    served!(
        "POST",
        "/build/prune",
        ["all"],
        "removes all cached steps that no build is using",
        prune
    ),
    refused!(
        "POST",
        "/build/cancel",
        "a build ends when its client closes the connection"
    ),
];

async fn build(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let mut options = parse_options(&request)?;
    options.no_cache |= !has_cache(&app, &request).await?;
    let quiet = request.flag("q");
    let names = options.references.clone();
    let message = |sent| v1::ImageBuildRequest { request: Some(sent) };
    let first = stream::iter([message(BuildInput::Options(options))]);
    let data = request
        .archive_chunks(CHUNK_BYTES)
        .map(move |data| message(BuildInput::Data(data)));
    let messages = app.shoald.local().image_build(first.chain(data)).await?;
    let messages = await_first_message(messages.into_inner())
        .await
        .map_err(|error| match error.status {
            // A missing base image is a build failure, not a missing resource.
            StatusCode::NOT_FOUND => ApiError::bad_request(error.message),
            _ => error,
        })?;
    let lines = messages.flat_map(move |message| {
        stream::iter(match message {
            Ok(message) => {
                let is_error = message.stderr;
                let lines = message
                    .progress
                    .map_or_else(Vec::new, |progress| progress_lines(progress, quiet, &names));
                lines.into_iter().map(|line| coloured(line, is_error)).collect()
            }
            Err(status) => vec![error_line(&status.into())],
        })
    });
    Ok(json_lines(lines))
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

async fn prune(app: App, _: Request) -> Result<HttpResponse, ApiError> {
    let (removed, bytes) = prune_cache(&app).await?;
    Ok(json(&json!({"CachesDeleted": removed, "SpaceReclaimed": bytes})))
}

/// Removes the cached steps and returns their ids and the bytes reclaimed.
pub(crate) async fn prune_cache(app: &App) -> Result<(Vec<String>, u64), tonic::Status> {
    let request = v1::ImagePruneRequest {
        steps_only: true,
        ..v1::ImagePruneRequest::default()
    };
    let pruned = app.shoald.local().image_prune(request).await?;
    let pruned = pruned.into_inner();
    let removed = pruned
        .removed
        .into_iter()
        .filter_map(|removal| match removal.removal {
            Some(Removal::Deleted(id)) => Some(id),
            Some(Removal::Untagged(_)) | None => None,
        });
    Ok((removed.collect(), pruned.reclaimed_bytes))
}

/// Colours stderr output red, as Docker does.
fn coloured(mut line: Value, is_error: bool) -> Value {
    if let (true, Some(text)) = (is_error, line["stream"].as_str()) {
        line["stream"] = format!("\x1b[91m{text}\x1b[0m").into();
    }
    line
}

/// Returns the error line of a failed build, with the exit code in `errorDetail.code`.
fn error_line(error: &ApiError) -> Value {
    let mut line = failure(error);
    let code = error.message.rsplit_once("returned a non-zero code: ");
    if let Some(code) = code.and_then(|(_, code)| code.parse::<i32>().ok()) {
        line["errorDetail"]["code"] = code.into();
    }
    line
}

fn progress_lines(progress: Progress, quiet: bool, names: &[String]) -> Vec<Value> {
    let text = |text: String| json!({ "stream": text });
    match progress {
        Progress::Status(_) | Progress::Output(_) if quiet => Vec::new(),
        Progress::Status(status) => match status.strip_suffix(" (cached)") {
            Some(step) => vec![text(format!("{step}\n")), text(" ---> Using cache\n".to_owned())],
            None => vec![text(format!("{status}\n"))],
        },
        Progress::Output(output) => vec![text(String::from_utf8_lossy(&output).into_owned())],
        Progress::Done(image) if quiet => {
            vec![json!({"aux": {"ID": image.id}}), text(format!("{}\n", image.id))]
        }
        Progress::Done(image) => {
            let id = image.id.trim_start_matches("sha256:");
            let built = text(format!("Successfully built {}\n", id.get(..12).unwrap_or(id)));
            let tagged = names
                .iter()
                .map(|name| text(format!("Successfully tagged {name}\n")));
            [json!({"aux": {"ID": image.id}}), built]
                .into_iter()
                .chain(tagged)
                .collect()
        }
        Progress::FilesWanted(_) => Vec::new(),
    }
}

fn parse_options(request: &Request) -> Result<v1::ImageBuildOptions, ApiError> {
    let isolation = request.text("isolation");
    if !matches!(isolation, "" | "default") {
        return Err(ApiError::unsupported(format!("isolation={isolation:?}")));
    }
    let file = match request.text("dockerfile") {
        "" => "Dockerfile",
        file => file,
    };
    let hosts = request.texts("extrahosts").into_iter();
    let hosts = hosts.flat_map(|hosts| hosts.split(',').map(str::to_owned).collect::<Vec<_>>());
    // Drop arguments without a value: they were meant to come from the client's environment, but are unset
    // there.
    let arguments: BTreeMap<String, Option<String>> = parse_json_map(request, "buildargs")?;
    let arguments = arguments
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)));
    Ok(v1::ImageBuildOptions {
        file: file.to_owned(),
        references: request.texts("t"),
        arguments: arguments.collect(),
        target: request.text("target").to_owned(),
        no_cache: request.flag("nocache"),
        logins: request.logins(),
        labels: parse_json_map(request, "labels")?,
        network: request.text("networkmode").to_owned(),
        platform: request.text("platform").to_owned(),
        pull: request.flag("pull"),
        hosts: hosts.map(|host| parse_host(&host)).collect::<Result<_, _>>()?,
        shm_bytes: request.number("shmsize")?.filter(|size| *size > 0),
        file_in_context: true,
        ..v1::ImageBuildOptions::default()
    })
}

fn parse_json_map<T: DeserializeOwned>(
    request: &Request,
    name: &str,
) -> Result<BTreeMap<String, T>, ApiError> {
    match request.text(name) {
        "" | "null" => Ok(BTreeMap::new()),
        text => serde_json::from_str(text).map_err(|error| ApiError::bad_request(format!("{name}: {error}"))),
    }
}

/// Parses `NAME:ADDRESS` or `NAME=ADDRESS`. An IPv6 address may contain colons.
fn parse_host(text: &str) -> Result<v1::ImageBuildHost, ApiError> {
    let pair = text.split_once('=').or_else(|| text.split_once(':'));
    let (name, address) = pair
        .ok_or_else(|| ApiError::bad_request(format!("extrahosts: expected NAME:ADDRESS, found {text:?}")))?;
    Ok(v1::ImageBuildHost {
        name: name.to_owned(),
        address: address.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn final_lines_match_docker() {
        let image = v1::ImageDone {
            id: format!("sha256:{}", "ab".repeat(32)),
            ..v1::ImageDone::default()
        };
        let names = ["app:1".to_owned()];
        let lines = progress_lines(Progress::Done(image.clone()), false, &names);
        let texts: Vec<&str> = lines.iter().filter_map(|line| line["stream"].as_str()).collect();
        assert_eq!(
            texts,
            ["Successfully built abababababab\n", "Successfully tagged app:1\n"]
        );
        assert_eq!(lines[0]["aux"]["ID"], image.id);
        assert_eq!(
            progress_lines(Progress::Status("Step".to_owned()), true, &names),
            Vec::<Value>::new()
        );
        let quiet = progress_lines(Progress::Done(image.clone()), true, &names);
        assert_eq!(quiet[1]["stream"], format!("{}\n", image.id));
    }

    #[test]
    fn failure_has_exit_code_and_stderr_is_red() {
        let error = ApiError::bad_request("Dockerfile:2: The command 'false' returned a non-zero code: 7");
        assert_eq!(error_line(&error)["errorDetail"]["code"], 7);
        assert_eq!(
            error_line(&ApiError::bad_request("no"))["errorDetail"],
            json!({"message": "no"})
        );
        let line = coloured(json!({"stream": "why\n"}), true);
        assert_eq!(line["stream"], "\u{1b}[91mwhy\n\u{1b}[0m");
    }

    #[test]
    fn parses_extra_hosts() {
        assert_eq!(parse_host("db:fd00::1").unwrap().address, "fd00::1");
        assert!(parse_host("db").is_err());
    }
}
