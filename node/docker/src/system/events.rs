//! `/events`: streams the node's event journal in Docker's JSON format.
//!
//! The journal belongs to `shoald`. When the daemon restarts, the stream continues with the new daemon's first
//! event, so that the client does not notice.

mod filter;
pub(crate) mod record;

use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, JSON, stream},
    time,
};
use bytes::Bytes;
use filter::EventFilter;
use futures::StreamExt;
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1::{self, NodeEvent};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Streaming;

/// How long a stream waits for a stopped daemon. Long enough for an upgrade.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(120);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn events(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let (since, until) = time_range(request.text("since"), request.text("until"))?;
    let filter = EventFilter::parse(request.text("filters"))?;
    let rpc = v1::NodeEventsRequest {
        since,
        until,
        resume: None,
    };
    let hides_commands = app.is_read_only;
    let execs = app.execs.clone();
    let hides_tasks = crate::containers::is_compose(&request.headers);
    // Subscribe before responding: clients rely on receiving every event after the headers.
    let reader = JournalReader::open(app, rpc).await?;
    let pages = futures::stream::unfold(reader, |mut reader| async move {
        let events = reader.next().await?;
        Some((futures::stream::iter(events), reader))
    });
    let lines = pages.flatten().filter_map(move |mut event| {
        if let Some((id, code)) = exec_exit(&event) {
            execs.record_exit(id, code);
        }
        // Redact first, or a filter could be used to guess a command line.
        if hides_commands {
            hide_command(&mut event);
        }
        let is_hidden = hides_tasks && event.attributes.contains_key("com.docker.swarm.task.id");
        let line = (!is_hidden && filter.matches(&event)).then(|| format!("{}\n", to_json(&event)));
        std::future::ready(line.map(|line| Ok(Bytes::from(line))))
    });
    Ok(stream(JSON, lines))
}

/// A subscription to the journal that outlives its connection.
struct JournalReader {
    app: App,
    /// The request that continues the subscription.
    request: v1::NodeEventsRequest,
    /// `None` once all events up to `until` were received.
    responses: Option<Streaming<v1::NodeEventsResponse>>,
}

impl JournalReader {
    async fn open(app: App, mut request: v1::NodeEventsRequest) -> Result<Self, ApiError> {
        let mut responses = app.shoald.local().events(request).await?.into_inner();
        request.resume = responses.message().await?.and_then(|first| first.cursor);
        Ok(Self {
            app,
            request,
            responses: Some(responses),
        })
    }

    async fn next(&mut self) -> Option<Vec<NodeEvent>> {
        loop {
            let Ok(Some(response)) = self.responses.as_mut()?.message().await else {
                self.responses = self.reconnect().await;
                continue;
            };
            self.request.resume = response.cursor;
            if response.end {
                self.responses = None;
            }
            return Some(response.events);
        }
    }

    async fn reconnect(&mut self) -> Option<Streaming<v1::NodeEventsResponse>> {
        let deadline = Instant::now() + RECONNECT_TIMEOUT;
        while Instant::now() < deadline {
            // A stopping daemon still accepts the call and ends it at once.
            sleep(RECONNECT_INTERVAL).await;
            match self.app.shoald.local().events(self.request).await {
                Ok(responses) => return Some(responses.into_inner()),
                Err(_) if self.request.until.is_some_and(|until| until < time::now()) => return None,
                Err(_) => {}
            }
        }
        None
    }
}

/// Parses `since` and `until` into Unix nanoseconds.
fn time_range(since: &str, until: &str) -> Result<(Option<i64>, Option<i64>), ApiError> {
    match (parse_time(since)?, parse_time(until)?) {
        (Some(start), Some(end)) if start > end => Err(ApiError::bad_request(format!(
            "`since` time ({since}) cannot be after `until` time ({until})"
        ))),
        range => Ok(range),
    }
}

fn parse_time(text: &str) -> Result<Option<i64>, ApiError> {
    // Docker uses -1 for an absent time.
    if matches!(text, "" | "-1") {
        return Ok(None);
    }
    if let Ok(time) = time::parse("time", text) {
        return Ok(Some(time));
    }
    // Docker accepts any 64-bit number of seconds, and any number of decimal places.
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let number = |part: &str| {
        part.parse::<i64>().map_err(|_invalid| {
            let message = format!("strconv.ParseInt: parsing {part:?}: invalid syntax; expected a Unix time");
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
        })
    };
    let seconds = number(seconds)?.saturating_mul(1_000_000_000);
    number(fraction)?;
    Ok(Some(
        seconds.saturating_add(number(&format!("{fraction:0<9.9}"))?),
    ))
}

