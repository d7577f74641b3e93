//! Serves HTTP on the listening socket that is this process's standard input, until SIGTERM.
//!
//! The listener stays the standard input: the daemon takes it from there when it starts another build of this program.
//! After SIGTERM connections that are open are served to their end.

mod barrier;

use crate::{
    API_VERSION,
    answer::{Answer, Body},
    calls::App,
    reading,
    refusal::Refusal,
    request, revocation, tls,
};
use barrier::Barrier;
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

/// Connections at a time: each costs a few descriptors and some memory. Further ones wait until one ends.
const MOST_CONNECTIONS: usize = 1024;
/// After a failed accept, which most likely found no free descriptor.
const PAUSE: Duration = Duration::from_millis(100);

/// What the socket is for.
#[derive(Clone, Debug)]
pub(crate) enum Kind {
    /// Whoever may open it may do anything.
    Local,
    /// For those who watch.
    Reading,
    /// A TCP socket. Who has a certificate may do anything; the folder says whose count.
    Remote(PathBuf),
}

enum Listener {
    Unix(UnixListener),
    Tcp(TcpListener, PathBuf),
}

/// A client that came; of another machine it has yet to show a certificate.
enum Client {
    Unix(UnixStream),
    Tcp(TcpStream, PathBuf),
}

impl Listener {
    fn of_stdin(kind: &Kind) -> io::Result<Self> {
        let socket = io::stdin().as_fd().try_clone_to_owned()?;
        if let Kind::Remote(folder) = kind {
            let listener = StdTcpListener::from(socket);
            listener.set_nonblocking(true)?;
            return Ok(Self::Tcp(TcpListener::from_std(listener)?, folder.clone()));
        }
        let listener = StdListener::from(socket);
        listener.set_nonblocking(true)?;
        Ok(Self::Unix(UnixListener::from_std(listener)?))
    }

    async fn accept(&self) -> io::Result<Client> {
        match self {
            Self::Unix(listener) => Ok(Client::Unix(listener.accept().await?.0)),
            Self::Tcp(listener, folder) => Ok(Client::Tcp(listener.accept().await?.0, folder.clone())),
        }
    }
}

/// Serves until told to end.
///
/// # Errors
/// Standard input is no listening socket, or signals cannot be heard.
pub(crate) async fn run(daemon: PathBuf, kind: Kind) -> io::Result<()> {
    let listener = Listener::of_stdin(&kind)?;
    let reads = matches!(kind, Kind::Reading);
    let mut terminate = signal(SignalKind::terminate())?;
    let app = App::new(daemon);
    let mut open = JoinSet::new();
    loop {
        while open.try_join_next().is_some() {}
        tokio::select! {
            _ = terminate.recv() => break,
            Some(_) = open.join_next(), if open.len() >= MOST_CONNECTIONS => {}
            accepted = listener.accept(), if open.len() < MOST_CONNECTIONS => match accepted {
                Ok(client) => drop(open.spawn(serve(client, app.clone(), reads))),
                Err(error) => {
                    tracing::warn!(%error, "a client could not be answered");
                    tokio::time::sleep(PAUSE).await;
                }
            },
        }
    }
    drop(listener);
    // The last descriptor of it here: clients that come now are another process's.
    let nothing = std::fs::File::open("/dev/null")?;
    rustix::stdio::dup2_stdin(&nothing)?;
    while open.join_next().await.is_some() {}
    Ok(())
}

async fn serve(client: Client, app: App, reads: bool) {
    let barrier = Barrier::default();
    match client {
        Client::Unix(stream) => talk(barrier.wrap(stream), barrier, app, reads).await,
        Client::Tcp(stream, folder) => match tls::accept(&folder, stream).await {
            Ok(stream) => serve_tls(stream, barrier, app).await,
            Err(error) => tracing::warn!(%error, "a client of another machine is not let in"),
        },
    }
}

async fn serve_tls(stream: TlsStream<TcpStream>, barrier: Barrier, app: App) {
    let Some(certificate) = revocation::cluster_certificate(&stream) else {
        return talk(stream, barrier, app, false).await;
    };
    let shoald = app.shoald.clone();
    if let Some(reason) = revocation::refusal(&shoald, &certificate).await {
        return refuse(stream, reason).await;
    }
    let serve = async move |stream| talk(stream, barrier, app, false).await;
    revocation::serve_until_revoked(stream, (&shoald, &certificate), serve).await;
}

/// Responds to one request with the reason, and closes the connection.
async fn refuse(stream: TlsStream<TcpStream>, reason: String) {
    let service = service_fn(|_| {
        let mut response = Refusal::new(StatusCode::FORBIDDEN, reason.clone()).answer();
        add_headers(&mut response);
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = serving.await {
        tracing::debug!(%error, "a refused client went away");
    }
}

async fn talk(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    barrier: Barrier,
    mut app: App,
    reads: bool,
) {
    // A client that stops reading must hold up only itself.
    app.shoald = app.shoald.separate();
    let service = service_fn(move |request: Request<Incoming>| {
        let app = app.clone();
        let barrier = barrier::is_needed(request.headers()).then(|| barrier.clone());
        async move {
            let response = respond(app, request, reads).await;
            if let Some(barrier) = barrier.filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS) {
                barrier.after_next_write();
            }
            Ok::<_, Infallible>(response)
        }
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    if let Err(error) = serving.await {
        tracing::debug!(%error, "a client went away");
    }
}

async fn respond(app: App, request: Request<Incoming>, reads: bool) -> http::Response<Body> {
    let answered = async {
        let (call, request) = request::read(request)?;
        if !reads {
            return call.answer(app, request).await;
        }
        reading::check(call)?;
        Ok(reading::cleared(call, call.answer(app, request).await?).await)
    };
    let mut response = answered.await.unwrap_or_else(|refusal: Refusal| refusal.answer());
    add_headers(&mut response);
    response
}

/// What Docker says with each answer; clients read the version.
fn add_headers(response: &mut Answer) {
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
