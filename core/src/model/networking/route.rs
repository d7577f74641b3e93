//! HTTP routes, the cluster's routing settings, and canaries.

use crate::model::{
    ANY_HOST, PathMatch, PayloadKind, PortSource, Revision, RouteOptions, RoutingOptions, Service, Slot,
    Timestamp,
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr, time::Duration};

/// Canaries have the slot numbers above this one, which no replica can reach.
pub const CANARY_SLOT_BASE: u32 = 1_000_000;

/// The settings that decide which tasks of a service receive requests. Changing them replaces no task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutingSpec {
    pub routes: Vec<HttpRoute>,
    pub canary: Option<CanarySpec>,
    #[serde(default)]
    pub publish_from: Vec<PortSource>,
}

impl RoutingSpec {
    /// Adapts the limits to the ports of an earlier revision. A port without a limit gets the one that it had then.
    pub(crate) fn restore_port_sources(&mut self, revision: &Revision) {
        let targets = || revision.ports.iter().map(|port| port.target);
        let open = Vec::from_iter(
            targets().filter(|target| !self.publish_from.iter().any(|it| it.applies_to(*target))),
        );
        self.publish_from
            .retain(|it| targets().any(|target| it.applies_to(target)));
        self.publish_from.extend(
            revision
                .publish_from
                .iter()
                .filter(|it| open.iter().any(|target| it.applies_to(*target))),
        );
    }
}

/// Sends the requests for a host and path to a port of the service's tasks, or redirects them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HttpRoute {
    /// A lower-case name, `*.DOMAIN`, [`ANY_HOST`] or an IPv4 address.
    pub host: String,
    /// A prefix of whole segments without a trailing slash, unless the options differ. Empty for all paths.
    pub path: String,
    /// 0 for a redirect.
    pub port: u16,
    pub protocol: RouteProtocol,
    pub strip_path: bool,
    pub sticky: bool,
    pub tls: RouteTls,
    /// A host, or a URL to which the request's path is appended.
    pub redirect: Option<String>,
    /// The name of a secret in htpasswd's format.
    pub basic_auth: Option<String>,
    /// Further lines in that format.
    pub basic_auth_users: Vec<String>,
    /// The URL that approves each request. Its host is a routed service or the host of a route.
    pub forward_auth: Option<String>,
    /// The headers that are copied from the approval to the request.
    pub auth_headers: Vec<String>,
    /// The longest silence during a request.
    pub timeout: Option<Duration>,
    pub options: RouteOptions,
}

/// The protocol between the proxy and a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RouteProtocol {
    #[default]
    Http1,
    /// HTTP/2 without TLS, as gRPC servers use it.
    H2c,
    /// HTTP/1 with TLS. The task's certificate is not verified.
    Https,
}

/// The source of a host's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteTls {
    #[default]
    Auto,
    Off,
    /// The name of a secret with the chain and the key in PEM.
    Secret(String),
}

/// The cluster's settings for all routes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutingSettings {
    pub http_port: u16,
    pub https_port: u16,
    /// Constraints on the nodes that serve routes.
    pub nodes: Vec<String>,
    /// The clients whose forwarding headers are kept.
    pub trusted_proxies: Vec<IpNet>,
    pub access_log: bool,
    /// The URL of an ACME directory. Empty if no certificates are ordered.
    pub acme: String,
    /// Additional roots for the connection to it, in PEM.
    pub acme_root: String,
    pub acme_email: String,
    #[serde(default)]
    pub options: RoutingOptions,
}

/// Makes an update start with extra tasks of the new revision, and wait for their promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanarySpec {
    pub replicas: u32,
    /// Their percentage of the routed requests. If unset, they are balanced like other tasks.
    pub weight: Option<u32>,
    /// How long they must be healthy to be promoted automatically.
    pub promote_after: Option<Duration>,
    /// The highest tolerated percentage of failed requests.
    pub max_errors: Option<u32>,
}

/// The state of an update's canaries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryStatus {
    pub healthy_since: Option<Timestamp>,
    pub promoted: bool,
    /// Set once they have exceeded `max_errors`.
    pub failure: Option<String>,
}

