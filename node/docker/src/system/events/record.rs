//! Completes the node's journal after an API call.
//!
//! `shoald` observes most events itself. This module adds those that exist only in Docker's API, and delays a
//! write's response until the journal has its event, so that a client finds it with `until` set to now.

use crate::{
    calls::{App, Call},
    request::Request,
    response::{HttpResponse, json_with},
};
use http_body_util::BodyExt;
use serde_json::Value;
use shoal_api::v1::{EventRecordRequest, NodeEvent};
use shoal_core::report::events::exec_command_line;

/// Path prefixes of the objects whose events come from the managers.
const STORED_OBJECTS: [&str; 5] = ["/configs/", "/networks/", "/nodes/", "/secrets/", "/services/"];

/// What to tell the journal once a call has succeeded.
#[derive(Debug, Default)]
pub(crate) struct CallEvents(EventRecordRequest);

impl CallEvents {
    pub(crate) fn new(call: &Call, request: &Request) -> Self {
        let container =
            |action: &str, pairs: &[(&str, &str)]| Some(event("container", action, &request.name(), pairs));
        let mut rpc = EventRecordRequest {
            catch_up: true,
            ..EventRecordRequest::default()
        };
        match (call.method, call.path) {
            ("GET" | "HEAD", _) => rpc.catch_up = false,
            ("DELETE", "/containers/{id}") => rpc.removed_container = request.name(),
            (_, "/containers/create" | "/containers/{id}/rename" | "/containers/{id}/update") => {}
            // The node cannot tell a stop by SIGKILL from a kill, or the restart of a stopped container from a
            // start.
            (_, "/containers/{id}/stop") => rpc.event = container("stop", &[]),
            (_, "/containers/{id}/restart") => rpc.event = container("restart", &[]),
            (_, "/containers/{id}/resize") => {
                rpc.event = container(
                    "resize",
                    &[("height", request.text("h")), ("width", request.text("w"))],
                );
            }
            (_, "/containers/prune") => rpc.event = Some(event("container", "prune", "", &[])),
            (_, "/networks/prune") => rpc.event = Some(event("network", "prune", "", &[])),
            (_, path) => rpc.catch_up = STORED_OBJECTS.iter().any(|prefix| path.starts_with(prefix)),
        }
        Self(rpc)
    }

    /// Updates the journal if `response` reports a success, and returns the response.
    pub(crate) async fn finish(self, app: &App, mut response: HttpResponse) -> HttpResponse {
        let Self(mut rpc) = self;
        if !rpc.catch_up || !response.status().is_success() {
            return response;
        }
        if let Some(prune) = rpc.event.as_mut().filter(|event| event.action == "prune") {
            let status = response.status();
            let body = response.into_body().collect().await;
            let body = body.map(|body| body.to_bytes()).unwrap_or_default();
            let report: Value = serde_json::from_slice(&body).unwrap_or_default();
            let reclaimed = report["SpaceReclaimed"].as_u64().unwrap_or(0);
            prune
                .attributes
                .insert("reclaimed".to_owned(), reclaimed.to_string());
            response = json_with(status, &report);
        }
        send(app, rpc).await;
        response
    }
}

pub(crate) async fn exec_created(app: &App, container: &str, exec: &str, command: &[String]) {
    let action = format!("exec_create: {}", exec_command_line(command));
    record(app, event("container", &action, container, &[("execID", exec)])).await;
}

/// Records that a client typed the detach keys, in an exec or else in the container's main process.
pub(crate) async fn detached(app: &App, container: &str, exec: Option<&str>) {
    let event = match exec {
        Some(exec) => event("container", "exec_detach", container, &[("execID", exec)]),
        None => event("container", "detach", container, &[]),
    };
    record(app, event).await;
}

async fn record(app: &App, event: NodeEvent) {
    let rpc = EventRecordRequest {
        event: Some(event),
        ..EventRecordRequest::default()
    };
    send(app, rpc).await;
}

/// Sends the request. A failure is only logged, because the operation itself has succeeded.
async fn send(app: &App, rpc: EventRecordRequest) {
    if let Err(status) = app.shoald.local().event_record(rpc).await {
        tracing::debug!(reason = status.message(), "cannot record an event");
    }
}

fn event(kind: &str, action: &str, id: &str, pairs: &[(&str, &str)]) -> NodeEvent {
    let attributes = pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    NodeEvent {
        r#type: kind.to_owned(),
        action: action.to_owned(),
        id: id.to_owned(),
        attributes: attributes.collect(),
        ..NodeEvent::default()
    }
}
