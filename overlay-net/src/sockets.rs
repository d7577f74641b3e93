//! Socket diagnostics: closes client sockets whose backend has stopped, so that idle clients notice, and
//! lists listeners, pending handshakes and open connections.
//!
//! Runs in the namespace of the sockets. On a kernel without `INET_DIAG_DESTROY`, such clients wait for their
//! own timeouts.

use std::net::{IpAddr, SocketAddr};

use rustix::io::Errno;

use crate::netlink::{Batch, Message, NetlinkError, Protocol, Socket};
use crate::nft::Family;

/// `TCPDIAG_GETSOCK`. Unlike its successor `SOCK_DIAG_BY_FAMILY`, it lists both families at once.
const GET_TCP: u16 = 18;
/// `TCP_ESTABLISHED`.
const ESTABLISHED: u8 = 1;
/// `TCP_FIN_WAIT1`: the program has closed the socket, but not all of its data has arrived.
const CLOSING: u8 = 4;
/// `TCP_LISTEN`.
const LISTEN: u8 = 10;
/// `TCP_SYN_RECV`.
const HALF_OPEN: u8 = 3;
/// The offset of the socket's cookie, which follows its family, ports, addresses and link in both
/// `struct inet_diag_req` and `struct inet_diag_msg`.
const COOKIE_OFFSET: usize = 44;
/// The offsets of the socket's own address and of the peer's in the same structures.
const LOCAL_OFFSET: usize = 8;
const PEER_OFFSET: usize = 24;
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

/// A TCP socket, as the start of its `struct inet_diag_msg`.
#[derive(Debug)]
pub(crate) struct SocketId([u8; COOKIE_OFFSET]);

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

/// Lists the pending handshakes in the calling thread's namespace. This walks the machine's whole table of
/// connections.
pub(crate) fn half_open() -> Result<Vec<SocketId>, NetlinkError> {
    list(1 << HALF_OPEN)
}

/// Returns the local port and the peer's address of each open TCP connection in the calling thread's namespace.
pub fn open_connections() -> Result<Vec<(u16, IpAddr)>, NetlinkError> {
    let sockets = list(1 << ESTABLISHED | 1 << HALF_OPEN | 1 << CLOSING)?;
    Ok(sockets
        .iter()
        .filter_map(|it| Some((it.port(), it.address(PEER_OFFSET)?)))
        .collect())
}

/// Returns the TCP ports on which the calling thread's namespace listens, other than only on its loopback device.
pub fn reachable_ports() -> std::io::Result<std::collections::BTreeSet<u16>> {
    let addresses = listeners(crate::desired::Protocol::Tcp)?.into_iter();
    let outward = addresses.filter(|address| !address.ip().is_loopback());
    Ok(outward.map(|address| address.port()).collect())
}

/// Returns the addresses of the listening TCP sockets or the bound UDP sockets in the calling thread's namespace.
pub(crate) fn listeners(protocol: crate::desired::Protocol) -> std::io::Result<Vec<SocketAddr>> {
    if protocol == crate::desired::Protocol::Tcp {
        let sockets = list(1 << LISTEN).map_err(std::io::Error::other)?;
        return Ok(sockets
            .iter()
            .filter_map(|it| Some((it.address(LOCAL_OFFSET)?, it.port()).into()))
            .collect());
    }
    // Many kernels have no diagnostics for UDP.
    let table = |name: &str| std::fs::read_to_string(format!("/proc/thread-self/net/{name}"));
    Ok([table("udp")?, table("udp6")?]
        .concat()
        .lines()
        .filter_map(local_address)
        .collect())
}

/// Returns the local address in a line of `/proc/net/udp`, which prints each 32 bits as a number in host byte order.
fn local_address(line: &str) -> Option<SocketAddr> {
    let (digits, port) = line.split_ascii_whitespace().nth(1)?.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..digits.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(digits.get(start..start + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let v6 = bytes.first_chunk::<16>().copied().map(IpAddr::from);
    let address = v6.or(bytes.first_chunk::<4>().copied().map(IpAddr::from))?;
    Some((address.to_canonical(), u16::from_str_radix(port, 16).ok()?).into())
}

/// Lists the sockets whose state has its bit set in `states`.
fn list(states: u32) -> Result<Vec<SocketId>, NetlinkError> {
    let any = SocketId([0; COOKIE_OFFSET]);
    let each = |found: &mut Vec<_>, _, body: &[u8]| found.extend(body.first_chunk().copied().map(SocketId));
    Socket::open(Protocol::SocketDiag)?.dump(GET_TCP, &any.request(states), |_| {}, Vec::new, each)
}

/// Returns those of the handshakes that are still pending, by looking up each of them.
pub(crate) fn still_half_open(handshakes: Vec<SocketId>) -> Result<Vec<SocketId>, NetlinkError> {
    let mut socket = Socket::open(Protocol::SocketDiag)?;
    let mut pending = Vec::new();
    for handshake in handshakes {
        let found = socket.get(
            GET_TCP,
            &handshake.request(1 << HALF_OPEN),
            |_: &mut Message<'_>| {},
        )?;
        if found.is_some_and(|(_, body)| body.get(1) == Some(&HALF_OPEN)) {
            pending.push(handshake);
        }
    }
    Ok(pending)
}

impl SocketId {
    fn port(&self) -> u16 {
        u16::from_be_bytes([self.0[4], self.0[5]])
    }

    fn address(&self, offset: usize) -> Option<IpAddr> {
        Some(if self.0[0] == Family::V4.number() {
            IpAddr::from(*self.0[offset..].first_chunk::<4>()?)
        } else {
            IpAddr::from(*self.0[offset..].first_chunk::<16>()?).to_canonical()
        })
    }

    /// Encodes a `struct inet_diag_req`.
    fn request(&self, states: u32) -> Vec<u8> {
        let mut bytes = self.0.to_vec();
        // No address lengths and no extensions.
        bytes[1..4].fill(0);
        // No socket cookie.
        bytes.extend_from_slice(&[0xff; 8]);
        bytes.extend_from_slice(&states.to_ne_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes
    }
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
