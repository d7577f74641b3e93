//! Routes, canaries and network probes, which only Shoal's own output shows.

use crate::value::{nanos, omit_empty};
use serde_json::{Value, json};
use shoal_core::model::{HttpRoute, RouteProtocol, ServiceSpec};

/// Adds the settings that the spec uses to its JSON.
pub(super) fn add(spec: &ServiceSpec, mut object: Value) -> Value {
    if !spec.routing.routes.is_empty() {
        object["Routes"] = spec.routing.routes.iter().map(route).collect();
    }
    if !spec.routing.publish_from.is_empty() {
        object["PublishFrom"] = spec
            .routing
            .publish_from
            .iter()
            .map(ToString::to_string)
            .collect();
    }
    if let Some(canary) = spec.routing.canary {
        object["Canary"] = json!({
            "Replicas": canary.replicas,
            "Weight": canary.weight,
            "PromoteAfter": canary.promote_after.map(nanos),
            "MaxErrors": canary.max_errors,
        });
    }
    if let Some(probe) = &spec.task.container.probe {
        object["TaskTemplate"]["ContainerSpec"]["HealthProbe"] =
            omit_empty(json!({"Port": probe.port, "Path": probe.path, "Host": probe.host}));
    }
    object
}

fn route(route: &HttpRoute) -> Value {
    omit_empty(json!({
        "Host": route.host,
        "Path": route.path,
        "Port": route.port,
        "Protocol": (route.protocol == RouteProtocol::H2c).then_some("h2c"),
        "StripPath": route.strip_path,
        "Sticky": route.sticky,
        "TLS": route.tls.to_string(),
        "Redirect": route.redirect,
        "BasicAuth": route.basic_auth,
        "BasicAuthUsers": route.basic_auth_users,
        "ForwardAuth": route.forward_auth,
        "AuthHeaders": route.auth_headers,
        "Timeout": route.timeout.map(nanos),
    }))
}
