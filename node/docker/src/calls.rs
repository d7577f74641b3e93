//! The routing table: the handler of each API call and its description in `docs/docker.md`.
//!
//! Docker calls that Shoal does not support are listed with a reason, so that the error is more useful than
//! "not found".

#[cfg(test)]
mod documentation;

use crate::{
    buildkit::{self, Buildkit},
    builds,
    containers::{self, Attachments},
    distribution,
    error::ApiError,
    execs::{self, Execs},
    images, networks, nodes, payloads, plugins,
    request::{Request, not_served},
    response::HttpResponse,
    services,
    shoald::Shoald,
    swarm, system, tasks, volumes,
};
use http::Method;
use std::{path::PathBuf, pin::Pin, sync::Arc};

/// State shared by all handlers.
#[derive(Clone, Debug)]
pub(crate) struct App {
    pub(crate) shoald: Shoald,
    pub(crate) execs: Execs,
    pub(crate) attachments: Attachments,
    pub(crate) buildkit: Buildkit,
    /// Whether the client is connected to the read-only socket.
    pub(crate) is_read_only: bool,
    /// The address at which containers reach this host, once it is known.
    pub(crate) host_gateway: Arc<std::sync::OnceLock<std::net::IpAddr>>,
    /// Held while the implicit cluster is bootstrapped.
    pub(crate) bootstrap_lock: Arc<tokio::sync::Mutex<()>>,
}

impl App {
    pub(crate) fn new(socket: PathBuf) -> Self {
        Self {
            shoald: Shoald::new(socket),
            execs: Execs::default(),
            attachments: Attachments::default(),
            buildkit: Buildkit::default(),
            is_read_only: false,
            host_gateway: Arc::default(),
            bootstrap_lock: Arc::default(),
        }
    }
}

pub(crate) type HandlerFuture = Pin<Box<dyn Future<Output = Result<HttpResponse, ApiError>> + Send>>;

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) method: &'static str,
    /// Path pattern. `{image}` and `{plugin}` match one or more segments; other parameters match exactly one.
    pub(crate) path: &'static str,
    /// Supported query parameters.
    pub(crate) query: &'static [&'static str],
    pub(crate) handler: Handler,
}

#[derive(Debug)]
pub(crate) enum Handler {
    Served {
        /// Description for the documentation.
        #[cfg_attr(
            not(test),
            expect(dead_code, reason = "only read by the test that generates the documentation")
        )]
        remark: &'static str,
        run: fn(App, Request) -> HandlerFuture,
    },
    /// Unsupported, with the reason.
    Refused(&'static str),
}

/// Defines a supported call: method, path, query parameters, description, handler.
macro_rules! served {
    ($method:literal, $path:literal, $query:expr, $remark:literal, $run:path) => {
        $crate::calls::Call {
            method: $method,
            path: $path,
            query: &$query,
            handler: $crate::calls::Handler::Served {
                remark: $remark,
                run: |app, request| Box::pin($run(app, request)),
            },
        }
    };
}
pub(crate) use served;

/// Defines an unsupported call: method, path, reason.
macro_rules! refused {
    ($method:literal, $path:literal, $why:literal) => {
        $crate::calls::Call {
            method: $method,
            path: $path,
            query: &[],
            handler: $crate::calls::Handler::Refused($why),
        }
    };
}
pub(crate) use refused;

/// All calls by area, in documentation order.
pub(crate) static AREAS: &[(&str, &[Call])] = &[
    ("System", system::CALLS),
    ("Containers", containers::CALLS),
    ("Exec", execs::CALLS),
    ("Images", images::CALLS),
    ("Builds", builds::CALLS),
    ("BuildKit", buildkit::CALLS),
    ("Volumes", volumes::CALLS),
    ("Networks", networks::CALLS),
    ("Swarm", swarm::CALLS),
    ("Nodes", nodes::CALLS),
    ("Services", services::CALLS),
    ("Tasks", tasks::CALLS),
    ("Secrets and configs", payloads::CALLS),
    ("Distribution", distribution::CALLS),
    ("Plugins", plugins::CALLS),
];

impl Call {
    pub(crate) async fn handle(&'static self, app: App, request: Request) -> Result<HttpResponse, ApiError> {
        match self.handler {
            Handler::Served { run, .. } => {
                if swarm::needs_manager(self.path) {
                    swarm::require_manager(&app).await?;
                }
                let events = system::events::record::CallEvents::new(self, &request);
                let response = run(app.clone(), request).await?;
                Ok(events.finish(&app, response).await)
            }
            Handler::Refused(reason) => Err(not_served(self, reason)),
        }
    }
}

/// Returns the first matching call and its path parameters.
pub(crate) fn find(method: &Method, path: &[String]) -> Result<(&'static Call, Vec<String>), ApiError> {
    // HEAD falls back to the GET handler.
    let calls = AREAS.iter().flat_map(|(_, calls)| *calls);
    let mut matching = calls.filter_map(|call| Some((call, match_path(call.path, path)?)));
    let same_method = |call: &Call| method.as_str() == call.method;
    matching
        .clone()
        .find(|(call, _)| same_method(call))
        .or_else(|| matching.find(|(call, _)| method == Method::HEAD && call.method == "GET"))
        .ok_or_else(|| ApiError::not_found("page not found"))
}

fn match_path(pattern: &str, path: &[String]) -> Option<Vec<String>> {
    let pattern: Vec<&str> = pattern.split('/').skip(1).collect();
    let wildcard = pattern
        .iter()
        .position(|part| matches!(*part, "{image}" | "{plugin}"));
    let extra = path.len().checked_sub(pattern.len())?;
    if extra > 0 && wildcard.is_none() {
        return None;
    }
    let mut parameters = Vec::new();
    let mut rest = path.iter();
    for (index, part) in pattern.iter().enumerate() {
        let first = rest.next()?;
        if Some(index) == wildcard {
            let more = rest.by_ref().take(extra);
            let all: Vec<&str> = std::iter::once(first).chain(more).map(String::as_str).collect();
            parameters.push(all.join("/"));
        } else if part.starts_with('{') {
            parameters.push(first.clone());
        } else if part != first {
            return None;
        }
    }
    Some(parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_path_patterns() {
        for (pattern, path, expect) in [
            ("/images/json", "images/json", Some(vec![])),
            (
                "/images/{image}/json",
                "images/busybox/json",
                Some(vec!["busybox"]),
            ),
            (
                "/images/{image}/json",
                "images/host:5000/a/b:1/json",
                Some(vec!["host:5000/a/b:1"]),
            ),
            ("/images/{image}/json", "images/json", None),
            ("/volumes/{name}", "volumes/a/b", None),
            ("/volumes/{name}", "volumes/a", Some(vec!["a"])),
            ("/volumes", "volumes/a", None),
        ] {
            let path: Vec<String> = path.split('/').map(str::to_owned).collect();
            let found = match_path(pattern, &path);
            let expect = expect.map(|list| list.into_iter().map(str::to_owned).collect::<Vec<_>>());
            assert_eq!(found, expect, "{pattern} {path:?}");
        }
    }

    #[test]
    fn no_call_shadows_another() {
        for (_, calls) in AREAS {
            for call in *calls {
                let path: Vec<String> = call.path.split('/').skip(1).map(str::to_owned).collect();
                let method: Method = call.method.parse().unwrap();
                let (found, _) = find(&method, &path).unwrap();
                assert_eq!(found.path, call.path);
            }
        }
    }
}
