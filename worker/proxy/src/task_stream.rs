//! A connection to a task, which fails within seconds if the task's node falls silent.
//!
//! It ignores writes that fail because the task has answered early and closed. The next read returns that answer.

use rustix::net::sockopt;
use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// How long the task's kernel may acknowledge neither data nor probes. It allows for a restart of `shoal-net`.
const SILENCE_MILLIS: u32 = 7_000;
const PROBE_AFTER: Duration = Duration::from_secs(4);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The kernel applies that limit to a full receive window too, so it is lifted for an upload that could fill one.
const MAX_WATCHED_BYTES: usize = 32 << 10;

pub(crate) struct TaskStream {
    socket: TcpStream,
    /// The bytes that were written since the last read.
    unanswered: usize,
}

impl TaskStream {
    pub(crate) async fn connect(address: SocketAddr) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        sockopt::set_tcp_user_timeout(&socket, SILENCE_MILLIS)?;
        sockopt::set_tcp_keepidle(&socket, PROBE_AFTER)?;
        sockopt::set_tcp_keepintvl(&socket, PROBE_INTERVAL)?;
        sockopt::set_socket_keepalive(&socket, true)?;
        Ok(Self {
            socket,
            unanswered: 0,
        })
    }

    fn set_unanswered(&mut self, bytes: usize) -> io::Result<()> {
        let is_watched = bytes <= MAX_WATCHED_BYTES;
        if (std::mem::replace(&mut self.unanswered, bytes) <= MAX_WATCHED_BYTES) != is_watched {
            sockopt::set_tcp_user_timeout(&self.socket, if is_watched { SILENCE_MILLIS } else { 0 })?;
        }
        Ok(())
    }
}

impl AsyncRead for TaskStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.socket).poll_read(cx, buffer))?;
        Poll::Ready(self.set_unanswered(0))
    }
}

impl AsyncWrite for TaskStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length = slices.iter().map(|slice| slice.len()).sum();
        let unanswered = self.unanswered.saturating_add(length);
        self.set_unanswered(unanswered)?;
        Pin::new(&mut self.socket)
            .poll_write_vectored(cx, slices)
            .map(|result| match result {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
                    ) =>
                {
                    Ok(length)
                }
                result => result,
            })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
