//! Finds and deletes the conntrack entries of stopped backends.
//!
//! After the deletion, a client's next packet counts as a new connection and reaches another backend, which
//! resets it (TCP) or accepts it (UDP). An idle client would not notice, so this module also lists the
//! clients' connections for the caller to close. The engine calls it on a background thread.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use rustix::io::Errno;

use crate::desired::Protocol as Transport;
use crate::netlink::{
    Attributes, Batch, Message, NetlinkError, Protocol, Socket, attributes, u16_be, u32_be,
};
use crate::nft::{Family, Word};
use crate::sockets::Connection;

const NFNL_SUBSYS_CTNETLINK: u16 = 1;
const IPCTNL_MSG_CT_GET: u16 = 1;
const IPCTNL_MSG_CT_DELETE: u16 = 2;
const IPCTNL_MSG_CT_GET_STATS: u16 = 5;
const CTA_STATS_GLOBAL_ENTRIES: u16 = 1;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_PROTOINFO: u16 = 4;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
/// `TCP_CONNTRACK_LAST_ACK`, `TIME_WAIT` and `CLOSE`: both ends have closed, or one has sent a reset.
const TCP_ENDED: std::ops::RangeInclusive<u8> = 6..=8;
const CTA_MARK: u16 = 8;
const CTA_ID: u16 = 12;
const CTA_TUPLE_IP: u16 = 1;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_DST: u16 = 4;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
/// Maximum number of client connections to list for closing. A healthy backend has fewer.
const MAX_CLIENTS: usize = 65_536;
/// Maximum number of other destinations to list, which bounds memory on a node with much egress.
const MAX_DESTINATIONS: usize = 65_536;

/// A conntrack netlink socket in one namespace.
#[derive(Debug)]
pub(crate) struct Conntrack {
    socket: Socket,
}

/// The tracked connections of a set of backends.
#[derive(Debug, Default)]
pub(crate) struct BackendConnections {
    /// All matching entries.
    pub(crate) entries: Vec<ConntrackEntry>,
    /// The open TCP connections as their clients see them, at most `MAX_CLIENTS`.
    pub(crate) clients: Vec<Connection>,
    /// The destinations of all other entries, before and after DNAT.
    other_destinations: BTreeSet<IpAddr>,
}

impl BackendConnections {
    /// Returns the destinations of all other connections, or `None` if there are too many.
    pub(crate) fn into_other_destinations(self) -> Option<BTreeSet<IpAddr>> {
        Some(self.other_destinations).filter(|all| all.len() < MAX_DESTINATIONS)
    }

    fn add(&mut self, list: &Attributes<'_>, family: Family, backends: &BTreeSet<IpAddr>) {
        let backend = tuple_address(list, CTA_TUPLE_REPLY, source_kind(family), family);
        let requested = tuple_address(list, CTA_TUPLE_ORIG, destination_kind(family), family);
        let is_gone = |address: Option<IpAddr>| address.is_some_and(|it| backends.contains(&it));
        // A published port's VIP is a backend of the host. If the router kept a flow to it, a late reply would give the
        // host a reversed entry, which would hold the client's datagrams on the old path for as long as it sends them.
        if is_gone(backend) || (is_gone(requested) && is_udp(list)) {
            self.entries.extend(ConntrackEntry::read(list, family));
            if self.clients.len() < MAX_CLIENTS {
                self.clients.extend(client_connection(list, family));
            }
        } else if self.other_destinations.len() < MAX_DESTINATIONS {
            self.other_destinations
                .extend(backend.into_iter().chain(requested));
        }
    }
}

/// Identifies a connection by its reply tuple, which contains the backend's address.
///
/// The original tuple is not safe to use: by the time of the deletion, the client may have reused its port
/// for a connection to another backend. The kernel's entry id may be the same for both connections too,
/// because it is a hash of that tuple and of a memory address that can be reused.
#[derive(Debug)]
pub(crate) struct ConntrackEntry {
    family: Family,
    reply: Vec<u8>,
    id: Vec<u8>,
}

