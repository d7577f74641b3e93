//! Records the addresses that connections through the router lead to.
//!
//! Listing conntrack entries or sockets walks a hash table of the whole machine, however few of them match.
//! That is only necessary for an address that has had connections, which most nodes never open to most
//! backends.
//!
//! Rules add the destination of each new connection to a set. A scan of conntrack empties that set and
//! supplies the destinations of all older connections. The rules are in a table that this module's socket
//! owns, so no other program can remove them, and they disappear with the daemon. Until the first scan, any
//! address may therefore have connections.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::desired::Tag;
use crate::netlink::NetlinkError;
use crate::nft::{Family, Key, NftSocket, Operation, TableName};
use crate::plan::destinations::{OVERFLOW, RECENT, operations, table};

/// The addresses that may have connections.
#[derive(Debug)]
pub(super) struct Destinations {
    tag: Tag,
    /// The owner of the tables. `None` if the kernel cannot record destinations.
    socket: Option<NftSocket>,
    /// The destinations of connections that were opened before the last scan, if they are known.
    scanned: Option<BTreeSet<IpAddr>>,
}

impl Destinations {
    /// Starts recording in the calling thread's namespace.
    pub(super) fn record(tag: &Tag) -> Self {
        let socket = create_tables(tag).inspect_err(|error| {
            tracing::info!(%error, "cannot record destinations; conntrack is scanned for every stopped backend");
        });
        Self {
            tag: tag.clone(),
            socket: socket.ok(),
            scanned: None,
        }
    }

    /// Returns false only if no connection leads to any of these addresses.
    pub(super) fn may_contain(&mut self, addresses: &BTreeSet<IpAddr>) -> bool {
        let (Some(socket), Some(scanned)) = (&mut self.socket, &self.scanned) else {
            return true;
        };
        !scanned.is_disjoint(addresses) || is_recent(socket, &self.tag, addresses).unwrap_or(true)
    }

    /// Empties the sets before a scan, and returns the addresses that they held. The scan can miss a
    /// connection to one of these, because the kernel inserts its entry only after the rules have run.
    pub(super) fn begin_scan(&mut self) -> Result<BTreeSet<IpAddr>, NetlinkError> {
        self.scanned = None;
        let mut recent = BTreeSet::new();
        let Some(socket) = &mut self.socket else {
            return Ok(recent);
        };
        let mut removals: Vec<(TableName, Operation)> = Vec::new();
        for family in Family::ALL {
            let table = table(&self.tag, family);
            for set in [RECENT, OVERFLOW] {
                let keys: Vec<Key> = socket.elements(&table, set)?.into_keys().collect();
                recent.extend(keys.iter().filter_map(|key| key.word.address(family)));
                if !keys.is_empty() {
                    let set = set.to_owned();
                    removals.push((table.clone(), Operation::RemoveElements { set, keys }));
                }
            }
        }
        if !removals.is_empty() {
            socket.commit(removals.iter().map(|(table, operation)| (table, operation)))?;
        }
        Ok(recent)
    }

    /// Stores the destinations of all connections that were opened before [`Self::begin_scan`].
    pub(super) fn finish_scan(&mut self, destinations: BTreeSet<IpAddr>) {
        self.scanned = Some(destinations);
    }
}

fn create_tables(tag: &Tag) -> Result<NftSocket, NetlinkError> {
    let mut socket = NftSocket::open()?;
    for family in Family::ALL {
        socket.create_owned_table(&table(tag, family), &operations(family))?;
    }
    Ok(socket)
}

