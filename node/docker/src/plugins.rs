//! `/plugins`: plugins belong to the cluster, and are managed with `shoal plugin`.
//!
//! Listing and inspecting are served because clients call them incidentally, as `docker inspect NAME` does.
//! All other calls are rejected.

use crate::{
    calls::{App, Call, refused, served},
    error::ApiError,
    request::Request,
    response::{HttpResponse, json},
};
use serde_json::json;
use shoal_api::v1;
use shoal_core::model::ServiceSpec;
use std::{
    future::{Ready, ready},
    time::{Duration, Instant},
};

/// How long a start waits for a plugin. A node needs about two seconds to find a new one.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) const CALLS: &[Call] = &[
    served!(
        "GET",
        "/plugins",
        ["filters"],
        "always empty; `GET /info` lists the volume plugins",
        list
    ),
    served!("GET", "/plugins/{plugin}/json", [], "always 404", inspect),
    refused!(
        "GET",
        "/plugins/privileges",
        "plugins are managed with `shoal plugin`"
    ),
    refused!("POST", "/plugins/pull", "plugins are managed with `shoal plugin`"),
    refused!(
        "POST",
        "/plugins/create",
        "plugins are managed with `shoal plugin`"
    ),
    refused!(
        "DELETE",
        "/plugins/{plugin}",
        "plugins are managed with `shoal plugin`"
    ),
    refused!(
        "POST",
        "/plugins/{plugin}/enable",
        "plugins are managed with `shoal plugin`"
    ),
    refused!(
        "POST",
        "/plugins/{plugin}/disable",
        "plugins are managed with `shoal plugin`"
    ),
    refused!(
        "POST",
        "/plugins/{plugin}/upgrade",
        "plugins are managed with `shoal plugin`"
    ),
    refused!(
        "POST",
        "/plugins/{plugin}/push",
        "plugins are managed with `shoal plugin`"
    ),
    refused!(
        "POST",
        "/plugins/{plugin}/set",
        "plugins are managed with `shoal plugin`"
    ),
];

/// Checks that the node has the volume plugins that a container names. Its task would wait for them, and Docker's
/// clients cannot show why.
pub(crate) async fn check_start(app: &App, container: &v1::OwnContainer) -> Result<(), ApiError> {
    let spec = container.service.clone().and_then(|service| service.spec);
    let spec = spec
        .and_then(|spec| ServiceSpec::try_from(spec).ok())
        .unwrap_or_default();
    let mut missing = spec.task.container.volume_plugins();
    let deadline = Instant::now() + DISCOVERY_TIMEOUT;
    while let Some(name) = missing.first() {
        if Instant::now() > deadline {
            let message = format!("volume plugin {name:?} is not installed or not responding on this node");
            return Err(ApiError::bad_request(message));
        }
        let info = app.shoald.local().info(v1::InfoRequest {}).await?.into_inner();
        let available = info.description.unwrap_or_default().volume_drivers;
        missing.retain(|name| !available.contains(name));
        if !missing.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

fn list(_: App, _: Request) -> Ready<Result<HttpResponse, ApiError>> {
    ready(Ok(json(&json!([]))))
}

fn inspect(_: App, request: Request) -> Ready<Result<HttpResponse, ApiError>> {
    ready(Err(ApiError::not_found(format!(
        "plugin {:?} not found",
        request.name()
    ))))
}
