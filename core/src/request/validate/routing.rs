//! Validates routes, canaries, network probes and the cluster's routing settings.

use super::FieldErrors;
use crate::{
    data::volumes::is_node_local,
    model::{
        ANY_HOST, Addresses, CanarySpec, HttpRoute, Mode, MountSource, NetworkMode, NetworkProbe, PathMatch,
        PortSource, RoutingSettings, ServiceSpec,
        constraint::Constraint,
        syntax::route::{HttpUrl, is_host_name, is_request_target, parse_htpasswd},
    },
    request::limits::encoded_bytes,
    routing::routes::{MAX_ROUTES, dashboard_route},
};
use std::time::Duration;

/// Maximum size of a service's routes or of the cluster's settings. Every node receives them.
const MAX_BYTES: usize = 64 << 10;

/// All canaries start at once.
const MAX_CANARIES: u32 = 100;

/// Each entry is a firewall rule for every new connection. A CDN has about 25 ranges.
const MAX_PORT_SOURCES: usize = 256;

const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The longest path of a probe, which is half the header limit of common servers.
const MAX_PROBE_PATH_BYTES: usize = 4096;

pub(super) fn service(errors: &mut FieldErrors, spec: &ServiceSpec) {
    let routes = &spec.routing.routes;
    if routes.len() > MAX_ROUTES || encoded_bytes(routes) > MAX_BYTES {
        return errors.expected(
            "routing.routes",
            &format!("at most {MAX_ROUTES} routes and 64 KiB"),
            "more",
        );
    }
    if !routes.is_empty() && (spec.own.is_some() || spec.mode.is_job()) {
        errors.invalid(
            "routing.routes",
            "a job or a standalone container cannot have routes",
        );
    }
    if routes.iter().any(|route| route.port != 0) && spec.task.container.network != NetworkMode::Networks {
        errors.invalid(
            "routing.routes",
            "a route needs tasks with their own address: remove the network mode",
        );
    }
    for (n, it) in routes.iter().enumerate() {
        let field = format!("routing.routes[{n}]");
        route(errors, &field, it);
        authentication(errors, &field, it);
        super::route_options::of_route(errors, &field, it);
    }
    if let Some(it) = &spec.routing.canary {
        canary(errors, spec, it);
    }
    if let Some(it) = &spec.task.container.probe {
        probe(errors, spec, it);
    }
    port_sources(errors, spec);
}

fn port_sources(errors: &mut FieldErrors, spec: &ServiceSpec) {
    let field = "routing.publish_from";
    let sources = &spec.routing.publish_from;
    let is_unused = |it: &&PortSource| !spec.ports.iter().any(|port| it.applies_to(port.target));
    if sources.len() > MAX_PORT_SOURCES {
        errors.expected(
            field,
            &format!("at most {MAX_PORT_SOURCES} entries"),
            sources.len(),
        );
    } else if !sources.is_empty() && spec.task.container.network != NetworkMode::Networks {
        errors.invalid(
            field,
            "only ports that Shoal forwards can be limited: remove the network mode",
        );
    } else if let Some(unused) = sources.iter().find(is_unused) {
        errors.invalid(
            field,
            format!("{unused} matches no published port; a number names the port inside the container"),
        );
    }
}

pub(super) fn settings(errors: &mut FieldErrors, settings: &RoutingSettings) {
    if encoded_bytes(settings) > MAX_BYTES {
        return errors.expected("routing", "at most 64 KiB", "more");
    }
    let [http, https] = settings.ports();
    if http == 0 || https == 0 || http == https {
        errors.expected(
            "routing.http_port",
            "two different ports above 0",
            format!("{http} and {https}"),
        );
    }
    for error in settings
        .nodes
        .iter()
        .filter_map(|text| text.parse::<Constraint>().err())
    {
        errors.invalid("routing.nodes", error.to_string());
    }
    if !settings.acme.is_empty() && !HttpUrl::parse(&settings.acme).is_some_and(|url| url.is_https) {
        errors.expected(
            "routing.acme",
            "the https URL of an ACME directory",
            format!("{:.64?}", settings.acme),
        );
    }
    super::route_options::of_cluster(errors, &settings.options);
    let root = &settings.acme_root;
    if !root.is_empty() && (!root.contains("-----BEGIN CERTIFICATE-----") || root.contains("PRIVATE KEY")) {
        errors.invalid(
            "routing.acme_root",
            "expected certificates in PEM, and no private key",
        );
    }
    if !settings.acme_email.is_empty() && !settings.acme_email.contains('@') {
        errors.expected(
            "routing.acme_email",
            "an email address",
            format!("{:.64?}", settings.acme_email),
        );
    }
}

pub(super) fn dashboard_host(errors: &mut FieldErrors, host: &str) {
    let is_valid =
        is_host_name(host) && host == host.to_ascii_lowercase() && dashboard_route(host).uses_acme();
    if !is_valid && !host.is_empty() {
        errors.expected(
            "dashboard_host",
            "a lower-case DNS name such as ops.example.com",
            format!("{host:.64?}"),
        );
    }
}

