//! `GET /metrics` for Prometheus, on an address of its own that is off unless asked for.
//!
//! Everything is read when the page is: nothing is gathered while nobody looks. The page needs no login, so it has nothing
//! that is secret: names of services and ids of tasks are all that its labels say.

mod manager;
mod page;
mod process;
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

/// Readers at a time: a few Prometheus servers, and a person.
const READERS: usize = 8;
/// For one request with its answer; Prometheus itself waits ten seconds.
const PATIENCE: Duration = Duration::from_secs(10);

/// Between attempts to bind a port that is in use.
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
    let places = Arc::new(Semaphore::new(READERS));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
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
                    let _place = place;
                    answer(stream, roles).await;
                });
            }
            // Most likely the process has no file descriptor left.
            Err(error) => {
                tracing::warn!(%error, "a reader of metrics could not be answered");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }
}

/// Answers one request; the connection ends with it.
async fn answer(stream: TcpStream, roles: Arc<Roles>) {
    let service = service_fn(move |request| {
        let roles = Arc::clone(&roles);
        async move { Ok::<_, Infallible>(respond(&request, &roles).await) }
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = timeout(PATIENCE, serving).await {
        tracing::debug!(%error, "a reader of metrics went away");
    }
}

async fn respond(request: &Request<Incoming>, roles: &Roles) -> Response<String> {
    match (request.method(), request.uri().path()) {
        (&Method::GET, "/metrics") => match gather(roles).await.text() {
            Ok(text) => text_of(StatusCode::OK, CONTENT_TYPE, text),
            Err(error) => plain(StatusCode::INTERNAL_SERVER_ERROR, &format!("{error}\n")),
        },
        (_, "/metrics") => plain(StatusCode::METHOD_NOT_ALLOWED, "expected GET\n"),
        _ => plain(StatusCode::NOT_FOUND, "metrics are at /metrics\n"),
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
    }
    page
}

fn plain(status: StatusCode, text: &str) -> Response<String> {
    text_of(status, "text/plain; charset=utf-8", text.to_owned())
}

fn text_of(status: StatusCode, kind: &'static str, text: String) -> Response<String> {
    let mut response = Response::new(text);
    *response.status_mut() = status;
    let kind = header::HeaderValue::from_static(kind);
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}
