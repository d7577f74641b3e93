//! `/events`: cluster events in Docker's format.
//!
//! Task events are reported as container events. Filters apply to the translated events, except that the
//! manager applies label filters, because events carry no labels.

use crate::{
    calls::App,
    containers::task_container_id,
    error::ApiError,
    filters::Filters,
    images::progress::await_first_message,
    request::Request,
    response::{HttpResponse, json_lines},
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

/// Filter keys that Docker accepts.
const FILTER_KEYS: [&str; 14] = [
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

pub(super) async fn events(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&FILTER_KEYS)?;
    let labels = filters.values("label").iter().map(|value| v1::EventFilter {
        key: "label".to_owned(),
        value: value.clone(),
    });
    let rpc = v1::EventsRequest {
        resume: None,
        since: request.time("since")?,
        until: request.time("until")?,
        filters: labels.collect(),
    };
    let responses = app.shoald.watch().events(rpc).await?.into_inner();
    let has_until = !request.text("until").is_empty();
    // Wait for the first message, so that an early error gets an HTTP status, but only with `until`: an
    // unbounded stream may never send one.
    let responses = match has_until {
        true => await_first_message(responses).await?.boxed(),
        false => responses.boxed(),
    };
    let cache = ContainerCache::default();
    let events = responses
        .take_while(|response| {
            ready(matches!(response, Ok(response) if !matches!(response.response, Some(Response::End(_)))))
        })
        .flat_map(|response| {
            stream::iter(match response.ok().and_then(|response| response.response) {
                Some(Response::Events(events)) => events.events,
                _ => Vec::new(),
            })
        })
        .then(move |event| {
            let (app, cache) = (app.clone(), cache.clone());
            async move {
                let container = cache.container(&app, &event).await;
                to_docker_event(&event, container)
            }
        })
        .filter_map(ready)
        .filter(move |event| ready(matches_filters(event, &filters)));
    Ok(json_lines(events))
}

/// Container details by task id, for events about tasks that have already been removed.
#[derive(Clone, Debug, Default)]
struct ContainerCache(Arc<Mutex<BTreeMap<String, Container>>>);

#[derive(Clone, Debug, Default)]
struct Container {
    id: String,
    /// Event attributes: image, name and labels.
    attributes: BTreeMap<String, String>,
}

impl ContainerCache {
    /// The cache is cleared when it exceeds this many entries.
    const MAX_ENTRIES: usize = 4096;

    async fn container(&self, app: &App, event: &v1::ClusterEvent) -> Option<Container> {
        if event.r#type != "task" {
            return None;
        }
        let fetched = Self::find(app, &event.id).await;
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.len() > Self::MAX_ENTRIES {
            cache.clear();
        }
        match fetched {
            Some(fetched) => {
                cache.insert(event.id.clone(), fetched.clone());
                Some(fetched)
            }
            None => cache.get(&event.id).cloned(),
        }
    }

    async fn find(app: &App, task: &str) -> Option<Container> {
        let mut control = app.shoald.control();
        let reference = task.to_owned();
        let fetched = control
            .get_task(v1::GetTaskRequest { reference })
            .await
            .ok()?
            .into_inner();
        let spec = fetched.revision?.task?.container?;
        let summary = fetched.task?;
        let name = tasks::TaskSummary::try_from(summary.clone())
            .ok()?
            .container_name();
        let task = summary.task?;
        let reference = task.service.clone();
        let service = control
            .get_service(v1::GetServiceRequest { reference })
            .await
            .ok();
        let service = service.and_then(|fetched| fetched.into_inner().service?.service);
        let standalone = service.and_then(|service| {
            let spec = service.spec?;
            spec.own.as_ref()?;
            Some((container_id(&service.id.parse().ok()?), spec.name))
        });
        let (id, name) = standalone.unwrap_or_else(|| (task_container_id(&task), name));
        let mut attributes: BTreeMap<String, String> = spec.labels.into_iter().collect();
        attributes.extend([("image".to_owned(), spec.image), ("name".to_owned(), name)]);
        Some(Container { id, attributes })
    }
}

/// Converts an event to Docker's format, or returns `None` if Docker has no such event type.
fn to_docker_event(event: &v1::ClusterEvent, container: Option<Container>) -> Option<Value> {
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
        // Legacy fields for clients older than API 1.22.
        translated["status"] = action.into();
        translated["id"] = id.into();
    }
    Some(translated)
}

fn matches_filters(event: &Value, filters: &Filters) -> bool {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (kind, action, actor) = (text(&event["Type"]), text(&event["Action"]), &event["Actor"]);
    let is_actor = |pattern: &str| {
        text(&actor["ID"]).starts_with(pattern) || actor["Attributes"]["name"].as_str() == Some(pattern)
    };
    filters.any("type", |pattern| pattern == kind)
        && filters.any("scope", |pattern| event["scope"] == pattern)
        && filters.any("event", |pattern| {
            action == pattern || action.split(':').next() == Some(pattern)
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
        .all(|key| filters.any(key, |pattern| *key == kind && is_actor(pattern)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_tasks_to_containers_and_skips_stacks() {
        let event = |kind: &str, action: &str| v1::ClusterEvent {
            wall: 1_500_000_000,
            r#type: kind.to_owned(),
            action: action.to_owned(),
            id: "t1".to_owned(),
            attributes: [("name", "web.1"), ("service", "web")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        };
        let start = to_docker_event(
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
            to_docker_event(&event("task", "remove"), None).unwrap()["Action"],
            "destroy"
        );
        assert_eq!(to_docker_event(&event("stack", "create"), None), None);
        for (filters, expect) in [
            (r#"{"type":["container"]}"#, true),
            (r#"{"type":["service"]}"#, false),
            (r#"{"event":["start","die"]}"#, true),
            (r#"{"container":["web.1"]}"#, true),
            (r#"{"container":["c"],"event":["die"]}"#, false),
            (r#"{"service":["web"]}"#, false),
        ] {
            let filters = Filters::parse(filters, &FILTER_KEYS).unwrap();
            assert_eq!(matches_filters(&start, &filters), expect, "{filters:?}");
        }
    }
}
