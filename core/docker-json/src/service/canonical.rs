//! The form in which Docker returns a service spec that a client sent.
//!
//! Docker omits zero values, except in fields that are optional in Go, and it spells out the defaults of
//! enums. It keeps everything else, including empty objects and the order of lists.

use crate::value::STRING_MAPS;
use serde_json::{Map, Value, json};

/// The fields in which a zero value differs from an absent one, as (object, key).
const OPTIONAL: [(&str, &str); 10] = [
    ("ContainerSpec", "Init"),
    ("ContainerSpec", "StopGracePeriod"),
    ("File", "Mode"),
    ("Replicated", "Replicas"),
    ("ReplicatedJob", "MaxConcurrent"),
    ("ReplicatedJob", "TotalCompletions"),
    ("Resources", "MemorySwappiness"),
    ("Resources", "SwapBytes"),
    ("RestartPolicy", "Delay"),
    ("RestartPolicy", "Window"),
];

/// Keys whose values Docker accepts in any letter case.
const CASELESS: [&str; 5] = ["Isolation", "Propagation", "Protocol", "PublishMode", "Type"];

/// Returns a spec as Docker would return it. Values of the wrong type are kept, for the reader to report.
pub(super) fn spec(value: Value) -> Value {
    convert("Spec", value)
}

/// Adds the defaults that Docker shows with `insertDefaults`.
pub fn insert_defaults(spec: &mut Value) {
    const SECOND: u64 = 1_000_000_000;
    let update =
        json!({"Parallelism": 1, "FailureAction": "pause", "MaxFailureRatio": 0, "Order": "stop-first"});
    let restart = json!({"Condition": "any", "MaxAttempts": 0});
    for (pointer, defaults) in [
        ("", json!({"UpdateConfig": update, "RollbackConfig": update})),
        ("/UpdateConfig", json!({"Monitor": 5 * SECOND})),
        ("/RollbackConfig", json!({"Monitor": 5 * SECOND})),
        (
            "/TaskTemplate",
            json!({"Resources": {}, "Placement": {}, "RestartPolicy": restart}),
        ),
        ("/TaskTemplate/RestartPolicy", json!({"Delay": 5 * SECOND})),
        (
            "/TaskTemplate/ContainerSpec",
            json!({"StopGracePeriod": 10 * SECOND, "DNSConfig": {}}),
        ),
    ] {
        if let Some(Value::Object(fields)) = spec.pointer_mut(pointer) {
            fill(fields, defaults);
        }
    }
}

/// Converts the value of the key `name`.
fn convert(name: &str, value: Value) -> Value {
    match value {
        Value::Object(fields) if !STRING_MAPS.contains(&name) => convert_object(name, fields).into(),
        Value::Array(items) => items.into_iter().map(|item| convert(name, item)).collect(),
        Value::String(text) if CASELESS.contains(&name) => text.to_ascii_lowercase().into(),
        other => other,
    }
}

fn convert_object(name: &str, fields: Map<String, Value>) -> Map<String, Value> {
    let mut kept = Map::new();
    for (key, value) in fields {
        let value = convert(&key, value);
        if !is_omitted(name, &key, &value) {
            kept.insert(key, value);
        }
    }
    let defaults = defaults(name, &kept);
    fill(&mut kept, defaults);
    kept
}

fn is_omitted(object: &str, key: &str, value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty() && (STRING_MAPS.contains(&key) || key == "BindOptions"),
        // Swarm does not store a mount's consistency, which has no effect on Linux.
        _ if key == "Consistency" => true,
        scalar => !crate::is_non_zero(scalar) && !OPTIONAL.contains(&(object, key)),
    }
}

/// Returns the keys that Docker always writes in the object `name`, which has `fields`.
fn defaults(name: &str, fields: &Map<String, Value>) -> Value {
    match name {
        "Spec" => json!({"Labels": {}, "Mode": defaults("Mode", &Map::new())}),
        "Mode" if fields.is_empty() => json!({"Replicated": {"Replicas": 1}}),
        "Replicated" => json!({"Replicas": 1}),
        "ReplicatedJob" => {
            let concurrent = fields.get("MaxConcurrent").cloned().unwrap_or(json!(1));
            json!({"MaxConcurrent": concurrent, "TotalCompletions": concurrent})
        }
        "UpdateConfig" | "RollbackConfig" => {
            json!({"Parallelism": 0, "FailureAction": "pause", "MaxFailureRatio": 0, "Order": "stop-first"})
        }
        "EndpointSpec" => json!({"Mode": "vip"}),
        "Ports" => json!({"Protocol": "tcp", "PublishMode": "ingress"}),
        "TaskTemplate" => json!({"ForceUpdate": 0, "Runtime": "container"}),
        "RestartPolicy" => json!({"Condition": "any", "MaxAttempts": 0}),
        "ContainerSpec" => json!({"Isolation": "default"}),
        "Privileges" => json!({"CredentialSpec": null, "SELinuxContext": null, "NoNewPrivileges": false}),
        "SELinuxContext" => json!({"Disable": false, "User": "", "Role": "", "Type": "", "Level": ""}),
        "Seccomp" | "AppArmor" => json!({"Mode": "default"}),
        // Docker's default is always `bind`, and its tasks fail if the source is not a path.
        "Mounts" => match fields.get("Source").and_then(Value::as_str) {
            Some(source) if source.starts_with('/') => json!({"Type": "bind"}),
            _ => json!({"Type": "volume"}),
        },
        "BindOptions" if !fields.is_empty() => json!({"Propagation": "rprivate"}),
        "File" => json!({"Name": "", "UID": "", "GID": "", "Mode": 0o444}),
        "Ulimits" => json!({"Name": "", "Soft": 0, "Hard": 0}),
        _ => Value::Null,
    }
}

/// Adds the keys of the object `defaults` that `fields` lacks.
fn fill(fields: &mut Map<String, Value>, defaults: Value) {
    if let Value::Object(defaults) = defaults {
        for (key, value) in defaults {
            fields.entry(key).or_insert(value);
        }
    }
}
