//! One port of one task, and the idle connections to it.
//!
//! A connection carries one request at a time, even with HTTP/2, so a stalled stream cannot block others.

use crate::{
    body::RequestBody,
    lock,
    server::{MAX_HEADER_BYTES, STREAM_WINDOW},
    task_stream::TaskStream,
};
use http::{Request, Response};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
    rt::Executor,
};
use hyper_util::rt::TokioIo;
use shoal_core::model::RouteProtocol;
use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// How long a task is skipped after it has refused a connection. It is probably starting.
pub(crate) const REFUSED_PAUSE: Duration = Duration::from_millis(50);

/// Allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a task is skipped after a connection has timed out: until the managers would notice a dead node.
const SILENT_PAUSE: Duration = Duration::from_secs(5);

/// A request that cannot be repeated uses no connection that has been idle for longer, because the task may be
/// closing it. Common servers do that after a second or more.
const SAFE_IDLE: Duration = Duration::from_millis(500);

/// A task is reported once all connections to it have failed for this long.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);

const MAX_IDLE: Duration = Duration::from_secs(30);
const MAX_IDLE_CONNECTIONS: usize = 256;

/// The time in which responses can still be read after their task has left the tables.
const GONE_GRACE: Duration = Duration::from_secs(5);

pub(crate) struct Backend {
    pub(crate) address: SocketAddr,
    pub(crate) protocol: RouteProtocol,
    /// The value of the sticky cookie.
    pub(crate) cookie: String,
    pub(crate) is_canary: bool,
    pub(crate) draining: CancellationToken,
    /// Cancelled when the task drains and the service has no other.
    pub(crate) awaited: CancellationToken,
    /// Cancelled when the task has exited or its node is down.
    pub(crate) gone: CancellationToken,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The most recently used connection is last.
    idle: Vec<(Sender, Instant)>,
    in_flight: usize,
    paused_until: Option<Instant>,
    /// The times of the first and the last failure to connect since the last success.
    failures: Option<(Instant, Instant)>,
    /// The `Host` of the last of those failures.
    refused_host: Vec<u8>,
}

enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    /// With the `Host` of its handshake. A server may refuse requests for another one.
    Https(http1::SendRequest<RequestBody>, Box<[u8]>),
    Http2(http2::SendRequest<RequestBody>),
}

/// The use of a backend for one request. Dropping it makes the connection available again.
pub(crate) struct Lease {
    pub(crate) backend: Arc<Backend>,
    sender: Option<Sender>,
}

impl Backend {
    pub(crate) fn new(address: SocketAddr, protocol: RouteProtocol, cookie: String, is_canary: bool) -> Self {
        let (draining, awaited, gone, state) = Default::default();
        Self {
            address,
            protocol,
            cookie,
            is_canary,
            draining,
            awaited,
            gone,
            state,
        }
    }

    /// Returns the number of requests in flight, or `None` if the backend is being skipped.
    pub(crate) fn load(&self, now: Instant) -> Option<usize> {
        let state = lock(&self.state);
        state
            .paused_until
            .is_none_or(|until| until <= now)
            .then_some(state.in_flight)
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        lock(&self.state)
            .failures
            .is_some_and(|(first, last)| last - first >= UNREACHABLE_AFTER)
    }

    /// Connects to a task that is reported as unreachable, so that the report ends even if no request arrives.
    pub(crate) fn recheck(self: &Arc<Self>) {
        let now = Instant::now();
        let mut state = lock(&self.state);
        if state.in_flight == 0 && state.paused_until.is_none_or(|until| until <= now) {
            let host = std::mem::take(&mut state.refused_host);
            let backend = Arc::clone(self);
            tokio::spawn(async move { drop(backend.lease(&host, true, now).await) });
        }
    }

    /// Returns a connection, or pauses the backend if there is none.
    pub(crate) async fn lease(
        self: Arc<Self>,
        host: &[u8],
        is_repeatable: bool,
        now: Instant,
    ) -> Option<Lease> {
        let sender = {
            let mut state = lock(&self.state);
            state.in_flight += 1;
            let is_usable = |(sender, since): &(Sender, Instant)| {
                (is_repeatable || now - *since < SAFE_IDLE)
                    && sender.is_ready()
                    && !matches!(sender, Sender::Https(_, it) if **it != *host)
            };
            let usable = state.idle.iter().rposition(is_usable);
            // The new connection replaces an idle one, which may hold the only free worker of a simple server.
            if usable.is_none()
                && let Some(stale) = state.idle.iter().position(|(sender, _)| sender.is_ready())
            {
                state.idle.remove(stale);
            }
            usable.map(|index| state.idle.remove(index).0)
        };
        let mut lease = Lease {
            backend: self,
            sender,
        };
        if lease.sender.is_none() {
            match Box::pin(timeout(CONNECT_TIMEOUT, lease.backend.connect(host))).await {
                Ok(Ok(sender)) => lease.sender = Some(sender),
                Ok(Err(_refused)) => lease.backend.pause(REFUSED_PAUSE),
                Err(_elapsed) => lease.backend.pause(SILENT_PAUSE),
            }
            let mut state = lock(&lease.backend.state);
            let first = state.failures.take().map_or(now, |(first, _)| first);
            if lease.sender.is_none() {
                state.failures = Some((first, now));
                host.clone_into(&mut state.refused_host);
            }
        }
        Some(lease).filter(|lease| lease.sender.is_some())
    }

