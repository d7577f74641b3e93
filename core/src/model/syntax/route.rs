//! Parses routes and the URLs and user lists that they refer to.

use super::{decode, parse_duration};
use crate::model::{HttpRoute, PathMatch, RouteOptions, RouteProtocol, RouteTls, parse_subnet};
use std::{collections::BTreeMap, fmt, str::FromStr, time::Duration};

/// The highest bcrypt cost. Anyone can make the proxy verify a password, which takes a second at this cost.
const MAX_BCRYPT_COST: u32 = 14;

/// The parts of an `http` or `https` URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpUrl<'a> {
    pub is_https: bool,
    pub host: &'a str,
    pub port: Option<u16>,
    /// The path and the query.
    pub target: &'a str,
}

impl<'a> HttpUrl<'a> {
    /// Parses a URL without user information or a fragment.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let (authority, target) = rest.find('/').map_or((rest, "/"), |at| rest.split_at(at));
        let (host, port) = match authority.split_once(':') {
            Some((host, port)) => (host, Some(parse_port(port).ok()?)),
            None => (authority, None),
        };
        let is_valid = matches!(scheme, "http" | "https") && is_host_name(host) && is_request_target(target);
        is_valid.then_some(Self {
            is_https: scheme == "https",
            host,
            port,
            target,
        })
    }
}

pub fn is_host_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    text.len() <= 253 && text.split('.').all(is_label)
}

/// Returns whether `text` is a path, with an optional query, that can be sent as it is.
pub fn is_request_target(text: &str) -> bool {
    text.starts_with('/')
        && text
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"\"#<>`".contains(&byte))
}

/// Parses `HOST[/PATH][:PORT]`, followed by any number of `,KEY=VALUE`. A part with a comma is in double quotes.
pub fn parse_route(text: &str) -> Result<HttpRoute, String> {
    let mut route = HttpRoute::default();
    if text.matches('"').count() % 2 == 1 {
        return Err("a double quote is not closed".to_owned());
    }
    let mut is_quoted = false;
    let parts = text.split(|it| {
        is_quoted ^= it == '"';
        it == ',' && !is_quoted
    });
    let mut parts = parts.map(|it| unquote(it.trim())).peekable();
    if let Some(mut address) = parts.next_if(|first| !first.contains('=')) {
        if address.contains("://") {
            return Err(format!(
                "expected HOST[/PATH]:PORT without a scheme, found {address:?}"
            ));
        }
        if let Some((rest, port)) = address.rsplit_once(':') {
            route.port = parse_port(port).map_err(|error| format!("{error}; write HOST[/PATH]:PORT"))?;
            address = rest;
        }
        let (host, path) = address.split_at(address.find('/').unwrap_or(address.len()));
        route.set("host", host)?;
        route.set("path", path)?;
    }
    for part in parts {
        let (key, value) = part.split_once('=').unwrap_or((part, "true"));
        route
            .set(&key.replace('-', "_"), unquote(value))
            .map_err(|error| format!("{key}: {error}"))?;
    }
    Ok(route)
}

fn unquote(text: &str) -> &str {
    text.strip_prefix('"')
        .and_then(|it| it.strip_suffix('"'))
        .unwrap_or(text)
}

