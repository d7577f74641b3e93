//! A connection from the daemon, carrying packets and file descriptors.
//!
//! Driven by the shim's event loop. Never blocks; a client that violates the protocol is disconnected.

use std::io::{IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, SocketFlags, accept_with, recvmsg, sendmsg,
};
use shoal_run_dir::message::{FailureKind, MAX_DESCRIPTORS, MAX_LOG_FILES, MAX_MESSAGE, Reply, Request};

/// A connection from the daemon.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) socket: OwnedFd,
    /// Unique for the lifetime of the shim.
    pub(crate) id: u64,
    /// Whether version negotiation has completed.
    pub(crate) negotiated: bool,
}

/// The result of reading from a connection.
#[derive(Debug)]
pub(crate) enum Incoming {
    /// A request and its descriptors.
    Request(Request, Vec<OwnedFd>),
    /// A packet that is not a valid request.
    Malformed,
    /// No packet is available.
    WouldBlock,
    /// The client has disconnected.
    Closed,
}

impl Connection {
    /// Accepts a pending connection, if any.
    pub(crate) fn accept(listener: &OwnedFd, id: u64) -> Option<Self> {
        let socket = accept_with(listener, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK).ok()?;
        Some(Self {
            socket,
            id,
            negotiated: false,
        })
    }

    /// Receives the next packet.
    pub(crate) fn receive(&self) -> Incoming {
        let mut bytes = [0; MAX_MESSAGE];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received = recvmsg(
            &self.socket,
            &mut [IoSliceMut::new(&mut bytes)],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        );
        let count = match received {
            Ok(message) => message.bytes,
            Err(Errno::AGAIN | Errno::INTR) => return Incoming::WouldBlock,
            Err(_broken) => return Incoming::Closed,
        };
        let mut descriptors = Vec::new();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(rights) = message {
                descriptors.extend(rights);
            }
        }
        if count == 0 {
            return Incoming::Closed;
        }
        match Request::decode(&bytes[..count]) {
            Ok(request) => Incoming::Request(request, descriptors),
            Err(_malformed) => Incoming::Malformed,
        }
    }

    /// Sends a reply. It is dropped if the client has disconnected or is not reading.
    pub(crate) fn send(&self, reply: &Reply) {
        self.send_with(reply, &[]);
    }

    /// Sends a reply with file descriptors.
    pub(crate) fn send_with(&self, reply: &Reply, descriptors: &[OwnedFd]) {
        let bytes = reply.encode();
        let borrowed: Vec<_> = descriptors.iter().map(AsFd::as_fd).collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_LOG_FILES + 1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !borrowed.is_empty() && !control.push(SendAncillaryMessage::ScmRights(&borrowed)) {
            return self.reject("too many descriptors for one reply");
        }
        let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
        let _missed = sendmsg(&self.socket, &[IoSlice::new(&bytes)], &mut control, flags);
    }

    /// Sends a [`FailureKind::State`] error.
    pub(crate) fn reject(&self, message: &str) {
        self.send(&Reply::Failed {
            kind: FailureKind::State,
            code: 0,
            message: message.to_owned(),
        });
    }
}
