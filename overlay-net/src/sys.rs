//! Socket calls that have no safe wrapper: netlink options, the path MTU mode, the `getsockopt` interface of
//! `iptables-legacy`, the send queue length, and readiness of a listener without accepting.

#![expect(unsafe_code, reason = "these socket options have no safe wrapper")]

pub mod memory;

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::UnixListener;

use rustix::io::Errno;
use rustix::net::AddressFamily;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// `SOL_NETLINK` options that this crate sets.
#[derive(Debug, Clone, Copy)]
pub(crate) enum NetlinkOption {
    /// Receive notifications from every namespace that has an id in the socket's own.
    ListenAllNamespaces,
    /// Include a text in error responses.
    ExtendedAck,
    /// Omit the request from error responses. A batch may be half a megabyte.
    CapAck,
    /// Filter dumps by the fields of the request header.
    StrictCheck,
}

/// Enables an option.
pub(crate) fn set_netlink_option(socket: impl AsFd, option: NetlinkOption) -> Result<(), Errno> {
    let name = match option {
        NetlinkOption::ListenAllNamespaces => libc::NETLINK_LISTEN_ALL_NSID,
        NetlinkOption::ExtendedAck => libc::NETLINK_EXT_ACK,
        NetlinkOption::CapAck => libc::NETLINK_CAP_ACK,
        NetlinkOption::StrictCheck => libc::NETLINK_GET_STRICT_CHK,
    };
    let on: libc::c_int = 1;
    let length = libc::socklen_t::try_from(size_of::<libc::c_int>()).unwrap_or_default();
    // SAFETY: the borrowed descriptor is open, and the value is an int that outlives the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_fd().as_raw_fd(),
            libc::SOL_NETLINK,
            name,
            (&raw const on).cast(),
            length,
        )
    };
    if result == 0 { Ok(()) } else { Err(last_error()) }
}

/// Registers a listener with the runtime, to wait for connections without accepting them.
pub(crate) fn register_listener(listener: UnixListener) -> io::Result<AsyncFd<UnixListener>> {
    // SAFETY: the listener owns one descriptor, which stays open and unchanged until it is dropped.
    let registered = unsafe { AsyncFd::register_with_interest(listener, Interest::READABLE) };
    Ok(registered?)
}

/// Disables fragmentation of IPv6 datagrams and ignores the cached path MTU (`IPV6_PMTUDISC_PROBE`).
pub(crate) fn disable_fragmentation(socket: impl AsFd) -> Result<(), Errno> {
    let probe: libc::c_int = libc::IPV6_PMTUDISC_PROBE;
    let length = libc::socklen_t::try_from(size_of::<libc::c_int>()).unwrap_or_default();
    // SAFETY: the borrowed descriptor is open, and the value is an int that outlives the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_fd().as_raw_fd(),
            libc::IPPROTO_IPV6,
            libc::IPV6_MTU_DISCOVER,
            (&raw const probe).cast(),
            length,
        )
    };
    if result == 0 { Ok(()) } else { Err(last_error()) }
}

/// A socket option that reads an `iptables-legacy` table. The numbers are the same for both families.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FilterOption {
    /// `IPT_SO_GET_INFO`: the offsets of the table's chains, and its size.
    Info,
    /// `IPT_SO_GET_ENTRIES`: all rules.
    Entries,
}

/// Reads an option into `buffer`, which must start with the table's name. Returns the number of bytes
/// written.
pub(crate) fn get_filter_option(
    socket: impl AsFd,
    family: AddressFamily,
    option: FilterOption,
    buffer: &mut [u8],
) -> Result<usize, Errno> {
    let level = if family == AddressFamily::INET {
        libc::IPPROTO_IP
    } else {
        libc::IPPROTO_IPV6
    };
    let name = match option {
        FilterOption::Info => 64,
        FilterOption::Entries => 65,
    };
    let mut length = libc::socklen_t::try_from(buffer.len()).map_err(|_too_long| Errno::INVAL)?;
    // SAFETY: the borrowed descriptor is open, and the kernel writes at most `length` bytes, which is the
    // size of the buffer.
    let result = unsafe {
        libc::getsockopt(
            socket.as_fd().as_raw_fd(),
            level,
            name,
            buffer.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    if result == 0 {
        Ok(usize::try_from(length).unwrap_or_default())
    } else {
        Err(last_error())
    }
}

/// Returns the amount of data sent on a Unix socket that the peer has not read yet (`SIOCOUTQ`).
pub(crate) fn unread_bytes(socket: impl AsFd) -> Result<usize, Errno> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the borrowed descriptor is open, and the ioctl writes one int, which outlives the call.
    let result = unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if result == 0 {
        Ok(usize::try_from(bytes).unwrap_or_default())
    } else {
        Err(last_error())
    }
}

fn last_error() -> Errno {
    Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::INVAL)
}
