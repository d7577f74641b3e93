//! Delivers a response that arrives before the request's body has ended, such as 413 or a denial.
//!
//! Two things would lose it: a failed write to a task that has answered and closed, and a reset that reaches the
//! client while it is still sending.

use http::{HeaderMap, header};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Incoming};
use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::timeout,
};

/// The limits for discarding the rest of a body, in total and for silence. They are nginx's defaults.
const MAX_LINGER: Duration = Duration::from_secs(30);
const MAX_LINGER_SILENCE: Duration = Duration::from_secs(5);

/// A client's body, whose rest is read and discarded when it is dropped.
pub(crate) struct ClientBody {
    /// `None` once it has ended.
    body: Option<Incoming>,
    /// Set while the client waits for `100 Continue`, which the first read sends.
    is_withheld: bool,
}

/// A connection to a task that ignores failed writes. The next read returns the response, or the end of the stream.
pub(crate) struct TaskStream(pub(crate) TcpStream);

impl ClientBody {
    pub(crate) fn new(body: Incoming, headers: &HeaderMap) -> Self {
        Self {
            body: Some(body),
            is_withheld: headers.contains_key(header::EXPECT),
        }
    }
}

impl Body for ClientBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        self.is_withheld = false;
        let frame = self
            .body
            .as_mut()
            .map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx));
        self.body.take_if(|_| matches!(frame, Poll::Ready(None)));
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body
            .as_ref()
            .map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for ClientBody {
    fn drop(&mut self) {
        if let Some(mut body) = self
            .body
            .take_if(|body| !self.is_withheld && !body.is_end_stream())
        {
            tokio::spawn(timeout(MAX_LINGER, async move {
                while let Ok(Some(Ok(_discarded))) = timeout(MAX_LINGER_SILENCE, body.frame()).await {}
            }));
        }
    }
}

impl AsyncRead for TaskStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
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
        Pin::new(&mut self.0)
            .poll_write_vectored(cx, slices)
            .map(|result| match result {
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
                    ) =>
                {
                    Ok(slices.iter().map(|slice| slice.len()).sum())
                }
                result => result,
            })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
