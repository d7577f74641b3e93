//! The rtnetlink requests that plans consist of, and their encoding.

use std::net::IpAddr;
use std::os::fd::RawFd;

use super::{
    FdbEntry, LinkAddress, MarkRule, MarkedRoute, MeshLink, Neighbour, RTPROT_SHOAL, Route, SubinterfaceLink,
    TunnelLink, Via, VlanLink, classifier,
};
use crate::address::Mac;
use crate::netlink::{Batch, Message};
use crate::nft::Family;

pub(super) const RTM_NEWLINK: u16 = 16;
pub(super) const RTM_DELLINK: u16 = 17;
pub(super) const RTM_GETLINK: u16 = 18;
pub(super) const RTM_NEWADDR: u16 = 20;
pub(super) const RTM_DELADDR: u16 = 21;
pub(super) const RTM_GETADDR: u16 = 22;
pub(super) const RTM_NEWROUTE: u16 = 24;
pub(super) const RTM_DELROUTE: u16 = 25;
pub(super) const RTM_GETROUTE: u16 = 26;
pub(super) const RTM_NEWNEIGH: u16 = 28;
pub(super) const RTM_DELNEIGH: u16 = 29;
pub(super) const RTM_GETNEIGH: u16 = 30;

pub(super) const REPLACE: u16 = 0x100;
pub(super) const EXCLUSIVE: u16 = 0x200;
pub(super) const CREATE: u16 = 0x400;

pub(super) const IFLA_ADDRESS: u16 = 1;
pub(super) const IFLA_IFNAME: u16 = 3;
pub(super) const IFLA_MTU: u16 = 4;
pub(super) const IFLA_OPERSTATE: u16 = 16;
/// RFC 2863's "up".
pub(super) const IF_OPER_UP: u8 = 6;
pub(super) const IFLA_LINKINFO: u16 = 18;
pub(super) const IFLA_IFALIAS: u16 = 20;
const IFLA_AF_SPEC: u16 = 26;
pub(super) const IFLA_NET_NS_FD: u16 = 28;
pub(super) const IFLA_LINK_NETNSID: u16 = 37;
pub(super) const IFLA_INFO_KIND: u16 = 1;
pub(super) const IFLA_INFO_DATA: u16 = 2;
const VETH_INFO_PEER: u16 = 1;
const IFLA_INET6_ADDR_GEN_MODE: u16 = 8;
const IN6_ADDR_GEN_MODE_NONE: u8 = 1;
pub(super) const IFF_UP: u32 = 1;

pub(super) const IFA_ADDRESS: u16 = 1;
pub(super) const IFA_LOCAL: u16 = 2;
/// Skips duplicate address detection, so the address is usable immediately.
const IFA_F_NODAD: u8 = 2;

pub(super) const RTA_DST: u16 = 1;
pub(super) const RTA_OIF: u16 = 4;
pub(super) const RTA_GATEWAY: u16 = 5;
pub(super) const RTA_PRIORITY: u16 = 6;
pub(super) const RTA_PREFSRC: u16 = 7;
pub(super) const RTA_METRICS: u16 = 8;
pub(super) const RTAX_MTU: u16 = 2;
pub(super) const RTA_TABLE: u16 = 15;
pub(super) const RT_TABLE_MAIN: u8 = 254;
pub(super) const RT_TABLE_LOCAL: u8 = 255;
pub(super) const RTN_LOCAL: u8 = 2;
pub(super) const RTN_UNICAST: u8 = 1;
pub(super) const RTN_UNREACHABLE: u8 = 7;
const RT_SCOPE_UNIVERSE: u8 = 0;
pub(super) const RT_SCOPE_LINK: u8 = 253;
pub(super) const RTNH_F_ONLINK: u32 = 4;

/// The metric of [`Via::Fallback`]: above the defaults of the kernel and of network managers.
pub(super) const FALLBACK_METRIC: u32 = 8300;

pub(super) const NDA_DST: u16 = 1;
pub(super) const NDA_LLADDR: u16 = 2;
pub(super) const NUD_PERMANENT: u16 = 0x80;

/// One end of a veth pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VethEnd {
    /// The interface index. The caller chooses it, so that later requests in the same batch can refer to the
    /// link.
    pub index: u32,
    /// The interface name.
    pub name: String,
    /// The MAC address.
    pub mac: Mac,
}

