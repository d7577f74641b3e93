//! Translates the labels of Traefik 2 and 3 into `x-shoal.routes` in the merged file.
//!
//! A label that cannot be translated is an error, because ignoring it could drop an authentication.

mod router;
mod rule;
#[cfg(test)]
mod tests;

use crate::{
    keys::EXTENSION,
    reader::{Field, Reader},
    report::Report,
    tree::{Directive, Entry, Location, Node, Value, entries_mut, take_entry},
};
use router::RouteKeys;
use shoal_core::routes::MAX_ROUTES;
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
    routes: BTreeMap<(String, String), RouteKeys>,
    errors: Vec<String>,
}

pub(crate) fn translate(reader: &mut Reader<'_>, tree: &mut Node) {
    let Some(services) = entries_mut(tree, "services") else {
        return;
    };
    let (mut middlewares, mut secure_hosts) = (Definitions::new(), BTreeSet::new());
    let mut all: Vec<_> = services
        .iter()
        .map(|it| ServiceLabels::read(&it.value, &mut middlewares))
        .collect();
    for labels in &mut all {
        labels.translate(&middlewares, &mut secure_hosts);
    }
    for (service, mut labels) in services.iter_mut().zip(all) {
        if !labels.routes.is_empty() && !add_routes(service, labels.routes, &secure_hosts) {
            labels
                .errors
                .push("the service has x-shoal.routes too; remove them or the labels".to_owned());
        }
        for error in labels.errors {
            reader.report.error(
                service.at,
                &format!("services.{}", service.key),
                format!("Traefik labels: {error}"),
            );
        }
    }
    let note = "middleware that Traefik's own configuration adds to an entry point is in no label, and is not applied";
    reader.report.note(tree.at, "services", note);
}

impl ServiceLabels {
    fn read(service: &Node, middlewares: &mut Definitions) -> Self {
        // Malformed labels are reported when the service is read.
        let mut reader = Reader {
            report: &mut Report::default(),
        };
        let nodes = [Some(service), service.get("deploy")]
            .into_iter()
            .filter_map(|node| node?.get("labels"));
        let pairs: Vec<_> = nodes
            .flat_map(|node| reader.plain_pairs(&Field::new(node, "")))
            .collect();
        let enable = pairs
            .iter()
            .rfind(|(key, _)| key.eq_ignore_ascii_case("traefik.enable"));
        let mut labels = Self::default();
        if enable.is_some_and(|(_, value)| !["true", "t", "1"].contains(&value.to_ascii_lowercase().as_str()))
        {
            return labels;
        }
        for (key, value) in &pairs {
            let lower = key.trim().to_ascii_lowercase();
            let (definitions, option) = match lower.splitn(5, '.').collect::<Vec<_>>()[..] {
                ["traefik", "http", "routers", _, option] => (&mut labels.routers, option),
                ["traefik", "http", "services", _, option] => (&mut labels.services, option),
                ["traefik", "http", "middlewares", _, option] => (&mut *middlewares, option),
                ["traefik", "enable" | "constraint-label"]
                | ["traefik", "docker" | "swarm", "network" | "lbswarm"] => continue,
                ["traefik", ..] => {
                    labels.errors.push(router::unsupported(key));
                    continue;
                }
                _ => continue,
            };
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

    /// Fills `routes`, and adds their hosts to `secure_hosts` if they use TLS.
    fn translate(&mut self, middlewares: &Definitions, secure_hosts: &mut BTreeSet<String>) {
        for (name, options) in &self.routers {
            let router = router::translate(options, self, middlewares);
            let router = router
                .map_err(|error| self.errors.push(format!("router {name}: {error}")))
                .unwrap_or_default();
            for ((host, path), keys) in router.routes {
                secure_hosts.extend(router.has_tls.then(|| host.clone()));
                if *self
                    .routes
                    .entry((host.clone(), path.clone()))
                    .or_insert_with(|| keys.clone())
                    != keys
                {
                    self.errors.push(format!(
                        "router {name}: another router serves {host}{path} with other settings"
                    ));
                }
            }
            if self.routes.len() > MAX_ROUTES {
                return self.errors.push(format!("expected at most {MAX_ROUTES} routes"));
            }
        }
    }
}

/// Adds `x-shoal.routes` to a service. Returns false if it has that key already.
fn add_routes(
    service: &mut Entry,
    routes: BTreeMap<(String, String), RouteKeys>,
    secure_hosts: &BTreeSet<String>,
) -> bool {
    let at = service.at;
    let entry = |key: &str, value| Entry {
        key: key.to_owned(),
        at,
        value,
    };
    let routes = routes.into_iter().map(|((host, path), mut keys)| {
        keys.extend((!secure_hosts.contains(&host)).then(|| ("tls", vec!["off".to_owned()])));
        keys.extend((!path.is_empty()).then(|| ("path", vec![path])));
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
