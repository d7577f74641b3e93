//! The filters of `/events`, with Docker's semantics.
//!
//! An event must match one value of every key, and all values of `label`. Unknown keys are ignored.

use super::scope;
use crate::{error::ApiError, filters::Filters};
use serde_json::Value;
use shoal_api::v1::NodeEvent;

/// Keys whose values are prefixes of an ID or a name. They apply to events of every type.
const OBJECT_KEYS: [&str; 9] = [
    "config",
    "container",
    "daemon",
    "network",
    "node",
    "plugin",
    "secret",
    "service",
    "volume",
];

/// Actions that are followed by a colon and details. Naming one makes all `event` values prefixes.
const PREFIX_ACTIONS: [&str; 3] = ["exec_create", "exec_start", "health_status"];

#[derive(Debug)]
pub(super) struct EventFilter(Filters);

impl EventFilter {
    pub(super) fn parse(text: &str) -> Result<Self, ApiError> {
        let given: Value = serde_json::from_str(text).unwrap_or_default();
        let keys = given.as_object().into_iter().flat_map(|keys| keys.keys());
        let keys: Vec<&str> = keys.map(String::as_str).collect();
        Filters::parse(text, &keys).map(Self)
    }

    pub(super) fn matches(&self, event: &NodeEvent) -> bool {
        let filters = &self.0;
        let attribute = |key: &str| event.attributes.get(key).map_or("", String::as_str);
        let by_prefix =
            (filters.values("event").iter()).any(|value| PREFIX_ACTIONS.contains(&value.as_str()));
        let is_action = |value: &str| event.action == value || (by_prefix && event.action.starts_with(value));
        let is_object = |value: &str| event.id.starts_with(value) || attribute("name").starts_with(value);
        let image = attribute(if event.r#type == "image" { "name" } else { "image" });
        let is_image =
            |value: &str| [&event.id, image, repository(&event.id), repository(image)].contains(&value);
        filters.any("event", is_action)
            && filters.any("type", |value| event.r#type == value)
            && filters.any("scope", |value| scope(event) == value)
            && OBJECT_KEYS.iter().all(|key| filters.any(key, is_object))
            && filters.any("image", is_image)
            && filters.labels(&event.attributes)
    }
}

/// Returns the short repository name of an image reference, without tag, digest or Docker Hub's prefixes.
fn repository(reference: &str) -> &str {
    let name = reference.split('@').next().unwrap_or(reference);
    let name = match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => name,
        _ => name,
    };
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    let official = name.strip_prefix("library/").filter(|rest| !rest.contains('/'));
    official.unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::events::tests::event;

    #[test]
    fn selects_events_like_docker() {
        let web = [
            ("name", "web"),
            ("image", "docker.io/library/nginx:1"),
            ("tier", "front"),
        ];
        let events = [
            event("container", "start", "abc1", &web),
            event("container", "health_status: healthy", "abc1", &web),
            event("image", "pull", "host:5000/app:2", &[("name", "host:5000/app")]),
            event(
                "network",
                "connect",
                "n1",
                &[("name", "back"), ("container", "abc1")],
            ),
            event("service", "create", "s1", &[("name", "website")]),
        ];
        for (text, expect) in [
            ("", &[0, 1, 2, 3, 4][..]),
            (r#"{"unknown":["x"]}"#, &[0, 1, 2, 3, 4]),
            (r#"{"type":["image","network"]}"#, &[2, 3]),
            (r#"{"scope":{"swarm":true}}"#, &[4]),
            (r#"{"event":["sta","health_status: healthy"]}"#, &[1]),
            (r#"{"event":["sta","health_status"]}"#, &[0, 1]),
            (r#"{"container":["ab"]}"#, &[0, 1]),
            (r#"{"container":["web"]}"#, &[0, 1, 4]),
            (r#"{"container":["web"],"event":["create"]}"#, &[4]),
            (r#"{"network":["back"]}"#, &[3]),
            (r#"{"image":["nginx"]}"#, &[0, 1]),
            (r#"{"image":["ngin"]}"#, &[]),
            (r#"{"image":["host:5000/app:2"]}"#, &[2]),
            (r#"{"label":["tier=front","name"]}"#, &[0, 1]),
            (r#"{"label":["tier=front","other"]}"#, &[]),
        ] {
            let filter = EventFilter::parse(text).unwrap();
            let selected: Vec<usize> = (0..events.len())
                .filter(|at| filter.matches(&events[*at]))
                .collect();
            assert_eq!(selected, expect, "{text}");
        }
        assert!(EventFilter::parse("type=image").is_err());
    }
}