/// An rtnetlink request. `N` identifies namespaces. New links start down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request<N> {
    /// Creates a veth pair with one end here and the other in `namespace`.
    AddVeth {
        /// The end in the current namespace.
        here: VethEnd,
        /// The other end.
        there: VethEnd,
        /// The namespace of the other end.
        namespace: N,
        /// The MTU of both ends.
        mtu: u32,
    },
    /// Creates a VXLAN link in `namespace`.
    AddTunnel {
        /// The link.
        link: TunnelLink,
        /// The link's namespace.
        namespace: N,
    },
    /// Creates a kernel WireGuard link in `namespace`.
    AddMesh {
        /// The link.
        link: MeshLink,
        /// The link's namespace.
        namespace: N,
    },
    /// Creates a macvlan or ipvlan link in `namespace`, with a parent in the current namespace.
    AddSubinterface {
        /// The link.
        link: SubinterfaceLink,
        /// The link's namespace.
        namespace: N,
    },
    /// Creates a VLAN link in the current namespace.
    AddVlan(VlanLink),
    /// Sets a link's alias and disables its automatic IPv6 link-local address. Neither can be set when a veth
    /// pair is created.
    Mark {
        /// The link's index.
        link: u32,
        /// The alias.
        alias: String,
        /// Whether the namespace has IPv6.
        v6: bool,
    },
    /// Adds the `clsact` qdisc, to which programs attach. The link must be down, because adding it to a
    /// running link loses packets. A kernel without `clsact` is not an error.
    AddClsact(u32),
    /// Brings a link up.
    Up(u32),
    /// Sets a link's MTU.
    Mtu {
        /// The link's index.
        link: u32,
        /// The MTU in bytes.
        mtu: u32,
    },
    /// Removes a link.
    RemoveLink(u32),
    /// Adds an address to a link.
    AddAddress(LinkAddress),
    /// Removes an address.
    RemoveAddress(LinkAddress),
    /// Adds a route, replacing any to the same destination.
    SetRoute(Route),
    /// Removes one of Shoal's routes.
    RemoveRoute(Route),
    /// Adds a permanent neighbour, replacing any entry for that address.
    SetNeighbour(Neighbour),
    /// Removes a neighbour.
    RemoveNeighbour(Neighbour),
    /// Adds an FDB entry, replacing any for that MAC address.
    SetForwarding(FdbEntry),
    /// Removes an FDB entry.
    RemoveForwarding(FdbEntry),
    /// Adds a rule that routes marked packets by a separate table.
    AddMarkRule(MarkRule),
    /// Removes such a rule.
    RemoveMarkRule(MarkRule),
    /// Adds or replaces the default route of such a table.
    SetMarkedRoute(MarkedRoute),
    /// Removes such a route.
    RemoveMarkedRoute(MarkedRoute),
}

impl<N> Request<N> {
    /// Returns whether the request adds or changes an object, rather than removing one.
    pub(crate) fn adds(&self) -> bool {
        !matches!(
            self,
            Self::RemoveLink(_)
                | Self::RemoveAddress(_)
                | Self::RemoveRoute(_)
                | Self::RemoveNeighbour(_)
                | Self::RemoveForwarding(_)
                | Self::RemoveMarkRule(_)
                | Self::RemoveMarkedRoute(_)
        )
    }

    /// Returns the index of the link that the request needs.
    pub(crate) fn link(&self) -> Option<u32> {
        match self {
            Self::AddVeth { .. }
            | Self::AddTunnel { .. }
            | Self::AddMesh { .. }
            | Self::AddSubinterface { .. }
            | Self::AddVlan(_)
            | Self::AddMarkRule(_)
            | Self::RemoveMarkRule(_) => None,
            Self::Mark { link, .. }
            | Self::AddClsact(link)
            | Self::Up(link)
            | Self::Mtu { link, .. }
            | Self::RemoveLink(link) => Some(*link),
            Self::AddAddress(address) | Self::RemoveAddress(address) => Some(address.link),
            Self::SetRoute(route) | Self::RemoveRoute(route) => route.via.link(),
            Self::SetNeighbour(neighbour) | Self::RemoveNeighbour(neighbour) => Some(neighbour.link),
            Self::SetForwarding(entry) | Self::RemoveForwarding(entry) => Some(entry.link),
            Self::SetMarkedRoute(route) | Self::RemoveMarkedRoute(route) => Some(route.link),
        }
    }