/// Returns whether the rules have recorded one of the addresses, or have failed to record any address.
fn is_recent(socket: &mut NftSocket, tag: &Tag, addresses: &BTreeSet<IpAddr>) -> Result<bool, NetlinkError> {
    for family in Family::ALL {
        let table = table(tag, family);
        let mut own = addresses
            .iter()
            .filter(|address| Family::of(**address) == family)
            .peekable();
        if own.peek().is_some() && !socket.elements(&table, OVERFLOW)?.is_empty() {
            return Ok(true);
        }
        for address in own {
            if socket.contains(&table, RECENT, Key::plain((*address).into()))? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::{Mac, Prefix};
    use crate::namespace::Namespace;
    use crate::nft::Data;
    use crate::plan::ROUTER_LINK;
    use crate::rtnl::{LinkAddress, Neighbour, Request, Route, RouteSocket, VethEnd, Via};
    use std::net::{Ipv4Addr, UdpSocket};
    use std::os::fd::{AsFd as _, AsRawFd as _};
    use std::time::{Duration, Instant};

    const LINK: u32 = 7;
    const MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);

    fn address(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    /// Returns a host that routes all packets to a router, and that router's destinations.
    fn host_and_router() -> (Namespace, Destinations) {
        let host = Namespace::unnamed().unwrap();
        let router = Namespace::unnamed().unwrap();
        let send = |namespace: &Namespace, requests: &[Request<()>]| {
            let descriptor = |(): &()| host.as_fd().as_raw_fd();
            let sent = namespace.enter(|| RouteSocket::open().unwrap().send(requests, descriptor));
            assert_eq!(sent.unwrap().unwrap(), []);
        };
        let end = |name: &str| VethEnd {
            index: LINK,
            name: name.to_owned(),
            mac: MAC,
        };
        let veth = Request::AddVeth {
            here: end(ROUTER_LINK),
            there: end("router"),
            namespace: (),
            mtu: 1500,
        };
        send(&router, &[veth, Request::Up(LINK)]);
        let link = LINK;
        let gateway = address(254);
        let requests = [
            Request::Up(link),
            Request::AddAddress(LinkAddress {
                link,
                address: address(1),
                length: 32,
            }),
            Request::SetNeighbour(Neighbour {
                link,
                address: gateway,
                mac: MAC,
            }),
            Request::SetRoute(Route {
                to: Prefix::containing(gateway, 0),
                via: Via::Gateway(link, gateway),
                source: None,
            }),
        ];
        send(&host, &requests);
        let tag = "0badcafe".parse().unwrap();
        (host, router.enter(|| Destinations::record(&tag)).unwrap())
    }

    /// Sends datagrams to an address until `destinations` may contain it.
    fn connect(host: &Namespace, to: IpAddr, destinations: &mut Destinations) {
        let socket = host.enter(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
        let deadline = Instant::now() + Duration::from_secs(5);
        while !destinations.may_contain(&[to].into()) {
            assert!(Instant::now() < deadline, "{to} was not recorded");
            socket.send_to(b"x", (to, 9)).unwrap();
        }
    }

    #[test]
    fn contains_only_scanned_and_recent_destinations() {
        let (host, mut destinations) = host_and_router();
        let contained = |destinations: &mut Destinations| -> Vec<u8> {
            (2..5)
                .filter(|last| destinations.may_contain(&[address(*last)].into()))
                .collect()
        };
        assert_eq!(
            contained(&mut destinations),
            [2, 3, 4],
            "older connections are unknown"
        );
        destinations.finish_scan([address(2)].into());
        assert_eq!(contained(&mut destinations), [2]);
        connect(&host, address(3), &mut destinations);
        assert_eq!(contained(&mut destinations), [2, 3]);
        assert_eq!(destinations.begin_scan().unwrap(), [address(3)].into());
        assert_eq!(contained(&mut destinations), [2, 3, 4], "the scan may fail");
        destinations.finish_scan(BTreeSet::new());
        assert_eq!(contained(&mut destinations), [0_u8; 0]);
    }

    #[test]
    fn full_set_may_contain_any_address_until_the_next_scan() {
        let (host, mut destinations) = host_and_router();
        destinations.finish_scan(BTreeSet::new());
        // The kernel's default size of a set that rules add to.
        let others = (0..0xffff).map(|number| IpAddr::from(Ipv4Addr::from_bits(11 << 24 | number)));
        let fill = Operation::AddElements {
            set: RECENT.to_owned(),
            elements: others
                .map(|other| (Key::plain(other.into()), Data::None))
                .collect(),
        };
        let table = table(&destinations.tag, Family::V4);
        destinations
            .socket
            .as_mut()
            .unwrap()
            .commit([(&table, &fill)])
            .unwrap();
        assert!(!destinations.may_contain(&[address(2)].into()));
        connect(&host, address(3), &mut destinations);
        assert!(destinations.may_contain(&[address(2)].into()));
        destinations.begin_scan().unwrap();
        destinations.finish_scan(BTreeSet::new());
        assert!(!destinations.may_contain(&[address(2)].into()));
    }
}
