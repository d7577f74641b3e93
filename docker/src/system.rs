//! What clients ask of the engine itself.
//!
//! Whether it is there, what it is, what happens in it, what it has on disk, and who may use a registry.

mod disk;
mod events;
mod info;

use crate::{
    API_VERSION, MIN_API_VERSION,
    answer::{Answer, json, text},
    calls::{App, Call, served},
    refusal::Refusal,
    request::Request,
};
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::registry::HUB;

pub(crate) const CALLS: &[Call] = &[
    served!(
        "GET",
        "/_ping",
        [],
        "answers `OK`, with the API version in the headers",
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
        "streams events, on a manager; a task's events are those of its container",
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

/// Clients ask this first, each time: it must be quick, and answer while the daemon is replaced.
async fn ping(app: App, _: Request) -> Result<Answer, Refusal> {
    let mut answer = text("OK");
    let headers = answer.headers_mut();
    headers.insert(
        "cache-control",
        HeaderValue::from_static("no-cache, no-store, must-revalidate"),
    );
    headers.insert("pragma", HeaderValue::from_static("no-cache"));
    // The classic builder.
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
    Ok(answer)
}

/// As Go names architectures.
pub(crate) fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

async fn version(app: App, _: Request) -> Result<Answer, Refusal> {
    let info = app.shoald.local().info(v1::InfoRequest {}).await?.into_inner();
    Ok(json(&json!({
        "Platform": {"Name": "Shoal"},
        "Components": [{
            "Name": "Engine",
            "Version": info.version,
            "Details": {
                "ApiVersion": API_VERSION, "MinAPIVersion": MIN_API_VERSION, "Os": "linux", "Arch": go_arch(),
                "KernelVersion": info.kernel, "Experimental": "false", "GitCommit": "", "GoVersion": "", "BuildTime": "",
            },
        }],
        "Version": info.version,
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

async fn login(app: App, request: Request) -> Result<Answer, Refusal> {
    let body = request.json().await?;
    let server = body.get("serveraddress").and_then(Value::as_str);
    let asked = v1::RegistryLogin {
        registry: host_of(server.unwrap_or_default()).to_owned(),
        credential: body.to_string().into_bytes(),
    };
    app.shoald.local().check_login(asked).await.map_err(|status| {
        let refusal = Refusal::from(status);
        match refusal.status {
            StatusCode::NOT_FOUND => Refusal::new(StatusCode::UNAUTHORIZED, refusal.message),
            _ => refusal,
        }
    })?;
    Ok(json(&json!({"Status": "Login Succeeded", "IdentityToken": ""})))
}

/// `https://registry.example/v1/` is `registry.example`; nothing, or Docker Hub's index, is Docker Hub.
pub(crate) fn host_of(server: &str) -> &str {
    let host = server.split_once("://").map_or(server, |(_, rest)| rest);
    let host = host.split('/').next().unwrap_or(host);
    match host {
        "" | "index.docker.io" | "registry-1.docker.io" => HUB,
        host => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registries_by_their_host() {
        for (server, expect) in [
            ("", "docker.io"),
            ("https://index.docker.io/v1/", "docker.io"),
            ("https://registry.example/v1/", "registry.example"),
            ("127.0.0.1:5000", "127.0.0.1:5000"),
        ] {
            assert_eq!(host_of(server), expect, "{server}");
        }
    }
}
