//! The filters of the container list.
//!
//! Those that need only the container's state are applied first. The others are applied to its list entry, which
//! includes the image's labels, ports and volumes.

use super::super::{
    document::{items, number, text},
    view::{ContainerView, Phase},
};
use crate::{error::ApiError, filters::Filters};
use serde_json::Value;
use shoal_core::{log_pattern, model::syntax::parse_port_range};
use std::ops::RangeInclusive;

#[rustfmt::skip]
pub(super) const FILTER_KEYS: [&str; 15] = [
    "ancestor", "before", "exited", "expose", "health", "id", "is-task", "isolation", "label", "name", "network",
    "publish", "since", "status", "volume",
];

const STATES: [&str; 7] = [
    "created",
    "running",
    "paused",
    "restarting",
    "removing",
    "exited",
    "dead",
];
const HEALTH_STATES: [&str; 4] = ["starting", "healthy", "unhealthy", "none"];

/// Validated filters.
#[derive(Debug)]
pub(super) struct ListFilter<'a> {
    filters: &'a Filters,
    /// Whether containers that are not running are listed.
    all: bool,
    is_task: Option<bool>,
    /// The `publish` and `expose` filters, as the key of the number in a port entry, the range and the protocol.
    ports: Vec<(&'static str, RangeInclusive<u16>, &'a str)>,
}

impl<'a> ListFilter<'a> {
    pub(super) fn new(filters: &'a Filters, all: bool) -> Result<Self, ApiError> {
        let invalid =
            |key: &str, value: &str| ApiError::bad_request(format!("invalid filter '{key}={value}'"));
        let find =
            |key: &str, is_valid: fn(&str) -> bool| filters.values(key).iter().find(|value| !is_valid(value));
        if let Some(value) = find("exited", |value| value.parse::<i32>().is_ok()) {
            return Err(invalid("exited", value));
        }
        if let Some(value) = find("status", |value| STATES.contains(&value)) {
            return Err(invalid("status", value));
        }
        if let Some(value) = find("health", |value| HEALTH_STATES.contains(&value)) {
            return Err(ApiError::bad_request(format!(
                "unrecognized filter value for health: {value}"
            )));
        }
        let mut ports = Vec::new();
        for (key, field) in [("publish", "PublicPort"), ("expose", "PrivatePort")] {
            for value in filters.values(key) {
                let (range, protocol) = value.split_once('/').unwrap_or((value, "tcp"));
                ports.push((
                    field,
                    parse_port_range(range).ok_or_else(|| invalid(key, value))?,
                    protocol,
                ));
            }
        }
        Ok(Self {
            filters,
            all: all || !filters.values("status").is_empty(),
            is_task: filters.flag("is-task")?,
            ports,
        })
    }

    /// Returns the containers whose state matches. `views` is ordered newest first.
    pub(super) fn select<'v>(&self, views: &'v [ContainerView]) -> Result<Vec<&'v ContainerView>, ApiError> {
        let filters = self.filters;
        let first = position(views, filters.values("before"))?.map_or(0, |before| before + 1);
        let end = position(views, filters.values("since"))?.unwrap_or(views.len());
        // As in Docker, an invalid pattern matches nothing.
        let names: Vec<_> = filters
            .values("name")
            .iter()
            .map(|name| log_pattern(name).ok())
            .collect();
        let has_name = |view: &ContainerView| {
            let matches = |name: &str| {
                let spellings = [name, name.trim_start_matches('/')];
                let mut patterns = names.iter().flatten();
                patterns.any(|pattern| spellings.iter().any(|name| pattern.is_match(name.as_bytes())))
            };
            names.is_empty()
                || matches(&format!("/{}", view.name))
                || view.is_task && view.other_names.iter().any(|name| matches(name))
        };
        let candidates = views.get(first..end).unwrap_or_default().iter();
        Ok(candidates
            .filter(|view| has_name(view) && self.matches_state(view))
            .collect())
    }

    /// Returns whether a container's list entry matches.
    pub(super) fn matches_row(&self, row: &Value) -> bool {
        let has_port = |port: &Value| {
            self.ports.iter().any(|(field, range, protocol)| {
                let is_in_range =
                    u16::try_from(number(&port[*field])).is_ok_and(|number| range.contains(&number));
                is_in_range && port["Type"] == *protocol
            })
        };
        let has_volume = |value: &str| {
            let source = |mount: &Value| {
                if mount["Name"].is_string() {
                    "Name"
                } else {
                    "Source"
                }
            };
            items(&row["Mounts"]).any(|mount| mount["Destination"] == value || mount[source(mount)] == value)
        };
        let has_network = |value: &str| {
            let mut networks = row["NetworkSettings"]["Networks"]
                .as_object()
                .into_iter()
                .flatten();
            networks.any(|(name, endpoint)| name == value || text(&endpoint["NetworkID"]).starts_with(value))
        };
        (self.ports.is_empty() || items(&row["Ports"]).any(has_port))
            && self.filters.any("volume", has_volume)
            && self.filters.any("network", has_network)
            && self
                .filters
                .labels(&serde_json::from_value(row["Labels"].clone()).unwrap_or_default())
    }

    fn matches_state(&self, view: &ContainerView) -> bool {
        let filters = self.filters;
        let health = view.health_status().unwrap_or("none");
        (self.all || view.is_up() || view.phase == Phase::Restarting)
            && self.is_task.is_none_or(|is_task| is_task == view.is_task)
            && filters.any("id", |id| view.id.starts_with(id))
            && filters.any("status", |status| status == view.phase.name())
            && filters.any("exited", |code| {
                view.phase == Phase::Exited && code.parse() == Ok(view.exit_code)
            })
            && filters.any("health", |value| value == health)
    }
}

