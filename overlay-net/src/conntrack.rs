//! Connections that the kernel remembers: those to a backend that has stopped are forgotten.
//!
//! The client's next packet then meets a new connection's rules: over TCP another backend answers it with a reset,
//! over UDP another backend has it. A client that sends nothing would not notice: its connections are listed, so that
//! they can be ended. Called by the engine's thread for that, and by nobody who waits.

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
/// `TCP_CONNTRACK_LAST_ACK`, `TIME_WAIT` and `CLOSE`: both ends have closed, or one has reset.
const TCP_ENDED: std::ops::RangeInclusive<u8> = 6..=8;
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
/// Clients of one backend that are told that it stopped: more than one that serves well has.
const CLIENTS_MOST: usize = 65_536;

/// A socket for the connections of one namespace.
#[derive(Debug)]
pub(crate) struct Conntrack {
    socket: Socket,
}

/// Connections that some backends answer.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// All of them.
    pub(crate) entries: Vec<Entry>,
    /// Those over TCP that have not ended, as their clients see them; as many as are told.
    pub(crate) clients: Vec<Connection>,
}

/// Names one connection by its reply direction, which has the backend's address. The client's direction would not do: by
/// the time of the deletion the client may use its port for a new connection to another backend, and the kernel's id does
/// not tell the two apart, since it is a hash of that direction and a memory address that is reused.
#[derive(Debug)]
pub(crate) struct Entry {
    family: Family,
    reply: Vec<u8>,
    id: Vec<u8>,
}

impl Conntrack {
    /// Opens one in the calling thread's namespace.
    pub(crate) fn open() -> Result<Self, NetlinkError> {
        Ok(Self {
            socket: Socket::open(Protocol::Netfilter)?,
        })
    }

    /// The connections that one of these addresses answers. Costs what the kernel remembers in all, once: its own filter
    /// takes one address at a time, and compares those of IPv6 the wrong way round.
    pub(crate) fn answered_by(&mut self, backends: &BTreeSet<IpAddr>) -> Result<Found, NetlinkError> {
        // A list walks the table of the whole machine, for milliseconds, also where this namespace has nothing in it.
        if self.count()? == Some(0) {
            return Ok(Found::default());
        }
        self.socket.dump(
            message(IPCTNL_MSG_CT_GET),
            &ANY_FAMILY,
            |_| {},
            Found::default,
            |found, _, body| {
                let family = body.first().copied().and_then(family_of);
                let list = body.get(ANY_FAMILY.len()..).map(attributes);
                if let (Some(family), Some(list)) = (family, list)
                    && answers(&list, family).is_some_and(|address| backends.contains(&address))
                {
                    found.entries.extend(Entry::read(&list, family));
                    if found.clients.len() < CLIENTS_MOST {
                        found.clients.extend(connection(&list, family));
                    }
                }
            },
        )
    }

    /// How many connections the kernel remembers in this namespace, if it tells.
    fn count(&mut self) -> Result<Option<u32>, NetlinkError> {
        let answer = self.socket.get(
            message(IPCTNL_MSG_CT_GET_STATS),
            &ANY_FAMILY,
            |_: &mut Message<'_>| {},
        )?;
        Ok(answer.and_then(|(_, body)| {
            u32_be(attributes(body.get(ANY_FAMILY.len()..)?).get(CTA_STATS_GLOBAL_ENTRIES)?)
        }))
    }

