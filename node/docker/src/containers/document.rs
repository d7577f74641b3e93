//! A container's `Config` and `HostConfig` in Docker's JSON, from the create request to the inspection.
//!
//! The request is decoded, completed with the image's configuration and Docker's defaults, and stored with the
//! container. An inspection returns it, with the settings that can change later taken from the spec.

mod defaults;
pub(super) mod schema;

pub(super) use defaults::{DEFAULT_SHM_SIZE, MASKED_PATHS, READ_ONLY_PATHS};

use crate::error::ApiError;
use schema::{CONFIG, HOST_CONFIG};
use serde_json::Value;
use shoal_docker_json::is_non_zero;

/// The key of the image's id in a stored document. Requests stored by earlier releases lack it, and were not
/// completed.
pub(super) const IMAGE_ID: &str = "ImageID";

/// The parts of a create request. The first two have all of Docker's keys, with the right types.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Document {
    pub(super) config: Value,
    pub(super) host: Value,
    /// `NetworkingConfig.EndpointsConfig` as it was sent.
    pub(super) endpoints: Value,
}

impl Document {
    /// Decodes a request whose keys have Docker's spelling.
    pub(super) fn decode(body: &Value) -> Result<Self, ApiError> {
        Ok(Self {
            config: CONFIG.decode(body, "")?,
            host: HOST_CONFIG.decode(&body["HostConfig"], "HostConfig")?,
            endpoints: body["NetworkingConfig"]["EndpointsConfig"].clone(),
        })
    }

    /// Returns the document in the form of a create request, with the id of its image.
    pub(super) fn encode(self, image_id: &str) -> Value {
        let mut body = self.config;
        body["HostConfig"] = self.host;
        body["NetworkingConfig"]["EndpointsConfig"] = self.endpoints;
        body[IMAGE_ID] = image_id.into();
        body
    }

    /// Replaces values with those that `other` sets.
    pub(super) fn overlay(&mut self, other: &Self) {
        for (own, other) in [(&mut self.config, &other.config), (&mut self.host, &other.host)] {
            let entries = other.as_object().into_iter().flatten();
            for (key, value) in entries.filter(|(_, value)| is_non_zero(value) || has_keys(value)) {
                own[key] = value.clone();
            }
        }
    }
}

/// Returns a string, or `""` for any other value.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns an integer, or 0 for any other value.
pub(super) fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// Returns the items of an array, or none for any other value.
pub(super) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the strings of an array.
pub(super) fn texts(value: &Value) -> impl Iterator<Item = &str> {
    items(value).map(text)
}

/// Returns the keys of an object, or none for any other value.
pub(super) fn keys(value: &Value) -> impl Iterator<Item = &String> {
    value.as_object().into_iter().flat_map(serde_json::Map::keys)
}

/// Returns whether a value is null, false, 0 or has length 0.
pub(super) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(values) => values.is_empty(),
        Value::Object(entries) => entries.is_empty(),
        scalar => !is_non_zero(scalar),
    }
}

/// Removes a key from an object.
pub(super) fn remove(object: &mut Value, key: &str) {
    if let Some(entries) = object.as_object_mut() {
        entries.remove(key);
    }
}

/// Returns the shortest absolute form of a path, without `.`, `..` and extra slashes.
pub(super) fn clean_path(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => parts.truncate(parts.len().saturating_sub(1)),
            name => parts.push(name),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Returns whether a value is a set such as `ExposedPorts`, whose entries are empty objects.
fn has_keys(value: &Value) -> bool {
    value
        .as_object()
        .is_some_and(|entries| entries.values().any(Value::is_object))
}
