//! Prevents a client from receiving the headers of an upgraded connection and process output in the same
//! read.
//!
//! docker-py reads headers through a buffer but output from the underlying socket, so it loses any output
//! that arrives with the headers. On a Unix socket, a read ends after bytes that carry ancillary data
//! (unix(7)). The headers are therefore sent with a file descriptor of `/dev/null` as a barrier; the kernel
//! closes it on a plain read. TLS needs no barrier, because a read ends with the headers' record.

use http::{HeaderMap, header::USER_AGENT};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use std::{
    fs::File,
    io::{self, IoSlice},
    mem::MaybeUninit,
    os::fd::AsFd,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::UnixStream,
};

/// Returns whether the client is docker-py, under its own name or the one in Compose 1. Other clients may not
/// expect a descriptor.
pub(super) fn is_needed(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| agent.contains("docker-sdk-python") || agent.contains("docker-py"))
}

/// Per-connection flag: if set, the next write carries a file descriptor, which ends the client's read there.
#[derive(Clone, Debug, Default)]
pub(super) struct Barrier(Arc<AtomicBool>);

impl Barrier {
    pub(super) fn wrap(&self, stream: UnixStream) -> BarrierStream {
        BarrierStream {
            stream,
            barrier: self.clone(),
        }
    }

    /// Ensures that no client read returns both the next write and a later one.
    pub(super) fn after_next_write(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[derive(Debug)]
pub(super) struct BarrierStream {
    stream: UnixStream,
    barrier: Barrier,
}

fn send_with_descriptor(stream: &UnixStream, buffers: &[IoSlice<'_>]) -> io::Result<usize> {
    let null = File::open("/dev/null")?;
    let descriptors = [null.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    Ok(sendmsg(stream, buffers, &mut control, SendFlags::NOSIGNAL)?)
}

impl AsyncWrite for BarrierStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        while self.barrier.0.load(Ordering::Relaxed) {
            ready!(self.stream.poll_write_ready(context))?;
            let send = || send_with_descriptor(&self.stream, buffers);
            let sent = self.stream.try_io(Interest::WRITABLE, send);
            if matches!(&sent, Err(error) if error.kind() == io::ErrorKind::WouldBlock) {
                continue;
            }
            self.barrier.0.store(false, Ordering::Relaxed);
            // If the client's socket rejects descriptors, fall back to a plain write.
            if sent.is_ok() {
                return Poll::Ready(sent);
            }
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl AsyncRead for BarrierStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}
