//! Read-only mode, for monitoring clients such as Traefik, Prometheus and dashboards.
//!
//! Responses omit fields that may hold passwords (see `redact`). Calls that such clients do not need are
//! rejected, including those that return files, logs and tokens.

use crate::{
    calls::Call,
    error::ApiError,
    response::{HttpResponse, JSON, json_with},
};
use http::{StatusCode, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use serde_json::Value;

/// Allowed `GET` calls, by their paths in the routing table.
const ALLOWED: [&str; 22] = [
    "/_ping",
    "/version",
    "/info",
    "/events",
    "/system/df",
    "/containers/json",
    "/containers/{id}/json",
    "/containers/{id}/stats",
    "/images/json",
    "/images/{image}/json",
    "/volumes",
    "/volumes/{name}",
    "/networks",
    "/networks/{name}",
    "/nodes",
    "/nodes/{id}",
    "/services",
    "/services/{id}",
    "/tasks",
    "/tasks/{id}",
    "/secrets",
    "/secrets/{id}",
];

/// Streaming calls, which are passed on unchanged. `/events` omits command lines itself.
const STREAMING: [&str; 2] = ["/events", "/containers/{id}/stats"];

pub(crate) fn check(call: &Call) -> Result<(), ApiError> {
    if call.method == "GET" && ALLOWED.contains(&call.path) {
        return Ok(());
    }
    let message = format!(
        "{} {} is not allowed: this socket is read-only",
        call.method, call.path
    );
    Err(ApiError::new(StatusCode::FORBIDDEN, message))
}

/// Returns the response with sensitive fields emptied.
pub(crate) async fn redact_response(call: &Call, response: HttpResponse) -> HttpResponse {
    let is_json = response
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind == JSON);
    if STREAMING.contains(&call.path) || !is_json {
        return response;
    }
    let status = response.status();
    let read = response.into_body().collect().await;
    let value = read
        .ok()
        .and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
    match value {
        Some(mut value) => {
            redact(&mut value);
            json_with(status, &value)
        }
        None => ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "cannot parse the response for redaction",
        )
        .to_response(),
    }
}

/// Empties the fields that may hold passwords, and keeps their JSON types.
fn redact(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            let is_volume = fields.contains_key("Mountpoint");
            for (name, value) in fields {
                // `HostConfig` echoes the client's request, so keys may be in any letter case.
                match name.to_ascii_lowercase().as_str() {
                    // Keep labels untouched, even one named `env` or `command`: Traefik needs their values.
                    "labels" => {}
                    "env" => *value = Value::Array(Vec::new()),
                    "args" | "cmd" | "command" | "entrypoint" | "test" if value.is_array() => {
                        empty_value(value);
                    }
                    "command" if value.is_string() => empty_value(value),
                    // A health check may print what its command contains.
                    "output" | "onbuild" => empty_value(value),
                    "options" if is_volume => empty_value(value),
                    "driverconfig" => field_values(value, "options").for_each(empty_value),
                    "externalcas" => {
                        let cas = value.as_array_mut().into_iter().flatten();
                        cas.flat_map(|ca| field_values(ca, "url")).for_each(empty_value);
                    }
                    _ => redact(value),
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(redact),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn field_values<'a>(object: &'a mut Value, name: &'a str) -> impl Iterator<Item = &'a mut Value> {
    let fields = object.as_object_mut().into_iter().flatten();
    fields
        .filter(|(key, _)| key.eq_ignore_ascii_case(name))
        .map(|(_, value)| value)
}

fn empty_value(value: &mut Value) {
    match value {
        Value::Object(fields) => fields.clear(),
        Value::Array(values) => values.clear(),
        Value::String(text) => text.clear(),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::AREAS;
    use serde_json::json;

    #[test]
    fn allowed_paths_are_in_routing_table() {
        let calls = || AREAS.iter().flat_map(|(_, calls)| *calls);
        for path in ALLOWED {
            assert!(
                calls().any(|call| call.path == path && check(call).is_ok()),
                "{path}"
            );
        }
        let served = calls().filter(|call| check(call).is_ok()).count();
        assert_eq!(served, ALLOWED.len());
    }

    #[test]
    fn redacts_passwords_and_keeps_other_options() {
        let response = |options: Value, words: Value, text: &str| {
            let mount = json!({"Target": "/d", "VolumeOptions": {"DriverConfig": {"Name": "local", "Options": options}}});
            json!({
                "Volumes": [{"Name": "share", "Mountpoint": "/v", "Options": options}],
                "ContainerSpec": {
                    "Mounts": [mount], "Command": words, "Args": words, "Healthcheck": {"Test": words, "Retries": 3},
                    "DNSConfig": {"Options": ["ndots:2"]}, "Labels": {"env": "prod", "Command": "kept"},
                },
                "Containers": [{"Command": text, "HostConfig": {"mounts": [{"driverconfig": {"options": options}}]}}],
                "Config": {"Cmd": words, "Entrypoint": null},
                "State": {"Health": {"Log": [{"ExitCode": 1, "Output": text}]}},
                "CAConfig": {"ExternalCAs": [{"Protocol": "cfssl", "URL": text}]},
                "Networks": [{"Options": {"encrypted": ""}}],
            })
        };
        let mut value = response(json!({"o": "password=secret"}), json!(["-psecret"]), "secret");
        redact(&mut value);
        assert_eq!(value, response(json!({}), json!([]), ""));
    }

    #[test]
    fn redacts_the_previous_spec() {
        let service = |words: Value| json!({"PreviousSpec": {"TaskTemplate": {"ContainerSpec": {"Env": words, "Args": words}}}});
        let mut value = service(json!(["PASSWORD=old"]));
        redact(&mut value);
        assert_eq!(value, service(json!([])));
    }

    #[test]
    fn redacts_env_at_any_depth() {
        let mut value =
            json!([{"Spec": {"TaskTemplate": {"ContainerSpec": {"Env": ["A=b"], "Image": "i"}}}}]);
        redact(&mut value);
        assert_eq!(
            value,
            json!([{"Spec": {"TaskTemplate": {"ContainerSpec": {"Env": [], "Image": "i"}}}}])
        );
    }
}
