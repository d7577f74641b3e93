//! Three-way merge for service updates. A Docker client reads a service, changes it and sends all of it back.
//!
//! Fields that come back unchanged keep their stored values. This preserves settings that Docker's JSON
//! cannot express, and avoids replacing tasks over a difference in notation.

use crate::error::ApiError;
use http::StatusCode;
use serde_json::{Map, Value};
use shoal_core::model::{ServiceLifecycle, ServiceSpec};

/// Applies the client's changes to the `stored` spec. They are the differences between `shown`, the spec as
/// the client read it, and `requested`, the spec that it sent back.
pub(super) fn apply_changes(
    stored: &ServiceSpec,
    shown: &ServiceSpec,
    requested: &ServiceSpec,
) -> Result<ServiceSpec, ApiError> {
    let fail = |error: serde_json::Error| {
        ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("the service cannot be changed: {error}"),
        )
    };
    let value = |spec: &ServiceSpec| serde_json::to_value(spec).map_err(fail);
    let merged = merge_value(value(stored)?, &value(shown)?, value(requested)?);
    let mut spec: ServiceSpec = serde_json::from_value(merged).map_err(fail)?;
    // Clients see the modes as labels, and one that sends the labels of its own file does not mean to change them. Such a
    // deploy only ends a stop, as `shoal stack deploy` does.
    spec.lifecycle = ServiceLifecycle {
        stopped_replicas: spec.lifecycle.stopped_replicas,
        ..stored.lifecycle.clone()
    };
    spec.task.container.lifecycle = stored.task.container.lifecycle.clone();
    Ok(spec)
}

fn merge_value(stored: Value, shown: &Value, requested: Value) -> Value {
    if *shown == requested {
        return stored;
    }
    match (stored, shown, requested) {
        (Value::Object(stored), Value::Object(shown), Value::Object(requested)) => {
            Value::Object(merge_object(stored, shown, requested))
        }
        (Value::Array(stored), Value::Array(shown), Value::Array(requested))
            if stored.len() == shown.len() && shown.len() == requested.len() =>
        {
            let pairs = stored.into_iter().zip(shown).zip(requested);
            pairs
                .map(|((stored, shown), requested)| merge_value(stored, shown, requested))
                .collect()
        }
        (_, _, requested) => requested,
    }
}

fn merge_object(
    mut stored: Map<String, Value>,
    shown: &Map<String, Value>,
    requested: Map<String, Value>,
) -> Map<String, Value> {
    stored.retain(|key, _| requested.contains_key(key) || !shown.contains_key(key));
    for (key, value) in requested {
        let value = match (stored.remove(&key), shown.get(&key)) {
            (Some(stored), Some(shown)) => merge_value(stored, shown, value),
            // The key is shown to clients but not stored, and the client did not change it.
            (None, Some(shown)) if *shown == value => continue,
            _ => value,
        };
        stored.insert(key, value);
    }
    stored
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use shoal_core::model::Mode;

    #[test]
    fn applies_only_changed_fields() {
        for (stored, shown, requested, expect) in [
            (
                json!({"a": 1, "b": 2}),
                json!({"a": 1}),
                json!({"a": 3}),
                json!({"a": 3, "b": 2}),
            ),
            (
                json!({"net": "default"}),
                json!({"net": "st_default"}),
                json!({"net": "st_default"}),
                json!({"net": "default"}),
            ),
            (
                json!({"l": {"x": 1}}),
                json!({"l": {"x": 1, "stack": 2}}),
                json!({"l": {"stack": 2, "y": 3}}),
                json!({"l": {"y": 3}}),
            ),
            (
                json!([{"a": 1, "b": 1}, 2]),
                json!([{"a": 1}, 2]),
                json!([{"a": 1}, 5]),
                json!([{"a": 1, "b": 1}, 5]),
            ),
            (json!([1]), json!([1]), json!([1, 2]), json!([1, 2])),
            (
                json!({"Bind": {"path": "/a"}}),
                json!({"Bind": {"path": "/a"}}),
                json!({"Tmpfs": {}}),
                json!({"Tmpfs": {}}),
            ),
        ] {
            assert_eq!(merge_value(stored, &shown, requested), expect);
        }
    }

    #[test]
    fn keeps_settings_unknown_to_docker() {
        let mut stored = ServiceSpec::default();
        stored.task.container.extra_hosts = vec![("a".to_owned(), "host-gateway".to_owned())];
        stored.task.container.stop_grace = Some(std::time::Duration::from_millis(1500));
        let shown = ServiceSpec::default();
        let requested = ServiceSpec {
            mode: Mode::Replicated { replicas: 3 },
            ..ServiceSpec::default()
        };
        let updated = apply_changes(&stored, &shown, &requested).unwrap();
        assert_eq!(
            updated,
            ServiceSpec {
                mode: requested.mode,
                ..stored
            }
        );
    }

    #[test]
    fn a_deploy_without_the_labels_keeps_the_modes_but_ends_a_stop() {
        let mut started = ServiceSpec::default();
        started.lifecycle.finishes = true;
        started.lifecycle.run_of = Some("shop_web".to_owned());
        started.task.container.lifecycle.kept_files = Some("2".to_owned());
        let mut stored = started.clone();
        stored.lifecycle.stopped_replicas = Some(3);
        assert_eq!(apply_changes(&stored, &stored, &stored).unwrap(), stored);
        assert_eq!(
            apply_changes(&stored, &stored, &ServiceSpec::default()).unwrap(),
            started
        );
    }
}
