//! Probes the gateway through which visitors reach a floating address. A link can be dead although it has a carrier.

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::time::{Duration, Instant};

use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, connect, ipproto, recv, send, socket_with,
};

use super::{Lease, frames, kernel::Link};
use crate::rtnl::{RouteSocket, Via};

/// The number of echo requests, and the time for each reply.
const ECHOES: u32 = 2;
const ECHO_WAIT: Duration = Duration::from_millis(250);

/// ICMP's echo request with its checksum. The kernel computes that of `ICMPv6`.
const REQUEST_V4: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];
const REQUEST_V6: [u8; 8] = [128, 0, 0, 0, 0, 0, 0, 0];
const REPLY_V4: u8 = 0;
const REPLY_V6: u8 = 129;

/// The best response of a gateway. Some gateways ignore one or both kinds of probes from every host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayResponse {
    /// It responds to nothing.
    None,
    /// It responds only to ARP or neighbour discovery.
    Neighbour,
    /// It responds to an echo request.
    Echo,
}

/// Returns how the gateway on the address's link responds, or `None` if there is none. Blocks for up to 1.5 seconds.
pub fn probe_gateway(lease: &Lease) -> Option<GatewayResponse> {
    let link = Link::find(lease).ok()?;
    let routes = RouteSocket::open().and_then(|mut socket| socket.routes()).ok()?;
    let gateways = routes
        .iter()
        .filter(|found| !found.ours)
        .filter_map(|found| match found.route.via {
            Via::Gateway(index, gateway) if gateway.is_ipv4() == lease.address.is_ipv4() => {
                Some((found.route.to.length(), index, gateway))
            }
            _ => None,
        });
    // An address with a hook is on the loopback link, and its visitors come along the default route.
    let is_visitors_link = |index: u32| link.is_loopback || index as usize == link.socket_address.ifindex();
    let (_, index, gateway) = gateways.filter(|(_, index, _)| is_visitors_link(*index)).min()?;
    Some(if echoes(gateway, index).unwrap_or(false) {
        GatewayResponse::Echo
    } else if !link.is_loopback && frames::find_owner(&link, gateway).is_ok_and(|owner| owner.is_some()) {
        GatewayResponse::Neighbour
    } else {
        GatewayResponse::None
    })
}

fn echoes(gateway: IpAddr, link: u32) -> io::Result<bool> {
    let (family, protocol, request, target) = match gateway {
        IpAddr::V4(_) => (
            AddressFamily::INET,
            ipproto::ICMP,
            REQUEST_V4,
            SocketAddr::new(gateway, 0),
        ),
        IpAddr::V6(address) => (
            AddressFamily::INET6,
            ipproto::ICMPV6,
            REQUEST_V6,
            SocketAddrV6::new(address, 0, 0, link).into(),
        ),
    };
    let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(protocol))?;
    // The socket then receives only the gateway's packets.
    connect(&socket, &target)?;
    set_socket_timeout(&socket, Timeout::Recv, Some(ECHO_WAIT))?;
    for _ in 0..ECHOES {
        send(&socket, &request, SendFlags::empty())?;
        let start = Instant::now();
        let mut packet = [0; 64];
        while start.elapsed() < ECHO_WAIT && recv(&socket, &mut packet, RecvFlags::empty()).is_ok() {
            // Only an IPv4 socket delivers the IP header.
            let is_reply = match gateway {
                IpAddr::V4(_) => packet[usize::from(packet[0] & 0xf) * 4] == REPLY_V4,
                IpAddr::V6(_) => packet[0] == REPLY_V6,
            };
            if is_reply {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