impl Conntrack {
    /// Opens a socket in the calling thread's namespace.
    pub(crate) fn open() -> Result<Self, NetlinkError> {
        Ok(Self {
            socket: Socket::open(Protocol::Netfilter)?,
        })
    }

    /// Returns the connections whose replies come from one of `backends`, and the UDP flows that were sent to one.
    ///
    /// Dumps the whole table once. The kernel's own filter takes only one address at a time and inverts the
    /// comparison for IPv6.
    pub(crate) fn find_by_backends(
        &mut self,
        backends: &BTreeSet<IpAddr>,
    ) -> Result<BackendConnections, NetlinkError> {
        // Skip the dump if this namespace has no entries. It would still walk the machine-wide table, which
        // takes milliseconds.
        if self.count()? == Some(0) {
            return Ok(BackendConnections::default());
        }
        self.socket.dump(
            message_type(IPCTNL_MSG_CT_GET),
            &ANY_FAMILY,
            |_| {},
            BackendConnections::default,
            |found, _, body| {
                let family = body.first().copied().and_then(parse_family);
                let list = body.get(ANY_FAMILY.len()..).map(attributes);
                if let (Some(family), Some(list)) = (family, list) {
                    found.add(&list, family, backends);
                }
            },
        )
    }

    /// Returns the client addresses, as the backends see them, of the connections with one of these marks.
    pub(crate) fn clients_by_marks(
        &mut self,
        marks: &BTreeSet<u32>,
    ) -> Result<BTreeSet<IpAddr>, NetlinkError> {
        let client = |body: &[u8]| {
            let family = parse_family(*body.first()?)?;
            let list = attributes(body.get(ANY_FAMILY.len()..)?);
            list.clone()
                .get(CTA_MARK)
                .and_then(u32_be)
                .filter(|mark| marks.contains(mark))?;
            tuple_address(&list, CTA_TUPLE_REPLY, destination_kind(family), family)
        };
        let each = |found: &mut BTreeSet<_>, _, body: &[u8]| found.extend(client(body));
        self.socket.dump(
            message_type(IPCTNL_MSG_CT_GET),
            &ANY_FAMILY,
            |_| {},
            BTreeSet::new,
            each,
        )
    }

    /// Returns the number of entries in this namespace, if the kernel reports it.
    fn count(&mut self) -> Result<Option<u32>, NetlinkError> {
        let response = self.socket.get(
            message_type(IPCTNL_MSG_CT_GET_STATS),
            &ANY_FAMILY,
            |_: &mut Message<'_>| {},
        )?;
        Ok(response.and_then(|(_, body)| {
            u32_be(attributes(body.get(ANY_FAMILY.len()..)?).get(CTA_STATS_GLOBAL_ENTRIES)?)
        }))
    }

    /// Deletes entries, ignoring those that no longer exist.
    pub(crate) fn delete(&mut self, entries: &[ConntrackEntry]) -> Result<(), NetlinkError> {
        let mut batch = Batch::new();
        for entry in entries {
            let header = [entry.family.number(), 0, 0, 0];
            batch.message(message_type(IPCTNL_MSG_CT_DELETE), 0, &header, |m| {
                m.bytes(CTA_TUPLE_REPLY | NESTED, &entry.reply)
                    .bytes(CTA_ID, &entry.id);
            });
        }
        let failures = self.socket.send(&batch)?;
        match failures.into_iter().find(|failure| failure.errno != Errno::NOENT) {
            None => Ok(()),
            Some(failure) => Err(NetlinkError::Refused(failure)),
        }
    }
}

/// `nfgenmsg` header that requests all families. Each response carries its own family.
const ANY_FAMILY: [u8; 4] = [0; 4];
const NESTED: u16 = 0x8000;

impl ConntrackEntry {
    fn read(list: &Attributes<'_>, family: Family) -> Option<Self> {
        Some(Self {
            family,
            reply: list.clone().get(CTA_TUPLE_REPLY)?.to_vec(),
            id: list.clone().get(CTA_ID)?.to_vec(),
        })
    }
}

const fn message_type(kind: u16) -> u16 {
    NFNL_SUBSYS_CTNETLINK << 8 | kind
}