impl HttpRoute {
    /// Sets the option with this compose key, or adds to it if it is a list.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let expected = |what: &str| format!("expected {what}, found {value:?}");
        let flag = || value.parse().ok().ok_or_else(|| expected("true or false"));
        match key {
            "host" => self.host = value.trim_end_matches('.').to_ascii_lowercase(),
            "path" | "exact_path" if !self.path.is_empty() => {
                return Err("the route already has a path".to_owned());
            }
            "path" => {
                (self.path, self.options.matching) = match value.strip_suffix('*') {
                    Some("" | "/") => Default::default(),
                    Some(prefix) => (prefix.to_owned(), PathMatch::Prefix),
                    None => (value.trim_end_matches('/').to_owned(), PathMatch::Segments),
                }
            }
            "exact_path" => (self.path, self.options.matching) = (value.to_owned(), PathMatch::Exact),
            "port" => self.port = parse_port(value)?,
            "protocol" => {
                self.protocol = match value {
                    "http" => RouteProtocol::Http1,
                    "h2c" => RouteProtocol::H2c,
                    "https" => RouteProtocol::Https,
                    _ => return Err(expected("http, https, or h2c for gRPC")),
                };
            }
            "strip_path" => self.strip_path = flag()?,
            "sticky" => self.sticky = flag()?,
            "tls" => self.tls = value.parse()?,
            "redirect" => self.redirect = Some(value.trim_end_matches('/').to_owned()),
            "basic_auth" => self.basic_auth = Some(value.to_owned()),
            "basic_auth_users" => self.basic_auth_users.push(value.to_owned()),
            "forward_auth" => self.forward_auth = Some(value.to_owned()),
            "auth_headers" => self.auth_headers.push(value.to_ascii_lowercase()),
            "timeout" => {
                self.timeout = Some(parse_duration(value).ok_or_else(|| expected("a duration such as 90s"))?);
            }
            "compress" => self.options.compress = flag()?,
            _ => self.options.set(key, value)?,
        }
        Ok(())
    }
}

impl RouteOptions {
    fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let expected = |what: &str| format!("expected {what}, found {value:?}");
        let add_header = |headers: &mut BTreeMap<String, String>| {
            let (name, text) = value.split_once(':').ok_or_else(|| expected("NAME: VALUE"))?;
            match headers.insert(
                name.trim().to_ascii_lowercase(),
                text.trim_matches(' ').to_owned(),
            ) {
                Some(_) => Err(format!(
                    "the header {name:?} is set twice; join its values with commas"
                )),
                None => Ok(()),
            }
        };
        match key {
            "request_headers" => add_header(&mut self.request_headers)?,
            "response_headers" => add_header(&mut self.response_headers)?,
            "hsts" => match value {
                "true" => self.set("hsts", "8760h")?,
                "false" => {}
                _ => {
                    let age =
                        parse_duration(value).ok_or_else(|| expected("true, or a duration such as 720h"))?;
                    self.set(
                        "response_headers",
                        &format!("strict-transport-security: max-age={}", age.as_secs()),
                    )?;
                }
            },
            "allow" => self.allow.push(parse_subnet(value)?),
            "rate_limit" => {
                let (count, interval) =
                    parse_rate(value).ok_or_else(|| expected("a rate such as 10/s or 100/5m"))?;
                self.rate_interval = Some(interval);
                self.rate_burst.get_or_insert(count);
            }
            "rate_burst" => {
                self.rate_burst = Some(
                    value
                        .parse()
                        .ok()
                        .ok_or_else(|| expected("a number of requests"))?,
                );
            }
            "error_page" => self.error_page = Some(value.to_owned()),
            "max_body" => {
                self.max_body = Some(value.parse().ok().ok_or_else(|| expected("a size such as 10M"))?);
            }
            _ => return Err("a route has no such option".to_owned()),
        }
        Ok(())
    }
}

/// Returns the count of `COUNT/PERIOD`, and the time between two requests.
fn parse_rate(text: &str) -> Option<(u32, Duration)> {
    let (count, period) = text.split_once('/')?;
    let period = parse_duration(period).or_else(|| parse_duration(&format!("1{period}")))?;
    let count = count.parse().ok()?;
    Some((count, period.checked_div(count)?))
}

impl FromStr for RouteTls {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text, text.strip_prefix("secret:")) {
            (_, Some(name)) => Ok(Self::Secret(name.to_owned())),
            ("auto" | "true", _) => Ok(Self::Auto),
            ("off" | "false", _) => Ok(Self::Off),
            _ => Err(format!("expected auto, off or secret:NAME, found {text:?}")),
        }
    }
}

