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
    let options = &route.options;
    let protocol = match route.protocol {
        RouteProtocol::Http1 => None,
        RouteProtocol::H2c => Some("h2c"),
        RouteProtocol::Https => Some("https"),
    };
    omit_empty(json!({
        "Host": route.host,
        "Path": route.path,
        "Port": route.port,
        "Protocol": protocol,
        "StripPath": route.strip_path,
        "Sticky": route.sticky,
        "TLS": route.tls.to_string(),
        "Redirect": route.redirect,
        "BasicAuth": route.basic_auth,
        "BasicAuthUsers": route.basic_auth_users,
        "ForwardAuth": route.forward_auth,
        "AuthHeaders": route.auth_headers,
        "Timeout": route.timeout.map(nanos),
        "PathMatch": (options.matching != Default::default()).then_some(options.matching),
        "RequestHeaders": options.request_headers,
        "ResponseHeaders": options.response_headers,
        "Allow": options.allow,
        "Compress": options.compress,
        "RateInterval": options.rate_interval.map(nanos),
        "RateBurst": options.rate_burst,
        "MaxBody": options.max_body.map(|it| it.0),
        "ErrorPage": options.error_page,
    }))
}
