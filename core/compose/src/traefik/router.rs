//! Translates one of Traefik's routers, with its service and middleware, into the keys of routes.
//!
//! Every option is translated, known to be unnecessary, or an error.

use super::{
    Definitions, Options, ServiceLabels, middleware,
    precedence::{Candidate, Scheme},
    rule,
    setup::{Setup, is_true},
};
use std::collections::BTreeMap;

/// Bounds the expansion of chains.
const MAX_MIDDLEWARES: usize = 32;

/// The keys of a route under `x-shoal`, each with one value or a list.
pub(super) type RouteKeys = BTreeMap<&'static str, Vec<String>>;

/// Returns a candidate for each pattern of a router of the service with this index.
pub(super) fn translate(
    (index, labels): (usize, &ServiceLabels),
    name: &str,
    setup: &Setup,
    middlewares: &Definitions,
) -> Result<Vec<Candidate>, String> {
    let options = &labels.routers[name];
    let option = |key: &str| options.get(key).map_or("", String::as_str);
    let entry_points = Vec::from_iter(list(option("entrypoints")));
    let is_internal = is_internal(options);
    let mut scheme = match scheme(options, &entry_points, setup) {
        // Such a router is on a private entry point, and hides nothing.
        Err(_) if is_internal && entry_points.iter().any(|it| setup.is_secure(it).is_err()) => {
            return Ok(Vec::new());
        }
        scheme => scheme?,
    };
    let mut chain = Vec::new();
    let inherited = setup.entry_middlewares(&entry_points)?;
    if !is_internal {
        for names in inherited.into_iter().chain([option("middlewares")]) {
            chain.extend(expand(names, [middlewares, &setup.middlewares], true)?);
        }
    }
    let redirects = chain.iter().any(|(_, it)| {
        it.get("redirectscheme.scheme").is_some_and(|it| it == "https")
            || it.get("headers.sslredirect").is_some_and(|it| is_true(it))
    });
    if redirects && scheme == Scheme::Unknown && only_redirects(options, &chain, labels) {
        scheme = Scheme::Http;
    } else if redirects && scheme == Scheme::Unknown && labels.routers.len() > 1 {
        return Err("it may only redirect to HTTPS, or also serve it; give it entrypoints".to_owned());
    }
    // Routes redirect to HTTPS by themselves.
    let serves = !(is_internal || (redirects && scheme == Scheme::Http));
    let patterns = match rule::parse(option("rule")) {
        Err(_) if !serves && scheme == Scheme::Http => Vec::new(),
        patterns => patterns.map_err(|error| format!("rule: {error}"))?,
    };
    let priority = match option("priority") {
        "" | "0" => option("rule").len().try_into().unwrap_or(i64::MAX),
        text => text.parse().or(Err("priority: expected a number"))?,
    };
    let backend = serves
        .then(|| service(options.get("service"), labels))
        .transpose()?;
    let candidates = patterns.into_iter().map(|pattern| {
        let mut keys = backend.clone();
        if let Some(keys) = &mut keys {
            for (name, options) in &chain {
                middleware::apply(keys, &pattern.path, options)
                    .map_err(|error| format!("middleware {name}: {error}"))?;
            }
        }
        Ok(Candidate {
            service: index,
            router: name.to_owned(),
            pattern,
            scheme,
            priority,
            keys,
        })
    });
    candidates.collect()
}

/// Returns whether a router that redirects protects nothing, and another one with its rule serves HTTPS.
fn only_redirects(options: &Options, chain: &[(&str, &Options)], labels: &ServiceLabels) -> bool {
    let is_twin = |it: &Options| {
        it.get("rule") == options.get("rule")
            && it
                .keys()
                .any(|key| key.starts_with("tls") || key == "entrypoints")
    };
    let mut keys = chain.iter().flat_map(|(_, it)| it.keys());
    labels.routers.values().any(is_twin)
        && keys.all(|it| it.starts_with("redirectscheme.") || it.starts_with("headers."))
}

/// Returns whether the router leads to a service of Traefik itself, such as its dashboard.
pub(super) fn is_internal(options: &Options) -> bool {
    options.get("service").is_some_and(|it| it.ends_with("@internal"))
}