impl fmt::Display for RouteTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Off => f.write_str("off"),
            Self::Secret(name) => write!(f, "secret:{name}"),
        }
    }
}

/// Parses a whole percentage, with or without its sign.
pub fn parse_percent(text: &str) -> Result<u32, String> {
    let percent = text
        .trim_end_matches('%')
        .trim()
        .parse()
        .ok()
        .filter(|percent| *percent <= 100);
    percent.ok_or_else(|| format!("expected a whole percentage from 0 to 100, found {text:?}"))
}

/// Parses `manual`, or the time after which canaries are promoted.
pub fn parse_promotion(text: &str) -> Result<Option<Duration>, String> {
    match parse_duration(text) {
        None if text != "manual" => Err(format!(
            "expected manual or a duration such as 10m, found {text:?}"
        )),
        delay => Ok(delay),
    }
}

/// Returns each user's password hash from a file in htpasswd's format. Errors do not quote the file.
pub fn parse_htpasswd(file: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let mut users = BTreeMap::new();
    for (index, line) in decode(file)?.lines().map(str::trim).enumerate() {
        match line.split_once(':') {
            _ if line.is_empty() || line.starts_with('#') => {}
            Some((user, hash)) if is_supported_hash(hash) => {
                users.insert(user.to_owned(), hash.to_owned());
            }
            _ => {
                return Err(format!(
                    "expected USER:HASH in line {}, as `htpasswd -nB USER` prints it: apr1, or bcrypt with a cost of \
                     at most {MAX_BCRYPT_COST}",
                    index + 1
                ));
            }
        }
    }
    Ok(users)
}

fn is_supported_hash(hash: &str) -> bool {
    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "apr1", salt, digest] => salt.len() <= 8 && digest.len() == 22,
        ["", "2a" | "2b" | "2y", cost, rest] => {
            rest.len() == 53
                && cost
                    .parse()
                    .is_ok_and(|cost: u32| (4..=MAX_BCRYPT_COST).contains(&cost))
        }
        _ => false,
    }
}

fn parse_port(text: &str) -> Result<u16, String> {
    let port = text.parse().ok().filter(|port| *port != 0);
    port.ok_or_else(|| format!("expected a port from 1 to 65535, found {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_short_and_the_long_form_agree() {
        let short = parse_route("Shop.Example.com./api/:80, strip-path, tls=secret:a").unwrap();
        assert_eq!(
            (short.to_string().as_str(), short.port),
            ("shop.example.com/api", 80)
        );
        let long = parse_route("host=shop.example.com,path=/api,port=80,strip_path=true,tls=secret:a");
        assert_eq!(long, Ok(short));
        for text in ["https://a:80", "a:80/api", "a:0", "a:80,auth=x", "a:80,sticky=1"] {
            assert!(parse_route(text).is_err(), "{text}");
        }
    }

    #[test]
    fn user_lists_from_windows_are_read_and_plain_passwords_are_not() {
        let file = "\u{feff}# team\r\nann:$apr1$salt$0123456789012345678901\r\n\r\n";
        assert_eq!(
            Vec::from_iter(parse_htpasswd(file.as_bytes()).unwrap().into_keys()),
            ["ann"]
        );
        let error = parse_htpasswd(b"\nann:hunter2").unwrap_err();
        assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_parsed_or_rejected(text in "(https?://)?([aä.:/,=$ 8\n]|tls|path|apr1){0,20}") {
            if let Ok(route) = parse_route(&text) {
                assert!(!route.path.ends_with('/'));
            }
            if let Some(url) = HttpUrl::parse(&text) {
                assert!(text.is_ascii() && url.target.starts_with('/'));
            }
            assert!(parse_htpasswd(text.as_bytes()).unwrap_or_default().len() <= 1);
        }
    }
}
