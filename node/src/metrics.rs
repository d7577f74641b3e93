//! Serves `GET /metrics` for Prometheus on a separate address, disabled by default.
//!
//! Values are collected on each request, not in the background. The endpoint is unauthenticated, so it
//! exposes nothing secret: labels contain only the names of objects and task IDs.

mod certificates;
mod manager;
mod page;
mod problems;
mod process;
mod volumes;
mod worker;

use crate::roles::Roles;
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use page::Page;
use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Maximum number of concurrent scrapes: a few Prometheus servers and a person.
const MAX_CONNECTIONS: usize = 8;
/// Timeout for one request and its response. Prometheus's default scrape timeout is also ten seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between attempts to bind a port that is in use.
const BIND_RETRY: Duration = Duration::from_secs(1);

/// Serves until `stop` is cancelled. Without a listener, waits until `address` is free.
pub(crate) async fn serve(
    address: SocketAddr,
    mut listener: Option<TcpListener>,
    roles: Arc<Roles>,
    stop: CancellationToken,
) {
    let listener = loop {
        if let Some(listener) = listener {
            break listener;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(BIND_RETRY) => listener = TcpListener::bind(address).await.ok(),
        }
    };
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => {
                let roles = Arc::clone(&roles);
                tokio::spawn(async move {
                    let _permit = permit;
                    serve_connection(stream, roles).await;
                });
            }
            // The process has most likely run out of file descriptors.
            Err(error) => {
                tracing::warn!(%error, "cannot accept a metrics connection");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Serves one request and closes the connection.
async fn serve_connection(stream: TcpStream, roles: Arc<Roles>) {
    let service = service_fn(move |request| {
        let roles = Arc::clone(&roles);
        async move { Ok::<_, Infallible>(respond(&request, &roles).await) }
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = timeout(REQUEST_TIMEOUT, serving).await {
        tracing::debug!(%error, "metrics connection failed");
    }
}

async fn respond(request: &Request<Incoming>, roles: &Roles) -> Response<String> {
    match (request.method(), request.uri().path()) {
        (&Method::GET, "/metrics") => match gather(roles).await.text() {
            Ok(text) => text_response(StatusCode::OK, CONTENT_TYPE, text + &roles.route_metrics().await),
            Err(error) => plain_response(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
        },
        (_, "/metrics") => plain_response(StatusCode::METHOD_NOT_ALLOWED, "expected GET\n"),
        _ => plain_response(StatusCode::NOT_FOUND, "metrics are at /metrics\n"),
    }
}

async fn gather(roles: &Roles) -> Page {
    let mut page = Page::default();
    let version = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
    page.gauges(
        "shoal_build_info",
        "The version of shoald, always 1",
        [(version, 1.0)],
    );
    process::add(&mut page);
    worker::add(&mut page, roles).await;
    if let Some(manager) = roles.manager() {
        manager::add(&mut page, &manager);
        problems::add(&mut page, &manager).await;
        certificates::add(&mut page, &manager.view());
    }
    page
}

fn plain_response(status: StatusCode, text: &str) -> Response<String> {
    text_response(status, "text/plain; charset=utf-8", text.to_owned())
}

fn text_response(status: StatusCode, content_type: &'static str, text: String) -> Response<String> {
    let mut response = Response::new(text);
    *response.status_mut() = status;
    let content_type = header::HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
