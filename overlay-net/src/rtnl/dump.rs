//! The rtnetlink socket, and the parsers for its dumps.
//!
//! Objects that this crate cannot represent, such as multipath routes or routes in other tables, are skipped.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, BorrowedFd, RawFd};

use rustix::io::Errno;

use super::request::{
    FALLBACK_METRIC, IF_OPER_UP, IFA_ADDRESS, IFA_LOCAL, IFF_UP, IFLA_ADDRESS, IFLA_IFALIAS, IFLA_IFNAME,
    IFLA_INFO_KIND, IFLA_LINK_NETNSID, IFLA_LINKINFO, IFLA_MTU, IFLA_OPERSTATE, NDA_DST, NDA_LLADDR,
    NUD_PERMANENT, RT_TABLE_LOCAL, RT_TABLE_MAIN, RTA_DST, RTA_GATEWAY, RTA_METRICS, RTA_OIF, RTA_PREFSRC,
    RTA_PRIORITY, RTA_TABLE, RTAX_MTU, RTM_GETADDR, RTM_GETLINK, RTM_GETNEIGH, RTM_GETROUTE, RTN_LOCAL,
    RTN_UNICAST, RTN_UNREACHABLE, Request, link_header, put_address,
};
use super::tunnel::{AF_BRIDGE, RTM_GETRULE};
use super::{
    FdbEntry, LinkAddress, LinkState, MarkRule, MarkedRoute, Neighbour, RTPROT_SHOAL, Result, Route, Via,
    is_already_done, parse_address,
};
use crate::address::{Mac, Prefix};
use crate::netlink::{Batch, Failure, Protocol, Socket, attributes, u16_ne, u32_ne};
use crate::nft::Family;

/// A socket for links, addresses, routes and neighbours of one namespace.
#[derive(Debug)]
pub struct RouteSocket(Socket);

/// A dumped route, created by Shoal or by others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnyRoute {
    /// The route.
    pub route: Route,
    /// Whether Shoal created the route.
    pub ours: bool,
}

impl RouteSocket {
    /// Opens a socket in the calling thread's namespace.
    pub fn open() -> Result<Self> {
        Socket::open(Protocol::Route).map(Self)
    }

    /// Opens a socket with the given port id, if that is free.
    pub fn open_as(port_id: u32) -> Result<Self> {
        Socket::open_as(Protocol::Route, port_id).map(Self)
    }

    /// Returns the port id that identifies this socket's changes in notifications.
    pub fn port_id(&self) -> Result<u32> {
        self.0.port_id()
    }

    pub(super) fn socket(&mut self) -> &mut Socket {
        &mut self.0
    }

    /// Sends requests as one batch. The kernel attempts all of them. Returns the failures, except for objects
    /// that already exist or are already gone.
    pub fn send<N>(
        &mut self,
        requests: &[Request<N>],
        descriptor: impl Fn(&N) -> RawFd,
    ) -> Result<Vec<Failure>> {
        let mut batch = Batch::new();
        for request in requests {
            request.write(&mut batch, &descriptor);
        }
        let mut failures = self.0.send(&batch)?;
        failures.retain(|failure| {
            let request = requests.get(failure.message as usize);
            !request.is_some_and(|request| {
                matches!(request, Request::AddClsact(_)) || is_already_done(failure.errno, request.adds())
            })
        });
        Ok(failures)
    }

    /// Dumps all links.
    pub fn links(&mut self) -> Result<Vec<LinkState>> {
        self.0.dump(
            RTM_GETLINK,
            &link_header(0, 0, 0),
            |_| {},
            Vec::new,
            |links, _, body| {
                links.extend(read_link(body));
            },
        )
    }

    /// Returns the link with this name.
    pub fn link(&mut self, name: &str) -> Result<Option<LinkState>> {
        let found = self.0.get(RTM_GETLINK, &link_header(0, 0, 0), |m| {
            m.text(IFLA_IFNAME, name);
        })?;
        Ok(found.and_then(|(_, body)| read_link(&body)))
    }

    /// Returns the link with this index.
    pub fn link_by_index(&mut self, index: u32) -> Result<Option<LinkState>> {
        let found = self.0.get(RTM_GETLINK, &link_header(index, 0, 0), |_| {})?;
        Ok(found.and_then(|(_, body)| read_link(&body)))
    }

    /// Dumps all addresses.
    pub fn addresses(&mut self) -> Result<Vec<LinkAddress>> {
        self.0.dump(
            RTM_GETADDR,
            &[0; 8],
            |_| {},
            Vec::new,
            |addresses, _, body| {
                addresses.extend(read_address(body));
            },
        )
    }

