//! Encodes and parses the links to other nodes (VXLAN and kernel WireGuard) and the objects that select a
//! packet's destination node: FDB entries, mark rules and their routes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::request::{
    CREATE, EXCLUSIVE, IFLA_ADDRESS, IFLA_IFNAME, IFLA_INFO_DATA, IFLA_INFO_KIND, IFLA_LINKINFO, IFLA_MTU,
    IFLA_NET_NS_FD, NDA_DST, NDA_LLADDR, NUD_PERMANENT, REPLACE, RT_SCOPE_LINK, RTA_GATEWAY, RTA_METRICS,
    RTA_OIF, RTA_TABLE, RTAX_MTU, RTM_DELNEIGH, RTM_DELROUTE, RTM_NEWLINK, RTM_NEWNEIGH, RTM_NEWROUTE,
    RTN_UNICAST, RTNH_F_ONLINK, link_header, put_address,
};
use super::{RTPROT_SHOAL, parse_address};
use crate::address::Mac;
use crate::netlink::{Batch, attributes, u16_ne, u32_ne};
use crate::nft::Family;

pub(super) const RTM_NEWRULE: u16 = 32;
pub(super) const RTM_DELRULE: u16 = 33;
pub(super) const RTM_GETRULE: u16 = 34;

const IFLA_VXLAN_ID: u16 = 1;
const IFLA_VXLAN_LOCAL: u16 = 4;
const IFLA_VXLAN_LEARNING: u16 = 7;
const IFLA_VXLAN_PORT: u16 = 15;
const IFLA_VXLAN_LOCAL6: u16 = 17;
const IFLA_VXLAN_DF: u16 = 29;
/// `VXLAN_DF_INHERIT`: copies the don't-fragment bit to the outer header, so that the sender learns of a
/// smaller path MTU.
const DF_INHERIT: u8 = 2;

/// `AF_BRIDGE`: the family of FDB entries.
pub(super) const AF_BRIDGE: u8 = 7;
/// The entry belongs to the link itself, not to a bridge above it.
const NTF_SELF: u8 = 2;

const FR_ACT_TO_TBL: u8 = 1;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FRA_FWMASK: u16 = 16;
const FRA_PROTOCOL: u16 = 21;
/// The priority of Shoal's policy routing rules. They run before the rule for the main table, which has
/// 32,766.
const RULE_PRIORITY: u32 = 1000;
const MAIN_TABLE: u32 = 254;

/// A VXLAN link. Its UDP socket stays in the namespace in which the link is created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelLink {
    /// The interface index.
    pub index: u32,
    /// The interface name.
    pub name: String,
    /// The MAC address.
    pub mac: Mac,
    /// The MTU.
    pub mtu: u32,
    /// The outer source address.
    pub address: IpAddr,
    /// The UDP port on both ends.
    pub port: u16,
    /// The VXLAN network identifier.
    pub id: u32,
}

/// A kernel WireGuard link. Its UDP socket stays in the namespace in which the link is created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshLink {
    /// The interface index.
    pub index: u32,
    /// The interface name.
    pub name: String,
    /// The MTU.
    pub mtu: u32,
}

/// An FDB entry: the node to which a tunnel sends frames for a MAC address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FdbEntry {
    /// The tunnel link's index.
    pub link: u32,
    /// The MAC address of the remote end.
    pub mac: Mac,
    /// The address of the node.
    pub node: IpAddr,
}

/// A policy routing rule: packets with the mark use the table with the same number.
///
/// The kernel tries the rules one by one. The rule for [`MarkRule::UNMARKED`] comes first and selects the main
/// table, so that most packets skip the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MarkRule {
    /// The packets' family.
    pub family: Family,
    /// The mark.
    pub mark: u32,
}