/// Returns the ID and exit code of the command in an `exec_die` event.
fn exec_exit(event: &NodeEvent) -> Option<(&str, i32)> {
    if event.action != "exec_die" {
        return None;
    }
    let attributes = &event.attributes;
    Some((
        attributes.get("execID")?,
        attributes.get("exitCode")?.parse().ok()?,
    ))
}

/// Removes the command line from an exec event, because it may contain a password.
fn hide_command(event: &mut NodeEvent) {
    if let Some((action @ ("exec_create" | "exec_start"), _)) = event.action.split_once(':') {
        event.action = format!("{action}: ");
    }
}

fn to_json(event: &NodeEvent) -> Value {
    let mut value = json!({
        "Type": event.r#type,
        "Action": event.action,
        "Actor": {"ID": event.id, "Attributes": event.attributes},
        "scope": scope(event),
        "time": time::seconds(event.wall),
        "timeNano": event.wall,
    });
    // Fields from before API 1.22, which many clients still read.
    let from = match event.r#type.as_str() {
        "container" => event.attributes.get("image").map_or("", String::as_str),
        "image" => "",
        _ => return value,
    };
    for (key, text) in [
        ("status", event.action.as_str()),
        ("id", &event.id),
        ("from", from),
    ] {
        if !text.is_empty() {
            value[key] = text.into();
        }
    }
    value
}

fn scope(event: &NodeEvent) -> &'static str {
    if event.cluster_scope { "swarm" } else { "local" }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn event(kind: &str, action: &str, id: &str, attributes: &[(&str, &str)]) -> NodeEvent {
        let attributes = attributes
            .iter()
            .map(|(key, value)| ((*key).into(), (*value).into()));
        NodeEvent {
            wall: 1_500_000_000,
            r#type: kind.to_owned(),
            action: action.to_owned(),
            id: id.to_owned(),
            attributes: attributes.collect(),
            cluster_scope: kind == "service",
        }
    }

    #[test]
    fn only_containers_and_images_have_legacy_fields() {
        let start = json!({
            "status": "start", "id": "c1", "from": "web:1", "Type": "container", "Action": "start",
            "Actor": {"ID": "c1", "Attributes": {"image": "web:1"}}, "scope": "local", "time": 1,
            "timeNano": 1_500_000_000,
        });
        assert_eq!(
            to_json(&event("container", "start", "c1", &[("image", "web:1")])),
            start
        );
        for (event, expect) in [
            (
                event("image", "tag", "sha256:1", &[("image", "x")]),
                [true, true, false],
            ),
            (event("container", "prune", "", &[]), [true, false, false]),
            (event("service", "create", "s1", &[]), [false; 3]),
        ] {
            let value = to_json(&event);
            assert_eq!(
                ["status", "id", "from"].map(|key| value.get(key).is_some()),
                expect,
                "{value}"
            );
        }
    }

    #[test]
    fn parses_time_ranges_like_docker() {
        assert_eq!(time_range("", "-1"), Ok((None, None)));
        let range = time_range("1.1234567891", "99999999999");
        assert_eq!(range, Ok((Some(1_123_456_789), Some(i64::MAX))));
        for (since, until, status, message) in [
            (
                "9",
                "8.5",
                400,
                "`since` time (9) cannot be after `until` time (8.5)",
            ),
            (
                "soon",
                "",
                500,
                "strconv.ParseInt: parsing \"soon\": invalid syntax",
            ),
            ("", "1.é", 500, "strconv.ParseInt: parsing \"é\": invalid syntax"),
        ] {
            let error = time_range(since, until).unwrap_err();
            assert!(
                error.status == status && error.message.starts_with(message),
                "{error:?}"
            );
        }
    }

    #[test]
    fn hides_only_command_lines() {
        for (action, expect) in [
            ("exec_create: mysql -psecret", "exec_create: "),
            ("exec_start: sh -c a:b", "exec_start: "),
            ("health_status: healthy", "health_status: healthy"),
        ] {
            let mut event = event("container", action, "c1", &[]);
            hide_command(&mut event);
            assert_eq!(event.action, expect);
        }
    }
}
