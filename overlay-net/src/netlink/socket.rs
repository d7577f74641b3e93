//! A netlink socket for requests and their responses.
//!
//! Never blocks: the kernel queues its responses before the send call returns.

use std::fmt;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::netlink::{self as kinds, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};

use super::{Batch, attributes, u16_ne, u32_ne};
use crate::sys::{NetlinkOption, set_netlink_option};

/// Large enough for the largest transaction. A table of 1,000 services with 10 backends each takes 580 kB.
const SEND_BUFFER: usize = 32 << 20;
/// Large enough for an error response to every message of that transaction.
const RECEIVE_BUFFER: usize = 8 << 20;
/// Size of the read buffer. A dump datagram exceeds 32 KiB only if a single message does.
const READ_BUFFER_LEN: usize = 128 << 10;

const ERROR: u16 = 2;
const DONE: u16 = 3;
const DUMP: u16 = 0x300;
const INTERRUPTED: u16 = 0x10;
const WITH_TEXT: u16 = 0x200;
const TEXT: u16 = 1;

/// The netlink protocol of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Links, addresses, routes and neighbours.
    Route,
    /// nftables and conntrack.
    Netfilter,
    /// Socket diagnostics.
    SocketDiag,
}

/// An error from a netlink request.
#[derive(Debug, thiserror::Error)]
pub enum NetlinkError {
    /// A system call failed.
    #[error("netlink: {call}: {errno}")]
    Call {
        /// The name of the call.
        call: &'static str,
        /// The error number.
        errno: Errno,
    },
    /// The kernel rejected a message.
    #[error("netlink: {0}")]
    Refused(Failure),
    /// An attribute exceeds the maximum length.
    #[error("netlink: an attribute is longer than 65,535 bytes")]
    TooLong,
    /// The dumped objects kept changing.
    #[error("netlink: dump interrupted repeatedly")]
    Interrupted,
    /// The kernel sent no response.
    #[error("netlink: no response")]
    NoResponse,
}

/// The kernel's error response to one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The message's index in the batch.
    pub message: u32,
    /// The message's type.
    pub kind: u16,
    /// The error number.
    pub errno: Errno,
    /// The extended ACK text, if any.
    pub text: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            message, kind, errno, ..
        } = self;
        write!(f, "message {message} of type {kind:#x}: {errno}")?;
        if !self.text.is_empty() {
            write!(f, " ({})", self.text)?;
        }
        Ok(())
    }
}

/// A netlink socket, bound to the namespace in which it was opened.
#[derive(Debug)]
pub struct Socket {
    descriptor: OwnedFd,
    buffer: Vec<u8>,
}

impl Socket {
    /// Opens a socket in the calling thread's namespace.
    pub fn open(protocol: Protocol) -> Result<Self, NetlinkError> {
        Self::open_as(protocol, ANY_PORT_ID)
    }

    /// Opens a socket with the given port id, or with any id if that one is in use.
    pub fn open_as(protocol: Protocol, port_id: u32) -> Result<Self, NetlinkError> {
        let descriptor = open(protocol, port_id, 0)?;
        for option in [NetlinkOption::ExtendedAck, NetlinkOption::CapAck] {
            set_netlink_option(&descriptor, option).map_err(call("setsockopt"))?;
        }
        if protocol == Protocol::Route {
            set_netlink_option(&descriptor, NetlinkOption::StrictCheck).map_err(call("setsockopt"))?;
        }
        // Only the machine's root may exceed the system limit. A transaction above that limit returns an error.
        let _limited = rustix::net::sockopt::set_socket_send_buffer_size_force(&descriptor, SEND_BUFFER)
            .or_else(|_| rustix::net::sockopt::set_socket_send_buffer_size(&descriptor, SEND_BUFFER));
        Ok(Self {
            descriptor,
            buffer: vec![0; READ_BUFFER_LEN],
        })
    }

    /// Returns the port id that identifies this socket's changes in notifications.
    pub fn port_id(&self) -> Result<u32, NetlinkError> {
        let address = rustix::net::getsockname(&self.descriptor).map_err(call("getsockname"))?;
        let address = SocketAddrNetlink::try_from(address).map_err(call("getsockname"))?;
        Ok(address.pid())
    }

    /// Sends a batch and returns the errors for the rejected messages.
    pub fn send(&mut self, batch: &Batch) -> Result<Vec<Failure>, NetlinkError> {
        if batch.too_long() {
            return Err(NetlinkError::TooLong);
        }
        if batch.is_empty() {
            return Ok(Vec::new());
        }
        self.drain()?;
        self.transmit(batch)?;
        let mut failures = Vec::new();
        loop {
            let datagram = match self.receive() {
                Ok(length) => &self.buffer[..length],
                Err(NetlinkError::NoResponse) => return Ok(failures),
                Err(error) => return Err(error),
            };
            for message in messages(datagram) {
                if let Some(failure) = parse_failure(&message, batch) {
                    failures.push(failure);
                }
            }
        }
    }

    /// Sends a batch and fails with the first error.
    pub fn send_all(&mut self, batch: &Batch) -> Result<(), NetlinkError> {
        match self.send(batch)?.into_iter().next() {
            None => Ok(()),
            Some(failure) => Err(NetlinkError::Refused(failure)),
        }
    }

