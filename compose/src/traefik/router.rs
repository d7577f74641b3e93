//! Translates one of Traefik's routers, with its service and middleware, into the keys of routes.
//!
//! Every option is translated, known to be unnecessary, or an error.

use super::{Definitions, Options, ServiceLabels, rule};
use std::collections::BTreeMap;

/// Bounds the expansion of chains.
const MAX_MIDDLEWARES: usize = 32;

/// The keys of a route under `x-shoal`, each with one value or a list.
pub(super) type RouteKeys = BTreeMap<&'static str, Vec<String>>;

#[derive(Default)]
pub(super) struct Router {
    /// The routes by host and path.
    pub(super) routes: BTreeMap<(String, String), RouteKeys>,
    pub(super) has_tls: bool,
}

pub(super) fn translate(
    options: &Options,
    labels: &ServiceLabels,
    middlewares: &Definitions,
) -> Result<Router, String> {
    let (mut router, mut is_plain_only) = (Router::default(), false);
    for (key, value) in options {
        match key.as_str() {
            "rule" | "service" | "middlewares" => {}
            "tls" => router.has_tls |= !value.eq_ignore_ascii_case("false"),
            _ if key == "tls.certresolver" || key.starts_with("tls.domains") => router.has_tls = true,
            "entrypoints" => {
                // Another entry point may be reachable only from a private network.
                if let Some(name) =
                    list(value).find(|it| !["web", "http", "websecure", "web-secure", "https"].contains(it))
                {
                    return Err(format!(
                        "entrypoints: expected web, websecure, http or https, found {name:?}; a route is public"
                    ));
                }
                is_plain_only = list(value).all(|it| ["web", "http"].contains(&it));
            }
            _ => return Err(unsupported(key)),
        }
    }
    router.has_tls |= !is_plain_only;
    let chain = expand(
        options.get("middlewares").map_or("", String::as_str),
        middlewares,
        true,
    )?;
    let redirects = |(_, options): &(&str, &Options)| {
        options
            .get("redirectscheme.scheme")
            .is_some_and(|it| it == "https")
    };
    // Routes redirect to HTTPS by themselves.
    if !router.has_tls && chain.iter().any(redirects) {
        return Ok(router);
    }
    let backend = service(options.get("service"), labels)?;
    let rule = options.get("rule").ok_or("it has no rule")?;
    for (host, path) in rule::parse(rule).map_err(|error| format!("rule: {error}"))? {
        let mut keys = backend.clone();
        for (name, options) in &chain {
            middleware(&mut keys, &path, options).map_err(|error| format!("middleware {name}: {error}"))?;
        }
        router.routes.insert((host, path), keys);
    }
    Ok(router)
}

/// Looks up a list of middleware. With `allows_chains`, a chain is replaced by its members.
fn expand<'a>(
    names: &'a str,
    defined: &'a Definitions,
    allows_chains: bool,
) -> Result<Vec<(&'a str, &'a Options)>, String> {
    let mut all = Vec::new();
    for name in list(names) {
        let options = defined
            .get(local_name(name))
            .ok_or_else(|| format!("middleware {name} is not defined by this stack's labels"))?;
        match options
            .get("chain.middlewares")
            .filter(|_| allows_chains && options.len() == 1)
        {
            Some(members) => all.extend(expand(members, defined, false)?),
            None => all.push((name, options)),
        }
        if all.len() > MAX_MIDDLEWARES {
            return Err(format!("expected at most {MAX_MIDDLEWARES} middlewares"));
        }
    }
    Ok(all)
}

fn service(name: Option<&String>, labels: &ServiceLabels) -> Result<RouteKeys, String> {
    const NO_PORT: &str = "expected one label traefik.http.services.NAME.loadbalancer.server.port";
    let options = match name {
        Some(name) => labels
            .services
            .get(local_name(name))
            .ok_or_else(|| format!("service {name} is not defined by this service's labels"))?,
        None => labels
            .services
            .values()
            .next()
            .filter(|_| labels.services.len() == 1)
            .ok_or(NO_PORT)?,
    };
    let mut keys = RouteKeys::new();
    for (key, value) in options {
        let (route_key, value) = match (
            key.strip_prefix("loadbalancer.").unwrap_or_default(),
            value.as_str(),
        ) {
            ("server.port", port) => ("port", port),
            ("server.scheme", scheme @ ("http" | "h2c")) => ("protocol", scheme),
            ("passhostheader", "true") | ("sticky" | "sticky.cookie", "false") => continue,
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

fn middleware(keys: &mut RouteKeys, path: &str, options: &Options) -> Result<(), String> {
    for (key, value) in options {
        let items = || list(value).map(str::to_owned).collect();
        let (route_key, values) = match key.as_str() {
            "redirectscheme.scheme" if value == "https" => continue,
            "redirectscheme.permanent" => continue,
            "basicauth.realm" if options.contains_key("basicauth.users") => continue,
            "forwardauth.trustforwardheader" if options.contains_key("forwardauth.address") => continue,
            "basicauth.users" => ("basic_auth_users", items()),
            // The authentication service would see another path than under Traefik.
            "forwardauth.address" if keys.contains_key("strip_path") => {
                return Err("forwardauth must precede stripprefix".to_owned());
            }
            "forwardauth.address" => ("forward_auth", vec![value.clone()]),
            "forwardauth.authresponseheaders" if options.contains_key("forwardauth.address") => {
                ("auth_headers", items())
            }
            "stripprefix.prefixes" if list(value).any(|it| it.trim_end_matches('/') == path) => {
                ("strip_path", vec!["true".to_owned()])
            }
            _ => return Err(unsupported(key)),
        };
        if keys.insert(route_key, values).is_some() {
            return Err(format!("a route can have {key} only once"));
        }
    }
    Ok(())
}

/// Removes the suffix of Docker's providers. A name from another provider then matches no definition.
fn local_name(name: &str) -> &str {
    name.strip_suffix("@docker")
        .or(name.strip_suffix("@swarm"))
        .unwrap_or(name)
}

fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub(super) fn unsupported(option: &str) -> String {
    format!("{option} cannot be translated")
}
