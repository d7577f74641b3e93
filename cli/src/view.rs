//! Renders objects as table rows and as Docker-compatible JSON.
//!
//! Pure functions, with one file per kind of object.

pub(crate) mod container;
pub(crate) mod disk;
#[cfg(test)]
mod golden;
pub(crate) mod history;
pub(crate) mod image;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod payload;
pub(crate) mod process;
pub(crate) mod service;
pub(crate) mod spec;
pub(crate) mod stack;
pub(crate) mod stats;
pub(crate) mod task;
pub(crate) mod user;
pub(crate) mod volume;

use serde_json::{Value, json};
use shoal_core::model::{Labels, Meta};

/// Length of an ID in a table, as in Docker.
const SHORT_ID_LEN: usize = 12;

pub(crate) fn short_id(id: &str, no_trunc: bool) -> String {
    if no_trunc {
        id.to_owned()
    } else {
        id.chars().take(SHORT_ID_LEN).collect()
    }
}

/// Truncates `text` to `width` characters, ending in an ellipsis.
pub(crate) fn ellipsis(text: &str, width: usize, no_trunc: bool) -> String {
    if no_trunc || text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width - 1).chain(['…']).collect()
}

pub(crate) fn format_labels(labels: &Labels) -> String {
    let pairs: Vec<_> = labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    pairs.join(",")
}

/// Returns the fields common to all inspected objects.
pub(crate) fn meta_json(id: &str, meta: &Meta) -> serde_json::Map<String, Value> {
    let mut object = serde_json::Map::new();
    object.insert("ID".to_owned(), json!(id));
    object.insert("Version".to_owned(), json!({"Index": meta.version.0}));
    object.insert(
        "CreatedAt".to_owned(),
        json!(crate::units::rfc3339(meta.created_at)),
    );
    object.insert(
        "UpdatedAt".to_owned(),
        json!(crate::units::rfc3339(meta.updated_at)),
    );
    object
}

/// Removes keys with empty values, like `omitempty` in Docker.
pub(crate) fn omit_empty(value: Value) -> Value {
    match value {
        Value::Object(map) => Value::Object(
            map.into_iter()
                .map(|(key, value)| (key, omit_empty(value)))
                .filter(|(_, value)| !is_empty_value(value))
                .collect(),
        ),
        other => other,
    }
}

fn is_empty_value(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty(),
        Value::String(text) => text.is_empty(),
        Value::Bool(value) => !value,
        Value::Number(_) => false,
    }
}
