//! `shoal events`: streams cluster events, one per line, until interrupted or until `--until`.
//!
//! If the manager becomes unavailable, the stream resumes on another one. If events were missed and no
//! manager has them any more, a synthetic `lost` event is printed, so that scripts can detect the gap.

use super::{Client, now};
use crate::{
    connect::Connection,
    failure::usage,
    filter::FilterArgs,
    output::{Template, print},
    response::{is_transient, rpc_error},
    units::{parse_time, rfc3339, rfc3339_nanos},
};
use anyhow::Result;
use serde_json::{Value, json};
use shoal_api::v1::{self, events_response::Response};
use shoal_core::{model::WallTime, report::events::EventFilter};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};
use tokio_stream::StreamExt;
use tonic::Status;

/// How long to keep reconnecting. Allows for a reboot of the only manager.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(120);
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EventsArgs {
    /// Show events since a timestamp (2026-01-02T13:23:37Z) or relative time (42m)
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    since: Option<WallTime>,
    /// Stream events until a timestamp or relative time
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    until: Option<WallTime>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Output format: `json` (one object per line), or a template such as '{{.Type}} {{.Action}}
    /// {{.Actor.ID}}'
    #[arg(long, value_name = "FORMAT")]
    format: Option<EventFormat>,
}

/// The output format of events.
#[derive(Clone, Debug)]
enum EventFormat {
    Json,
    Template(Template),
}

impl std::str::FromStr for EventFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bare: String = text.split_whitespace().collect();
        match bare.as_str() {
            // Treat `{{json .}}` as `json`, because Docker's JSON keys differ from its template keys.
            "json" | "{{json.}}" => Ok(Self::Json),
            "" | "table" => Err("expected json or a template".to_owned()),
            _ if text.trim_start().starts_with("table ") => {
                Err("events do not support the table format".to_owned())
            }
            _ => text.parse().map(Self::Template),
        }
    }
}