    /// Appends the request to a batch.
    pub(crate) fn write(&self, batch: &mut Batch, descriptor: impl Fn(&N) -> RawFd) {
        match self {
            Self::AddVeth {
                here,
                there,
                namespace,
                mtu,
            } => {
                let header = link_header(here.index, 0, 0);
                let namespace = descriptor(namespace);
                batch.message(RTM_NEWLINK, CREATE | EXCLUSIVE, &header, |m| {
                    veth(m, (here, there), namespace, *mtu);
                });
            }
            Self::AddTunnel { link, namespace } => link.write(batch, descriptor(namespace)),
            Self::AddMesh { link, namespace } => link.write(batch, descriptor(namespace)),
            Self::AddSubinterface { link, namespace } => link.write(batch, descriptor(namespace)),
            Self::AddVlan(link) => link.write(batch),
            Self::Mark { link, alias, v6 } => batch.message(RTM_NEWLINK, 0, &link_header(*link, 0, 0), |m| {
                m.bytes(IFLA_IFALIAS, alias.as_bytes());
                if *v6 {
                    disable_link_local(m);
                }
            }),
            Self::AddClsact(link) => classifier::add_clsact(batch, *link),
            Self::Up(link) => batch.message(RTM_NEWLINK, 0, &link_header(*link, IFF_UP, IFF_UP), |_| {}),
            Self::Mtu { link, mtu } => batch.message(RTM_NEWLINK, 0, &link_header(*link, 0, 0), |m| {
                m.u32_ne(IFLA_MTU, *mtu);
            }),
            Self::RemoveLink(link) => batch.message(RTM_DELLINK, 0, &link_header(*link, 0, 0), |_| {}),
            Self::AddAddress(address) => write_address(batch, RTM_NEWADDR, CREATE | REPLACE, address),
            Self::RemoveAddress(address) => write_address(batch, RTM_DELADDR, 0, address),
            Self::SetRoute(route) => write_route(batch, RTM_NEWROUTE, CREATE | REPLACE, route),
            Self::RemoveRoute(route) => write_route(batch, RTM_DELROUTE, 0, route),
            Self::SetNeighbour(neighbour) => {
                write_neighbour(batch, RTM_NEWNEIGH, CREATE | REPLACE, neighbour);
            }
            Self::RemoveNeighbour(neighbour) => write_neighbour(batch, RTM_DELNEIGH, 0, neighbour),
            Self::SetForwarding(entry) | Self::RemoveForwarding(entry) => entry.write(batch, self.adds()),
            Self::AddMarkRule(rule) | Self::RemoveMarkRule(rule) => rule.write(batch, self.adds()),
            Self::SetMarkedRoute(route) | Self::RemoveMarkedRoute(route) => route.write(batch, self.adds()),
        }
    }
}

/// Encodes a `struct ifinfomsg`.
pub(super) fn link_header(index: u32, flags: u32, change: u32) -> [u8; 16] {
    let mut header = [0; 16];
    header[4..8].copy_from_slice(&index.to_ne_bytes());
    header[8..12].copy_from_slice(&flags.to_ne_bytes());
    header[12..16].copy_from_slice(&change.to_ne_bytes());
    header
}

fn veth(message: &mut Message<'_>, (here, there): (&VethEnd, &VethEnd), namespace: RawFd, mtu: u32) {
    let end = |message: &mut Message<'_>, end: &VethEnd| {
        message
            .text(IFLA_IFNAME, &end.name)
            .bytes(IFLA_ADDRESS, &end.mac.0);
        message.u32_ne(IFLA_MTU, mtu);
    };
    end(message, here);
    message.nest(IFLA_LINKINFO, |info| {
        info.text(IFLA_INFO_KIND, "veth");
        info.nest(IFLA_INFO_DATA, |data| {
            data.nest_after(VETH_INFO_PEER, &link_header(there.index, 0, 0), |peer| {
                end(peer, there);
                peer.u32_ne(IFLA_NET_NS_FD, u32::try_from(namespace).unwrap_or_default());
            });
        });
    });
}