    /// Forgets connections; those that have ended meanwhile are forgotten already.
    pub(crate) fn delete(&mut self, entries: &[Entry]) -> Result<(), NetlinkError> {
        let mut batch = Batch::new();
        for entry in entries {
            let header = [entry.family.number(), 0, 0, 0];
            batch.message(message(IPCTNL_MSG_CT_DELETE), 0, &header, |m| {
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

/// `nfgenmsg` of a request for all families; each answer names its own.
const ANY_FAMILY: [u8; 4] = [0; 4];
const NESTED: u16 = 0x8000;

impl Entry {
    fn read(list: &Attributes<'_>, family: Family) -> Option<Self> {
        Some(Self {
            family,
            reply: list.clone().get(CTA_TUPLE_REPLY)?.to_vec(),
            id: list.clone().get(CTA_ID)?.to_vec(),
        })
    }
}

const fn message(kind: u16) -> u16 {
    NFNL_SUBSYS_CTNETLINK << 8 | kind
}

fn family_of(number: u8) -> Option<Family> {
    Family::ALL.into_iter().find(|family| family.number() == number)
}

fn answers(list: &Attributes<'_>, family: Family) -> Option<IpAddr> {
    let tuple = attributes(list.clone().get(CTA_TUPLE_REPLY)?);
    let kind = match family {
        Family::V4 => CTA_IP_V4_SRC,
        Family::V6 => CTA_IP_V6_SRC,
    };
    Word::new(attributes(tuple.get(CTA_TUPLE_IP)?).get(kind)?).address(family)
}

fn tcp_state(list: &Attributes<'_>) -> Option<u8> {
    let tcp = attributes(list.clone().get(CTA_PROTOINFO)?).get(CTA_PROTOINFO_TCP)?;
    attributes(tcp).get(CTA_PROTOINFO_TCP_STATE)?.first().copied()
}

/// A TCP connection, as its client sees it. None for one that has ended: its port may be a new connection's.
fn connection(list: &Attributes<'_>, family: Family) -> Option<Connection> {
    if tcp_state(list).is_some_and(|state| TCP_ENDED.contains(&state)) {
        return None;
    }
    let tuple = attributes(list.clone().get(CTA_TUPLE_ORIG)?);
    let protocol = attributes(tuple.clone().get(CTA_TUPLE_PROTO)?);
    if protocol.clone().get(CTA_PROTO_NUM)? != [Transport::Tcp.number()] {
        return None;
    }
    let addresses = attributes(tuple.get(CTA_TUPLE_IP)?);
    let (source, destination) = match family {
        Family::V4 => (CTA_IP_V4_SRC, CTA_IP_V4_DST),
        Family::V6 => (CTA_IP_V6_SRC, CTA_IP_V6_DST),
    };
    let end = |address, port| {
        let address = Word::new(addresses.clone().get(address)?).address(family)?;
        Some(SocketAddr::new(address, u16_be(protocol.clone().get(port)?)?))
    };
    Some(Connection {
        from: end(source, CTA_PROTO_SRC_PORT)?,
        to: end(destination, CTA_PROTO_DST_PORT)?,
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

    /// Has the kernel remember a connection from the client's one port to the VIP.
    fn track(conntrack: &mut Conntrack, backend: Ipv4Addr, state: u8) {
        let mut batch = Batch::new();
        let header = [Family::V4.number(), 0, 0, 0];
        batch.message(message(IPCTNL_MSG_CT_NEW), NLM_F_CREATE, &header, |m| {
            m.nest(CTA_TUPLE_ORIG, |m| tuple(m, (CLIENT, 40_000), (VIP, 80)));
            m.nest(CTA_TUPLE_REPLY, |m| tuple(m, (backend, 80), (CLIENT, 40_000)));
            m.u32_be(CTA_TIMEOUT, 120).nest(CTA_PROTOINFO, |info| {
                info.nest(CTA_PROTOINFO_TCP, |tcp| {
                    tcp.u8(CTA_PROTOINFO_TCP_STATE, state);
                });
            });
        });
        assert_eq!(conntrack.socket.send(&batch).unwrap(), []);
    }

    fn tuple(m: &mut Message<'_>, from: (Ipv4Addr, u16), to: (Ipv4Addr, u16)) {
        m.nest(CTA_TUPLE_IP, |ip| {
            ip.bytes(CTA_IP_V4_SRC, &from.0.octets());
            ip.bytes(CTA_IP_V4_DST, &to.0.octets());
        });
        m.nest(CTA_TUPLE_PROTO, |ports| {
            ports.u8(CTA_PROTO_NUM, Transport::Tcp.number());
            ports.bytes(CTA_PROTO_SRC_PORT, &from.1.to_be_bytes());
            ports.bytes(CTA_PROTO_DST_PORT, &to.1.to_be_bytes());
        });
    }

    fn found(conntrack: &mut Conntrack, backend: Ipv4Addr) -> Found {
        conntrack.answered_by(&BTreeSet::from([backend.into()])).unwrap()
    }

    #[test]
    fn only_the_connections_of_the_own_namespace_are_counted() {
        let open = || {
            Namespace::unnamed()
                .unwrap()
                .enter(Conntrack::open)
                .unwrap()
                .unwrap()
        };
        let (mut busy, mut quiet) = (open(), open());
        track(&mut busy, RUNNING, ESTABLISHED);
        assert_eq!(
            (busy.count().unwrap(), quiet.count().unwrap()),
            (Some(1), Some(0))
        );
    }

    #[test]
    fn a_new_connection_from_the_port_of_an_ended_one_is_left_alone() {
        let namespace = Namespace::unnamed().unwrap();
        let mut conntrack = namespace.enter(Conntrack::open).unwrap().unwrap();
        track(&mut conntrack, STOPPED, TIME_WAIT);
        let mut old = found(&mut conntrack, STOPPED);
        assert_eq!((old.entries.len(), old.clients.len()), (1, 0));
        conntrack.delete(&old.entries).unwrap();
        track(&mut conntrack, RUNNING, ESTABLISHED);
        // The id that the kernel gives when it reuses the old entry's memory.
        old.entries[0].id = found(&mut conntrack, RUNNING).entries.remove(0).id;
        conntrack.delete(&old.entries).unwrap();
        let new = found(&mut conntrack, RUNNING);
        assert_eq!((new.entries.len(), new.clients.len()), (1, 1));
    }
}