    /// Runs a dump. `start` creates the state, and `each` receives every message's type and body. Restarts
    /// with a fresh state if the kernel reports that the dump was interrupted.
    pub fn dump<S>(
        &mut self,
        kind: u16,
        header: &[u8],
        fill: impl Fn(&mut super::Message<'_>),
        start: impl Fn() -> S,
        each: impl Fn(&mut S, u16, &[u8]),
    ) -> Result<S, NetlinkError> {
        let mut batch = Batch::new();
        batch.message(kind, DUMP, header, &fill);
        // Retry an interrupted dump. A dump takes about a millisecond, and is interrupted only if another
        // program makes a change during it.
        for _ in 0..50 {
            let mut state = start();
            self.drain()?;
            self.transmit(&batch)?;
            if self.collect(&batch, &mut state, &each)? {
                return Ok(state);
            }
        }
        Err(NetlinkError::Interrupted)
    }

    /// Requests one object. Returns the response's type and body, or `None` if the object does not exist.
    pub fn get(
        &mut self,
        kind: u16,
        header: &[u8],
        fill: impl super::Fill,
    ) -> Result<Option<(u16, Vec<u8>)>, NetlinkError> {
        let mut batch = Batch::new();
        batch.message(kind, 0, header, fill);
        self.drain()?;
        self.transmit(&batch)?;
        let length = self.receive()?;
        for message in messages(&self.buffer[..length]) {
            match parse_failure(&message, &batch) {
                Some(failure) if matches!(failure.errno, Errno::NOENT | Errno::NODEV | Errno::NXIO) => {
                    return Ok(None);
                }
                Some(failure) => return Err(NetlinkError::Refused(failure)),
                None if message.kind != ERROR => return Ok(Some((message.kind, message.body.to_vec()))),
                None => {}
            }
        }
        Err(NetlinkError::NoResponse)
    }

    fn collect<S>(
        &mut self,
        batch: &Batch,
        state: &mut S,
        each: &impl Fn(&mut S, u16, &[u8]),
    ) -> Result<bool, NetlinkError> {
        let mut consistent = true;
        loop {
            let length = self.receive()?;
            for message in messages(&self.buffer[..length]) {
                consistent &= message.flags & INTERRUPTED == 0;
                match message.kind {
                    DONE => return Ok(consistent),
                    ERROR => match parse_failure(&message, batch) {
                        Some(failure) => return Err(NetlinkError::Refused(failure)),
                        None => return Ok(consistent),
                    },
                    kind => each(state, kind, message.body),
                }
            }
        }
    }

    fn transmit(&self, batch: &Batch) -> Result<(), NetlinkError> {
        rustix::net::send(&self.descriptor, batch.as_bytes(), SendFlags::empty()).map_err(call("send"))?;
        Ok(())
    }

    fn receive(&mut self) -> Result<usize, NetlinkError> {
        loop {
            match rustix::net::recv(&self.descriptor, self.buffer.as_mut_slice(), RecvFlags::DONTWAIT) {
                Ok((length, _)) => return Ok(length),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return Err(NetlinkError::NoResponse),
                Err(errno) => return Err(call("recv")(errno)),
            }
        }
    }

    /// Discards responses left over from an earlier failure.
    fn drain(&mut self) -> Result<(), NetlinkError> {
        loop {
            match self.receive() {
                Ok(_old) => {}
                Err(NetlinkError::NoResponse) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

/// A received message.
pub(super) struct Incoming<'a> {
    pub(super) kind: u16,
    pub(super) flags: u16,
    pub(super) sequence: u32,
    pub(super) port_id: u32,
    pub(super) body: &'a [u8],
}

/// Splits a datagram into messages.
pub(super) fn messages(mut datagram: &[u8]) -> impl Iterator<Item = Incoming<'_>> {
    std::iter::from_fn(move || {
        let length = u32_ne(datagram)? as usize;
        let message = Incoming {
            kind: u16_ne(datagram.get(4..)?)?,
            flags: u16_ne(datagram.get(6..)?)?,
            sequence: u32_ne(datagram.get(8..)?)?,
            port_id: u32_ne(datagram.get(12..)?)?,
            body: datagram.get(16..length)?,
        };
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

fn parse_failure(message: &Incoming<'_>, batch: &Batch) -> Option<Failure> {
    if message.kind != ERROR {
        return None;
    }
    let code = message.body.first_chunk().copied().map(i32::from_ne_bytes)?;
    if code == 0 {
        return None;
    }
    let text = match message.flags & WITH_TEXT {
        0 => "",
        _ => attributes(message.body.get(20..)?).text(TEXT).unwrap_or_default(),
    };
    Some(Failure {
        message: message.sequence,
        kind: batch.kind_of(message.sequence).unwrap_or_default(),
        errno: Errno::from_raw_os_error(-code),
        text: text.to_owned(),
    })
}

/// Lets the kernel choose the port id. It usually picks the PID as seen in the process's own PID namespace.
pub(super) const ANY_PORT_ID: u32 = 0;

pub(super) fn open(protocol: Protocol, port_id: u32, groups: u32) -> Result<OwnedFd, NetlinkError> {
    let protocol = match protocol {
        Protocol::Route => None,
        Protocol::Netfilter => Some(kinds::NETFILTER),
        Protocol::SocketDiag => Some(kinds::SOCK_DIAG),
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let descriptor = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)
        .map_err(call("socket"))?;
    let _limited = rustix::net::sockopt::set_socket_recv_buffer_size_force(&descriptor, RECEIVE_BUFFER)
        .or_else(|_| rustix::net::sockopt::set_socket_recv_buffer_size(&descriptor, RECEIVE_BUFFER));
    let bind = |port_id| rustix::net::bind(&descriptor, &SocketAddrNetlink::new(port_id, groups));
    match bind(port_id) {
        Err(Errno::ADDRINUSE) if port_id != ANY_PORT_ID => bind(ANY_PORT_ID),
        bound => bound,
    }
    .map_err(call("bind"))?;
    Ok(descriptor)
}

pub(super) fn call(call: &'static str) -> impl FnOnce(Errno) -> NetlinkError {
    move |errno| NetlinkError::Call { call, errno }
}
