//! `/events`: what happens in the cluster, in Docker's words.
//!
//! A task's events are told as those of its container. Filters are applied to what clients see; only labels, which events do
//! not carry, are left to the manager.

use crate::{
    answer::{Answer, json_lines},
    calls::App,
    containers::id_of_task,
    filters::Filters,
    images::progress::opened,
    refusal::Refusal,
    request::Request,
    tasks,
    time::seconds,
};
use futures::{StreamExt, stream};
use serde_json::{Map, Value, json};
use shoal_api::v1::{self, events_response::Response};
use shoal_core::model::container_id;
use std::{
    collections::BTreeMap,
    future::ready,
    sync::{Arc, Mutex, PoisonError},
};

/// Those that Docker knows.
const KEYS: [&str; 14] = [
    "config",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "network",
    "node",
    "plugin",
    "scope",
    "secret",
    "service",
    "type",
    "volume",
];

pub(super) async fn events(app: App, request: Request) -> Result<Answer, Refusal> {
    let filters = request.filters(&KEYS)?;
    let labels = filters.values("label").iter().map(|value| v1::EventFilter {
        key: "label".to_owned(),
        value: value.clone(),
    });
    let asked = v1::EventsRequest {
        resume: None,
        since: request.time("since")?,
        until: request.time("until")?,
        filters: labels.collect(),
    };
    let answers = app.shoald.watch().events(asked).await?.into_inner();
    let has_until = !request.text("until").is_empty();
    // Only a stream that ends has a first message for certain.
    let answers = match has_until {
        true => opened(answers).await?.boxed(),
        false => answers.boxed(),
    };
    let seen = Seen::default();
    let events = answers
        .take_while(|answer| {
            ready(matches!(answer, Ok(answer) if !matches!(answer.response, Some(Response::End(_)))))
        })
        .flat_map(|answer| {
            stream::iter(match answer.ok().and_then(|answer| answer.response) {
                Some(Response::Events(events)) => events.events,
                _ => Vec::new(),
            })
        })
        .then(move |event| {
            let (app, seen) = (app.clone(), seen.clone());
            async move {
                let container = seen.container(&app, &event).await;
                translated(&event, container)
            }
        })
        .filter_map(ready)
        .filter(move |event| ready(passes(event, &filters)));
    Ok(json_lines(events))
}

/// What is known of the containers that events tell of: a task that is gone cannot be asked for any more.
#[derive(Clone, Debug, Default)]
struct Seen(Arc<Mutex<BTreeMap<String, Container>>>);

#[derive(Clone, Debug, Default)]
struct Container {
    id: String,
    /// What Docker says of one beside its id, with its labels.
    attributes: BTreeMap<String, String>,
}

impl Seen {
    /// Containers that are remembered. Beyond that the memory begins anew.
    const MOST: usize = 4096;

    async fn container(&self, app: &App, event: &v1::ClusterEvent) -> Option<Container> {
        if event.r#type != "task" {
            return None;
        }
        let found = Self::find(app, &event.id).await;
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.len() > Self::MOST {
            seen.clear();
        }
        match found {
            Some(found) => {
                seen.insert(event.id.clone(), found.clone());
                Some(found)
            }
            None => seen.get(&event.id).cloned(),
        }
    }

    async fn find(app: &App, task: &str) -> Option<Container> {
        let mut control = app.shoald.control();
        let reference = task.to_owned();
        let found = control
            .get_task(v1::GetTaskRequest { reference })
            .await
            .ok()?
            .into_inner();
        let spec = found.revision?.task?.container?;
        let summary = found.task?;
        let name = tasks::name(&summary);
        let task = summary.task?;
        let reference = task.service.clone();
        let service = control
            .get_service(v1::GetServiceRequest { reference })
            .await
            .ok();
        let service = service.and_then(|found| found.into_inner().service?.service);
        let own = service.and_then(|service| {
            let spec = service.spec?;
            spec.own.as_ref()?;
            Some((container_id(&service.id.parse().ok()?), spec.name))
        });
        let (id, name) = own.unwrap_or_else(|| (id_of_task(&task), name));
        let mut attributes: BTreeMap<String, String> = spec.labels.into_iter().collect();
        attributes.extend([("image".to_owned(), spec.image), ("name".to_owned(), name)]);
        Some(Container { id, attributes })
    }
}

