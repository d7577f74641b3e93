//! Translates the labels of Traefik 2 and 3 into `x-shoal.routes` in the merged file.
//!
//! A label that cannot be translated is an error, because ignoring it could drop an authentication.

mod middleware;
mod precedence;
mod router;
mod rule;
mod setup;
#[cfg(test)]
mod tests;

use crate::{
    keys::EXTENSION,
    reader::{Field, Reader},
    report::Report,
    tree::{Directive, Entry, Location, Node, Value, entries_mut, take_entry},
};
use precedence::{Scheme, Verdict};
use router::RouteKeys;
use rule::Pattern;
use setup::Setup;
use shoal_core::routing::routes::MAX_ROUTES;
use std::collections::{BTreeMap, BTreeSet};

/// The options of a router, a service or a middleware. Keys are in lower case, since Traefik ignores their case.
type Options = BTreeMap<String, String>;

/// Options by the name of their owner.
type Definitions = BTreeMap<String, Options>;

/// The labels of one compose service.
#[derive(Default)]
struct ServiceLabels {
    routers: Definitions,
    services: Definitions,
    /// The port for routers whose service names none.
    port: Option<String>,
    /// The labels by which an instance of Traefik selects its services.
    selectors: Options,
    routes: BTreeMap<Pattern, RouteKeys>,
    errors: Vec<String>,
    warnings: BTreeSet<String>,
}

/// Translates the labels if that is requested, or if the file has `x-shoal.traefik`, which is removed.
pub(crate) fn translate(reader: &mut Reader<'_>, tree: &mut Node, is_requested: bool) {
    let settings = entries_mut(tree, EXTENSION)
        .and_then(|all| all.extract_if(.., |it| it.key == "traefik").next())
        .map(|it| it.value);
    if !is_requested && settings.is_none() {
        return;
    }
    let at = tree.at;
    let Some(services) = entries_mut(tree, "services") else {
        return;
    };
    let all = match Setup::read(services, settings.as_ref())
        .and_then(|setup| translate_services(services, &setup))
    {
        Ok(all) => all,
        Err(error) => return reader.report.error(at, "", format!("Traefik labels: {error}")),
    };
    for (service, mut labels) in services.iter_mut().zip(all) {
        if !labels.routes.is_empty() && !add_routes(service, labels.routes) {
            labels
                .errors
                .push("the service has x-shoal.routes too; remove them or the labels".to_owned());
        }
        let path = format!("services.{}", service.key);
        labels.warnings.iter().for_each(|it| {
            reader
                .report
                .warn(service.at, &path, format!("Traefik labels: {it}"));
        });
        labels.errors.iter().for_each(|it| {
            reader
                .report
                .error(service.at, &path, format!("Traefik labels: {it}"));
        });
    }
    let note = "middleware and TLS options in Traefik's configuration files are not applied; check those files for restrictions";
    reader.report.note(at, "services", note);
}

fn translate_services(services: &[Entry], setup: &Setup) -> Result<Vec<ServiceLabels>, String> {
    let pairs = Vec::from_iter(services.iter().map(|it| label_pairs(&it.value)));
    let by_default = setup
        .exposes_by_default()
        .unwrap_or(!pairs.iter().any(|it| is_enabled(it) == Some(true)));
    let mut middlewares = Definitions::new();
    let mut all = Vec::new();
    for (service, pairs) in services.iter().zip(&pairs) {
        let is_exposed = is_enabled(pairs).unwrap_or(by_default);
        let mut labels = ServiceLabels::read(if is_exposed { pairs } else { &[] }, &mut middlewares);
        labels.port = setup::only_port(&service.value);
        if !is_exposed
            && is_enabled(pairs).is_none()
            && pairs.iter().any(|(key, _)| key.starts_with("traefik.http."))
        {
            labels
                .warnings
                .insert("the service lacks traefik.enable=true, so it gets no route".to_owned());
        }
        all.push(labels);
    }
    check_selectors(services, &all)?;
    let mut candidates = Vec::new();
    for (index, labels) in all.iter_mut().enumerate() {
        for name in Vec::from_iter(labels.routers.keys().cloned()) {
            match router::translate((index, labels), &name, setup, &middlewares) {
                Ok(found) => candidates.extend(found),
                Err(error) => labels.errors.push(format!("router {name}: {error}")),
            }
            if candidates.len() > 2 * MAX_ROUTES {
                return Err(format!("expected at most {MAX_ROUTES} routes"));
            }
        }
    }
    for (host, rivals) in precedence::by_host(&candidates)? {
        let is_plain = rivals.iter().all(|it| it.scheme == Scheme::Http);
        for own in &rivals {
            let labels = &mut all[own.service];
            let name = &own.router;
            match precedence::judge(own, &rivals) {
                Verdict::Route => {
                    let mut keys = own.keys.clone().unwrap_or_default();
                    keys.extend(is_plain.then(|| ("tls", vec!["off".to_owned()])));
                    labels.routes.insert(
                        Pattern {
                            host: host.to_owned(),
                            ..own.pattern.clone()
                        },
                        keys,
                    );
                }
                Verdict::Shadowed(reason) if own.pattern.host == host => {
                    labels.warnings.extend([format!("router {name}: {reason}")]);
                }
                Verdict::Shadowed(_) | Verdict::Unneeded => {}
                Verdict::Conflict(reason) => labels.errors.push(format!("router {name}: {reason}")),
            }
        }
    }
    Ok(all)
}

