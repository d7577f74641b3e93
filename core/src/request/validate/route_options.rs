//! Validates the headers and limits of a route, and the cluster's settings for load balancers and DNS-01.

use super::FieldErrors;
use crate::model::{
    HttpRoute, PathMatch, RoutingOptions,
    syntax::route::{is_host_name, is_request_target},
};
use std::{net::SocketAddr, ops::RangeInclusive, time::Duration};

/// With these limits, the time for a whole burst fits the rate limiter's 64 bits of nanoseconds.
const RATE_INTERVALS: RangeInclusive<Duration> = Duration::from_micros(1)..=Duration::from_secs(24 * 3600);
const MAX_BURST: u32 = 100_000;

/// An order holds one of a few places for this long.
const MAX_DNS_DELAY: Duration = Duration::from_secs(1800);

pub(super) fn of_route(errors: &mut FieldErrors, field: &str, route: &HttpRoute) {
    let options = &route.options;
    if route.path.is_empty() && options.matching != PathMatch::Segments {
        errors.invalid(field, "expected a path such as /health in exact_path");
    }
    for (name, value) in options.request_headers.iter().chain(&options.response_headers) {
        if !is_settable(name)
            || (name == "host" && !is_host_name(value.split(':').next().unwrap_or_default()))
        {
            errors.invalid(field, format!("the header {name:.64?} cannot be set"));
        } else if value.contains(char::is_control) {
            errors.invalid(
                field,
                format!("the header {name} has a line break or another control character"),
            );
        }
    }
    match (options.rate_interval, options.rate_burst) {
        (None, None) => {}
        (Some(interval), Some(1..=MAX_BURST)) if RATE_INTERVALS.contains(&interval) => {}
        _ => errors.invalid(
            field,
            format!("expected a rate_limit of at least 1/24h, and a rate_burst from 1 to {MAX_BURST}"),
        ),
    }
    if options.max_body.is_some_and(|it| it.0 == 0) {
        errors.invalid(field, "max_body is 0: remove it to allow any size");
    }
}

/// Returns whether `name` is a header that does not frame a message.
pub(super) fn is_settable(name: &str) -> bool {
    let framing = [
        "connection",
        "content-length",
        "te",
        "transfer-encoding",
        "upgrade",
    ];
    is_host_name(name) && !framing.iter().any(|it| name.eq_ignore_ascii_case(it))
}

pub(super) fn of_cluster(errors: &mut FieldErrors, options: &RoutingOptions) {
    let RoutingOptions {
        health_path: path,
        dns_server: server,
        dns_zones: zones,
        ..
    } = options;
    let has_port = |(host, port): (&str, &str)| is_host_name(host) && port.parse::<u16>().is_ok();
    let is_server = server.parse::<SocketAddr>().is_ok() || server.split_once(':').is_some_and(has_port);
    let updaters = usize::from(!server.is_empty()) + usize::from(!options.dns_hook.is_empty());
    for (is_valid, message) in [
        (
            path.is_empty() || (is_request_target(path) && path != "/" && !path.contains('?')),
            "expected a health path such as /.health",
        ),
        (
            options.eab_id.is_empty() == options.eab_key.is_empty(),
            "expected both --acme-eab-id and --acme-eab-key, or neither",
        ),
        (
            zones
                .iter()
                .all(|it| is_host_name(it) && *it == it.to_ascii_lowercase()),
            "expected zones such as example.com",
        ),
        (
            server.is_empty() || is_server,
            "expected the DNS server as HOST:PORT",
        ),
        (
            server.is_empty() == options.dns_key.is_empty(),
            "expected both --acme-dns-server and --acme-dns-key, or neither",
        ),
        (
            updaters == usize::from(!zones.is_empty()),
            "expected --acme-dns-zones with either --acme-dns-server or --acme-dns-hook",
        ),
        (
            options.dns_delay <= Some(MAX_DNS_DELAY),
            "expected a DNS delay of at most 30m",
        ),
    ] {
        if !is_valid {
            errors.invalid("routing", message);
        }
    }
}