    /// Skips the backend for a while, and closes its idle connections.
    pub(crate) fn pause(&self, duration: Duration) {
        let mut state = lock(&self.state);
        state.paused_until = Some(Instant::now() + duration);
        state.idle.clear();
    }

    /// Closes the connections as they fall idle. The task's node waits for that before it stops the task.
    pub(crate) fn drain(&self) {
        self.draining.cancel();
        lock(&self.state).idle.clear();
    }

    pub(crate) fn close_idle(&self) {
        lock(&self.state)
            .idle
            .retain(|(_, since)| since.elapsed() < MAX_IDLE);
    }

    async fn connect(&self, host: &[u8]) -> io::Result<Sender> {
        let stream = TaskStream::connect(self.address).await?;
        let executor = UntilGone(self.gone.clone());
        Ok(match self.protocol {
            RouteProtocol::Http1 => Sender::Http1(http1_handshake(stream, &executor).await?),
            RouteProtocol::Https => {
                let stream = Box::pin(crate::task_tls::connect(stream, self.address.ip(), host)).await?;
                Sender::Https(http1_handshake(Box::new(stream), &executor).await?, host.into())
            }
            RouteProtocol::H2c => {
                let mut builder = http2::Builder::new(executor.clone());
                builder
                    .max_header_list_size(MAX_HEADER_BYTES)
                    .initial_stream_window_size(STREAM_WINDOW);
                let (sender, connection) = builder
                    .handshake(TokioIo::new(stream))
                    .await
                    .map_err(io::Error::other)?;
                executor.execute(connection);
                Sender::Http2(sender)
            }
        })
    }
}

async fn http1_handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    executor: &UntilGone,
) -> io::Result<http1::SendRequest<RequestBody>> {
    let mut builder = http1::Builder::new();
    builder
        .title_case_headers(true)
        .max_buf_size(MAX_HEADER_BYTES as usize)
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true);
    let (sender, connection) = builder
        .handshake(TokioIo::new(stream))
        .await
        .map_err(io::Error::other)?;
    executor.execute(connection.with_upgrades());
    Ok(sender)
}

/// Runs the futures of a connection until its task is gone. A node without power would never close it.
#[derive(Clone)]
struct UntilGone(CancellationToken);

impl<F: Future + Send + 'static> Executor<F> for UntilGone {
    fn execute(&self, connection: F) {
        let gone = self.0.child_token();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = connection => {}
                () = async { gone.cancelled().await; sleep(GONE_GRACE).await; } => {}
            }
        });
    }
}

impl Sender {
    fn is_ready(&self) -> bool {
        match self {
            Self::Http1(sender) | Self::Https(sender, _) => sender.is_ready(),
            Self::Http2(sender) => sender.is_ready(),
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            Self::Http1(sender) | Self::Https(sender, _) => sender.is_closed(),
            Self::Http2(sender) => sender.is_closed(),
        }
    }
}

impl Lease {
    /// Sends the lease's one request. The connection is kept only if a response arrives.
    pub(crate) async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, TrySendError<Request<RequestBody>>> {
        let mut sender = self.sender.take().expect("a lease has a connection");
        let response = match &mut sender {
            Sender::Http1(sender) | Sender::Https(sender, _) => sender.try_send_request(request).await?,
            Sender::Http2(sender) => sender.try_send_request(request).await?,
        };
        self.sender = Some(sender);
        Ok(response)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut state = lock(&self.backend.state);
        state.in_flight -= 1;
        if let Some(sender) = self
            .sender
            .take()
            .filter(|it| !it.is_closed() && !self.backend.draining.is_cancelled())
        {
            if state.idle.len() == MAX_IDLE_CONNECTIONS {
                state.idle.remove(0);
            }
            state.idle.push((sender, Instant::now()));
        }
    }
}
