//! Proxies TCP connections from the loopback device to a published port's backends.
//!
//! The two directions are independent: a half-close is passed on, and data sent before the other direction
//! fails still arrives. A slow receiver applies backpressure.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt::{
    set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl, set_tcp_nodelay,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::ports::{Backends, Limits};
use crate::namespace::in_host;

/// Maximum number of concurrent connections per port.
const MAX_CONNECTIONS: usize = 1024;
/// Buffer size per direction and connection.
const BUFFER: usize = 16 << 10;
/// Timeout for connecting to a backend. Long enough for one SYN retransmission to another node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// TCP keepalive idle time, probe interval and probe count. Detects a dead peer after about two minutes.
const KEEPALIVE: (Duration, Duration, u32) = (Duration::from_secs(60), Duration::from_secs(15), 4);
/// Delay after a failed accept, which means that descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Accepts connections until the stop signal, then waits for the open ones to finish.
pub(super) async fn run(listener: TcpListener, backends: Rc<Backends>, limits: Limits) {
    let mut open = JoinSet::new();
    let mut stop = limits.stop.clone();
    loop {
        let accepted = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            Some(_ended) = open.join_next(), if !open.is_empty() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((client, from)) => {
                let permit = Arc::clone(&limits.all).try_acquire_owned().ok();
                match permit {
                    Some(permit) if open.len() < MAX_CONNECTIONS => {
                        open.spawn_local(proxy_connection(client, from, Rc::clone(&backends), permit));
                    }
                    _ => reset(&client),
                }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    drop(listener);
    while open.join_next().await.is_some() {}
}

async fn proxy_connection(
    client: TcpStream,
    from: SocketAddr,
    backends: Rc<Backends>,
    permit: OwnedSemaphorePermit,
) {
    match connect(&backends, from).await {
        Some(backend) => {
            if let Err(error) = relay(client, backend).await {
                tracing::debug!(%error, "proxied connection failed");
            }
        }
        None => reset(&client),
    }
    drop(permit);
}

/// Connects to the first backend that accepts.
async fn connect(backends: &Backends, from: SocketAddr) -> Option<TcpStream> {
    for backend in backends.round_robin(from) {
        match timeout(CONNECT_TIMEOUT, connect_from_host(backend)).await {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(error)) => tracing::debug!(%backend, %error, "cannot connect to a backend"),
            Err(_elapsed) => tracing::debug!(%backend, "timed out connecting to a backend"),
        }
    }
    None
}

async fn connect_from_host(backend: SocketAddr) -> io::Result<TcpStream> {
    let create = if backend.is_ipv4() {
        TcpSocket::new_v4
    } else {
        TcpSocket::new_v6
    };
    in_host(create).map_err(io::Error::other)??.connect(backend).await
}

async fn relay(mut client: TcpStream, mut backend: TcpStream) -> io::Result<()> {
    for side in [&client, &backend] {
        let (idle, interval, count) = KEEPALIVE;
        set_tcp_nodelay(side, true)?;
        set_socket_keepalive(side, true)?;
        set_tcp_keepidle(side, idle)?;
        set_tcp_keepintvl(side, interval)?;
        set_tcp_keepcnt(side, count)?;
    }
    let result = exchange(&mut client, &mut backend).await;
    if result.is_err() {
        // Reset both sides, so that neither mistakes truncated data for a clean end.
        reset(&client);
        reset(&backend);
    }
    result.map_err(|broken| match broken {
        CopyError::From(error) | CopyError::To(error) => error,
    })
}

async fn exchange(client: &mut TcpStream, backend: &mut TcpStream) -> Result<(), CopyError> {
    let (client_read, client_write) = client.split();
    let (backend_read, backend_write) = backend.split();
    let up = pump(client_read, backend_write);
    let down = pump(backend_read, client_write);
    tokio::pin!(up, down);
    tokio::select! {
        ended = &mut up => finish_other(ended, down).await,
        ended = &mut down => finish_other(ended, up).await,
    }
}

/// The side on which a copy failed.
enum CopyError {
    From(io::Error),
    To(io::Error),
}

/// After one direction ends, waits for the other. Returns at once after a read error, because the other
/// direction writes to the same broken socket.
async fn finish_other(
    ended: Result<(), CopyError>,
    other: impl Future<Output = Result<(), CopyError>>,
) -> Result<(), CopyError> {
    match ended {
        Err(CopyError::From(error)) => Err(CopyError::From(error)),
        ended => {
            let other = other.await;
            ended.and(other)
        }
    }
}

/// Copies one direction until end of stream, then shuts down the writer.
async fn pump(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> Result<(), CopyError> {
    let mut buffer = vec![0; BUFFER];
    loop {
        match from.read(&mut buffer).await.map_err(CopyError::From)? {
            0 => return to.shutdown().await.map_err(CopyError::To),
            length => to.write_all(&buffer[..length]).await.map_err(CopyError::To)?,
        }
    }
}

/// Makes the socket send a reset instead of a FIN when it is dropped.
fn reset(side: &TcpStream) {
    if let Err(error) = side.set_zero_linger() {
        tracing::debug!(%error, "cannot reset a connection; closing it normally");
    }
}
