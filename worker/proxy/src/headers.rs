//! Validates and rewrites headers between the client's connection and the task's.

use crate::{body::Refusal, client::Client};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Version, header, request::Parts};
use shoal_core::model::{RoutingSettings, syntax::route::is_host_name};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

pub(crate) const EVENT_STREAM: &str = "text/event-stream";

const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

const BAD_HOST: Refusal = Refusal(StatusCode::BAD_REQUEST, "expected exactly one valid Host header");

/// The host that a request names.
pub(crate) struct Authority {
    /// As the client wrote it.
    pub(crate) value: HeaderValue,
    /// In lower case, without a port or a trailing dot.
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
}

/// The sender of a request, according to the connection or to a trusted proxy.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    pub(crate) address: IpAddr,
    pub(crate) is_https: bool,
    is_trusted: bool,
}

impl Authority {
    pub(crate) fn of(request: &Parts) -> Result<Self, Refusal> {
        let mut hosts = request.headers.get_all(header::HOST).iter();
        let value = match (request.uri.authority(), hosts.next(), hosts.next()) {
            (Some(authority), _, None) => HeaderValue::from_str(authority.as_str()).or(Err(BAD_HOST))?,
            (None, Some(host), None) => host.clone(),
            _ => return Err(BAD_HOST),
        };
        let text = value.to_str().or(Err(BAD_HOST))?;
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !text.ends_with(']') => (host, Some(port.parse().or(Err(BAD_HOST))?)),
            _ => (text, None),
        };
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        if !is_host_name(&host) && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err() {
            return Err(BAD_HOST);
        }
        Ok(Self { value, host, port })
    }
}

impl Origin {
    pub(crate) fn of(headers: &HeaderMap, client: &Client, settings: &RoutingSettings) -> Self {
        let trusts = |address: IpAddr| {
            settings
                .trusted_proxies
                .iter()
                .any(|range| range.contains(&address))
        };
        let mut origin = Self {
            address: client.address,
            is_https: client.is_tls,
            is_trusted: trusts(client.address),
        };
        if origin.is_trusted {
            let protocol = items(headers, FORWARDED_PROTO).next_back();
            origin.is_https = protocol.map_or(client.is_tls, |it| {
                it.eq_ignore_ascii_case("https") || it == "wss"
            });
            // Each proxy appends its client. Everything before the last untrusted address may be forged.
            let mut hops = items(headers, FORWARDED_FOR).rev().map_while(parse_hop);
            while let Some(hop) = hops.next()
                && trusts(origin.address)
            {
                origin.address = hop;
            }
        }
        origin
    }

    pub(crate) fn scheme(self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }
}

/// Refuses transfer codings other than `chunked`, which would be lost when the body is framed again.
pub(crate) fn check_framing(headers: &HeaderMap) -> Result<(), Refusal> {
    let mut codings = items(headers, header::TRANSFER_ENCODING);
    match (codings.next(), codings.next()) {
        (_, None) => Ok(()),
        _ => Err(Refusal(
            StatusCode::NOT_IMPLEMENTED,
            "the only supported transfer coding is chunked",
        )),
    }
}

/// Returns the protocol to which the client wants to switch. With `h2c`, its later requests would bypass the routes.
pub(crate) fn upgrade(request: &Parts) -> Option<HeaderValue> {
    if request.version != Version::HTTP_11 {
        return None;
    }
    let headers = &request.headers;
    let protocol = headers.get(header::UPGRADE)?;
    let name = protocol.to_str().ok()?.to_ascii_lowercase();
    let is_http = ["h2", "http", "tls"].iter().any(|it| name.contains(it));
    (!is_http && has_item(headers, header::CONNECTION, "upgrade")).then(|| protocol.clone())
}

pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, protocol);
}

/// Removes the headers that apply to one connection only.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let mut names: Vec<HeaderName> = items(headers, header::CONNECTION)
        .filter_map(|it| it.parse().ok())
        .collect();
    for name in headers.keys() {
        match name.as_str() {
            "transfer-encoding" => names.extend([header::TRANSFER_ENCODING, header::CONTENT_LENGTH]),
            "connection"
            | "expect"
            | "keep-alive"
            | "proxy"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "upgrade" => names.push(name.clone()),
            _ => {}
        }
    }
    for name in names {
        headers.remove(name);
    }
}