    /// Dumps the routes of the main table that this crate can represent.
    pub fn routes(&mut self) -> Result<Vec<AnyRoute>> {
        let mut header = [0; 12];
        header[4] = RT_TABLE_MAIN;
        // Dump each family separately.
        let mut all = Vec::new();
        for family in Family::ALL {
            header[0] = family.number();
            let table = |m: &mut crate::netlink::Message<'_>| {
                m.u32_ne(RTA_TABLE, u32::from(RT_TABLE_MAIN));
            };
            let found = self
                .0
                .dump(RTM_GETROUTE, &header, table, Vec::new, |routes, _, body| {
                    routes.extend(read_route(body));
                });
            match found {
                Ok(found) => all.extend(found),
                // The table does not exist yet, so there are no routes.
                Err(crate::netlink::NetlinkError::Refused(failure)) if failure.errno == Errno::NOENT => {}
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }

    /// Returns the IPv6 addresses that have a local route. The kernel adds it shortly after the address and
    /// accepts no packets until then.
    pub fn local_v6_addresses(&mut self) -> Result<BTreeSet<IpAddr>> {
        let mut header = [0; 12];
        header[0] = Family::V6.number();
        header[4] = RT_TABLE_LOCAL;
        let table = |m: &mut crate::netlink::Message<'_>| {
            m.u32_ne(RTA_TABLE, u32::from(RT_TABLE_LOCAL));
        };
        self.0.dump(
            RTM_GETROUTE,
            &header,
            table,
            BTreeSet::new,
            |addresses, _, body| {
                let Some((header, list)) = body.split_at_checked(12) else {
                    return;
                };
                if header[4] == RT_TABLE_LOCAL && header[7] == RTN_LOCAL {
                    addresses.extend(attributes(list).get(RTA_DST).and_then(parse_address));
                }
            },
        )
    }

    /// Returns the neighbour with this address on a link, if it is permanent.
    pub fn neighbour(&mut self, link: u32, address: IpAddr) -> Result<Option<Neighbour>> {
        let mut header = [0; 12];
        header[0] = Family::of(address).number();
        header[4..8].copy_from_slice(&link.to_ne_bytes());
        let found = self
            .0
            .get(RTM_GETNEIGH, &header, |m| put_address(m, NDA_DST, address));
        match found {
            // The kernel has no IPv6.
            Err(crate::netlink::NetlinkError::Refused(failure)) if failure.errno == Errno::AFNOSUPPORT => {
                Ok(None)
            }
            found => Ok(found?.and_then(|(_, body)| read_neighbour(&body))),
        }
    }

    /// Dumps all permanent neighbours. The kernel scans those of all namespaces to find them.
    pub fn neighbours(&mut self) -> Result<Vec<Neighbour>> {
        self.0.dump(
            RTM_GETNEIGH,
            &[0; 12],
            |_| {},
            Vec::new,
            |neighbours, _, body| {
                neighbours.extend(read_neighbour(body));
            },
        )
    }

    /// Dumps the FDB entries of a tunnel.
    pub fn forwardings(&mut self, link: u32) -> Result<Vec<FdbEntry>> {
        let mut header = [0; 12];
        header[0] = AF_BRIDGE;
        header[4..8].copy_from_slice(&link.to_ne_bytes());
        self.0.dump(
            RTM_GETNEIGH,
            &header,
            |_| {},
            Vec::new,
            |entries, _, body| {
                entries.extend(FdbEntry::read(body).filter(|entry| entry.link == link));
            },
        )
    }

    /// Dumps Shoal's policy routing rules.
    pub fn mark_rules(&mut self) -> Result<Vec<MarkRule>> {
        self.dump_both_families(RTM_GETRULE, 0, MarkRule::read)
    }

    /// Dumps the default routes of the tables that those rules select.
    pub fn marked_routes(&mut self) -> Result<Vec<MarkedRoute>> {
        self.dump_both_families(RTM_GETROUTE, RTPROT_SHOAL, MarkedRoute::read)
    }

