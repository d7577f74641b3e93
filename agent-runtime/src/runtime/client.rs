//! Client for a shim's control socket, used by operations on a live container. Every call has a timeout.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType, bind, connect, listen, recvmsg,
    sendmsg, socket_with,
};
use shoal_run_dir::layout::SHIM_SOCKET;
use shoal_run_dir::message::{
    MAX_DESCRIPTORS, MAX_LOG_FILES, MAX_MESSAGE, OLDEST_PROTOCOL, PROTOCOL, Reply, Request,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::sys;

/// Timeout for a shim's reply. Most are immediate; creating a container takes milliseconds, or seconds under
/// memory pressure.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Listen backlog. The daemon is the only client.
const BACKLOG: i32 = 64;

/// A connection to a shim.
#[derive(Debug)]
pub(super) struct ShimClient {
    socket: AsyncFd<OwnedFd>,
    version: u32,
}

/// Creates the shim's listening socket, so that the daemon can connect before the shim is running.
pub(super) fn listen_in(directory: &Path) -> io::Result<OwnedFd> {
    let listener = packet_socket(SocketFlags::CLOEXEC)?;
    let (address, _dir) = address(directory)?;
    bind(&listener, &address)?;
    listen(&listener, BACKLOG)?;
    Ok(listener)
}

impl ShimClient {
    /// Connects and negotiates the protocol version.
    pub(super) async fn connect(directory: &Path) -> io::Result<Self> {
        let socket = packet_socket(SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)?;
        let (address, _dir) = address(directory)?;
        connect(&socket, &address)?;
        let client = Self {
            socket: sys::register_fd(socket, Interest::READABLE | Interest::WRITABLE)?,
            version: PROTOCOL,
        };
        let hello = Request::Hello {
            min: OLDEST_PROTOCOL,
            max: PROTOCOL,
        };
        match client.call(&hello, &[]).await? {
            Reply::Hello { version } => Ok(Self { version, ..client }),
            Reply::Failed { message, .. } => Err(io::Error::other(message)),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the negotiated protocol version.
    pub(super) fn version(&self) -> u32 {
        self.version
    }

    /// Sends a request and waits for the reply.
    pub(super) async fn call(&self, request: &Request, descriptors: &[BorrowedFd<'_>]) -> io::Result<Reply> {
        let reply = self.call_for_descriptors(request, descriptors).await?;
        Ok(reply.0)
    }

    /// Like [`Self::call`], but also returns the file descriptors that came with the reply.
    pub(super) async fn call_for_descriptors(
        &self,
        request: &Request,
        descriptors: &[BorrowedFd<'_>],
    ) -> io::Result<(Reply, Vec<OwnedFd>)> {
        self.send(request, descriptors).await?;
        tokio::time::timeout(REPLY_TIMEOUT, self.receive_with_descriptors())
            .await
            .unwrap_or_else(|_elapsed| {
                Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "timed out waiting for the shim",
                ))
            })
    }

    pub(super) async fn send(&self, request: &Request, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let bytes = request.encode();
        self.socket
            .async_io(Interest::WRITABLE, |socket| {
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
                let mut control = SendAncillaryBuffer::new(&mut space);
                if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
                    return Err(io::ErrorKind::InvalidInput.into());
                }
                sendmsg(socket, &[IoSlice::new(&bytes)], &mut control, SendFlags::NOSIGNAL)?;
                Ok(())
            })
            .await
    }

    /// Receives the next reply. Cancel-safe.
    pub(super) async fn receive(&self) -> io::Result<Reply> {
        Ok(self.receive_with_descriptors().await?.0)
    }

    async fn receive_with_descriptors(&self) -> io::Result<(Reply, Vec<OwnedFd>)> {
        let (bytes, descriptors) = self
            .socket
            .async_io(Interest::READABLE, |socket| {
                let mut bytes = vec![0; MAX_MESSAGE];
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_LOG_FILES + 1))];
                let mut control = RecvAncillaryBuffer::new(&mut space);
                let received = recvmsg(
                    socket,
                    &mut [IoSliceMut::new(&mut bytes)],
                    &mut control,
                    RecvFlags::CMSG_CLOEXEC,
                )?;
                bytes.truncate(received.bytes);
                let mut descriptors = Vec::new();
                for message in control.drain() {
                    if let RecvAncillaryMessage::ScmRights(rights) = message {
                        descriptors.extend(rights);
                    }
                }
                Ok((bytes, descriptors))
            })
            .await?;
        if bytes.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the shim closed the connection",
            ));
        }
        let reply = Reply::decode(&bytes).map_err(io::Error::other)?;
        Ok((reply, descriptors))
    }
}

/// Returns the error for a reply that does not match its request.
pub(super) fn unexpected(reply: &Reply) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("unexpected reply from the shim: {reply:?}"),
    )
}

fn packet_socket(flags: SocketFlags) -> io::Result<OwnedFd> {
    Ok(socket_with(
        AddressFamily::UNIX,
        SocketType::SEQPACKET,
        flags,
        None,
    )?)
}

/// Returns the socket's address as `/proc/self/fd/N/shim.sock`, and the directory descriptor N, which must
/// stay open. Socket paths are limited to 108 bytes, and a run directory's path may be longer.
fn address(directory: &Path) -> io::Result<(SocketAddrUnix, OwnedFd)> {
    let dir = openat(
        CWD,
        directory,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    let path = format!("/proc/self/fd/{}/{SHIM_SOCKET}", dir.as_fd().as_raw_fd());
    Ok((SocketAddrUnix::new(path)?, dir))
}