/// Turns a client's headers into those for a task. `reserved` lists further headers that no client may send.
pub(crate) fn prepare(
    headers: &mut HeaderMap,
    client: &Client,
    origin: Origin,
    authority: &Authority,
    reserved: &[HeaderName],
) {
    let accepts_trailers = has_item(headers, header::TE, "trailers");
    remove_hop_by_hop(headers);
    let forged: Vec<_> = headers
        .keys()
        .filter(|name| is_forged(name.as_str(), origin, reserved))
        .cloned()
        .collect();
    for name in forged {
        headers.remove(name);
    }
    headers.reserve(6);
    if accepts_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    // HTTP/2 may split the cookies, but many servers read only one line.
    join(headers, header::COOKIE, b"; ");
    if headers.append(FORWARDED_FOR, client.address_text.clone()) {
        join(headers, FORWARDED_FOR, b", ");
    }
    let forwarded = (origin.address != client.address).then(|| origin.address.to_string().try_into().ok());
    headers.insert(
        REAL_IP,
        forwarded.flatten().unwrap_or_else(|| client.address_text.clone()),
    );
    headers.insert(header::HOST, authority.value.clone());
    headers.insert(FORWARDED_HOST, authority.value.clone());
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(origin.scheme()));
    let default_port = || HeaderValue::from_static(if origin.is_https { "443" } else { "80" });
    headers
        .entry(FORWARDED_PORT)
        .or_insert_with(|| authority.port.map_or_else(default_port, Into::into));
}

/// Applies a route's headers. An empty value removes one.
pub(crate) fn edit(headers: &mut HeaderMap, changes: &BTreeMap<String, String>) {
    for (name, value) in changes {
        headers.remove(name);
        if let (Ok(name), Ok(value), false) = (HeaderName::try_from(name), value.parse(), value.is_empty()) {
            headers.insert(name, value);
        }
    }
}

/// Leaves one `Content-Length` at most, as HTTP/2 demands. The parser has refused lengths that differ.
pub(crate) fn repair_length(headers: &mut HeaderMap, has_no_content: bool) {
    let repeated = items(headers, header::CONTENT_LENGTH)
        .nth(1)
        .and_then(|it| it.parse().ok());
    if has_no_content {
        headers.remove(header::CONTENT_LENGTH);
    } else if let Some(length) = repeated {
        headers.insert(header::CONTENT_LENGTH, length);
    }
}

/// Returns the `Content-Type` without its parameters.
pub(crate) fn media_type(headers: &HeaderMap) -> &str {
    items(headers, header::CONTENT_TYPE)
        .next()
        .and_then(|it| it.split(';').next())
        .unwrap_or_default()
        .trim()
}

/// Returns whether a response of this type may rightly be silent for long.
pub(crate) fn is_stream(headers: &HeaderMap) -> bool {
    let kind = media_type(headers).to_ascii_lowercase();
    [
        EVENT_STREAM,
        "application/grpc",
        "application/x-ndjson",
        "multipart/x-mixed-replace",
    ]
    .iter()
    .any(|it| kind.starts_with(it))
}

/// Parses an item of `X-Forwarded-For`. Some load balancers add the client's port.
fn parse_hop(hop: &str) -> Option<IpAddr> {
    let address = hop
        .parse()
        .map(|it: SocketAddr| it.ip())
        .or_else(|_| hop.trim_matches(['[', ']']).parse());
    Some(address.ok()?.to_canonical())
}

/// Returns a cookie's value from prepared headers.
pub(crate) fn cookie(headers: &HeaderMap, name: &str) -> Option<String> {
    let cookies = String::from_utf8_lossy(headers.get(header::COOKIE)?.as_bytes());
    cookies
        .split(';')
        .find_map(|pair| Some(pair.trim().strip_prefix(name)?.strip_prefix('=')?.to_owned()))
}

fn is_forged(name: &str, origin: Origin, reserved: &[HeaderName]) -> bool {
    // CGI and its successors read these characters as a hyphen.
    let canonical = |name: &str| name.replace(['_', '.'], "-");
    if name.contains(['_', '.']) {
        return is_forged(
            &canonical(name),
            Origin {
                is_trusted: false,
                ..origin
            },
            reserved,
        );
    }
    let is_forwarding = name.starts_with("x-forwarded-")
        || matches!(
            name,
            "forwarded"
                | "x-real-ip"
                | "x-original-url"
                | "x-original-uri"
                | "x-original-method"
                | "x-rewrite-url"
        );
    (is_forwarding && !origin.is_trusted)
        || reserved
            .iter()
            .any(|it| it.as_str().len() == name.len() && canonical(it.as_str()) == name)
}

/// Returns the comma-separated items of all lines of a header. A line that is not ASCII is one empty item.
fn items(headers: &HeaderMap, name: HeaderName) -> impl DoubleEndedIterator<Item = &str> {
    headers
        .get_all(name)
        .into_iter()
        .flat_map(|line| line.to_str().unwrap_or_default().split(','))
        .map(str::trim)
}

pub(crate) fn has_item(headers: &HeaderMap, name: HeaderName, item: &str) -> bool {
    items(headers, name).any(|it| it.eq_ignore_ascii_case(item))
}

fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    let lines: Vec<&[u8]> = headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
    if lines.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&lines.join(separator))
    {
        headers.insert(name, joined);
    }
}