fn scheme(options: &Options, entry_points: &[&str], setup: &Setup) -> Result<Scheme, String> {
    let mut is_secure = false;
    for (key, value) in options {
        match key.as_str() {
            "rule" | "service" | "middlewares" | "entrypoints" | "priority" => {}
            "tls" => is_secure |= !value.eq_ignore_ascii_case("false"),
            _ if key == "tls.certresolver" || key.starts_with("tls.domains") => is_secure = true,
            _ => return Err(unsupported(key)),
        }
    }
    for name in entry_points {
        is_secure |= setup.is_secure(name)?;
    }
    Ok(match (is_secure, entry_points) {
        (true, _) => Scheme::Https,
        (false, []) => Scheme::Unknown,
        (false, _) => Scheme::Http,
    })
}

/// Looks up a list of middleware. With `allows_chains`, a chain is replaced by its members.
fn expand<'a>(
    names: &'a str,
    defined @ [labels, supplied]: [&'a Definitions; 2],
    allows_chains: bool,
) -> Result<Vec<(&'a str, &'a Options)>, String> {
    let mut all = Vec::new();
    for name in list(names) {
        let options = labels
            .get(local_name(name))
            .or_else(|| supplied.get(name.split('@').next()?));
        let options = options.ok_or_else(|| {
            format!(
                "middleware {name} is not defined by this stack's labels or in x-shoal.traefik.middlewares"
            )
        })?;
        match options.get("chain.middlewares") {
            Some(members) if allows_chains && options.len() == 1 => all.extend(expand(
                members,
                if labels.contains_key(local_name(name)) {
                    defined
                } else {
                    [supplied; 2]
                },
                false,
            )?),
            _ => all.push((name, options)),
        }
        if all.len() > MAX_MIDDLEWARES {
            return Err(format!("expected at most {MAX_MIDDLEWARES} middlewares"));
        }
    }
    Ok(all)
}

fn service(name: Option<&String>, labels: &ServiceLabels) -> Result<RouteKeys, String> {
    const NO_PORT: &str =
        "expected one label traefik.http.services.NAME.loadbalancer.server.port, or one port in expose";
    let implicit = Options::new();
    let options = match name {
        Some(name) => labels
            .services
            .get(local_name(name))
            .ok_or_else(|| format!("service {name} is not defined by this service's labels"))?,
        None if labels.services.is_empty() => &implicit,
        None if labels.services.len() > 1 => return Err(NO_PORT.into()),
        None => labels.services.values().next().ok_or(NO_PORT)?,
    };
    let mut keys = RouteKeys::from_iter(labels.port.clone().map(|port| ("port", vec![port])));
    for (key, value) in options {
        let (route_key, value) = match (
            key.strip_prefix("loadbalancer.").unwrap_or_default(),
            value.as_str(),
        ) {
            ("server.port", port) => ("port", port),
            ("server.scheme", scheme @ ("http" | "https" | "h2c")) => ("protocol", scheme),
            (option, _) if option.starts_with("healthcheck.") => continue,
            ("passhostheader", "true")
            | ("responseforwarding.flushinterval", _)
            | ("sticky" | "sticky.cookie", "false") => continue,
            (
                "sticky"
                | "sticky.cookie"
                | "sticky.cookie.name"
                | "sticky.cookie.secure"
                | "sticky.cookie.httponly",
                _,
            ) => ("sticky", "true"),
            _ => return Err(unsupported(&format!("{key}={value}"))),
        };
        keys.insert(route_key, vec![value.to_owned()]);
    }
    if keys.contains_key("port") {
        Ok(keys)
    } else {
        Err(NO_PORT.to_owned())
    }
}

/// Removes the suffix of Docker's providers. A name from another provider then matches no definition.
fn local_name(name: &str) -> &str {
    name.strip_suffix("@docker")
        .or(name.strip_suffix("@swarm"))
        .unwrap_or(name)
}

pub(super) fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub(super) fn unsupported(option: &str) -> String {
    format!("{option} cannot be translated")
}
