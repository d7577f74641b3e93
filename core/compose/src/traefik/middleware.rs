//! Translates one of Traefik's middlewares into the keys of a route.
//!
//! Every option is translated, known to be unnecessary, or an error.

use super::{
    Options,
    router::{RouteKeys, list, unsupported},
    setup::is_true,
};

/// Options that set a response header: the header, and its value if the option is a boolean.
const HEADERS: [(&str, &str, &str); 10] = [
    ("browserxssfilter", "X-XSS-Protection", "1; mode=block"),
    ("custombrowserxssvalue", "X-XSS-Protection", ""),
    ("contentsecuritypolicy", "Content-Security-Policy", ""),
    (
        "contentsecuritypolicyreportonly",
        "Content-Security-Policy-Report-Only",
        "",
    ),
    ("contenttypenosniff", "X-Content-Type-Options", "nosniff"),
    ("framedeny", "X-Frame-Options", "DENY"),
    ("customframeoptionsvalue", "X-Frame-Options", ""),
    ("featurepolicy", "Feature-Policy", ""),
    ("permissionspolicy", "Permissions-Policy", ""),
    ("referrerpolicy", "Referrer-Policy", ""),
];

/// Options without an effect on a route, or whose effect another option includes. Each needs the option beside it.
const DEPENDENT: [(&str, &str); 6] = [
    ("basicauth.realm", "basicauth.users"),
    ("forwardauth.trustforwardheader", "forwardauth.address"),
    ("ratelimit.burst", "ratelimit.average"),
    ("ratelimit.period", "ratelimit.average"),
    ("redirectscheme.permanent", "redirectscheme.scheme"),
    ("retry.initialinterval", "retry.attempts"),
];

pub(super) fn apply(keys: &mut RouteKeys, path: &str, options: &Options) -> Result<(), String> {
    let mut added = Vec::new();
    for (key, value) in options {
        let items = || list(value).map(str::to_owned).collect();
        let one = |text: &str| vec![text.to_owned()];
        added.push(match key.as_str() {
            _ if DEPENDENT
                .iter()
                .any(|(it, needs)| it == key && options.contains_key(*needs)) =>
            {
                continue;
            }
            "redirectscheme.scheme" if value == "https" => continue,
            "retry.attempts" | "buffering.memrequestbodybytes" | "buffering.memresponsebodybytes" => continue,
            "ratelimit.average" | "buffering.maxrequestbodybytes" if value == "0" => continue,
            "compress" | "basicauth.removeheader" if value == "false" => continue,
            "basicauth.users" | "forwardauth.address" if changes_authentication(keys, key) => {
                return Err("authentication must precede stripprefix and customrequestheaders".to_owned());
            }
            "basicauth.users" => ("basic_auth_users", items()),
            "basicauth.removeheader" if options.contains_key("basicauth.users") => {
                ("request_headers", one("authorization:"))
            }
            "forwardauth.address" => ("forward_auth", one(value)),
            "forwardauth.authresponseheaders" if options.contains_key("forwardauth.address") => {
                ("auth_headers", items())
            }
            "stripprefix.prefixes" if strips_only(value, path) => ("strip_path", one("true")),
            "ipallowlist.sourcerange" | "ipwhitelist.sourcerange" => ("allow", items()),
            "buffering.maxrequestbodybytes" => ("max_body", one(value)),
            "compress" => ("compress", one("true")),
            "compress.excludedcontenttypes" if value == "text/event-stream" => ("compress", one("true")),
            "ratelimit.average" => ("rate_limit", one(&rate(value, options))),
            _ => match header(
                key.strip_prefix("headers.").ok_or_else(|| unsupported(key))?,
                value,
                options,
            )? {
                Some((route_key, line)) => (route_key, vec![line]),
                None => continue,
            },
        });
    }
    if added.iter().any(|(key, _)| *key == "rate_limit") {
        added.push((
            "rate_burst",
            vec![
                options
                    .get("ratelimit.burst")
                    .map_or("1", String::as_str)
                    .to_owned(),
            ],
        ));
    }
    for (key, values) in added {
        match key {
            "request_headers" => keys.entry(key).or_default().extend(values),
            // The first middleware is the last to see a response.
            "response_headers" => drop(keys.entry(key).or_default().splice(..0, values)),
            _ if keys.insert(key, values).is_some() && key != "compress" => {
                return Err(format!("a route can have {key} only once"));
            }
            _ => {}
        }
    }
    for key in ["request_headers", "response_headers"] {
        keys.entry(key).and_modify(keep_last_values);
    }
    Ok(())
}

fn keep_last_values(lines: &mut Vec<String>) {
    let by_name = lines
        .drain(..)
        .map(|it| (it.split(':').next().map(str::to_ascii_lowercase), it));
    *lines = std::collections::BTreeMap::from_iter(by_name)
        .into_values()
        .collect();
}

/// Returns whether earlier middleware alters what the authentication sees. A route authenticates first.
fn changes_authentication(keys: &RouteKeys, key: &str) -> bool {
    let mut headers = keys.get("request_headers").into_iter().flatten();
    match key {
        "basicauth.users" => headers.any(|it| it.starts_with("authorization:")),
        _ => keys.contains_key("strip_path") || headers.any(|it| !it.starts_with("x-forwarded-proto:")),
    }
}

/// Returns whether the first prefix that can match is the rule's path.
fn strips_only(prefixes: &str, path: &str) -> bool {
    let first = list(prefixes).find(|it| it.starts_with(path) || path.starts_with(it));
    first.is_some_and(|it| it.trim_end_matches('/') == path.trim_end_matches('/'))
}

fn rate(average: &str, options: &Options) -> String {
    let period = options.get("ratelimit.period").map_or("1", String::as_str);
    let unit = if period.parse::<u64>().is_ok() { "s" } else { "" };
    format!("{average}/{period}{unit}")
}

/// Returns the route's key and the line for an option of `headers`.
fn header(option: &str, value: &str, options: &Options) -> Result<Option<(&'static str, String)>, String> {
    let flag =
        |name: &str, text: &'static str| options.get(name).filter(|it| is_true(it)).map_or("", |_| text);
    let line = match (option.split_once('.'), HEADERS.iter().find(|it| it.0 == option)) {
        (Some(("customrequestheaders", name)), _) => {
            return Ok(Some(("request_headers", format!("{name}:{value}"))));
        }
        (Some(("customresponseheaders", name)), _) => Some(format!("{name}:{value}")),
        (_, Some((_, name, ""))) => (!value.is_empty()).then(|| format!("{name}:{value}")),
        (_, Some((_, name, text))) => is_true(value).then(|| format!("{name}:{text}")),
        _ => match option {
            "stsseconds" => {
                let subdomains = flag("headers.stsincludesubdomains", "; includeSubDomains");
                let preload = flag("headers.stspreload", "; preload");
                (value != "0")
                    .then(|| format!("Strict-Transport-Security:max-age={value}{subdomains}{preload}"))
            }
            "stsincludesubdomains"
            | "stspreload"
            | "forcestsheader"
            | "sslredirect"
            | "hostsproxyheaders" => None,
            // Without a list of origins, which is refused, these allow nothing.
            "accesscontrolallowmethods"
            | "accesscontrolallowheaders"
            | "accesscontrolmaxage"
            | "addvaryheader" => None,
            _ => return Err(unsupported(&format!("headers.{option}"))),
        },
    };
    Ok(line.map(|line| ("response_headers", line)))
}
