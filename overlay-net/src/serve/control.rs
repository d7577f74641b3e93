//! The control socket of `shoal-net`. Only the same user may connect, and a new client replaces the current
//! one.
//!
//! A client may disconnect at any time. Requests already sent by a replaced client are still handled.

use std::future::pending;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::net as std_net;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::message::{FrameDecoder, Reply, Request, encode_frame};
use crate::sys::register_listener;

/// A client that does not read its replies for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay after a failed accept, which means that descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The listening socket and the connected client.
#[derive(Debug)]
pub(super) struct Control {
    listener: AsyncFd<std_net::UnixListener>,
    connection: Option<Connection>,
}

/// A connected client.
#[derive(Debug)]
pub(super) struct Connection {
    stream: UnixStream,
    frames: FrameDecoder,
}

impl Control {
    pub(super) fn new(listener: std_net::UnixListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self {
            listener: register_listener(listener)?,
            connection: None,
        })
    }

    /// Receives the next request of the connected client. Cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<Request> {
        loop {
            let Self { listener, connection } = self;
            let read = async {
                match connection {
                    Some(connection) => connection.next().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                request = read => match request {
                    Ok(Some(request)) => return Ok(request),
                    Ok(None) => {
                        tracing::info!("shoald disconnected; continuing without it");
                        self.connection = None;
                    }
                    Err(error) => {
                        tracing::error!(%error, "cannot read a request from shoald");
                        self.connection = None;
                    }
                },
                waiting = wait_for_client(listener) => {
                    waiting?;
                    if let Some(request) = self.next_unread() {
                        return Ok(request);
                    }
                    self.accept().await;
                }
            }
        }
    }

    /// Returns a request that the connected client sent before another one connected.
    ///
    /// During an upgrade, `shoald` sends [`Request::HandOver`], disconnects and reconnects. The new
    /// connection is for the new `shoal-net`, so `HandOver` must be read before accepting it. Tokio may
    /// report the new connection first, so this reads the old socket directly.
    fn next_unread(&mut self) -> Option<Request> {
        self.connection.as_mut()?.next_unread()
    }

    async fn accept(&mut self) {
        let accepted = self.listener.get_ref().accept().and_then(|(stream, _)| {
            stream.set_nonblocking(true)?;
            UnixStream::from_std(stream)
        });
        match accepted {
            Ok(stream) => self.authorize(stream),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a control connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }

    /// Accepts a client only if it runs as this process's user.
    fn authorize(&mut self, stream: UnixStream) {
        let own = rustix::process::geteuid().as_raw();
        match stream.peer_cred() {
            Ok(peer) if peer.uid() == own => {
                let frames = FrameDecoder::default();
                self.connection = Some(Connection { stream, frames });
            }
            Ok(peer) => tracing::warn!(
                user = peer.uid(),
                "rejected a control connection from another user"
            ),
            Err(error) => tracing::warn!(%error, "cannot read the credentials of a control connection"),
        }
    }

    /// Sends a reply if a client is connected. Disconnects a client that does not read it.
    pub(super) async fn reply(&mut self, reply: &Reply) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        let sent = match encode_frame(reply) {
            Ok(bytes) => timeout(WRITE_TIMEOUT, connection.stream.write_all(&bytes)).await,
            Err(error) => Ok(Err(error.into())),
        };
        if !matches!(sent, Ok(Ok(()))) {
            tracing::warn!("cannot send a reply to shoald");
            self.connection = None;
        }
    }

    /// Returns whether no client is connected.
    pub(super) fn is_disconnected(&self) -> bool {
        self.connection.is_none()
    }

    pub(super) fn close(&mut self) {
        self.connection = None;
    }

    pub(super) fn take_connection(&mut self) -> Option<Connection> {
        self.connection.take()
    }

    pub(super) fn listener(&self) -> BorrowedFd<'_> {
        self.listener.get_ref().as_fd()
    }
}