/// Fails if the services belong to different instances of Traefik, of which one may be private.
fn check_selectors(services: &[Entry], all: &[ServiceLabels]) -> Result<(), String> {
    let mut routed = services
        .iter()
        .zip(all)
        .filter(|(_, it)| !it.routers.values().all(router::is_internal));
    match routed
        .next()
        .and_then(|first| Some((first.0, routed.find(|it| it.1.selectors != first.1.selectors)?.0)))
    {
        Some((one, other)) => Err(format!(
            "{} and {} differ in traefik.constraint-label, so one may be private, but a route is public; make the labels equal, or set traefik.enable=false",
            one.key, other.key
        )),
        None => Ok(()),
    }
}

fn label_pairs(service: &Node) -> Vec<(String, String)> {
    // Malformed labels are reported when the service is read.
    let mut reader = Reader {
        report: &mut Report::default(),
    };
    let nodes = [Some(service), service.get("deploy")]
        .into_iter()
        .filter_map(|node| node?.get("labels"));
    nodes
        .flat_map(|node| reader.plain_pairs(&Field::new(node, "")))
        .collect()
}

fn is_enabled(pairs: &[(String, String)]) -> Option<bool> {
    pairs
        .iter()
        .rfind(|(key, _)| key.eq_ignore_ascii_case("traefik.enable"))
        .map(|(_, value)| setup::is_true(value))
}

impl ServiceLabels {
    fn read(pairs: &[(String, String)], middlewares: &mut Definitions) -> Self {
        let mut labels = Self::default();
        for (key, value) in pairs {
            let lower = key.trim().to_ascii_lowercase();
            let (definitions, option) = match lower.splitn(5, '.').collect::<Vec<_>>()[..] {
                ["traefik", "http", "routers", _, option] => (&mut labels.routers, option),
                ["traefik", "http", "services", _, option] => (&mut labels.services, option),
                ["traefik", "http", "middlewares", _, option] => (&mut *middlewares, option),
                ["traefik", selector] if selector.starts_with("constraint-label") => {
                    labels.selectors.insert(selector.to_owned(), value.clone());
                    continue;
                }
                ["traefik", "enable"] | ["traefik", "docker" | "swarm", "network" | "lbswarm"] => continue,
                ["traefik", ..] => {
                    labels.errors.push(router::unsupported(key));
                    continue;
                }
                _ => continue,
            };
            if option.starts_with("loadbalancer.healthcheck.") {
                labels
                    .warnings
                    .insert("loadbalancer.healthcheck is not applied; use x-shoal.health".to_owned());
            } else if option == "service" && value.ends_with("@internal") {
                labels
                    .warnings
                    .insert(format!("{value} is a part of Traefik, and gets no route"));
            }
            let options = definitions
                .entry(key.split('.').nth(3).unwrap_or_default().to_owned())
                .or_default();
            if options
                .insert(option.to_owned(), value.clone())
                .is_some_and(|other| other != *value)
            {
                labels.errors.push(format!("{key} has two different values"));
            }
        }
        labels
    }
}

/// Adds `x-shoal.routes` to a service. Returns false if it has that key already.
fn add_routes(service: &mut Entry, routes: BTreeMap<Pattern, RouteKeys>) -> bool {
    let at = service.at;
    let entry = |key: &str, value| Entry {
        key: key.to_owned(),
        at,
        value,
    };
    let routes = routes
        .into_iter()
        .map(|(Pattern { host, path, is_exact }, mut keys)| {
            keys.extend(if is_exact {
                Some(("exact_path", vec![path]))
            } else {
                (path != "/").then(|| ("path", vec![path + "*"]))
            });
            let keys = [("host", vec![host])].into_iter().chain(keys);
            Node::mapping(
                at,
                keys.map(|(key, values)| entry(key, one_or_list(at, &values)))
                    .collect(),
            )
        });
    let extension = take_entry(&mut service.value, EXTENSION).filter(|node| !node.is_null());
    let mut extension = extension.unwrap_or_else(|| Node::mapping(at, Vec::new()));
    let is_new = extension.get("routes").is_none();
    if is_new && let Value::Mapping(entries) = &mut extension.value {
        entries.push(entry("routes", sequence(at, routes.collect())));
    }
    if let Value::Mapping(entries) = &mut service.value.value {
        entries.push(entry(EXTENSION, extension));
    }
    is_new
}

fn one_or_list(at: Location, values: &[String]) -> Node {
    match values {
        [value] => Node::text(at, value, value == "true" || value.parse::<u16>().is_ok()),
        _ => sequence(
            at,
            values.iter().map(|value| Node::text(at, value, false)).collect(),
        ),
    }
}

fn sequence(at: Location, items: Vec<Node>) -> Node {
    Node {
        at,
        directive: Directive::Merge,
        value: Value::Sequence(items),
    }
}