/// The default route of the table that a [`MarkRule`] selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MarkedRoute {
    /// The mark, which is also the table number.
    pub mark: u32,
    /// The index of the output link.
    pub link: u32,
    /// The gateway, or the unspecified address on a link without neighbours.
    pub gateway: IpAddr,
    /// The path MTU, if it is below the link's MTU.
    pub path_mtu: Option<u32>,
}

impl TunnelLink {
    pub(super) fn write(&self, batch: &mut Batch, namespace: std::os::fd::RawFd) {
        let header = link_header(self.index, 0, 0);
        batch.message(RTM_NEWLINK, CREATE | EXCLUSIVE, &header, |m| {
            m.text(IFLA_IFNAME, &self.name).bytes(IFLA_ADDRESS, &self.mac.0);
            m.u32_ne(IFLA_MTU, self.mtu);
            m.u32_ne(IFLA_NET_NS_FD, u32::try_from(namespace).unwrap_or_default());
            m.nest(IFLA_LINKINFO, |info| {
                info.text(IFLA_INFO_KIND, "vxlan");
                info.nest(IFLA_INFO_DATA, |data| {
                    data.u32_ne(IFLA_VXLAN_ID, self.id)
                        .u16_be(IFLA_VXLAN_PORT, self.port)
                        .u8(IFLA_VXLAN_LEARNING, 0)
                        .u8(IFLA_VXLAN_DF, DF_INHERIT);
                    let local = match self.address {
                        IpAddr::V4(_) => IFLA_VXLAN_LOCAL,
                        IpAddr::V6(_) => IFLA_VXLAN_LOCAL6,
                    };
                    put_address(data, local, self.address);
                });
            });
        });
    }
}

impl MeshLink {
    pub(super) fn write(&self, batch: &mut Batch, namespace: std::os::fd::RawFd) {
        let header = link_header(self.index, 0, 0);
        batch.message(RTM_NEWLINK, CREATE | EXCLUSIVE, &header, |m| {
            m.text(IFLA_IFNAME, &self.name).u32_ne(IFLA_MTU, self.mtu);
            m.u32_ne(IFLA_NET_NS_FD, u32::try_from(namespace).unwrap_or_default());
            m.nest(IFLA_LINKINFO, |info| {
                info.text(IFLA_INFO_KIND, "wireguard");
            });
        });
    }
}

impl FdbEntry {
    pub(super) fn write(&self, batch: &mut Batch, adds: bool) {
        let (kind, flags) = if adds {
            (RTM_NEWNEIGH, CREATE | REPLACE)
        } else {
            (RTM_DELNEIGH, 0)
        };
        // struct ndmsg: family, padding, link, state, flags, type.
        let mut header = [0; 12];
        header[0] = AF_BRIDGE;
        header[4..8].copy_from_slice(&self.link.to_ne_bytes());
        header[8..10].copy_from_slice(&NUD_PERMANENT.to_ne_bytes());
        header[10] = NTF_SELF;
        batch.message(kind, flags, &header, |m| {
            m.bytes(NDA_LLADDR, &self.mac.0);
            put_address(m, NDA_DST, self.node);
        });
    }

    pub(super) fn read(body: &[u8]) -> Option<Self> {
        let (header, list) = body.split_at_checked(12)?;
        if header[0] != AF_BRIDGE || u16_ne(&header[8..])? & NUD_PERMANENT == 0 {
            return None;
        }
        let list = attributes(list);
        Some(Self {
            link: u32_ne(&header[4..])?,
            mac: list
                .clone()
                .get(NDA_LLADDR)
                .and_then(|b| b.try_into().ok())
                .map(Mac)?,
            node: list.get(NDA_DST).and_then(parse_address)?,
        })
    }
}

impl MarkRule {
    /// The mark of a packet that has none.
    pub const UNMARKED: u32 = 0;

    /// Returns the rule's priority and table.
    fn placement(self) -> (u32, u32) {
        match self.mark {
            Self::UNMARKED => (RULE_PRIORITY - 1, MAIN_TABLE),
            mark => (RULE_PRIORITY, mark),
        }
    }