/// Nothing for what Docker has no events of.
fn translated(event: &v1::ClusterEvent, container: Option<Container>) -> Option<Value> {
    let mut attributes = event.attributes.clone();
    let is_task = event.r#type == "task";
    let kind = match event.r#type.as_str() {
        "task" => "container",
        "cluster" | "stack" | "user" => return None,
        other => other,
    };
    let action = match (kind, event.action.as_str()) {
        ("container", "remove") => "destroy",
        (_, action) => action,
    };
    let container = container.unwrap_or_else(|| Container {
        id: event.id.clone(),
        ..Container::default()
    });
    let id = container.id;
    attributes.extend(container.attributes);
    if is_task {
        attributes.insert("com.docker.swarm.task.id".to_owned(), event.id.clone());
        if let Some(service) = event.attributes.get("service") {
            attributes.insert("com.docker.swarm.service.name".to_owned(), service.clone());
        }
    }
    let attributes: Map<String, Value> = attributes
        .into_iter()
        .map(|(key, value)| (key, value.into()))
        .collect();
    let mut translated = json!({
        "Type": kind,
        "Action": action,
        "Actor": {"ID": id, "Attributes": attributes},
        "scope": if is_task { "local" } else { "swarm" },
        "time": seconds(event.wall),
        "timeNano": event.wall,
    });
    if is_task {
        // As clients before 1.22 read them.
        translated["status"] = action.into();
        translated["id"] = id.into();
    }
    Some(translated)
}

fn passes(event: &Value, filters: &Filters) -> bool {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (kind, action, actor) = (text(&event["Type"]), text(&event["Action"]), &event["Actor"]);
    let is_it = |wanted: &str| {
        text(&actor["ID"]).starts_with(wanted) || actor["Attributes"]["name"].as_str() == Some(wanted)
    };
    filters.any("type", |wanted| wanted == kind)
        && filters.any("scope", |wanted| event["scope"] == wanted)
        && filters.any("event", |wanted| {
            action == wanted || action.split(':').next() == Some(wanted)
        })
        && [
            "config",
            "container",
            "daemon",
            "image",
            "network",
            "node",
            "plugin",
            "secret",
            "service",
            "volume",
        ]
        .iter()
        .all(|key| filters.any(key, |wanted| *key == kind && is_it(wanted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_containers_and_stacks_are_not_told() {
        let event = |kind: &str, action: &str| v1::ClusterEvent {
            wall: 1_500_000_000,
            r#type: kind.to_owned(),
            action: action.to_owned(),
            id: "t1".to_owned(),
            attributes: [("name", "web.1"), ("service", "web")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        };
        let start = translated(
            &event("task", "start"),
            Some(Container {
                id: "c1".to_owned(),
                ..Container::default()
            }),
        )
        .unwrap();
        assert_eq!(start["Type"], "container");
        assert_eq!(
            (&start["id"], &start["Actor"]["ID"]),
            (&json!("c1"), &json!("c1"))
        );
        assert_eq!(
            (&start["time"], &start["timeNano"]),
            (&json!(1), &json!(1_500_000_000))
        );
        assert_eq!(
            translated(&event("task", "remove"), None).unwrap()["Action"],
            "destroy"
        );
        assert_eq!(translated(&event("stack", "create"), None), None);
        for (filters, expect) in [
            (r#"{"type":["container"]}"#, true),
            (r#"{"type":["service"]}"#, false),
            (r#"{"event":["start","die"]}"#, true),
            (r#"{"container":["web.1"]}"#, true),
            (r#"{"container":["c"],"event":["die"]}"#, false),
            (r#"{"service":["web"]}"#, false),
        ] {
            let filters = Filters::read(filters, &KEYS).unwrap();
            assert_eq!(passes(&start, &filters), expect, "{filters:?}");
        }
    }
}
