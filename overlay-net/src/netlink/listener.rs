//! Receives netlink notifications from the current namespace and all namespaces that have an id in it.
//!
//! If the receive buffer overflows, the listener reports that notifications were lost.

use std::io::IoSliceMut;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::sys::socket::{ControlMessageOwned, MsgFlags, NetlinkAddr, recvmsg};
use rustix::io::Errno;

use super::socket::{ANY_PORT_ID, Incoming, NetlinkError, Protocol, call, messages, open};
use super::u32_ne;
use crate::sys::{NetlinkOption, set_netlink_option};

/// Size of the read buffer. A datagram holds a few notifications of a few hundred bytes each.
const READ_BUFFER_LEN: usize = 64 << 10;

/// A socket subscribed to netlink multicast groups.
#[derive(Debug)]
pub struct Listener {
    descriptor: OwnedFd,
    buffer: Vec<u8>,
}

/// A netlink notification.
#[derive(Debug, Clone, Copy)]
pub struct Notification<'a> {
    /// The message type.
    pub kind: u16,
    /// The port id of the socket whose request caused the change, or 0 for the kernel.
    pub port_id: u32,
    /// The local id of the originating namespace, if it is a different one.
    pub namespace: Option<u32>,
    /// The family-specific header and the attributes.
    pub body: &'a [u8],
}

impl Listener {
    /// Subscribes to `groups` (numbers 1 to 32) in the calling thread's namespace and all namespaces that
    /// have an id in it.
    pub fn open(protocol: Protocol, groups: &[u32]) -> Result<Self, NetlinkError> {
        let mask = groups.iter().fold(0, |mask, group| mask | 1 << (group - 1));
        let descriptor = open(protocol, ANY_PORT_ID, mask)?;
        set_netlink_option(&descriptor, NetlinkOption::ListenAllNamespaces).map_err(call("setsockopt"))?;
        Ok(Self {
            descriptor,
            buffer: vec![0; READ_BUFFER_LEN],
        })
    }

    /// Passes all pending notifications to `each`. Returns false if some were lost, in which case the caller
    /// must read the state again.
    pub fn drain(&mut self, mut each: impl FnMut(Notification<'_>)) -> Result<bool, NetlinkError> {
        let mut complete = true;
        loop {
            match self.receive() {
                Ok((length, namespace)) => {
                    for message in messages(&self.buffer[..length]) {
                        each(to_notification(&message, namespace));
                    }
                }
                Err(Errno::AGAIN) => return Ok(complete),
                Err(Errno::INTR) => {}
                Err(Errno::NOBUFS) => complete = false,
                Err(errno) => return Err(call("recvmsg")(errno)),
            }
        }
    }

    fn receive(&mut self) -> Result<(usize, Option<u32>), Errno> {
        let mut control = nix::cmsg_space!([u32; 16]);
        let mut parts = [IoSliceMut::new(&mut self.buffer)];
        let message = recvmsg::<NetlinkAddr>(
            self.descriptor.as_raw_fd(),
            &mut parts,
            Some(&mut control),
            MsgFlags::MSG_DONTWAIT,
        )
        .map_err(|errno| Errno::from_raw_os_error(errno as i32))?;
        let namespace = message
            .cmsgs()
            .into_iter()
            .flatten()
            .find_map(|control| match control {
                ControlMessageOwned::Unknown(other)
                    if other.cmsg_header.cmsg_level == libc::SOL_NETLINK
                        && other.cmsg_header.cmsg_type == libc::NETLINK_LISTEN_ALL_NSID =>
                {
                    u32_ne(&other.data_bytes)
                }
                _ => None,
            });
        Ok((message.bytes, namespace))
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

fn to_notification<'a>(message: &Incoming<'a>, namespace: Option<u32>) -> Notification<'a> {
    Notification {
        kind: message.kind,
        port_id: message.port_id,
        namespace,
        body: message.body,
    }
}
