//! A device's UDP sockets: one per worker, all on the same port, dual-stack if the host has IPv6. The kernel
//! delivers all datagrams of a peer to the same socket.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with, sockopt};

use crate::sys::datagrams::{self, RawAddress, set_option};

/// Size of both socket buffers, as in wireguard-go. Smaller ones lose bursts from several peers.
const BUFFER: i32 = 7 << 20;
/// The kernel's limit on datagrams per call.
pub(crate) const MAX_SEGMENTS: usize = 64;
/// Maximum total length per call: an IPv4 packet without its IP and UDP headers.
pub(crate) const MAX_BURST_LEN: usize = 65_535 - 28;

/// A UDP socket with segmentation offload.
#[derive(Debug)]
pub(crate) struct Udp {
    socket: OwnedFd,
    v6: bool,
}

/// Equal-sized datagrams from one sender, received into one buffer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Burst {
    pub(crate) length: usize,
    pub(crate) segment: usize,
    pub(crate) from: SocketAddr,
}

impl Udp {
    /// Opens `count` sockets on `port`, or on a free port if it is zero.
    pub(crate) fn open(count: usize, port: u16, mark: u32) -> io::Result<Vec<Self>> {
        if port != 0 {
            // Check that the port is free. The real sockets use SO_REUSEPORT, so they would silently share it
            // with another device of the same user.
            Self::probe(port)?;
        }
        let first = match Self::open_one(true, port, mark) {
            // The host has no IPv6.
            Err(error) if without_ipv6(&error) => Self::open_one(false, port, mark)?,
            other => other?,
        };
        let port = first.port()?;
        let v6 = first.v6;
        let mut all = vec![first];
        for _ in 1..count {
            all.push(Self::open_one(v6, port, mark)?);
        }
        Ok(all)
    }

    /// Adopts a socket that was created by `open`.
    pub(crate) fn adopt(socket: OwnedFd) -> io::Result<Self> {
        let v6 = sockopt::socket_domain(&socket)? == AddressFamily::INET6;
        Ok(Self { socket, v6 })
    }

    /// Fails if the port is in use.
    fn probe(port: u16) -> io::Result<()> {
        match UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)) {
            Err(error) if without_ipv6(&error) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).map(drop),
            bound => bound.map(drop),
        }
    }

    fn open_one(v6: bool, port: u16, mark: u32) -> io::Result<Self> {
        let (family, any) = if v6 {
            (AddressFamily::INET6, IpAddr::V6(Ipv6Addr::UNSPECIFIED))
        } else {
            (AddressFamily::INET, IpAddr::V4(Ipv4Addr::UNSPECIFIED))
        };
        let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
        if v6 {
            sockopt::set_ipv6_v6only(&socket, false)?;
            // Like the kernel's WireGuard, fragment packets that exceed the path MTU instead of dropping
            // them.
            set_option(
                &socket,
                libc::IPPROTO_IPV6,
                libc::IPV6_MTU_DISCOVER,
                libc::IPV6_PMTUDISC_DONT,
            )?;
        }
        set_option(
            &socket,
            libc::IPPROTO_IP,
            libc::IP_MTU_DISCOVER,
            libc::IP_PMTUDISC_DONT,
        )?;
        sockopt::set_socket_reuseport(&socket, true)?;
        for (forced, plain) in [
            (libc::SO_RCVBUFFORCE, libc::SO_RCVBUF),
            (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF),
        ] {
            // Forcing the size needs CAP_NET_ADMIN. Without it, fall back to the option that the host's limit
            // caps.
            if set_option(&socket, libc::SOL_SOCKET, forced, BUFFER).is_err() {
                set_option(&socket, libc::SOL_SOCKET, plain, BUFFER)?;
            }
        }
        set_option(&socket, libc::SOL_UDP, libc::UDP_GRO, 1)?;
        let udp = Self { socket, v6 };
        udp.set_mark(mark)?;
        bind(&udp.socket, &SocketAddr::new(any, port))?;
        Ok(udp)
    }

    /// Sets the firewall mark of outgoing packets.
    pub(crate) fn set_mark(&self, mark: u32) -> io::Result<()> {
        set_option(&self.socket, libc::SOL_SOCKET, libc::SO_MARK, mark.cast_signed())
    }

    pub(crate) fn port(&self) -> io::Result<u16> {
        let address = SocketAddr::try_from(getsockname(&self.socket)?)?;
        Ok(address.port())
    }

    /// Sends datagrams of one size, the last of which may be shorter.
    pub(crate) fn send(&self, to: SocketAddr, bytes: &[u8], segment: usize) -> io::Result<()> {
        let address = self.raw(to)?;
        match datagrams::send(&self.socket, address, bytes, segment) {
            // Offload fails if the link lacks checksum offload or the datagrams exceed its MTU. Send them one
            // by one.
            Err(error) if bytes.len() > segment && is_offload_error(&error) => bytes
                .chunks(segment)
                .try_for_each(|one| datagrams::send(&self.socket, address, one, segment)),
            sent => sent,
        }
    }

    /// Receives pending datagrams, if any, without blocking.
    pub(crate) fn receive(&self, buffer: &mut [u8]) -> io::Result<Option<Burst>> {
        match datagrams::receive(&self.socket, buffer) {
            Ok(received) => Ok(address(&received.from).map(|from| Burst {
                length: received.length,
                segment: received.segment,
                from,
            })),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn raw(&self, to: SocketAddr) -> io::Result<RawAddress> {
        let mut raw = RawAddress::default();
        raw.bytes[2..4].copy_from_slice(&to.port().to_be_bytes());
        let family = match (self.v6, to) {
            (false, SocketAddr::V4(to)) => {
                raw.bytes[4..8].copy_from_slice(&to.ip().octets());
                raw.length = 16;
                libc::AF_INET
            }
            (false, SocketAddr::V6(_)) => return Err(Errno::AFNOSUPPORT.into()),
            (true, to) => {
                let (ip, scope) = match to {
                    SocketAddr::V4(to) => (to.ip().to_ipv6_mapped(), 0),
                    SocketAddr::V6(to) => (*to.ip(), to.scope_id()),
                };
                raw.bytes[8..24].copy_from_slice(&ip.octets());
                raw.bytes[24..].copy_from_slice(&scope.to_ne_bytes());
                raw.length = 28;
                libc::AF_INET6
            }
        };
        let family = libc::sa_family_t::try_from(family).unwrap_or_default();
        raw.bytes[..2].copy_from_slice(&family.to_ne_bytes());
        Ok(raw)
    }
}

impl AsFd for Udp {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn without_ipv6(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL))
}

