//! An rtnetlink client for links, addresses, routes and neighbours: batched requests and dumps.
//!
//! Shoal's objects are recognizable: links by their alias, routes by a protocol number, and neighbours by
//! being permanent.

mod classifier;
mod dump;
mod request;
mod subinterface;
mod tunnel;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub(crate) use classifier::Classifiers;
pub use dump::RouteSocket;
pub(crate) use dump::read_route;
pub use request::{Request, VethEnd};
pub use subinterface::{SubinterfaceLink, VlanLink};
pub use tunnel::{FdbEntry, MarkRule, MarkedRoute, MeshLink, TunnelLink};

use crate::address::{Mac, Prefix};
use crate::netlink::NetlinkError;

/// The `rtm_protocol` of Shoal's routes. The value is not registered to any other software.
pub const RTPROT_SHOAL: u8 = 83;

/// A link as dumped from the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkState {
    /// The interface index.
    pub index: u32,
    /// The interface name.
    pub name: String,
    /// The link type, such as `veth` or `vxlan`. Empty for physical devices and loopback.
    pub kind: String,
    /// The alias, as set by [`Request::Mark`].
    pub alias: String,
    /// The MAC address.
    pub mac: Option<Mac>,
    /// The MTU.
    pub mtu: u32,
    /// Whether the link is administratively up.
    pub up: bool,
    /// Whether the link is operationally up. The kernel sets this shortly after both ends are up, and drops
    /// packets until then.
    pub has_carrier: bool,
    /// For a veth link, the id that this namespace has assigned to the namespace of the other end.
    pub peer_nsid: Option<u32>,
}

/// An address assigned to a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkAddress {
    /// The link's index.
    pub link: u32,
    /// The address.
    pub address: IpAddr,
    /// The prefix length.
    pub length: u8,
}

/// A route of the main table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The destination.
    pub to: Prefix,
    /// The next hop or action.
    pub via: Via,
    /// The preferred source address for locally generated packets.
    pub source: Option<IpAddr>,
}

/// The next hop or action of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Via {
    /// Directly on this link.
    Link(u32),
    /// Through an on-link gateway, regardless of the link's addresses.
    Gateway(u32, IpAddr),
    /// Like [`Via::Gateway`], with a route MTU.
    GatewayWithMtu(u32, IpAddr, u32),
    /// Like [`Via::Gateway`], with a high metric: other programs can still add a route to the same destination.
    Fallback(u32, IpAddr),
    /// Rejected as unreachable.
    Unreachable,
}

impl Via {
    /// Returns the index of the output link.
    pub fn link(&self) -> Option<u32> {
        match self {
            Self::Link(link)
            | Self::Gateway(link, _)
            | Self::GatewayWithMtu(link, ..)
            | Self::Fallback(link, _) => Some(*link),
            Self::Unreachable => None,
        }
    }
}

/// A permanent neighbour entry, which needs no ARP or NDP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Neighbour {
    /// The link's index.
    pub link: u32,
    /// The IP address.
    pub address: IpAddr,
    /// The MAC address.
    pub mac: Mac,
}

/// Parses an address attribute.
pub(crate) fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => bytes.first_chunk::<4>().map(|b| Ipv4Addr::from(*b).into()),
        16 => bytes.first_chunk::<16>().map(|b| Ipv6Addr::from(*b).into()),
        _ => None,
    }
}

/// Returns whether an error only means that the object already exists (when adding) or is already gone (when
/// removing).
pub(crate) fn is_already_done(errno: rustix::io::Errno, adding: bool) -> bool {
    use rustix::io::Errno;
    if adding {
        errno == Errno::EXIST
    } else {
        matches!(
            errno,
            Errno::NOENT | Errno::SRCH | Errno::NODEV | Errno::ADDRNOTAVAIL
        )
    }
}

/// The result type of this module.
pub type Result<T> = std::result::Result<T, NetlinkError>;
