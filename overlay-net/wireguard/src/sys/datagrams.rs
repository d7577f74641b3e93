//! Sends and receives equal-sized datagrams with one call (`UDP_SEGMENT` and `UDP_GRO`, Linux 5.0).
//!
//! Addresses are raw bytes, which `socket` encodes and parses.

use std::io;
use std::os::fd::{AsFd, AsRawFd as _};
use std::ptr;

use super::checked;

/// Size of a socket address of either family.
pub(crate) const ADDRESS_LEN: usize = 28;

/// A control message in the kernel's layout: a `struct cmsghdr` and the segment size.
#[repr(C, align(8))]
#[derive(Debug, Clone, Copy, Default)]
struct Control {
    length: usize,
    level: libc::c_int,
    kind: libc::c_int,
    size: u16,
    rest: [u16; 3],
}

/// Size of `struct cmsghdr`.
const CONTROL_HEADER: usize = size_of::<usize>() + 2 * size_of::<libc::c_int>();

/// A socket address in the kernel's layout.
#[repr(C, align(8))]
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RawAddress {
    pub(crate) bytes: [u8; ADDRESS_LEN],
    pub(crate) length: usize,
}

/// The result of a receive call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Received {
    pub(crate) length: usize,
    /// The length of each datagram except the last, which may be shorter.
    pub(crate) segment: usize,
    pub(crate) from: RawAddress,
}

/// Builds a `msghdr` with one buffer and an address.
fn message(address: &mut RawAddress, part: &mut libc::iovec) -> libc::msghdr {
    // SAFETY: all members are integers or pointers, for which zero is valid.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_name = (&raw mut address.bytes).cast();
    message.msg_namelen = libc::socklen_t::try_from(address.length).unwrap_or_default();
    message.msg_iov = part;
    message.msg_iovlen = 1;
    message
}

/// Sends datagrams of `segment` bytes, of which the last may be shorter. Blocks while the send buffer is
/// full.
pub(crate) fn send(socket: impl AsFd, mut to: RawAddress, bytes: &[u8], segment: usize) -> io::Result<()> {
    let mut part = libc::iovec {
        iov_base: bytes.as_ptr().cast_mut().cast(),
        iov_len: bytes.len(),
    };
    let mut control = Control {
        length: CONTROL_HEADER + size_of::<u16>(),
        level: libc::SOL_UDP,
        kind: libc::UDP_SEGMENT,
        size: u16::try_from(segment).unwrap_or(u16::MAX),
        rest: [0; 3],
    };
    let mut message = message(&mut to, &mut part);
    if bytes.len() > segment {
        message.msg_control = (&raw mut control).cast();
        message.msg_controllen = size_of::<Control>() as _;
    }
    // SAFETY: everything that the message points to outlives the call, which writes to none of it.
    let sent = unsafe { libc::sendmsg(socket.as_fd().as_raw_fd(), &raw const message, libc::MSG_NOSIGNAL) };
    if sent < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Receives pending datagrams without blocking.
pub(crate) fn receive(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<Received> {
    let mut from = RawAddress {
        length: ADDRESS_LEN,
        ..RawAddress::default()
    };
    let mut part = libc::iovec {
        iov_base: buffer.as_mut_ptr().cast(),
        iov_len: buffer.len(),
    };
    let mut control = [0_u64; 4];
    let mut message = message(&mut from, &mut part);
    message.msg_control = (&raw mut control).cast();
    message.msg_controllen = size_of_val(&control) as _;
    // SAFETY: everything that the message points to outlives the call and has the stated length.
    let length = unsafe { libc::recvmsg(socket.as_fd().as_raw_fd(), &raw mut message, libc::MSG_DONTWAIT) };
    let Ok(length) = usize::try_from(length) else {
        return Err(io::Error::last_os_error());
    };
    #[expect(clippy::unnecessary_cast, reason = "its type differs between C libraries")]
    let control_len = message.msg_controllen as usize;
    from.length = usize::try_from(message.msg_namelen)
        .unwrap_or_default()
        .min(ADDRESS_LEN);
    Ok(Received {
        length,
        segment: segment(&control, control_len).unwrap_or(length).max(1),
        from,
    })
}

/// Returns the GRO segment size. No other control message is enabled, so it is the only one.
fn segment(control: &[u64; 4], length: usize) -> Option<usize> {
    if length < CONTROL_HEADER + size_of::<libc::c_int>() {
        return None;
    }
    let size = control[CONTROL_HEADER / 8].to_ne_bytes();
    usize::try_from(i32::from_ne_bytes([size[0], size[1], size[2], size[3]])).ok()
}

/// Sets an integer socket option.
pub(crate) fn set_option(
    socket: impl AsFd,
    level: libc::c_int,
    name: libc::c_int,
    value: i32,
) -> io::Result<()> {
    let length = libc::socklen_t::try_from(size_of::<i32>()).unwrap_or_default();
    let value = ptr::from_ref(&value).cast();
    // SAFETY: the borrowed descriptor is open, and the value outlives the call.
    checked(unsafe { libc::setsockopt(socket.as_fd().as_raw_fd(), level, name, value, length) })
}
