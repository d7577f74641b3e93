//! Conversions for routes, canaries, network probes and certificates.

use super::codecs::{OmitDefault, OrDefault, UnspecifiedIsDefault};
use crate::v1;
use shoal_core::{
    model::{
        AcmeAccount, AcmeOrder, CanarySpec, CanaryStatus, FloatingAddress, FloatingSpec, HostCertificate,
        HttpRoute, IssuedCertificate, Maintenance, NetworkProbe, PathMatch, RouteOptions, RouteProtocol,
        RoutingOptions, RoutingSettings, RoutingSpec,
    },
    plan::dispatcher::TableCanary,
    routing::routes::{ClosedStack, MovedPort, ProxyProblem},
    store::format::sentences,
};

same_variants!(RouteProtocol, v1::RouteProtocol, Http1, H2c, Https);
same_variants!(PathMatch, v1::PathMatch, Prefix, Segments, Exact);

wire_struct!(RoutingSpec <=> v1::RoutingSpec {
    routes,
    canary,
    publish_from with OmitDefault,
});

wire_struct!(HttpRoute <=> v1::HttpRoute {
    host,
    path,
    port,
    protocol with UnspecifiedIsDefault,
    strip_path,
    sticky,
    tls with OmitDefault,
    redirect,
    basic_auth,
    basic_auth_users,
    forward_auth,
    auth_headers,
    timeout <=> timeout_ns,
    options with OmitDefault,
});

wire_struct!(RoutingSettings <=> v1::RoutingSettings {
    http_port,
    https_port,
    nodes,
    trusted_proxies,
    access_log,
    acme,
    acme_root,
    acme_email,
    options with OmitDefault,
});

wire_struct!(CanarySpec <=> v1::CanarySpec {
    replicas,
    weight,
    promote_after <=> promote_after_ns,
    max_errors,
});

wire_struct!(CanaryStatus <=> v1::CanaryStatus {
    healthy_since,
    promoted,
    failure,
});

wire_struct!(TableCanary <=> v1::TableCanary {
    weight,
    since,
});

wire_struct!(NetworkProbe <=> v1::NetworkProbe {
    port,
    path,
    host,
});

wire_struct!(HostCertificate <=> v1::HostCertificate {
    host,
    meta with OrDefault,
    directory,
    issued,
    order,
    next_attempt,
    failures,
    error,
    issued_by,
});

wire_struct!(IssuedCertificate <=> v1::IssuedCertificate {
    pem,
    not_before,
    not_after,
});

wire_struct!(AcmeOrder <=> v1::AcmeOrder {
    url,
    key,
});

wire_struct!(AcmeAccount <=> v1::AcmeAccount {
    directory,
    email,
    url,
    key,
    thumbprint,
});

wire_struct!(RouteOptions <=> v1::RouteOptions {
    matching with UnspecifiedIsDefault,
    request_headers,
    response_headers,
    allow,
    compress,
    rate_interval <=> rate_interval_ns,
    rate_burst,
    max_body,
    error_page,
});

wire_struct!(RoutingOptions <=> v1::RoutingOptions {
    proxy_protocol,
    health_path,
    eab_id,
    eab_key,
    dns_zones,
    dns_server,
    dns_key,
    dns_hook,
    dns_delay <=> dns_delay_ns,
});

wire_struct!(Maintenance <=> v1::Maintenance {
    since,
    retry_after <=> retry_after_ns,
    allow,
    page,
});

wire_struct!(ClosedStack <=> v1::ClosedStack {
    maintenance,
    services,
});

wire_struct!(MovedPort <=> v1::MovedPort {
    port,
    old_port,
    old_protocol,
});

wire_struct!(FloatingAddress <=> v1::FloatingAddress {
    spec,
    holder,
    generation,
    confirmed,
    error,
});

wire_struct!(FloatingSpec <=> v1::FloatingSpec {
    nodes,
    interface,
    hook,
});

/// Maximum number of a proxy's problems that the leader keeps, and of characters in each.
const MAX_PROXY_PROBLEMS: usize = 16;
const MAX_PROBLEM_CHARS: usize = 500;

impl v1::ProxyReport {
    /// Returns the first problems of the report.
    pub fn problems(&self) -> Vec<ProxyProblem> {
        let bounded = |text: &str| format!("{text:.MAX_PROBLEM_CHARS$}");
        if self.unreachable.is_empty() {
            return sentences::proxy_problems(&bounded(&self.problem));
        }
        let listed = self.unreachable.iter().take(MAX_PROXY_PROBLEMS);
        listed
            .map(|found| ProxyProblem {
                description: bounded(&found.description),
                unreachable_service: Some(bounded(&found.service)),
            })
            .collect()
    }
}
