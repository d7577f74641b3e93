//! The table of all calls: what serves each, and what `docs/docker.md` says about it.
//!
//! A call that Docker has and Shoal does not is in it too, with the reason, so that its refusal says more than "not found".

#[cfg(test)]
mod documentation;

use crate::{
    answer::Answer,
    buildkit::{self, Buildkit},
    builds,
    containers::{self, Attachments},
    distribution,
    execs::{self, Execs},
    images, networks, nodes, payloads, plugins,
    refusal::Refusal,
    request::{Request, not_served},
    services,
    shoald::Shoald,
    swarm, system, tasks, volumes,
};
use http::Method;
use std::{path::PathBuf, pin::Pin, sync::Arc};

/// What handlers share.
#[derive(Clone, Debug)]
pub(crate) struct App {
    pub(crate) shoald: Shoald,
    pub(crate) execs: Execs,
    pub(crate) attachments: Attachments,
    pub(crate) buildkit: Buildkit,
    /// Held while the node's own cluster is begun.
    pub(crate) beginning: Arc<tokio::sync::Mutex<()>>,
}

impl App {
    pub(crate) fn new(socket: PathBuf) -> Self {
        Self {
            shoald: Shoald::at(socket),
            execs: Execs::default(),
            attachments: Attachments::default(),
            buildkit: Buildkit::default(),
            beginning: Arc::default(),
        }
    }
}

pub(crate) type Answering = Pin<Box<dyn Future<Output = Result<Answer, Refusal>> + Send>>;

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) method: &'static str,
    /// With placeholders: `{image}` and `{plugin}` stand for any number of segments, others for one.
    pub(crate) path: &'static str,
    /// The query parameters that are carried out.
    pub(crate) query: &'static [&'static str],
    pub(crate) way: Way,
}

#[derive(Debug)]
pub(crate) enum Way {
    Served {
        /// For the documentation: what it does.
        #[cfg_attr(
            not(test),
            expect(dead_code, reason = "the documentation is written by a test")
        )]
        remark: &'static str,
        run: fn(App, Request) -> Answering,
    },
    /// Why it is not.
    Refused(&'static str),
}

/// A call that is carried out: method, path, query parameters, remark, handler.
macro_rules! served {
    ($method:literal, $path:literal, $query:expr, $remark:literal, $run:path) => {
        $crate::calls::Call {
            method: $method,
            path: $path,
            query: &$query,
            way: $crate::calls::Way::Served {
                remark: $remark,
                run: |app, request| Box::pin($run(app, request)),
            },
        }
    };
}
pub(crate) use served;

/// A call that is refused: method, path, reason.
macro_rules! refused {
    ($method:literal, $path:literal, $why:literal) => {
        $crate::calls::Call {
            method: $method,
            path: $path,
            query: &[],
            way: $crate::calls::Way::Refused($why),
        }
    };
}
pub(crate) use refused;

/// By area, in the order of the documentation.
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
    pub(crate) async fn answer(&'static self, app: App, request: Request) -> Result<Answer, Refusal> {
        match self.way {
            Way::Served { run, .. } => run(app, request).await,
            Way::Refused(why) => Err(not_served(self, why)),
        }
    }
}

/// The first call that fits, and what stands for its placeholders.
pub(crate) fn find(method: &Method, path: &[String]) -> Result<(&'static Call, Vec<String>), Refusal> {
    // A HEAD request is a GET whose answer has no body.
    let calls = AREAS.iter().flat_map(|(_, calls)| *calls);
    let mut fitting = calls.filter_map(|call| Some((call, parameters(call.path, path)?)));
    let is_it = |call: &Call| method.as_str() == call.method;
    fitting
        .clone()
        .find(|(call, _)| is_it(call))
        .or_else(|| fitting.find(|(call, _)| method == Method::HEAD && call.method == "GET"))
        .ok_or_else(|| Refusal::not_found("page not found"))
}

fn parameters(pattern: &str, path: &[String]) -> Option<Vec<String>> {
    let pattern: Vec<&str> = pattern.split('/').skip(1).collect();
    let wide = pattern
        .iter()
        .position(|part| matches!(*part, "{image}" | "{plugin}"));
    let spare = path.len().checked_sub(pattern.len())?;
    if spare > 0 && wide.is_none() {
        return None;
    }
    let mut parameters = Vec::new();
    let mut rest = path.iter();
    for (at, part) in pattern.iter().enumerate() {
        let first = rest.next()?;
        if Some(at) == wide {
            let more = rest.by_ref().take(spare);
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
    fn paths_fit_their_patterns() {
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
            let found = parameters(pattern, &path);
            let expect = expect.map(|list| list.into_iter().map(str::to_owned).collect::<Vec<_>>());
            assert_eq!(found, expect, "{pattern} {path:?}");
        }
    }

    #[test]
    fn no_call_hides_another() {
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
