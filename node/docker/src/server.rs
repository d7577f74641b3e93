//! Serves HTTP on the listening socket passed as stdin, until SIGTERM.
//!
//! The listening socket stays open as stdin, so that `shoald` can retrieve it and pass it to a new build of
//! this program. After SIGTERM, open connections are served until they close.

mod barrier;
mod escape;

use crate::{
    API_VERSION,
    calls::App,
    error::ApiError,
    read_only, request,
    response::{Body, HttpResponse},
    revocation, tls,
};
use barrier::Barrier;
use escape::EscapingStream;
use http::{HeaderValue, Request, StatusCode};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{
    convert::Infallible,
    io,
    net::TcpListener as StdTcpListener,
    os::{fd::AsFd, unix::net::UnixListener as StdListener},
    path::PathBuf,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    signal::unix::{SignalKind, signal},
    task::JoinSet,
};
use tokio_rustls::server::TlsStream;

/// Maximum number of concurrent connections, each of which costs a few descriptors and some memory. Further
/// clients wait in the backlog.
const MAX_CONNECTIONS: usize = 1024;
/// Delay after a failed accept, most likely caused by running out of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Access mode of the socket.
#[derive(Clone, Debug)]
pub(crate) enum SocketMode {
    /// A Unix socket with full access for any client that can open it.
    Local,
    /// A read-only Unix socket.
    ReadOnly,
    /// A TCP socket with full access for clients with a valid certificate. The directory holds the TLS files.
    Remote(PathBuf),
}

enum Listener {
    Unix(UnixListener),
    Tcp(TcpListener, PathBuf),
}

/// An accepted connection. A TCP client has yet to authenticate.
enum Client {
    Unix(UnixStream),
    Tcp(TcpStream, PathBuf),
}

impl Listener {
    fn from_stdin(mode: &SocketMode) -> io::Result<Self> {
        let socket = io::stdin().as_fd().try_clone_to_owned()?;
        if let SocketMode::Remote(dir) = mode {
            let listener = StdTcpListener::from(socket);
            listener.set_nonblocking(true)?;
            return Ok(Self::Tcp(TcpListener::from_std(listener)?, dir.clone()));
        }
        let listener = StdListener::from(socket);
        listener.set_nonblocking(true)?;
        Ok(Self::Unix(UnixListener::from_std(listener)?))
    }

    async fn accept(&self) -> io::Result<Client> {
        match self {
            Self::Unix(listener) => Ok(Client::Unix(listener.accept().await?.0)),
            Self::Tcp(listener, dir) => Ok(Client::Tcp(listener.accept().await?.0, dir.clone())),
        }
    }
}

/// Serves until SIGTERM.
///
/// # Errors
/// Fails if stdin is not a listening socket or the signal handler cannot be installed.
pub(crate) async fn run(daemon: PathBuf, mode: SocketMode) -> io::Result<()> {
    let listener = Listener::from_stdin(&mode)?;
    let read_only = matches!(mode, SocketMode::ReadOnly);
    let mut terminate = signal(SignalKind::terminate())?;
    let app = App::new(daemon);
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        tokio::select! {
            _ = terminate.recv() => break,
            Some(_) = connections.join_next(), if connections.len() >= MAX_CONNECTIONS => {}
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok(client) => drop(connections.spawn(serve(client, app.clone(), read_only))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            },
        }
    }
    drop(listener);
    // Close this process's last descriptor of the listener, so that new clients go to another process.
    let null = std::fs::File::open("/dev/null")?;
    rustix::stdio::dup2_stdin(&null)?;
    while connections.join_next().await.is_some() {}
    Ok(())
}

async fn serve(client: Client, app: App, read_only: bool) {
    let barrier = Barrier::default();
    match client {
        Client::Unix(stream) => serve_http(barrier.wrap(stream), barrier, app, read_only).await,
        Client::Tcp(stream, dir) => match tls::accept(&dir, stream).await {
            Ok(stream) => serve_tls(stream, barrier, app).await,
            Err(error) => tracing::warn!(%error, "cannot accept a TLS client"),
        },
    }
}

async fn serve_tls(stream: TlsStream<TcpStream>, barrier: Barrier, mut app: App) {
    let certificate = revocation::cluster_certificate(&stream);
    let Ok(address) = stream.get_ref().0.peer_addr() else {
        return;
    };
    let user = certificate.as_deref().and_then(revocation::user_name);
    app.shoald
        .set_client(address.ip().to_canonical(), user.as_deref().unwrap_or("-"));
    let Some(certificate) = certificate else {
        return serve_http(stream, barrier, app, false).await;
    };
    let shoald = app.shoald.clone();
    if let Some(reason) = revocation::rejection_reason(&shoald, &certificate).await {
        return reject(stream, reason).await;
    }
    let serve = async move |stream| serve_http(stream, barrier, app, false).await;
    revocation::serve_until_revoked(stream, (&shoald, &certificate), serve).await;
}

/// Responds to one request with the reason, and closes the connection.
async fn reject(stream: TlsStream<TcpStream>, reason: String) {
    let service = service_fn(|_| {
        let mut response = ApiError::new(StatusCode::FORBIDDEN, reason.clone()).to_response();
        add_headers(&mut response);
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = serving.await {
        tracing::debug!(%error, "rejected client disconnected");
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    barrier: Barrier,
    mut app: App,
    read_only: bool,
) {
    // Use a separate connection to `shoald`, so that a client that stops reading blocks only itself.
    app.shoald = app.shoald.with_new_connection();
    app.is_read_only = read_only;
    let service = service_fn(move |request: Request<Incoming>| {
        let app = app.clone();
        let barrier = barrier::is_needed(request.headers()).then(|| barrier.clone());
        async move {
            let response = respond(app, request, read_only).await;
            if let Some(barrier) = barrier
                && response.status() == StatusCode::SWITCHING_PROTOCOLS
            {
                barrier.after_next_write();
            }
            Ok::<_, Infallible>(response)
        }
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        // Scripts and hand-written clients match header names in Docker's letter case.
        .title_case_headers(true)
        .serve_connection(TokioIo::new(EscapingStream::new(stream)), service)
        .with_upgrades();
    if let Err(error) = serving.await {
        tracing::debug!(%error, "client disconnected");
    }
}

async fn respond(app: App, request: Request<Incoming>, read_only: bool) -> http::Response<Body> {
    let result = async {
        let (call, mut request) = request::parse(request)?;
        if !read_only {
            request.read_json().await?;
            return call.handle(app, request).await;
        }
        read_only::check(call)?;
        Ok(read_only::redact_response(call, call.handle(app, request).await?).await)
    };
    let mut response = result.await.unwrap_or_else(|error: ApiError| error.to_response());
    add_headers(&mut response);
    response
}

/// Adds the headers that Docker sends with every response. Clients read the API version from them.
fn add_headers(response: &mut HttpResponse) {
    let server = concat!("Shoal/", env!("CARGO_PKG_VERSION"), " (linux)");
    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    for (name, value) in [
        ("api-version", API_VERSION),
        ("docker-experimental", "false"),
        ("ostype", "linux"),
        ("server", server),
    ] {
        if !is_upgrade {
            headers.insert(name, HeaderValue::from_static(value));
        }
    }
}