fn parse_family(number: u8) -> Option<Family> {
    Family::ALL.into_iter().find(|family| family.number() == number)
}

fn source_kind(family: Family) -> u16 {
    match family {
        Family::V4 => CTA_IP_V4_SRC,
        Family::V6 => CTA_IP_V6_SRC,
    }
}

fn destination_kind(family: Family) -> u16 {
    match family {
        Family::V4 => CTA_IP_V4_DST,
        Family::V6 => CTA_IP_V6_DST,
    }
}

fn tuple_address(list: &Attributes<'_>, tuple: u16, kind: u16, family: Family) -> Option<IpAddr> {
    let tuple = attributes(list.clone().get(tuple)?);
    Word::new(attributes(tuple.get(CTA_TUPLE_IP)?).get(kind)?).address(family)
}

fn is_udp(list: &Attributes<'_>) -> bool {
    let tuple = list.clone().get(CTA_TUPLE_ORIG);
    let protocol = tuple.and_then(|it| attributes(attributes(it).get(CTA_TUPLE_PROTO)?).get(CTA_PROTO_NUM));
    protocol.is_some_and(|it| it == [Transport::Udp.number()])
}

fn tcp_state(list: &Attributes<'_>) -> Option<u8> {
    let tcp = attributes(list.clone().get(CTA_PROTOINFO)?).get(CTA_PROTOINFO_TCP)?;
    attributes(tcp).get(CTA_PROTOINFO_TCP_STATE)?.first().copied()
}

