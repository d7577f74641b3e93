//! The query parameters and body keys that Docker acts on, by call.
//!
//! Docker ignores all others, and clients rely on that: dockerode sends every option both in the query and in
//! the body. An option that Docker acts on and Shoal does not is rejected by name.

use crate::{
    calls::{Call, Handler},
    error::ApiError,
};
use serde_json::Value;
use shoal_docker_json::schema;
use std::collections::BTreeMap;

const CREATE_CONTAINER: &str = "/containers/create";

/// Rejects a query parameter that Docker acts on, unless it is unset or the call lists it as supported.
pub(super) fn check_query(call: &Call, query: &BTreeMap<String, Vec<String>>) -> Result<(), ApiError> {
    // An unsupported call fails later with its own, more useful reason.
    if matches!(call.handler, Handler::Refused(_)) {
        return Ok(());
    }
    // Python clients send `False` and `None` for unset parameters.
    let is_set = |value: &String| {
        let value = value.to_ascii_lowercase();
        !matches!(
            value.as_str(),
            "" | "0" | "no" | "false" | "none" | "null" | "[]" | "{}"
        )
    };
    let method = call.method;
    let path = call.path;
    let mut unsupported = docker_only_parameters(call).split_ascii_whitespace();
    let requested = |name: &&str| {
        !call.query.contains(name) && query.get(*name).is_some_and(|values| values.iter().any(is_set))
    };
    match unsupported.find(requested) {
        Some(name) => Err(ApiError::unsupported(format!(
            "the parameter {name:?} of {method} {path}"
        ))),
        None => Ok(()),
    }
}

/// Returns the parameters that Docker has beyond those of the routing table, separated by spaces.
fn docker_only_parameters(call: &Call) -> &'static str {
    match (call.method, call.path) {
        ("GET", "/containers/json") => "before since",
        ("POST", "/containers/{id}/start") => "checkpoint",
        ("DELETE", "/containers/{id}") => "link",
        ("POST", "/build") => "cgroupparent cpusetmems outputs securityopt squash",
        _ => "",
    }
}

/// Removes the keys that Docker ignores from the JSON body of a call.
pub(super) fn normalize_body(call: &Call, body: Value) -> Value {
    match body_schema(call) {
        Some(schema) => schema.normalize(body),
        None if call.path == CREATE_CONTAINER => schema::normalize_container_create(body),
        None => body,
    }
}

pub(super) fn has_json_body(call: &Call) -> bool {
    call.path == CREATE_CONTAINER || body_schema(call).is_some()
}

fn body_schema(call: &Call) -> Option<&'static schema::Schema> {
    Some(match call.path {
        "/auth" => &schema::AUTH,
        "/commit" => &schema::COMMIT,
        "/configs/create" | "/configs/{id}/update" => &schema::CONFIG,
        "/containers/{id}/exec" => &schema::EXEC_CREATE,
        "/containers/{id}/update" => &schema::CONTAINER_UPDATE,
        "/exec/{id}/start" => &schema::EXEC_START,
        "/networks/create" => &schema::NETWORK_CREATE,
        "/networks/{name}/connect" => &schema::NETWORK_CONNECT,
        "/networks/{name}/disconnect" => &schema::NETWORK_DISCONNECT,
        "/nodes/{id}/update" => &schema::NODE,
        "/secrets/create" | "/secrets/{id}/update" => &schema::SECRET,
        "/services/create" | "/services/{id}/update" => &schema::SERVICE,
        "/swarm/init" => &schema::SWARM_INIT,
        "/swarm/join" => &schema::SWARM_JOIN,
        "/swarm/unlock" => &schema::SWARM_UNLOCK,
        "/swarm/update" => &schema::SWARM,
        "/volumes/create" => &schema::VOLUME_CREATE,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls;
    use serde_json::json;

    fn post(path: &str) -> &'static Call {
        let path: Vec<String> = path.split('/').skip(1).map(str::to_owned).collect();
        calls::find(&http::Method::POST, &path).unwrap().0
    }

    #[test]
    fn rejects_only_parameters_that_docker_acts_on() {
        let check = |text| check_query(post("/containers/c/start"), &crate::request::query(text).unwrap());
        assert_eq!(check("Image=web&checkpoint=&hijack=true"), Ok(()));
        assert_eq!(
            check("checkpoint=one").unwrap_err().message,
            "the parameter \"checkpoint\" of POST /containers/{id}/start is not supported by Shoal"
        );
    }

    #[test]
    fn every_call_with_a_json_body_drops_unknown_keys() {
        let paths = "/auth /commit /configs/create /configs/c/update /containers/create /containers/c/exec \
                     /containers/c/update /exec/e/start /networks/create /networks/n/connect /networks/n/disconnect \
                     /nodes/n/update /secrets/create /secrets/s/update /services/create /services/s/update \
                     /swarm/init /swarm/join /swarm/unlock /swarm/update /volumes/create";
        for path in paths.split_ascii_whitespace() {
            let body = normalize_body(post(path), json!({"_query": {"a": 1}}));
            assert_eq!(body.get("_query"), None, "{path}");
        }
    }
}
