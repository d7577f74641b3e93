//! The manager's listener: TLS 1.3 on each connection, then gRPC.
//!
//! The caller owns the socket. Handshakes run concurrently, limited in number and duration, so that a silent
//! or slow peer cannot block others. A connection ends when its credential expires, is revoked or loses its root.

mod limits;
#[cfg(test)]
mod tests;

use crate::{
    access::{AccessGuard, ConnectionInfo, Peer},
    transport::RAFT_PROTOCOL,
};
use futures::future::{BoxFuture, FutureExt as _, MaybeDone, maybe_done};
use limits::{ANONYMOUS_LIFETIME, ConnectionExpiry, ConnectionLimits, ConnectionSlot};
use shoal_api::identity::{Identity, LiveCredentials, Principal, RootWatch, Validity};
use shoal_core::model::Role;
use std::{
    fmt, io,
    os::fd::AsFd as _,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{Semaphore, mpsc, watch},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;

/// The TLS handshake timeout. Enough for three round trips on the slowest link.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent handshakes. Each costs a signature and a few kilobytes. Further connections
/// wait in the listen queue.
const MAX_HANDSHAKES: usize = 256;

/// Maximum number of accepted connections that the server has not yet picked up.
const BACKLOG: usize = 64;

/// Length of the kernel's listen queue. All workers of a failed manager connect at once, and one that does not fit
/// waits a second before it tries again. The kernel caps the value at `net.core.somaxconn`.
const LISTEN_QUEUE_LEN: i32 = 4096;

/// The delay after `accept` fails (out of file descriptors), so that the loop does not spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A TLS connection with an authenticated or anonymous peer.
pub struct Connection {
    stream: TlsStream<TcpStream>,
    info: ConnectionInfo,
    /// Resolves when the peer's credential expires or is revoked. `MaybeDone` allows polling it again after that.
    ended: MaybeDone<BoxFuture<'static, ()>>,
}

/// The accepted connections, by the runtime that serves them.
#[derive(Debug)]
pub struct Incoming {
    /// Connections on which other managers send Raft messages.
    pub raft: ReceiverStream<Connection>,
    /// Connections of worker nodes, of which there can be thousands.
    pub workers: ReceiverStream<Connection>,
    pub others: ReceiverStream<Connection>,
}

#[derive(Clone)]
struct ReadyQueues {
    raft: mpsc::Sender<Connection>,
    workers: mpsc::Sender<Connection>,
    others: mpsc::Sender<Connection>,
}

impl ReadyQueues {
    async fn push(&self, connection: Connection) {
        let role = match &connection.info.peer {
            Peer::Certified { identity, .. } => match identity.party {
                Principal::Node { role, .. } => Some(role),
                Principal::Admin { .. } => None,
            },
            _ => None,
        };
        let queue = match (role, connection.stream.get_ref().1.alpn_protocol()) {
            (Some(Role::Manager), Some(RAFT_PROTOCOL)) => &self.raft,
            (Some(Role::Worker), _) => &self.workers,
            (Some(Role::Manager) | None, _) => &self.others,
        };
        // An error means that the server has stopped.
        drop(queue.send(connection).await);
    }
}

/// Accepts connections until shutdown.
pub fn accept(
    listener: TcpListener,
    (mut config, live): (Arc<rustls::ServerConfig>, Arc<LiveCredentials>),
    guard: Arc<AccessGuard>,
    shutdown: CancellationToken,
) -> Incoming {
    if let Err(error) = rustix::net::listen(&listener, LISTEN_QUEUE_LEN) {
        tracing::warn!(%error, "cannot lengthen the listen queue");
    }
    Arc::make_mut(&mut config)
        .alpn_protocols
        .insert(0, RAFT_PROTOCOL.to_vec());
    let [(raft, raft_rx), (workers, workers_rx), (others, others_rx)] = [BACKLOG; 3].map(mpsc::channel);
    let acceptor = TlsAcceptor::from(config);
    let handshakes = Arc::new(Semaphore::new(MAX_HANDSHAKES));
    tokio::spawn(async move {
        let accepting = accept_all(
            listener,
            (acceptor, live),
            guard,
            handshakes,
            ReadyQueues {
                raft,
                workers,
                others,
            },
        );
        shutdown.run_until_cancelled(accepting).await;
    });
    Incoming {
        raft: ReceiverStream::new(raft_rx),
        workers: ReceiverStream::new(workers_rx),
        others: ReceiverStream::new(others_rx),
    }
}

async fn accept_all(
    listener: TcpListener,
    (acceptor, live): (TlsAcceptor, Arc<LiveCredentials>),
    guard: Arc<AccessGuard>,
    handshakes: Arc<Semaphore>,
    ready: ReadyQueues,
) {
    let limits = ConnectionLimits::default();
    // The semaphore is never closed.
    while let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await {
        let (socket, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept connection");
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let under_pressure = handshakes.available_permits() < MAX_HANDSHAKES / 2;
        let Some(slot) = limits.handshake(from.ip(), under_pressure) else {
            tracing::debug!(%from, "too many pending handshakes from one address");
            continue;
        };
        let acceptor = acceptor.clone();
        let ready = ready.clone();
        let limits = limits.clone();
        let guard = Arc::clone(&guard);
        let roots = live.watch_roots();
        tokio::spawn(async move {
            match timeout(
                HANDSHAKE_TIMEOUT,
                handshake(acceptor, socket, &limits, guard, roots),
            )
            .await
            {
                Ok(Ok(connection)) => ready.push(connection).await,
                Ok(Err(error)) => tracing::debug!(%from, %error, "TLS handshake failed"),
                Err(_elapsed) => tracing::debug!(%from, "TLS handshake timed out"),
            }
            drop((permit, slot));
        });
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    socket: TcpStream,
    limits: &ConnectionLimits,
    guard: Arc<AccessGuard>,
    roots: RootWatch,
) -> io::Result<Connection> {
    socket.set_nodelay(true)?;
    let stream = acceptor.accept(socket).await?;
    let presented = stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(|chain| chain.first());
    let (peer, expiry) = match presented {
        None => (Peer::Anonymous, None),
        Some(der) => {
            let identity = Identity::from_der(der).map_err(io::Error::other)?;
            let validity = Validity::from_der(der).map_err(io::Error::other)?;
            let issued = validity.issued();
            let peer = Peer::Certified { identity, issued };
            (peer, Some(ConnectionExpiry::until_wall(validity.not_after.0)))
        }
    };
    let slot = limits
        .connection(&peer)
        .ok_or_else(|| io::Error::other("the peer has too many connections"))?;
    let address = stream.get_ref().0.peer_addr()?.ip().to_canonical();
    let info = ConnectionInfo {
        peer: peer.clone(),
        address,
        bearer: watch::Sender::new(None),
    };
    let ended = match expiry.zip(presented) {
        Some((expiry, der)) => {
            certified_lifetime(guard, peer, expiry, roots.distrusted(der.clone()), slot).boxed()
        }
        None => anonymous_lifetime(guard, info.bearer.subscribe(), limits.clone(), slot).boxed(),
    };
    Ok(Connection {
        stream,
        info,
        ended: maybe_done(ended),
    })
}

async fn certified_lifetime(
    guard: Arc<AccessGuard>,
    peer: Peer,
    mut expiry: ConnectionExpiry,
    distrusted: impl Future<Output = ()>,
    _slot: ConnectionSlot,
) {
    let expired = std::future::poll_fn(|cx| {
        if expiry.poll_expired(cx) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    });
    tokio::select! {
        () = expired => {}
        () = distrusted => {}
        () = guard.revoked(&peer) => {}
    }
}

/// Resolves after a short time, unless a call presents a token. The connection then counts as that user's.
async fn anonymous_lifetime(
    guard: Arc<AccessGuard>,
    mut bearer: watch::Receiver<Option<Peer>>,
    limits: ConnectionLimits,
    slot: ConnectionSlot,
) {
    drop(timeout(ANONYMOUS_LIFETIME, bearer.changed()).await);
    let user = bearer.borrow().clone();
    drop(slot);
    if let Some(user) = user
        && let Some(_slot) = limits.connection(&user)
    {
        guard.revoked(&user).await;
    }
}

impl Connection {
    /// Fails once the connection must close. Writes check this too, since a peer that stops reading also stops the reads.
    fn check_lifetime(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match self.ended.poll_unpin(cx) {
            Poll::Pending => Ok(()),
            Poll::Ready(()) => Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the connection has no valid credential",
            )),
        }
    }

    /// Registers the socket with the current runtime instead of the one that accepted it.
    pub(crate) fn move_to_current_runtime(mut self) -> io::Result<Self> {
        let (socket, _) = self.stream.get_mut();
        *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(self)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("peer", &self.info.peer)
            .finish_non_exhaustive()
    }
}

impl Connected for Connection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.info.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_lifetime(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check_lifetime(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_lifetime(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