/// Disables the link-local address. The link is configured statically and needs no neighbour discovery.
fn disable_link_local(message: &mut Message<'_>) {
    message.nest(IFLA_AF_SPEC, |families| {
        families.nest(u16::from(Family::V6.number()), |inet6| {
            inet6.u8(IFLA_INET6_ADDR_GEN_MODE, IN6_ADDR_GEN_MODE_NONE);
        });
    });
}

fn octets(address: IpAddr) -> ([u8; 16], usize) {
    let mut bytes = [0; 16];
    match address {
        IpAddr::V4(v4) => {
            bytes[..4].copy_from_slice(&v4.octets());
            (bytes, 4)
        }
        IpAddr::V6(v6) => (v6.octets(), 16),
    }
}

pub(super) fn put_address(message: &mut Message<'_>, kind: u16, address: IpAddr) {
    let (bytes, length) = octets(address);
    message.bytes(kind, &bytes[..length]);
}

fn write_address(batch: &mut Batch, kind: u16, flags: u16, address: &LinkAddress) {
    // struct ifaddrmsg: family, length, flags, scope, link.
    let [a, b, c, d] = address.link.to_ne_bytes();
    let family = Family::of(address.address);
    let nodad = if family == Family::V6 { IFA_F_NODAD } else { 0 };
    let header = [family.number(), address.length, nodad, 0, a, b, c, d];
    batch.message(kind, flags, &header, |m| {
        put_address(m, IFA_LOCAL, address.address);
        put_address(m, IFA_ADDRESS, address.address);
    });
}

fn write_route(batch: &mut Batch, kind: u16, flags: u16, route: &Route) {
    let (action, scope, on_link) = match route.via {
        Via::Link(_) => (RTN_UNICAST, RT_SCOPE_LINK, 0),
        Via::Gateway(..) | Via::GatewayWithMtu(..) | Via::Fallback(..) => {
            (RTN_UNICAST, RT_SCOPE_UNIVERSE, RTNH_F_ONLINK)
        }
        Via::Unreachable => (RTN_UNREACHABLE, RT_SCOPE_UNIVERSE, 0),
    };
    let family = Family::of(route.to.address());
    let scope = if family == Family::V6 {
        RT_SCOPE_UNIVERSE
    } else {
        scope
    };
    // struct rtmsg: family, lengths of destination and source, tos, table, protocol, scope, type, flags.
    let mut header = [0; 12];
    header[..2].copy_from_slice(&[family.number(), route.to.length()]);
    header[4..8].copy_from_slice(&[RT_TABLE_MAIN, RTPROT_SHOAL, scope, action]);
    header[8..].copy_from_slice(&on_link.to_ne_bytes());
    batch.message(kind, flags, &header, |m| {
        if route.to.length() > 0 {
            put_address(m, RTA_DST, route.to.address());
        }
        match route.via {
            Via::Link(link) => {
                m.u32_ne(RTA_OIF, link);
            }
            Via::Gateway(link, gateway)
            | Via::GatewayWithMtu(link, gateway, _)
            | Via::Fallback(link, gateway) => {
                put_address(m, RTA_GATEWAY, gateway);
                m.u32_ne(RTA_OIF, link);
            }
            Via::Unreachable => {}
        }
        if let Via::Fallback(..) = route.via {
            m.u32_ne(RTA_PRIORITY, FALLBACK_METRIC);
        }
        if let Via::GatewayWithMtu(.., mtu) = route.via {
            m.nest(RTA_METRICS, |metrics| {
                metrics.u32_ne(RTAX_MTU, mtu);
            });
        }
        if let Some(source) = route.source {
            put_address(m, RTA_PREFSRC, source);
        }
    });
}

fn write_neighbour(batch: &mut Batch, kind: u16, flags: u16, neighbour: &Neighbour) {
    // struct ndmsg: family, padding, link, state, flags, type.
    let mut header = [0; 12];
    header[0] = Family::of(neighbour.address).number();
    header[4..8].copy_from_slice(&neighbour.link.to_ne_bytes());
    header[8..10].copy_from_slice(&NUD_PERMANENT.to_ne_bytes());
    batch.message(kind, flags, &header, |m| {
        put_address(m, NDA_DST, neighbour.address);
        m.bytes(NDA_LLADDR, &neighbour.mac.0);
    });
}
