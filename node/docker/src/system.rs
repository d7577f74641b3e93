//! The API's system endpoints: ping, version, info, events, disk usage and registry login.

mod disk;
pub(crate) mod events;
mod info;

use crate::{
    API_VERSION, MIN_API_VERSION,
    calls::{App, Call, served},
    error::ApiError,
    request::Request,
    response::{HttpResponse, json, text},
};
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::store::registry::DOCKER_HUB;

/// The Docker release whose API is served. Clients such as Testcontainers for Java compare the engine's
/// version with a minimum, which Shoal's own version would not meet.
const ENGINE_VERSION: &str = "26.1.5+shoal";

pub(crate) const CALLS: &[Call] = &[
    served!(
        "GET",
        "/_ping",
        [],
        "returns `OK`, with the API version in the headers",
        ping
    ),
    served!(
        "GET",
        "/version",
        [],
        "the versions of Shoal, the API and the kernel",
        version
    ),
    served!(
        "GET",
        "/info",
        [],
        "describes the node, and its cluster",
        info::info
    ),
    served!(
        "GET",
        "/events",
        ["since", "until", "filters"],
        "streams this node's events and, on a manager, those of the swarm",
        events::events
    ),
    served!(
        "GET",
        "/system/df",
        ["type"],
        "the disk space of images, containers and volumes",
        disk::usage
    ),
    served!(
        "POST",
        "/auth",
        [],
        "checks a login with its registry; nothing is stored",
        login
    ),
];

/// Handles `/_ping`. Clients ping before every command, so this must be fast and work while the daemon
/// restarts.
async fn ping(app: App, _: Request) -> Result<HttpResponse, ApiError> {
    let mut response = text("OK");
    let headers = response.headers_mut();
    headers.insert(
        "cache-control",
        HeaderValue::from_static("no-cache, no-store, must-revalidate"),
    );
    headers.insert("pragma", HeaderValue::from_static("no-cache"));
    // Version 1 is the classic builder.
    headers.insert("builder-version", HeaderValue::from_static("1"));
    if let Ok(status) = app.shoald.status().await {
        let swarm = match (status.cluster_id.is_empty(), status.role()) {
            _ if status.locked => "locked",
            (true, _) => "inactive",
            (false, v1::Role::Manager) => "active/manager",
            (false, _) => "active/worker",
        };
        headers.insert("swarm", HeaderValue::from_static(swarm));
    }
    Ok(response)
}

/// Returns Go's name for this architecture.
pub(crate) fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

async fn version(app: App, _: Request) -> Result<HttpResponse, ApiError> {
    let info = app.shoald.local().info(v1::InfoRequest {}).await?.into_inner();
    Ok(json(&json!({
        "Platform": {"Name": "Shoal"},
        "Components": [{
            "Name": "Engine",
            "Version": ENGINE_VERSION,
            "Details": {
                "ApiVersion": API_VERSION, "MinAPIVersion": MIN_API_VERSION, "Os": "linux", "Arch": go_arch(),
                "KernelVersion": info.kernel, "Experimental": "false", "GitCommit": "", "GoVersion": "", "BuildTime": "",
            },
        }, {
            "Name": "Shoal",
            "Version": info.version,
            "Details": {"GitCommit": info.commit},
        }],
        "Version": ENGINE_VERSION,
        "ApiVersion": API_VERSION,
        "MinAPIVersion": MIN_API_VERSION,
        "GitCommit": "",
        "GoVersion": "",
        "Os": "linux",
        "Arch": go_arch(),
        "KernelVersion": info.kernel,
        "BuildTime": "",
    })))
}

async fn login(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let body = request.json().await?;
    let server = body.get("serveraddress").and_then(Value::as_str);
    let rpc = v1::RegistryLogin {
        registry: registry_host(server.unwrap_or_default()).to_owned(),
        credential: body.to_string().into_bytes(),
    };
    app.shoald.local().check_login(rpc).await.map_err(|status| {
        let error = ApiError::from(status);
        match error.status {
            StatusCode::NOT_FOUND => ApiError::new(StatusCode::UNAUTHORIZED, error.message),
            _ => error,
        }
    })?;
    Ok(json(&json!({"Status": "Login Succeeded", "IdentityToken": ""})))
}

/// Returns the registry host of a server address such as `https://registry.example/v1/`. An empty address and
/// Docker Hub's aliases yield `docker.io`.
pub(crate) fn registry_host(server: &str) -> &str {
    let host = server.split_once("://").map_or(server, |(_, rest)| rest);
    let host = host.split('/').next().unwrap_or(host);
    match host {
        "" | "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB,
        host => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_registry_host() {
        for (server, expect) in [
            ("", "docker.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("https://registry.example/v1/", "registry.example"),
            ("127.0.0.1:5000", "127.0.0.1:5000"),
        ] {
            assert_eq!(registry_host(server), expect, "{server}");
        }
    }
}