fn route(errors: &mut FieldErrors, field: &str, route: &HttpRoute) {
    let HttpRoute { host, path, .. } = route;
    let domain = host.strip_prefix("*.");
    if !(is_host_name(domain.unwrap_or(host)) || host == ANY_HOST) || *host != host.to_ascii_lowercase() {
        errors.expected(
            field,
            "a host name in lower-case ASCII (punycode), *.DOMAIN or *",
            format!("{host:.64?}"),
        );
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~@+".contains(&byte);
    let is_segment = |it: &str| !matches!(it, "" | "." | "..") && it.bytes().all(is_allowed);
    let segments = match path.strip_suffix('/') {
        Some(stripped) if route.options.matching != PathMatch::Segments => stripped,
        _ => path,
    };
    if !segments.is_empty()
        && !segments
            .strip_prefix('/')
            .is_some_and(|rest| rest.split('/').all(is_segment))
    {
        errors.expected(
            field,
            "a path such as /api/v1, of letters, digits and -._~@+",
            format!("{path:.64?}"),
        );
    }
    match (&route.redirect, route.port) {
        (None, 0) => errors.invalid(
            field,
            "expected the port on which the tasks listen, as in HOST:8000, or a redirect",
        ),
        (Some(_), 1..) => errors.invalid(field, "expected a port or a redirect, found both"),
        (Some(target), _) if target.eq_ignore_ascii_case(host) && !route.strip_path => {
            errors.invalid(field, "the route redirects to itself");
        }
        (Some(target), _)
            if !is_host_name(target) && (HttpUrl::parse(target).is_none() || target.contains('?')) =>
        {
            errors.expected(
                field,
                "a redirect to a host, or to a URL without a query",
                format!("{target:.64?}"),
            );
        }
        _ => {}
    }
    if let Some(timeout) = route
        .timeout
        .filter(|it| !(Duration::from_secs(1)..=MAX_TIMEOUT).contains(it))
    {
        errors.expected(field, "a timeout from 1s to 24h", format!("{timeout:?}"));
    }
}

fn authentication(errors: &mut FieldErrors, field: &str, route: &HttpRoute) {
    if let Err(error) = parse_htpasswd(route.basic_auth_users.join("\n").as_bytes()) {
        errors.invalid(
            field,
            format!("basic_auth_users: {error}; in a compose file, write $$ for each $"),
        );
    }
    match &route.forward_auth {
        Some(url) if HttpUrl::parse(url).is_none() => {
            errors.expected(
                field,
                "a forward_auth such as http://SERVICE:PORT/PATH",
                format!("{url:.64?}"),
            );
        }
        None if !route.auth_headers.is_empty() => errors.invalid(field, "auth_headers needs forward_auth"),
        _ => {}
    }
    for name in &route.auth_headers {
        if !super::route_options::is_settable(name) || name.eq_ignore_ascii_case("host") {
            errors.expected(
                field,
                "a header such as Remote-User in auth_headers",
                format!("{name:.64?}"),
            );
        }
    }
}

fn canary(errors: &mut FieldErrors, spec: &ServiceSpec, canary: &CanarySpec) {
    let field = "routing.canary";
    if !(1..=MAX_CANARIES).contains(&canary.replicas) {
        errors.expected(field, &format!("1 to {MAX_CANARIES} replicas"), canary.replicas);
    }
    if let Some(percent) = canary.weight.max(canary.max_errors) {
        if percent > 100 {
            errors.expected(field, "a percentage from 0 to 100", percent);
        } else if spec.routing.routes.is_empty() {
            errors.invalid(
                field,
                "weight and max_errors apply to routed requests, and the service has no route",
            );
        }
    }
    let has_volume = spec.task.container.mounts.iter().any(|mount| {
        matches!(&mount.source, MountSource::Volume { name: Some(_), driver, .. } if is_node_local(driver))
    });
    if spec.own.is_some() || !matches!(spec.mode, Mode::Replicated { .. }) {
        errors.invalid(field, "only a replicated service can have canaries");
    } else if has_volume
        || spec
            .task
            .networks
            .iter()
            .any(|used| used.addresses != Addresses::default())
    {
        errors.invalid(
            field,
            "a canary is an extra task, so the service can have no local named volume and no static address",
        );
    }
}

fn probe(errors: &mut FieldErrors, spec: &ServiceSpec, probe: &NetworkProbe) {
    let field = "task.container.probe";
    let container = &spec.task.container;
    if probe.port == 0 {
        errors.expected(field, "a port from 1 to 65535", 0);
    }
    if let Some(path) = probe
        .path
        .as_ref()
        .filter(|it| it.len() > MAX_PROBE_PATH_BYTES || !is_request_target(it))
    {
        errors.expected(
            field,
            "a percent-encoded path such as /up",
            format!("{path:.64?}"),
        );
    }
    if let Some(host) = probe.host.as_ref().filter(|it| !is_host_name(it)) {
        errors.expected(field, "a host name", format!("{host:.64?}"));
    }
    if container
        .health
        .as_ref()
        .is_some_and(|health| health.test.is_some())
    {
        errors.invalid(
            field,
            "expected an HTTP or TCP check, or a health check command, found both",
        );
    }
}