    pub(super) fn write(&self, batch: &mut Batch, adds: bool) {
        let (kind, flags) = if adds {
            (RTM_NEWRULE, CREATE | EXCLUSIVE)
        } else {
            (RTM_DELRULE, 0)
        };
        // struct fib_rule_hdr: family, lengths of destination and source, tos, table, two reserved, action, flags.
        let mut header = [0; 12];
        header[0] = self.family.number();
        header[7] = FR_ACT_TO_TBL;
        let (priority, table) = self.placement();
        batch.message(kind, flags, &header, |m| {
            m.u32_ne(FRA_PRIORITY, priority)
                .u32_ne(FRA_FWMARK, self.mark)
                .u32_ne(FRA_FWMASK, u32::MAX)
                .u32_ne(FRA_TABLE, table)
                .u8(FRA_PROTOCOL, RTPROT_SHOAL);
        });
    }

    pub(super) fn read(body: &[u8]) -> Option<Self> {
        let (header, list) = body.split_at_checked(12)?;
        let list = attributes(list);
        let number = |kind| list.clone().get(kind).and_then(u32_ne);
        let mark = number(FRA_FWMARK).unwrap_or(Self::UNMARKED);
        let family = Family::ALL
            .into_iter()
            .find(|family| family.number() == header[0])?;
        let rule = Self { family, mark };
        let (_, table) = rule.placement();
        let ours =
            list.clone().get(FRA_PROTOCOL) == Some(&[RTPROT_SHOAL]) && number(FRA_TABLE) == Some(table);
        ours.then_some(rule)
    }
}

impl MarkedRoute {
    pub(super) fn write(&self, batch: &mut Batch, adds: bool) {
        let (kind, flags) = if adds {
            (RTM_NEWROUTE, CREATE | REPLACE)
        } else {
            (RTM_DELROUTE, 0)
        };
        // struct rtmsg: family, lengths of destination and source, tos, table, protocol, scope, type, flags.
        let mut header = [0; 12];
        header[0] = Family::of(self.gateway).number();
        header[5] = RTPROT_SHOAL;
        header[7] = RTN_UNICAST;
        let neighbour = !self.gateway.is_unspecified();
        if neighbour {
            header[8..].copy_from_slice(&RTNH_F_ONLINK.to_ne_bytes());
        } else if self.gateway.is_ipv4() {
            header[6] = RT_SCOPE_LINK;
        }
        batch.message(kind, flags, &header, |m| {
            m.u32_ne(RTA_TABLE, self.mark).u32_ne(RTA_OIF, self.link);
            if neighbour {
                put_address(m, RTA_GATEWAY, self.gateway);
            }
            if let Some(mtu) = self.path_mtu {
                m.nest(RTA_METRICS, |metrics| {
                    metrics.u32_ne(RTAX_MTU, mtu);
                });
            }
        });
    }

    /// Parses a default route of Shoal's. Skips table numbers up to 255, which include the kernel's own.
    pub(super) fn read(body: &[u8]) -> Option<Self> {
        let (header, list) = body.split_at_checked(12)?;
        let list = attributes(list);
        let number = |kind| list.clone().get(kind).and_then(u32_ne);
        let mark = number(RTA_TABLE).filter(|table| *table > 255)?;
        let ours = header[1] == 0 && header[5] == RTPROT_SHOAL && header[7] == RTN_UNICAST;
        let unspecified = if header[0] == Family::V4.number() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED)
        } else {
            IpAddr::V6(Ipv6Addr::UNSPECIFIED)
        };
        let found = Self {
            mark,
            link: number(RTA_OIF)?,
            gateway: list
                .clone()
                .get(RTA_GATEWAY)
                .map_or(Some(unspecified), parse_address)?,
            path_mtu: attributes(list.clone().get(RTA_METRICS).unwrap_or_default())
                .get(RTAX_MTU)
                .and_then(u32_ne),
        };
        ours.then_some(found)
    }
}
