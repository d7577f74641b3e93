//! `shoal events`: what happens in the cluster, a line each, until it is interrupted or `--until` has come.
//!
//! When the manager that tells them goes away, another one goes on where it stopped. What no manager has any more is
//! said in the stream itself, so that whoever reads it by program sees that something is missing.

use super::{Client, now};
use crate::{
    connect::Connection,
    failure::usage,
    filter::FilterArgs,
    output::{Template, print},
    units::{parse_time, rfc3339, rfc3339_nanos},
    wire::{is_passing, refused},
};
use anyhow::Result;
use serde_json::{Value, json};
use shoal_api::v1::{self, events_response::Response};
use shoal_core::{events::EventFilter, model::WallTime};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};
use tokio_stream::StreamExt;
use tonic::Status;

/// How long another manager is looked for: a reboot of the only one.
const PATIENCE: Duration = Duration::from_secs(120);
/// Between tries.
const AGAIN: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EventsArgs {
    /// Show events since a time (2026-01-02T13:23:37Z) or of the time before now (42m)
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    since: Option<WallTime>,
    /// End at a time, likewise
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    until: Option<WallTime>,
    #[command(flatten)]
    filter: FilterArgs,
    /// `json` (an object a line), or a template such as '{{.Type}} {{.Action}} {{.Actor.ID}}'
    #[arg(long, value_name = "FORMAT")]
    format: Option<Shape>,
}

/// How an event is printed.
#[derive(Clone, Debug)]
enum Shape {
    Json,
    Each(Template),
}

impl std::str::FromStr for Shape {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bare: String = text.split_whitespace().collect();
        match bare.as_str() {
            // Docker's names in JSON are others than those in templates.
            "json" | "{{json.}}" => Ok(Self::Json),
            "" | "table" => Err("expected json or a template".to_owned()),
            _ if text.trim_start().starts_with("table ") => Err("events have no table".to_owned()),
            _ => text.parse().map(Self::Each),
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
    let mut heard = Instant::now();
    loop {
        let ended = follower
            .follow(&connection, args.format.as_ref(), &mut heard)
            .await?;
        let Some(status) = ended else { return Ok(()) };
        let can_resume = follower.request.resume.is_some() && is_passing(&status);
        if !can_resume || heard.elapsed() > PATIENCE {
            return Err(refused(status));
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Where a client is in the stream.
struct Follower {
    request: v1::EventsRequest,
    /// Events that were printed after the position in `request`: a part of those of one entry.
    printed: usize,
}

impl Follower {
    fn new(request: v1::EventsRequest) -> Self {
        Self { request, printed: 0 }
    }

    /// Prints events until the stream is over, or says why it broke off.
    async fn follow(
        &mut self,
        connection: &Connection,
        shape: Option<&Shape>,
        heard: &mut Instant,
    ) -> Result<Option<Status>> {
        let mut stream = match connection.watch().events(self.request.clone()).await {
            Ok(stream) => stream.into_inner(),
            Err(status) => return Ok(Some(status)),
        };
        let mut known = std::mem::take(&mut self.printed);
        loop {
            let response = match stream.next().await {
                Some(Ok(response)) => response.response,
                Some(Err(status)) => return Ok(Some(status)),
                None => return Ok(Some(Status::unavailable("the manager ended the stream"))),
            };
            *heard = Instant::now();
            match response {
                Some(Response::Events(batch)) => {
                    for event in self.take(batch, &mut known) {
                        print(&shown(&event, shape)?)?;
                    }
                }
                Some(Response::Lost(lost)) => {
                    known = 0;
                    print(&shown(&missing(&lost), shape)?)?;
                }
                Some(Response::End(_)) => return Ok(None),
                None => {}
            }
        }
    }

    /// The events of a batch that were not printed yet; `known` of them were, before the stream broke off.
    fn take(&mut self, batch: v1::ClusterEvents, known: &mut usize) -> Vec<v1::ClusterEvent> {
        let before = batch.events.len().min(*known);
        *known -= before;
        self.printed += batch.events.len();
        if let Some(last) = batch.events.last() {
            // For a cluster that is recovered meanwhile, whose positions are others.
            let next = last.wall.saturating_add(1);
            self.request.since = Some(self.request.until.map_or(next, |until| next.min(until)));
        }
        if batch.position.is_some() {
            self.request.resume = batch.position;
            self.printed = 0;
        }
        batch.events.into_iter().skip(before).collect()
    }
}

/// The event that tells of missing ones.
fn missing(lost: &v1::EventsLost) -> v1::ClusterEvent {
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

fn shown(event: &v1::ClusterEvent, shape: Option<&Shape>) -> Result<String> {
    match shape {
        None => Ok(line(event)),
        Some(Shape::Json) => Ok(format!("{}\n", message(event, ["scope", "time", "timeNano"]))),
        Some(Shape::Each(template)) => {
            let value = message(event, ["Scope", "Time", "TimeNano"]);
            Ok(format!("{}\n", template.render(&value)?))
        }
    }
}

/// `TIME TYPE ACTION ID (KEY=VALUE, ...)`, as `docker events` prints them.
fn line(event: &v1::ClusterEvent) -> String {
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
    // A task's error may have several lines.
    format!("{}\n", crate::output::one_line(&text))
}

/// Docker's message. The last three names differ between its JSON and its templates.
fn message(event: &v1::ClusterEvent, [scope, time, nanos]: [&str; 3]) -> Value {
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
    fn all_formats() {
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
            let shape = format.map(|text| text.parse().unwrap());
            assert_eq!(shown(&event("x"), shape.as_ref()).unwrap(), expect, "{format:?}");
        }
        assert!("table {{.ID}}".parse::<Shape>().is_err());
    }

    /// A stream that broke off within the events of an entry sends them again.
    #[test]
    fn nothing_is_printed_twice() {
        let batch = |ids: &[&str], index: Option<u64>| v1::ClusterEvents {
            events: ids.iter().map(|id| event(id)).collect(),
            position: index.map(|index| v1::Position { epoch: 0, index }),
        };
        let mut follower = Follower::new(v1::EventsRequest::default());
        let mut take = |batch, known: &mut usize| -> String {
            let events = follower.take(batch, known);
            events.into_iter().map(|event| event.id).collect()
        };
        let known = &mut 0;
        assert_eq!(take(batch(&["a"], Some(4)), known), "a");
        assert_eq!(take(batch(&["b", "c"], None), known), "bc");
        assert_eq!(follower.request.resume.map(|at| at.index), Some(4));
        let mut known = std::mem::take(&mut follower.printed);
        assert_eq!(known, 2);
        let mut take = |batch| -> String {
            let events = follower.take(batch, &mut known);
            events.into_iter().map(|event| event.id).collect()
        };
        assert_eq!(take(batch(&["b"], None)), "");
        assert_eq!(take(batch(&["c", "d"], Some(5))), "d");
        assert_eq!(take(batch(&["e"], Some(6))), "e");
    }
}