/// A health check that the worker performs by connecting to the task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkProbe {
    pub port: u16,
    /// The path of an HTTP request. Without it, the check only opens a TCP connection.
    pub path: Option<String>,
    /// The `Host` header.
    pub host: Option<String>,
}

impl HttpRoute {
    /// Returns the names of the secrets that the route needs.
    pub fn secrets(&self) -> impl Iterator<Item = &String> {
        self.tls.secret().into_iter().chain(&self.basic_auth)
    }

    /// Returns the secrets and configs that the route needs.
    pub fn payloads(&self) -> impl Iterator<Item = (PayloadKind, &String)> {
        let secrets = self.secrets().map(|name| (PayloadKind::Secret, name));
        secrets.chain(
            self.options
                .error_page
                .iter()
                .map(|name| (PayloadKind::Config, name)),
        )
    }

    pub fn has_basic_auth(&self) -> bool {
        self.basic_auth.is_some() || !self.basic_auth_users.is_empty()
    }

    pub fn has_auth(&self) -> bool {
        self.has_basic_auth() || self.forward_auth.is_some()
    }

    /// Returns whether the host is `localhost` or below it. Such a route answers only the machine that serves it.
    pub fn is_local(&self) -> bool {
        self.host.rsplit('.').next() == Some("localhost")
    }

    /// Returns whether plain HTTP requests are redirected to HTTPS.
    pub fn requires_https(&self) -> bool {
        match self.tls {
            RouteTls::Auto => !self.is_local(),
            RouteTls::Off => false,
            RouteTls::Secret(_) => true,
        }
    }

    /// Returns whether the host's certificate comes from the cluster's ACME server, if it has one.
    pub fn uses_acme(&self) -> bool {
        self.tls == RouteTls::Auto
            && self.requires_https()
            && self.host != ANY_HOST
            && self.host.parse::<IpAddr>().is_err()
    }

    /// Returns whether the route's path matches `path`.
    pub fn covers(&self, path: &str) -> bool {
        let rest = path.strip_prefix(&self.path);
        rest.is_some_and(|rest| match self.options.matching {
            PathMatch::Prefix => true,
            PathMatch::Segments => rest.is_empty() || rest.starts_with(['/', '?']),
            PathMatch::Exact => rest.is_empty() || rest.starts_with('?'),
        })
    }
}

impl fmt::Display for HttpRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, path, .. } = self;
        match self.options.matching {
            PathMatch::Prefix => write!(f, "{host}{path}*"),
            PathMatch::Segments => write!(f, "{host}{path}"),
            PathMatch::Exact => write!(f, "{host},exact_path={path}"),
        }
    }
}

impl RouteTls {
    pub fn secret(&self) -> Option<&String> {
        match self {
            Self::Secret(name) => Some(name),
            Self::Auto | Self::Off => None,
        }
    }
}

impl Default for RoutingSettings {
    fn default() -> Self {
        Self {
            http_port: 80,
            https_port: 443,
            nodes: Vec::new(),
            trusted_proxies: Vec::new(),
            access_log: false,
            acme: String::new(),
            acme_root: String::new(),
            acme_email: String::new(),
            options: RoutingOptions::default(),
        }
    }
}

impl RoutingSettings {
    pub fn ports(&self) -> [u16; 2] {
        [self.http_port, self.https_port]
    }
}

impl Default for CanarySpec {
    fn default() -> Self {
        Self {
            replicas: 1,
            weight: None,
            promote_after: None,
            max_errors: None,
        }
    }
}

impl Slot {
    pub fn is_canary(&self) -> bool {
        matches!(self, Self::Replica(number) if *number > CANARY_SLOT_BASE)
    }
}

impl Service {
    /// Returns the settings and the state of the canaries, if the update waits for their promotion.
    pub fn unpromoted_canary(&self) -> Option<(&CanarySpec, &CanaryStatus)> {
        let status = self
            .update
            .as_ref()?
            .canary
            .as_ref()
            .filter(|status| !status.promoted);
        self.spec.routing.canary.as_ref().zip(status)
    }
}
