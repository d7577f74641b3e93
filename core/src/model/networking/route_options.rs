//! The options of routes, and the cluster's settings for them.

use crate::model::{Bytes, HttpRoute};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The host of the routes that serve all hosts without routes of their own.
pub const ANY_HOST: &str = "*";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteOptions {
    pub matching: PathMatch,
    /// Values by lower-case name. An empty value removes the header.
    pub request_headers: BTreeMap<String, String>,
    pub response_headers: BTreeMap<String, String>,
    /// The only clients. If empty, all are served.
    pub allow: Vec<IpNet>,
    pub compress: bool,
    /// The average time between two requests of one client.
    pub rate_interval: Option<Duration>,
    /// The number of requests that a client may send at once.
    pub rate_burst: Option<u32>,
    pub max_body: Option<Bytes>,
    /// The name of a config with the HTML for the failures that the proxy answers itself.
    pub error_page: Option<String>,
}

/// How a route's path is compared with a request's. A later variant matches fewer paths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PathMatch {
    Prefix,
    #[default]
    Segments,
    Exact,
}

/// The settings for load balancers, and for ACME beyond HTTP-01 with an open registration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoutingOptions {
    /// The clients whose connections start with a header of the PROXY protocol.
    pub proxy_protocol: Vec<IpNet>,
    /// The path that every proxy answers with 200, or empty.
    pub health_path: String,
    /// The key id of the external account binding, and the name of the secret with its key.
    pub eab_id: String,
    pub eab_key: String,
    /// The zones whose hosts are validated with DNS-01.
    pub dns_zones: Vec<String>,
    /// The `HOST:PORT` that accepts their updates (RFC 2136), and the name of the secret with the TSIG key.
    pub dns_server: String,
    pub dns_key: String,
    /// The job that changes the records instead.
    pub dns_hook: String,
    /// The time for a record to reach all of the zone's servers.
    pub dns_delay: Option<Duration>,
}

impl RouteOptions {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl RoutingOptions {
    /// Returns the innermost zone that contains a host.
    pub fn zone_of(&self, host: &str) -> Option<&String> {
        let contains = |zone: &&String| {
            host.strip_suffix(*zone)
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        self.dns_zones
            .iter()
            .filter(contains)
            .max_by_key(|zone| zone.len())
    }

    pub fn secrets(&self) -> impl Iterator<Item = &String> {
        [&self.eab_key, &self.dns_key]
            .into_iter()
            .filter(|it| !it.is_empty())
    }
}

impl HttpRoute {
    /// Returns whether the route serves only some clients.
    pub fn is_private(&self) -> bool {
        self.has_auth() || !self.options.allow.is_empty()
    }

    /// Returns whether a client would gain by reaching the route's paths through another route.
    pub fn is_restricted(&self) -> bool {
        let options = &self.options;
        self.is_private()
            || options.rate_interval.is_some()
            || options.max_body.is_some()
            || !options.request_headers.is_empty()
    }

    /// Orders the routes of a host. The greatest one that covers a path serves it.
    pub fn specificity(&self) -> (usize, PathMatch) {
        (self.path.len(), self.options.matching)
    }

    /// Returns what identifies the route in the cluster.
    pub fn key(&self) -> (&str, &str, PathMatch) {
        (&self.host, &self.path, self.options.matching)
    }
}
