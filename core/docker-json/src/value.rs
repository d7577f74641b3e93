//! Building blocks of the writers.

use crate::Dialect;
use serde_json::{Value, json};
use shoal_core::model::Meta;
use std::time::Duration;

/// Keys of maps whose entries the user chooses.
pub(crate) const STRING_MAPS: [&str; 5] = ["Annotations", "DriverOpts", "Labels", "Options", "Sysctls"];

/// Returns an object with the keys that all Swarm objects have: ID, version and timestamps.
pub fn object_header(id: &str, meta: &Meta, dialect: Dialect) -> Value {
    json!({
        "ID": id,
        "Version": {"Index": meta.version.0},
        "CreatedAt": dialect.time(meta.created_at),
        "UpdatedAt": dialect.time(meta.updated_at),
    })
}

/// Returns `object` with the keys of the object `more` added or replaced.
pub fn extend(mut object: Value, more: Value) -> Value {
    if let (Value::Object(object), Value::Object(more)) = (&mut object, more) {
        object.extend(more);
    }
    object
}

/// Removes null, false and empty values from nested objects, like Go's `omitempty`. Keeps the number 0 and
/// the empty strings in `STRING_MAPS`, and does not descend into arrays.
pub(crate) fn omit_empty(value: Value) -> Value {
    let is_empty = |value: &Value| match value {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::String(text) => text.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    };
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().map(|(key, value)| match value {
                Value::Object(mut entries) if STRING_MAPS.contains(&key.as_str()) => {
                    entries.retain(|_, entry| !entry.is_null());
                    (key, entries.into())
                }
                value => (key, omit_empty(value)),
            });
            Value::Object(fields.filter(|(_, value)| !is_empty(value)).collect())
        }
        other => other,
    }
}

/// Returns a JSON array with each item written by `write`.
pub(crate) fn list<T>(items: impl IntoIterator<Item = T>, write: impl FnMut(T) -> Value) -> Value {
    items.into_iter().map(write).collect()
}

/// Returns `None` for a type's default value, which Go uses for "not set".
pub(crate) fn non_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