impl Connection {
    pub(super) fn into_std(self) -> io::Result<std_net::UnixStream> {
        self.stream.into_std()
    }

    /// Returns the next request that has already arrived, if it is complete and valid.
    fn next_unread(&mut self) -> Option<Request> {
        loop {
            if let Some(request) = self.frames.take().ok()? {
                return Some(request);
            }
            let mut part = [0; 4096];
            let length = rustix::io::read(&self.stream, &mut part).ok()?;
            if length == 0 {
                return None;
            }
            self.frames.input().extend_from_slice(&part[..length]);
        }
    }

    /// Receives the next request, or `None` at end of stream.
    async fn next(&mut self) -> io::Result<Option<Request>> {
        loop {
            if let Some(request) = self.frames.take()? {
                return Ok(Some(request));
            }
            if self.stream.read_buf(self.frames.input()).await? == 0 {
                return Ok(None);
            }
        }
    }
}

/// Waits until a connection is pending, without accepting it.
async fn wait_for_client(listener: &AsyncFd<std_net::UnixListener>) -> io::Result<()> {
    loop {
        let mut ready = listener.readable().await?;
        // Tokio's readiness flag may be stale after the last accept, so confirm it with `poll`.
        let mut queue = [PollFd::new(listener.get_ref(), PollFlags::IN)];
        match poll(&mut queue, Some(&Timespec::default())) {
            Ok(0) => ready.clear_ready(),
            Ok(_) => return Ok(()),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Waits until the successor requests an exit. Never returns if the successor only disconnects.
pub(super) async fn wait_for_exit_request(successor: std_net::UnixStream) -> io::Result<()> {
    successor.set_nonblocking(true)?;
    let mut connection = Connection {
        stream: UnixStream::from_std(successor)?,
        frames: FrameDecoder::default(),
    };
    loop {
        match connection.next().await {
            Ok(Some(Request::End)) => return Ok(()),
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => pending().await,
        }
    }
}

/// Asks a predecessor to exit, if it is still running.
pub(super) fn request_exit(mut predecessor: std_net::UnixStream) {
    let sent = encode_frame(&Request::End)
        .map_err(io::Error::from)
        .and_then(|bytes| predecessor.write_all(&bytes));
    if let Err(error) = sent {
        tracing::debug!(%error, "the predecessor has already exited");
    }
}

#[cfg(test)]
mod tests {
    use super::Control;
    use crate::message::{Request, VERSION, encode_frame};
    use std::io::Write as _;
    use std::os::unix::net::{UnixListener, UnixStream};

    #[tokio::test]
    async fn reads_handover_request_before_next_client() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let mut control = Control::new(UnixListener::bind(&path).unwrap()).unwrap();
        let send = |stream: &mut UnixStream, request: &Request| {
            stream.write_all(&encode_frame(request).unwrap()).unwrap();
        };
        let mut first = UnixStream::connect(&path).unwrap();
        send(&mut first, &Request::Hello { version: VERSION });
        assert_eq!(control.next().await.unwrap(), Request::Hello { version: VERSION });
        // Send two requests and connect a second client before the server reads again.
        send(&mut first, &Request::Ping { number: 1 });
        send(&mut first, &Request::HandOver);
        let mut second = UnixStream::connect(&path).unwrap();
        send(&mut second, &Request::Ping { number: 2 });
        assert_eq!(control.next().await.unwrap(), Request::Ping { number: 1 });
        assert_eq!(control.next().await.unwrap(), Request::HandOver);
        // The successor gets the connection on which the handover was requested.
        let handed_over = control.take_connection().unwrap().into_std().unwrap();
        drop(first);
        let sent = (&handed_over).write(&[0]);
        assert_eq!(sent.unwrap_err().kind(), std::io::ErrorKind::BrokenPipe);
        assert_eq!(control.next().await.unwrap(), Request::Ping { number: 2 });
    }
}
