//! A UDP socket that answers each client from the address to which it has written.
//!
//! On a wildcard socket the kernel would choose the source by its routes, and a connected client would drop the reply.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

#[derive(Debug)]
pub(super) struct UdpListener(UdpSocket);

/// The two ends of a client's flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Client {
    pub(super) address: SocketAddr,
    /// The host's address for the replies. `None` leaves the choice to the kernel.
    local: Option<IpAddr>,
}

impl UdpListener {
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        match socket.local_addr()? {
            SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
        Ok(Self(socket))
    }

    /// Receives a datagram, and returns its length and sender.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Client)> {
        let mut control = nix::cmsg_space!(libc::in6_pktinfo);
        let receive = || {
            let mut parts = [IoSliceMut::new(buffer)];
            let message = recvmsg::<SockaddrStorage>(
                self.0.as_raw_fd(),
                &mut parts,
                Some(&mut control),
                MsgFlags::empty(),
            )?;
            let address = message.address.and_then(|from| {
                let v4 = from.as_sockaddr_in().map(|from| SocketAddr::from(*from));
                v4.or_else(|| from.as_sockaddr_in6().map(|from| SocketAddr::from(*from)))
            });
            let local = message.cmsgs()?.find_map(|control| match control {
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    Some(Ipv4Addr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()).into())
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
                _ => None,
            });
            let client = Client {
                address: address.ok_or(io::ErrorKind::AddrNotAvailable)?,
                local: local.filter(|local| !local.is_multicast()),
            };
            Ok((message.bytes, client))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }

    pub(super) async fn send(&self, datagram: &[u8], client: Client) -> io::Result<()> {
        let parts = [IoSlice::new(datagram)];
        let to = SockaddrStorage::from(client.address);
        let send_with = |control: &[ControlMessage<'_>]| {
            sendmsg(self.0.as_raw_fd(), &parts, control, MsgFlags::empty(), Some(&to))
        };
        let send = || {
            let sent = match client.local {
                None => send_with(&[]),
                Some(IpAddr::V4(local)) => send_with(&[ControlMessage::Ipv4PacketInfo(&libc::in_pktinfo {
                    ipi_ifindex: 0,
                    ipi_spec_dst: libc::in_addr {
                        s_addr: u32::from_ne_bytes(local.octets()),
                    },
                    ipi_addr: libc::in_addr { s_addr: 0 },
                })]),
                Some(IpAddr::V6(local)) => send_with(&[ControlMessage::Ipv6PacketInfo(&libc::in6_pktinfo {
                    ipi6_ifindex: 0,
                    ipi6_addr: libc::in6_addr {
                        s6_addr: local.octets(),
                    },
                })]),
            };
            Ok(sent.map(drop)?)
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replies_from_the_address_that_the_client_chose() {
        let socket = UdpSocket::bind("0.0.0.0:0").await.unwrap();
        let port = socket.local_addr().unwrap().port();
        let listener = UdpListener::new(socket).unwrap();
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.send_to(b"ping", ("127.0.0.2", port)).await.unwrap();
        let mut buffer = [0; 8];
        let (length, sender) = listener.receive(&mut buffer).await.unwrap();
        listener.send(&buffer[..length], sender).await.unwrap();
        let (length, from) = client.recv_from(&mut buffer).await.unwrap();
        assert_eq!(
            (&buffer[..length], from),
            (&b"ping"[..], ([127, 0, 0, 2], port).into())
        );
    }
}
