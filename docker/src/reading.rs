//! Serving for those who only watch: Traefik, Prometheus, dashboards.
//!
//! Responses omit the fields that may hold passwords (see `clear`). Every call that such clients do not need is refused,
//! including those that return files, logs and tokens.

use crate::{
    answer::{Answer, JSON, json_with},
    calls::Call,
    refusal::Refusal,
};
use http::{StatusCode, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use serde_json::Value;

/// By their paths in the table of calls.
const SERVED: [&str; 22] = [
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

/// Those whose answers go on for as long as the client listens. They say nothing of variables.
const ENDLESS: [&str; 2] = ["/events", "/containers/{id}/stats"];

pub(crate) fn check(call: &Call) -> Result<(), Refusal> {
    if call.method == "GET" && SERVED.contains(&call.path) {
        return Ok(());
    }
    let message = format!(
        "{} {} is not for this socket, which is for reading",
        call.method, call.path
    );
    Err(Refusal::new(StatusCode::FORBIDDEN, message))
}

/// The answer without what is nobody's business.
pub(crate) async fn cleared(call: &Call, answer: Answer) -> Answer {
    let is_json = answer
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind == JSON);
    if ENDLESS.contains(&call.path) || !is_json {
        return answer;
    }
    let status = answer.status();
    let read = answer.into_body().collect().await;
    let value = read
        .ok()
        .and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
    match value {
        Some(mut value) => {
            clear(&mut value);
            json_with(status, &value)
        }
        None => Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "the answer cannot be read").answer(),
    }
}

/// Empties the fields that may hold passwords, and keeps their JSON types.
fn clear(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            let is_volume = fields.contains_key("Mountpoint");
            for (name, value) in fields {
                // A container's `HostConfig` repeats what its client sent, in any case of letters.
                match name.to_ascii_lowercase().as_str() {
                    // Their keys are the user's, and Traefik needs their values.
                    "labels" => {}
                    "env" => *value = Value::Array(Vec::new()),
                    "args" | "cmd" | "command" | "entrypoint" | "test" if value.is_array() => {
                        empty_value(value);
                    }
                    "command" if value.is_string() => empty_value(value),
                    "options" if is_volume => empty_value(value),
                    "driverconfig" => field_values(value, "options").for_each(empty_value),
                    "externalcas" => {
                        let cas = value.as_array_mut().into_iter().flatten();
                        cas.flat_map(|ca| field_values(ca, "url")).for_each(empty_value);
                    }
                    _ => clear(value),
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(clear),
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
    fn what_is_served_is_in_the_table() {
        let calls = || AREAS.iter().flat_map(|(_, calls)| *calls);
        for path in SERVED {
            assert!(
                calls().any(|call| call.path == path && check(call).is_ok()),
                "{path}"
            );
        }
        let served = calls().filter(|call| check(call).is_ok()).count();
        assert_eq!(served, SERVED.len());
    }

    #[test]
    fn passwords_are_left_out_and_other_options_stay() {
        let answer = |options: Value, words: Value, text: &str| {
            let mount = json!({"Target": "/d", "VolumeOptions": {"DriverConfig": {"Name": "local", "Options": options}}});
            json!({
                "Volumes": [{"Name": "share", "Mountpoint": "/v", "Options": options}],
                "ContainerSpec": {
                    "Mounts": [mount], "Command": words, "Args": words, "Healthcheck": {"Test": words, "Retries": 3},
                    "DNSConfig": {"Options": ["ndots:2"]}, "Labels": {"env": "prod", "Command": "kept"},
                },
                "Containers": [{"Command": text, "HostConfig": {"mounts": [{"driverconfig": {"options": options}}]}}],
                "Config": {"Cmd": words, "Entrypoint": null},
                "CAConfig": {"ExternalCAs": [{"Protocol": "cfssl", "URL": text}]},
                "Networks": [{"Options": {"encrypted": ""}}],
            })
        };
        let mut value = answer(json!({"o": "password=secret"}), json!(["-psecret"]), "secret");
        clear(&mut value);
        assert_eq!(value, answer(json!({}), json!([]), ""));
    }

    #[test]
    fn variables_are_left_out_at_any_depth() {
        let mut value =
            json!([{"Spec": {"TaskTemplate": {"ContainerSpec": {"Env": ["A=b"], "Image": "i"}}}}]);
        clear(&mut value);
        assert_eq!(
            value,
            json!([{"Spec": {"TaskTemplate": {"ContainerSpec": {"Env": [], "Image": "i"}}}}])
        );
    }
}
