//! Answers the HTTP requests of one connection: checks their host and origin, and opens WebSockets.

use crate::{Dashboard, Entrance, assets, quota::Quota, session};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode,
    header::{self, AsHeaderName},
    uri::Authority,
};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use std::{convert::Infallible, future::ready, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};

/// The time for a request's headers, including the idle time before them.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The lifetime of a connection that has not become a WebSocket. It ends those of clients that do not read.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(300);

/// Leaves room for the cookies of other applications on `localhost`.
const MAX_HEADER_BYTES: usize = 64 << 10;

/// From RFC 6455, section 1.3.
const WEBSOCKET_GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        concat!(
            "default-src 'self'; script-src 'self' 'sha256-",
            env!("IMPORT_MAP_SHA256"),
            "'; style-src 'self' 'unsafe-inline'; ",
            "object-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
        ),
    ),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

pub(crate) type Reply = Response<Full<Bytes>>;

/// The status and the reason with which a request fails. The reason never quotes the request.
pub(crate) struct Refusal(pub(crate) StatusCode, pub(crate) &'static str);

pub(crate) async fn serve(
    dashboard: Dashboard,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    entrance: Entrance,
) {
    let shutdown = dashboard.shutdown.clone();
    let service = service_fn(move |request| {
        let mut reply = respond(&dashboard, request, entrance).unwrap_or_else(Refusal::into_reply);
        let hsts = (entrance == Entrance::Proxy).then_some(("strict-transport-security", "max-age=31536000"));
        for (name, value) in SECURITY_HEADERS.into_iter().chain(hsts) {
            reply.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        ready(Ok::<_, Infallible>(reply))
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    shutdown
        .run_until_cancelled(timeout(CONNECTION_LIFETIME, connection))
        .await;
}

/// Returns the comma-separated items of a header.
pub(crate) fn header_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    header_text(headers, name).split(',').map(str::trim)
}

fn respond(dashboard: &Dashboard, request: Request<Incoming>, entrance: Entrance) -> Result<Reply, Refusal> {
    // With DNS rebinding, another site's page reaches the local port under that site's name.
    if entrance != Entrance::Proxy && !is_loopback(header_text(request.headers(), header::HOST)) {
        return Err(Refusal(
            StatusCode::FORBIDDEN,
            "expected the host 127.0.0.1 or localhost",
        ));
    }
    match (request.method(), request.uri().path()) {
        (&Method::GET, "/ws") => upgrade(dashboard, request, entrance),
        (&Method::GET | &Method::HEAD, path) => assets::get(path, request.headers()),
        _ => Err(Refusal(StatusCode::NOT_IMPLEMENTED, "expected GET or HEAD")),
    }
}

fn upgrade(dashboard: &Dashboard, request: Request<Incoming>, entrance: Entrance) -> Result<Reply, Refusal> {
    let headers = request.headers();
    let (scheme, address, quota) = match entrance {
        Entrance::Tunnel(address) => ("http", address, Quota::TunnelLogins),
        Entrance::Proxy => (
            "https",
            header_text(headers, "x-real-ip").parse().ok(),
            Quota::ProxyLogins,
        ),
    };
    let own_origin = format!("{scheme}://{}", header_text(headers, header::HOST));
    if !header_text(headers, header::ORIGIN).eq_ignore_ascii_case(&own_origin) {
        return Err(Refusal(
            StatusCode::FORBIDDEN,
            "expected the dashboard's own origin",
        ));
    }
    let reply = handshake(headers).ok_or(Refusal(
        StatusCode::BAD_REQUEST,
        "expected a WebSocket handshake of version 13",
    ))?;
    let quotas = if entrance == Entrance::Proxy {
        address.map(Quota::logins_from)
    } else {
        None
    };
    let pending = dashboard.quotas.acquire(quotas.into_iter().chain([quota]));
    let pending = pending.ok_or(Refusal(
        StatusCode::TOO_MANY_REQUESTS,
        "too many logins are in progress",
    ))?;
    let session = session::run(dashboard.clone(), hyper::upgrade::on(request), address, pending);
    tokio::spawn(dashboard.shutdown.clone().run_until_cancelled_owned(session));
    Ok(reply)
}

fn handshake(headers: &HeaderMap) -> Option<Reply> {
    if !header_text(headers, header::UPGRADE).eq_ignore_ascii_case("websocket")
        || header_text(headers, header::SEC_WEBSOCKET_VERSION) != "13"
    {
        return None;
    }
    let key = headers.get(header::SEC_WEBSOCKET_KEY)?;
    let accept = digest(
        &SHA1_FOR_LEGACY_USE_ONLY,
        &[key.as_bytes(), WEBSOCKET_GUID.as_bytes()].concat(),
    );
    Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_ACCEPT, BASE64_STANDARD.encode(accept))
        .body(Full::default())
        .ok()
}

fn is_loopback(host: &str) -> bool {
    host.parse()
        .is_ok_and(|authority: Authority| matches!(authority.host(), "127.0.0.1" | "localhost" | "[::1]"))
}

fn header_text(headers: &HeaderMap, name: impl AsHeaderName) -> &str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

impl Refusal {
    fn into_reply(self) -> Reply {
        let Self(status, reason) = self;
        let mut reply = Reply::new(format!("{status}: {reason}\n").into());
        *reply.status_mut() = status;
        reply
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        reply
    }
}