/// Returns a TCP connection as its client sees it. Returns `None` if it has ended, because its port may have
/// been reused.
fn client_connection(list: &Attributes<'_>, family: Family) -> Option<Connection> {
    if tcp_state(list).is_some_and(|state| TCP_ENDED.contains(&state)) {
        return None;
    }
    let tuple = attributes(list.clone().get(CTA_TUPLE_ORIG)?);
    let protocol = attributes(tuple.clone().get(CTA_TUPLE_PROTO)?);
    if protocol.clone().get(CTA_PROTO_NUM)? != [Transport::Tcp.number()] {
        return None;
    }
    let addresses = attributes(tuple.get(CTA_TUPLE_IP)?);
    let end = |address, port| {
        let address = Word::new(addresses.clone().get(address)?).address(family)?;
        Some(SocketAddr::new(address, u16_be(protocol.clone().get(port)?)?))
    };
    Some(Connection {
        from: end(source_kind(family), CTA_PROTO_SRC_PORT)?,
        to: end(destination_kind(family), CTA_PROTO_DST_PORT)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::Namespace;
    use std::net::Ipv4Addr;

    const IPCTNL_MSG_CT_NEW: u16 = 0;
    const CTA_TIMEOUT: u16 = 7;
    const NLM_F_CREATE: u16 = 0x400;
    const ESTABLISHED: u8 = 3;
    const TIME_WAIT: u8 = 7;
    const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 9);
    const VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
    const STOPPED: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);
    const RUNNING: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 3);

    /// Creates an entry for a connection from a fixed client port to the VIP.
    fn track(conntrack: &mut Conntrack, backend: Ipv4Addr, state: u8) {
        let mut batch = Batch::new();
        let header = [Family::V4.number(), 0, 0, 0];
        batch.message(message_type(IPCTNL_MSG_CT_NEW), NLM_F_CREATE, &header, |m| {
            m.nest(CTA_TUPLE_ORIG, |m| {
                tuple(m, Transport::Tcp, (CLIENT, 40_000), (VIP, 80));
            });
            m.nest(CTA_TUPLE_REPLY, |m| {
                tuple(m, Transport::Tcp, (backend, 80), (CLIENT, 40_000));
            });
            m.u32_be(CTA_TIMEOUT, 120).nest(CTA_PROTOINFO, |info| {
                info.nest(CTA_PROTOINFO_TCP, |tcp| {
                    tcp.u8(CTA_PROTOINFO_TCP_STATE, state);
                });
            });
        });
        assert_eq!(conntrack.socket.send(&batch).unwrap(), []);
    }

    fn tuple(m: &mut Message<'_>, protocol: Transport, from: (Ipv4Addr, u16), to: (Ipv4Addr, u16)) {
        m.nest(CTA_TUPLE_IP, |ip| {
            ip.bytes(CTA_IP_V4_SRC, &from.0.octets());
            ip.bytes(CTA_IP_V4_DST, &to.0.octets());
        });
        m.nest(CTA_TUPLE_PROTO, |ports| {
            ports.u8(CTA_PROTO_NUM, protocol.number());
            ports.bytes(CTA_PROTO_SRC_PORT, &from.1.to_be_bytes());
            ports.bytes(CTA_PROTO_DST_PORT, &to.1.to_be_bytes());
        });
    }

    fn find(conntrack: &mut Conntrack, backend: Ipv4Addr) -> BackendConnections {
        conntrack
            .find_by_backends(&BTreeSet::from([backend.into()]))
            .unwrap()
    }

    #[test]
    fn counts_only_own_namespace() {
        let open = || {
            Namespace::unnamed()
                .unwrap()
                .enter(Conntrack::open)
                .unwrap()
                .unwrap()
        };
        let mut busy = open();
        let mut quiet = open();
        track(&mut busy, RUNNING, ESTABLISHED);
        assert_eq!(
            (busy.count().unwrap(), quiet.count().unwrap()),
            (Some(1), Some(0))
        );
    }

    #[test]
    fn lists_destinations_of_other_connections() {
        let mut conntrack = Namespace::unnamed()
            .unwrap()
            .enter(Conntrack::open)
            .unwrap()
            .unwrap();
        track(&mut conntrack, RUNNING, ESTABLISHED);
        let mut others = |backend| find(&mut conntrack, backend).into_other_destinations().unwrap();
        assert_eq!(others(STOPPED), [VIP, RUNNING].map(IpAddr::from).into());
        assert_eq!(others(RUNNING), BTreeSet::new());
    }

    #[test]
    fn finds_udp_flows_to_a_removed_vip() {
        let namespace = Namespace::unnamed().unwrap();
        let mut conntrack = namespace.enter(Conntrack::open).unwrap().unwrap();
        track(&mut conntrack, RUNNING, ESTABLISHED);
        assert_eq!(find(&mut conntrack, VIP).entries.len(), 0);
        let mut batch = Batch::new();
        let header = [Family::V4.number(), 0, 0, 0];
        batch.message(message_type(IPCTNL_MSG_CT_NEW), NLM_F_CREATE, &header, |m| {
            m.nest(CTA_TUPLE_ORIG, |m| {
                tuple(m, Transport::Udp, (CLIENT, 40_000), (VIP, 80));
            });
            m.nest(CTA_TUPLE_REPLY, |m| {
                tuple(m, Transport::Udp, (RUNNING, 80), (CLIENT, 40_000));
            });
            m.u32_be(CTA_TIMEOUT, 120);
        });
        assert_eq!(conntrack.socket.send(&batch).unwrap(), []);
        let found = find(&mut conntrack, VIP);
        assert_eq!((found.entries.len(), found.clients.len()), (1, 0));
    }

    #[test]
    fn keeps_new_connection_that_reuses_a_port() {
        let namespace = Namespace::unnamed().unwrap();
        let mut conntrack = namespace.enter(Conntrack::open).unwrap().unwrap();
        track(&mut conntrack, STOPPED, TIME_WAIT);
        let mut old = find(&mut conntrack, STOPPED);
        assert_eq!((old.entries.len(), old.clients.len()), (1, 0));
        conntrack.delete(&old.entries).unwrap();
        track(&mut conntrack, RUNNING, ESTABLISHED);
        // Simulate the id that the kernel assigns when it reuses the old entry's memory.
        old.entries[0].id = find(&mut conntrack, RUNNING).entries.remove(0).id;
        conntrack.delete(&old.entries).unwrap();
        let new = find(&mut conntrack, RUNNING);
        assert_eq!((new.entries.len(), new.clients.len()), (1, 1));
    }
}