/// Returns the position of the container that a `before` or `since` filter names.
fn position(views: &[ContainerView], references: &[String]) -> Result<Option<usize>, ApiError> {
    let Some(reference) = references.last() else {
        return Ok(None);
    };
    let by_name = views
        .iter()
        .position(|view| view.name == reference.trim_start_matches('/'));
    let found = by_name.or_else(|| views.iter().position(|view| view.id.starts_with(reference)));
    found
        .map(Some)
        .ok_or_else(|| ApiError::not_found(format!("No such container: {reference}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn filters(json: &Value) -> Filters {
        Filters::parse(&json.to_string(), &FILTER_KEYS).unwrap()
    }

    #[test]
    fn selects_by_state() {
        let view = |name: &str, phase, exit_code| ContainerView {
            id: format!("id-{name}"),
            name: name.to_owned(),
            phase,
            exit_code,
            ..ContainerView::default()
        };
        let views = [
            view("web-2", Phase::Running, 0),
            view("web-1", Phase::Exited, 3),
            view("db", Phase::Created, 0),
        ];
        let select = |json: Value, all| {
            let filters = filters(&json);
            let selected = ListFilter::new(&filters, all)?.select(&views)?;
            Ok::<_, ApiError>(
                selected
                    .iter()
                    .map(|view| &*view.name)
                    .collect::<Vec<_>>()
                    .join(" "),
            )
        };
        for (json, all, expect) in [
            (json!({}), false, "web-2"),
            (json!({"status": ["created", "exited"]}), false, "web-1 db"),
            (json!({"name": ["^/web-[0-9]$"]}), true, "web-2 web-1"),
            (json!({"name": ["^d", "("]}), true, "db"),
            (json!({"exited": ["3"]}), true, "web-1"),
            (json!({"exited": ["0"]}), true, ""),
            (json!({"before": ["web-2"]}), true, "web-1 db"),
            (json!({"since": ["id-db"], "before": ["/web-2"]}), true, "web-1"),
            (json!({"since": ["web-2"], "before": ["db"]}), true, ""),
            (json!({"is-task": ["1"]}), true, ""),
        ] {
            assert_eq!(select(json.clone(), all).unwrap(), expect, "{json}");
        }
        for (json, status) in [
            (json!({"status": ["up"]}), 400),
            (json!({"exited": ["x"]}), 400),
            (json!({"since": ["x"]}), 404),
        ] {
            assert_eq!(select(json, true).unwrap_err().status.as_u16(), status);
        }
    }

    #[test]
    fn matches_ports_volumes_and_labels() {
        let row = json!({
            "Ports": [{"PrivatePort": 80, "PublicPort": 8080, "Type": "tcp"}, {"PrivatePort": 53, "Type": "udp"}],
            "Mounts": [{"Name": "data", "Source": "/v/data", "Destination": "/d"}, {"Source": "/src", "Destination": "/e"}],
            "Labels": {"a": "1"},
        });
        for (json, expect) in [
            (json!({"publish": ["8000-8080"]}), true),
            (json!({"publish": ["80"]}), false),
            (json!({"expose": ["53/udp"]}), true),
            (json!({"expose": ["53"]}), false),
            (json!({"volume": ["data"]}), true),
            (json!({"volume": ["/src"]}), true),
            (json!({"volume": ["/v/data"]}), false),
            (json!({"volume": ["/d"], "label": ["a=2"]}), false),
        ] {
            assert_eq!(
                ListFilter::new(&filters(&json), true).unwrap().matches_row(&row),
                expect,
                "{json}"
            );
        }
    }
}