pub(crate) async fn run(client: &Client, args: EventsArgs) -> Result<()> {
    let pairs = args.filter.pairs();
    EventFilter::new(pairs.clone()).map_err(|error| usage(format!("--filter: {error}")))?;
    if let (Some(since), Some(until)) = (args.since, args.until)
        && since > until
    {
        return Err(usage("--until: expected a time after that of --since"));
    }
    let request = v1::EventsRequest {
        resume: None,
        since: args.since.map(|time| time.0),
        until: args.until.map(|time| time.0),
        filters: pairs
            .into_iter()
            .map(|(key, value)| v1::EventFilter { key, value })
            .collect(),
    };
    let connection = client.connect().await?;
    let mut follower = Follower::new(request);
    let mut last_response = Instant::now();
    loop {
        let ended = follower
            .follow(&connection, args.format.as_ref(), &mut last_response)
            .await?;
        let Some(status) = ended else { return Ok(()) };
        let can_resume = follower.request.resume.is_some() && is_transient(&status);
        if !can_resume || last_response.elapsed() > RECONNECT_TIMEOUT {
            return Err(rpc_error(status));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// The client's position in the event stream.
struct Follower {
    request: v1::EventsRequest,
    /// Number of events already printed beyond the resume position in `request`. They belong to a Raft log
    /// entry that was only partly received, so a resumed stream sends them again.
    printed: usize,
}

impl Follower {
    fn new(request: v1::EventsRequest) -> Self {
        Self { request, printed: 0 }
    }

    /// Prints events until the stream ends. Returns the status if the stream broke.
    async fn follow(
        &mut self,
        connection: &Connection,
        event_format: Option<&EventFormat>,
        last_response: &mut Instant,
    ) -> Result<Option<Status>> {
        let mut stream = match connection.watch().events(self.request.clone()).await {
            Ok(stream) => stream.into_inner(),
            Err(status) => return Ok(Some(status)),
        };
        let mut to_skip = std::mem::take(&mut self.printed);
        loop {
            let response = match stream.next().await {
                Some(Ok(response)) => response.response,
                Some(Err(status)) => return Ok(Some(status)),
                None => return Ok(Some(Status::unavailable("the manager ended the stream"))),
            };
            *last_response = Instant::now();
            match response {
                Some(Response::Events(batch)) => {
                    for event in self.new_events(batch, &mut to_skip) {
                        print(&format_event(&event, event_format)?)?;
                    }
                }
                Some(Response::Lost(lost)) => {
                    to_skip = 0;
                    print(&format_event(&lost_event(&lost), event_format)?)?;
                }
                Some(Response::End(_)) => return Ok(None),
                None => {}
            }
        }
    }

    /// Returns the events of `batch` that are new. The next `to_skip` events were printed before the stream
    /// broke.
    fn new_events(&mut self, batch: v1::ClusterEvents, to_skip: &mut usize) -> Vec<v1::ClusterEvent> {
        let skipped = batch.events.len().min(*to_skip);
        *to_skip -= skipped;
        self.printed += batch.events.len();
        if let Some(last) = batch.events.last() {
            // Resume by time as well as by log position, because positions change if the cluster is recovered
            // in the meantime.
            let next = last.wall.saturating_add(1);
            self.request.since = Some(self.request.until.map_or(next, |until| next.min(until)));
        }
        if batch.position.is_some() {
            self.request.resume = batch.position;
            self.printed = 0;
        }
        batch.events.into_iter().skip(skipped).collect()
    }
}

/// Returns a synthetic event that reports lost events.
fn lost_event(lost: &v1::EventsLost) -> v1::ClusterEvent {
    let known_since = rfc3339(WallTime(lost.known_since));
    let attributes = [("reason", lost.reason.clone()), ("knownSince", known_since)];
    v1::ClusterEvent {
        wall: now().0,
        r#type: "events".to_owned(),
        action: "lost".to_owned(),
        id: String::new(),
        attributes: attributes.map(|(key, value)| (key.to_owned(), value)).into(),
    }
}

fn format_event(event: &v1::ClusterEvent, event_format: Option<&EventFormat>) -> Result<String> {
    match event_format {
        None => Ok(format_line(event)),
        Some(EventFormat::Json) => Ok(format!("{}\n", to_json(event, ["scope", "time", "timeNano"]))),
        Some(EventFormat::Template(template)) => {
            let value = to_json(event, ["Scope", "Time", "TimeNano"]);
            Ok(format!("{}\n", template.render(&value)?))
        }
    }
}

/// Formats an event as `docker events` does: `TIME TYPE ACTION ID (KEY=VALUE, ...)`.
fn format_line(event: &v1::ClusterEvent) -> String {
    let attributes: Vec<String> = event
        .attributes
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let time = rfc3339_nanos(WallTime(event.wall));
    let words = [&time, &event.r#type, &event.action, &event.id];
    let words: Vec<&str> = words
        .into_iter()
        .map(String::as_str)
        .filter(|word| !word.is_empty())
        .collect();
    let text = format!("{} ({})", words.join(" "), attributes.join(", "));
    // A task's error may span several lines.
    format!("{}\n", crate::output::one_line(&text))
}

/// Returns the event as Docker's JSON message. The caller supplies the key names for scope, time and
/// nanoseconds, because Docker capitalizes them in templates but not in JSON output.
fn to_json(event: &v1::ClusterEvent, [scope, time, nanos]: [&str; 3]) -> Value {
    let attributes: &BTreeMap<String, String> = &event.attributes;
    json!({
        "Type": event.r#type,
        "Action": event.action,
        "Actor": { "ID": event.id, "Attributes": attributes },
        scope: "swarm",
        time: event.wall.div_euclid(1_000_000_000),
        nanos: event.wall,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(id: &str) -> v1::ClusterEvent {
        v1::ClusterEvent {
            wall: 1_700_000_000_120_000_000,
            r#type: "task".to_owned(),
            action: "die".to_owned(),
            id: id.to_owned(),
            attributes: [("exitCode", "1"), ("error", "two\nlines")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        }
    }

    #[test]
    fn renders_all_formats() {
        for (format, expect) in [
            (
                None,
                "2023-11-14T22:13:20.120000000Z task die x (error=two lines, exitCode=1)\n",
            ),
            (Some("{{.Actor.Attributes.exitCode}} {{.Time}}"), "1 1700000000\n"),
            (
                Some("{{json .}}"),
                "{\"Action\":\"die\",\"Actor\":{\"Attributes\":{\"error\":\"two\\nlines\",\"exitCode\":\"1\"},\"ID\":\"x\"},\
                 \"Type\":\"task\",\"scope\":\"swarm\",\"time\":1700000000,\"timeNano\":1700000000120000000}\n",
            ),
        ] {
            let event_format = format.map(|text| text.parse().unwrap());
            assert_eq!(
                format_event(&event("x"), event_format.as_ref()).unwrap(),
                expect,
                "{format:?}"
            );
        }
        assert!("table {{.ID}}".parse::<EventFormat>().is_err());
    }

    /// If the stream breaks in the middle of a Raft log entry, the manager resends all events of that entry.
    #[test]
    fn resumed_stream_prints_no_duplicates() {
        let batch = |ids: &[&str], index: Option<u64>| v1::ClusterEvents {
            events: ids.iter().map(|id| event(id)).collect(),
            position: index.map(|index| v1::Position { epoch: 0, index }),
        };
        let mut follower = Follower::new(v1::EventsRequest::default());
        let mut take = |batch, to_skip: &mut usize| -> String {
            let events = follower.new_events(batch, to_skip);
            events.into_iter().map(|event| event.id).collect()
        };
        let to_skip = &mut 0;
        assert_eq!(take(batch(&["a"], Some(4)), to_skip), "a");
        assert_eq!(take(batch(&["b", "c"], None), to_skip), "bc");
        assert_eq!(follower.request.resume.map(|at| at.index), Some(4));
        let mut to_skip = std::mem::take(&mut follower.printed);
        assert_eq!(to_skip, 2);
        let mut take = |batch| -> String {
            let events = follower.new_events(batch, &mut to_skip);
            events.into_iter().map(|event| event.id).collect()
        };
        assert_eq!(take(batch(&["b"], None)), "");
        assert_eq!(take(batch(&["c", "d"], Some(5))), "d");
        assert_eq!(take(batch(&["e"], Some(6))), "e");
    }
}