    /// Runs one dump per family. `protocol` filters routes by their creator.
    fn dump_both_families<T>(
        &mut self,
        kind: u16,
        protocol: u8,
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<Vec<T>> {
        let mut all = Vec::new();
        for family in Family::ALL {
            let mut header = [0; 12];
            header[0] = family.number();
            header[5] = protocol;
            let each = |found: &mut Vec<T>, _, body: &[u8]| found.extend(read(body));
            match self.0.dump(kind, &header, |_| {}, Vec::new, each) {
                Ok(found) => all.extend(found),
                // The kernel has no IPv6.
                Err(crate::netlink::NetlinkError::Refused(failure))
                    if matches!(failure.errno, Errno::OPNOTSUPP | Errno::AFNOSUPPORT) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }
}

impl AsFd for RouteSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

fn read_link(body: &[u8]) -> Option<LinkState> {
    let (header, list) = body.split_at_checked(16)?;
    let list = attributes(list);
    let info = attributes(list.clone().get(IFLA_LINKINFO).unwrap_or_default());
    let text = |kind| list.clone().text(kind).unwrap_or_default().to_owned();
    Some(LinkState {
        index: u32_ne(&header[4..])?,
        name: text(IFLA_IFNAME),
        kind: info.text(IFLA_INFO_KIND).unwrap_or_default().to_owned(),
        alias: text(IFLA_IFALIAS),
        mac: list
            .clone()
            .get(IFLA_ADDRESS)
            .and_then(|b| b.try_into().ok())
            .map(Mac),
        mtu: list.clone().get(IFLA_MTU).and_then(u32_ne).unwrap_or_default(),
        up: u32_ne(&header[8..])? & IFF_UP != 0,
        has_carrier: list.clone().get(IFLA_OPERSTATE).and_then(<[u8]>::first) == Some(&IF_OPER_UP),
        peer_nsid: list.get(IFLA_LINK_NETNSID).and_then(u32_ne),
    })
}

fn read_address(body: &[u8]) -> Option<LinkAddress> {
    let (header, list) = body.split_at_checked(8)?;
    let list = attributes(list);
    // On a point-to-point link, IFA_ADDRESS is the peer's address.
    let bytes = list.clone().get(IFA_LOCAL).or_else(|| list.get(IFA_ADDRESS))?;
    Some(LinkAddress {
        link: u32_ne(&header[4..])?,
        address: parse_address(bytes)?,
        length: header[1],
    })
}

/// Parses a route of the main table from a dump or notification. Returns `None` if this crate cannot
/// represent it.
pub(crate) fn read_route(body: &[u8]) -> Option<AnyRoute> {
    let (header, list) = body.split_at_checked(12)?;
    let list = attributes(list);
    let unspecified: IpAddr = match header[0] {
        2 => Ipv4Addr::UNSPECIFIED.into(),
        10 => Ipv6Addr::UNSPECIFIED.into(),
        _ => return None,
    };
    if header[4] != RT_TABLE_MAIN {
        return None;
    }
    let to = list
        .clone()
        .get(RTA_DST)
        .map_or(Some(unspecified), parse_address)?;
    let link = list.clone().get(RTA_OIF).and_then(u32_ne);
    let gateway = list.clone().get(RTA_GATEWAY).and_then(parse_address);
    let metrics = attributes(list.clone().get(RTA_METRICS).unwrap_or_default());
    let mtu = metrics.get(RTAX_MTU).and_then(u32_ne);
    let metric = list.clone().get(RTA_PRIORITY).and_then(u32_ne);
    let ours = header[5] == RTPROT_SHOAL;
    let via = match (header[7], link, gateway) {
        (RTN_UNREACHABLE, ..) => Via::Unreachable,
        (RTN_UNICAST, Some(link), Some(gateway)) => match mtu {
            Some(mtu) if ours => Via::GatewayWithMtu(link, gateway, mtu),
            _ if ours && metric == Some(FALLBACK_METRIC) => Via::Fallback(link, gateway),
            _ => Via::Gateway(link, gateway),
        },
        (RTN_UNICAST, Some(link), None) => Via::Link(link),
        _ => return None,
    };
    Some(AnyRoute {
        route: Route {
            to: Prefix::containing(to, header[1]),
            via,
            source: list.get(RTA_PREFSRC).and_then(parse_address),
        },
        ours,
    })
}

fn read_neighbour(body: &[u8]) -> Option<Neighbour> {
    let (header, list) = body.split_at_checked(12)?;
    if u16_ne(&header[8..])? & NUD_PERMANENT == 0 {
        return None;
    }
    let list = attributes(list);
    Some(Neighbour {
        link: u32_ne(&header[4..])?,
        address: parse_address(list.clone().get(NDA_DST)?)?,
        mac: list.get(NDA_LLADDR).and_then(|b| b.try_into().ok()).map(Mac)?,
    })
}
