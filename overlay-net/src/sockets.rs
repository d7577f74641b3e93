//! Socket diagnostics: closes client sockets whose backend has stopped, so that idle clients notice, and
//! lists pending handshakes.
//!
//! Runs in the namespace of the sockets. On a kernel without `INET_DIAG_DESTROY`, such clients wait for their
//! own timeouts.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use rustix::io::Errno;

use crate::netlink::{Batch, NetlinkError, Protocol, Socket};
use crate::nft::Family;

/// `SOCK_DIAG_BY_FAMILY`.
const LIST: u16 = 20;
/// The state mask that selects `TCP_SYN_RECV` sockets.
const HALF_OPEN: u32 = 1 << 3;
/// Length of `struct inet_diag_req_v2`.
const REQUEST_LENGTH: usize = 56;
/// The offsets of both ends' ports and addresses in `struct inet_diag_msg`.
const ENDS: std::ops::Range<usize> = 4..40;
/// `SOCK_DESTROY`.
const DESTROY: u16 = 21;
/// `IPPROTO_TCP`.
const TCP: u8 = 6;

/// A connection as its client sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Connection {
    /// The client's address.
    pub(crate) from: SocketAddr,
    /// The address that the client connected to: a VIP or a backend.
    pub(crate) to: SocketAddr,
}

/// Destroys the client sockets of these connections in the calling thread's namespace. Ignores those that are
/// already closed.
pub(crate) fn destroy(connections: &[Connection]) -> Result<(), NetlinkError> {
    let mut batch = Batch::new();
    for connection in connections {
        batch.message(DESTROY, 0, &request(connection), |_| {});
    }
    let failures = Socket::open(Protocol::SocketDiag)?.send(&batch)?;
    match failures.into_iter().find(|failure| failure.errno != Errno::NOENT) {
        None => Ok(()),
        Some(failure) => Err(NetlinkError::Refused(failure)),
    }
}

/// Returns the raw addresses and ports of the connections in `SYN_RECV` in the calling thread's namespace.
pub(crate) fn half_open() -> Result<BTreeSet<Vec<u8>>, NetlinkError> {
    let mut socket = Socket::open(Protocol::SocketDiag)?;
    let mut all = BTreeSet::new();
    for family in Family::ALL {
        let mut request = vec![family.number(), TCP, 0, 0];
        request.extend_from_slice(&HALF_OPEN.to_ne_bytes());
        request.resize(REQUEST_LENGTH, 0);
        let each = |found: &mut Vec<_>, _, body: &[u8]| found.extend(body.get(ENDS).map(<[u8]>::to_vec));
        all.extend(socket.dump(LIST, &request, |_| {}, Vec::new, each)?);
    }
    Ok(all)
}

/// Encodes a `struct inet_diag_req_v2`.
fn request(connection: &Connection) -> Vec<u8> {
    let Connection { from, to } = connection;
    let mut bytes = vec![Family::of(from.ip()).number(), TCP, 0, 0];
    // Any state.
    bytes.extend_from_slice(&u32::MAX.to_ne_bytes());
    bytes.extend_from_slice(&from.port().to_be_bytes());
    bytes.extend_from_slice(&to.port().to_be_bytes());
    for address in [from.ip(), to.ip()] {
        let mut field = [0; 16];
        match address {
            IpAddr::V4(v4) => field[..4].copy_from_slice(&v4.octets()),
            IpAddr::V6(v6) => field = v6.octets(),
        }
        bytes.extend_from_slice(&field);
    }
    // Any interface, and no socket cookie.
    bytes.extend_from_slice(&0_u32.to_ne_bytes());
    bytes.extend_from_slice(&[0xff; 8]);
    bytes
}