fn is_offload_error(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::IO | Errno::INVAL | Errno::MSGSIZE)
    )
}

/// Parses a socket address. Returns `None` for other families.
fn address(raw: &RawAddress) -> Option<SocketAddr> {
    let port = u16::from_be_bytes([raw.bytes[2], raw.bytes[3]]);
    match raw.length {
        16 => {
            let ip: &[u8; 4] = raw.bytes[4..].first_chunk()?;
            Some(SocketAddr::new(IpAddr::from(*ip), port))
        }
        28 => {
            let ip: &[u8; 16] = raw.bytes[8..].first_chunk()?;
            let ip = IpAddr::from(*ip).to_canonical();
            let scope = u32::from_ne_bytes(*raw.bytes[24..].first_chunk()?);
            Some(match ip {
                IpAddr::V4(_) => SocketAddr::new(ip, port),
                IpAddr::V6(ip) => std::net::SocketAddrV6::new(ip, port, 0, scope).into(),
            })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::Udp;
    use std::net::SocketAddr;

    #[test]
    fn sends_and_receives_bursts_in_both_families() {
        let one = Udp::open(1, 0, 0).unwrap().remove(0);
        let two = Udp::open(2, 0, 0).unwrap();
        let port = two[0].port().unwrap();
        assert_eq!(two[1].port().unwrap(), port);
        let mut targets = vec![SocketAddr::from(([127, 0, 0, 1], port))];
        if one.v6 {
            targets.push(SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, port)));
        }
        for target in targets {
            let bytes: Vec<u8> = (0..10_500_u32).map(|n| u8::try_from(n % 255).unwrap()).collect();
            one.send(target, &bytes, 1000).unwrap();
            let mut received = Vec::new();
            let mut buffer = vec![0; 65_536];
            while received.len() < bytes.len() {
                let bursts = two.iter().map(|socket| {
                    socket
                        .receive(&mut buffer)
                        .unwrap()
                        .map(|burst| (burst, buffer[..burst.length].to_vec()))
                });
                for (burst, bytes) in bursts.flatten() {
                    assert_eq!(burst.from, SocketAddr::new(target.ip(), one.port().unwrap()));
                    assert!(burst.segment <= 1000);
                    received.extend(bytes);
                }
            }
            assert_eq!(received, bytes);
        }
    }
}
