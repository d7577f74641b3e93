//! Opens the DNS sockets in a container's namespace, on a random port of 127.0.0.11, and redirects port 53 to
//! them.
//!
//! The container can therefore still bind port 53 itself. The redirect rewrites ports statelessly instead of
//! using NAT, which would keep a conntrack entry per query for half a minute and let a busy container exhaust
//! kernel memory. Newer kernels forbid such rewriting in a user namespace, where NAT is used after all.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket};

use rustix::io::Errno;

use crate::desired::Protocol;
use crate::message::DnsClient;
use crate::namespace::{Namespace, NamespaceError};
use crate::netlink::NetlinkError;
use crate::nft::{
    BaseChain, ChainType, Compare, Expression, Family, Hook, Meta, NftSocket, Operation, Register, Rule,
    TableName, Word,
};

/// The resolver address that containers use.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const PORT: u16 = 53;
/// The nftables table with the redirect.
pub(super) const TABLE: &str = "shoal-names";
const CHAIN: &str = "names";
/// Before conntrack.
const BEFORE_TRACKING: i32 = -350;
/// `NF_IP_PRI_NAT_DST`.
const DNAT_PRIORITY: i32 = -100;
/// Number of ports to try, because one that is free for UDP may be in use for TCP.
const BIND_ATTEMPTS: usize = 16;

/// The two sockets of an endpoint.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
}

/// An error from setting up DNS in a namespace.
#[derive(Debug, thiserror::Error)]
pub(super) enum DnsSetupError {
    /// The namespace no longer exists.
    #[error("its network namespace is gone")]
    Gone,
    /// The namespace could not be entered.
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    /// The sockets could not be bound.
    #[error("listen on {ADDRESS}")]
    Listen(#[source] io::Error),
    /// The redirect could not be installed.
    #[error("redirect port {PORT} of {ADDRESS}")]
    Redirect(#[source] NetlinkError),
}

/// Opens a client's sockets, preferably on their previous port, and redirects port 53 to them.
pub(super) fn open(client: &DnsClient) -> Result<Sockets, DnsSetupError> {
    let namespace = match Namespace::open(&client.namespace) {
        Ok(namespace) if namespace.id() == client.id => namespace,
        Ok(_other) => return Err(DnsSetupError::Gone),
        Err(error) if error.is_gone() => return Err(DnsSetupError::Gone),
        Err(error) => return Err(error.into()),
    };
    namespace.enter(|| {
        let sockets = listen(client.port).map_err(DnsSetupError::Listen)?;
        let port = sockets.udp.local_addr().map_err(DnsSetupError::Listen)?.port();
        redirect(port).map_err(DnsSetupError::Redirect)?;
        Ok(sockets)
    })?
}

fn listen(before: Option<u16>) -> io::Result<Sockets> {
    let mut result = Err(io::ErrorKind::AddrInUse.into());
    for port in before.into_iter().chain([0; BIND_ATTEMPTS]) {
        result = listen_on(port);
        if result.is_ok() {
            break;
        }
    }
    result
}

fn listen_on(port: u16) -> io::Result<Sockets> {
    let udp = UdpSocket::bind(SocketAddrV4::new(ADDRESS, port))?;
    let tcp = TcpListener::bind(SocketAddr::V4(SocketAddrV4::new(
        ADDRESS,
        udp.local_addr()?.port(),
    )))?;
    rustix::net::listen(&tcp, super::endpoint::MAX_STREAMS.into())?;
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    Ok(Sockets { udp, tcp })
}

/// Reinstalls the redirect if it was deleted or changed in the container, and returns whether it was. Does
/// nothing for an exited container.
pub(super) fn restore(client: &DnsClient, port: u16) -> Result<bool, DnsSetupError> {
    let namespace = match Namespace::open(&client.namespace) {
        Ok(namespace) if namespace.id() == client.id => namespace,
        Ok(_) => return Ok(false),
        Err(error) if error.is_gone() => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    let restored = namespace.enter(|| {
        let intact = NftSocket::open()?.table(&table())?.is_some_and(|found| {
            [Method::Rewrite, Method::Nat].into_iter().any(|method| {
                let chain = found
                    .chains
                    .get(CHAIN)
                    .filter(|chain| chain.base == Some(method.base()));
                let rules = chain.map(|chain| chain.rules.iter().map(|rule| &rule.comment));
                rules.is_some_and(|comments| comments.eq(method.rules(port).iter().map(|rule| &rule.comment)))
            })
        });
        if !intact {
            redirect(port)?;
        }
        Ok(!intact)
    })?;
    restored.map_err(DnsSetupError::Redirect)
}

/// A way to redirect the port.
#[derive(Debug, Clone, Copy)]
enum Method {
    Rewrite,
    Nat,
}

impl Method {
    fn base(self) -> BaseChain {
        let (kind, priority) = match self {
            Self::Rewrite => (ChainType::Filter, BEFORE_TRACKING),
            Self::Nat => (ChainType::Nat, DNAT_PRIORITY),
        };
        BaseChain {
            kind,
            hook: Hook::Output,
            priority,
        }
    }

    fn rules(self, port: u16) -> Vec<Rule> {
        let expressions = TRANSPORTS.into_iter().flat_map(|transport| match self {
            Self::Rewrite => vec![rewrite_query(transport, port), rewrite_response(transport, port)],
            Self::Nat => vec![translate_query(transport.0, port)],
        });
        expressions.map(|steps| Rule::new(TABLE, steps)).collect()
    }
}

fn table() -> TableName {
    TableName {
        family: Family::V4.into(),
        name: TABLE.to_owned(),
    }
}

fn redirect(port: u16) -> Result<(), NetlinkError> {
    match install(Method::Rewrite, port) {
        Err(NetlinkError::Refused(failure)) if failure.errno == Errno::PERM => install(Method::Nat, port),
        result => result,
    }
}

fn install(method: Method, port: u16) -> Result<(), NetlinkError> {
    let table = table();
    let chain = || CHAIN.to_owned();
    let mut socket = NftSocket::open()?;
    let mut operations = Vec::new();
    if socket.tables(Family::V4)?.contains(&table.name) {
        // Remove the table only if it exists. After a removal, closing the socket blocks for about 30 ms.
        operations.push(Operation::RemoveTable);
    }
    operations.extend([
        Operation::AddTable,
        Operation::AddChain {
            chain: chain(),
            base: Some(method.base()),
        },
    ]);
    operations.extend(
        method
            .rules(port)
            .into_iter()
            .map(|rule| Operation::AppendRule { chain: chain(), rule }),
    );
    socket.commit(operations.iter().map(|operation| (&table, operation)))
}

/// The DNS transports, each with the offset of the checksum in its header.
const TRANSPORTS: [(Protocol, u32); 2] = [(Protocol::Tcp, 16), (Protocol::Udp, 6)];

const SOURCE_PORT: u32 = 0;
const DESTINATION_PORT: u32 = 2;

/// Rewrites a query's destination port from 53 to `port`.
fn rewrite_query(transport: (Protocol, u32), port: u16) -> Vec<Expression> {
    let address = Expression::destination(Family::V4, Register(0));
    rewrite(transport, address, DESTINATION_PORT, [PORT, port])
}

/// Rewrites a response's source port from `port` to 53.
fn rewrite_response(transport: (Protocol, u32), port: u16) -> Vec<Expression> {
    let address = Expression::source(Family::V4, Register(0));
    rewrite(transport, address, SOURCE_PORT, [port, PORT])
}

/// Applies DNAT to a query for port 53.
fn translate_query(protocol: Protocol, port: u16) -> Vec<Expression> {
    let address = Register(0);
    let new_port = Register(1);
    vec![
        Expression::meta(Meta::Protocol, address),
        Expression::compare(address, Compare::Equal, &[protocol.number()]),
        Expression::destination_port(address),
        Expression::compare(address, Compare::Equal, &PORT.to_be_bytes()),
        Expression::destination(Family::V4, address),
        Expression::compare(address, Compare::Equal, &ADDRESS.octets()),
        Expression::load(Word::new(&port.to_be_bytes()), new_port),
        Expression::destination_nat(Family::V4, address, Some(new_port)),
    ]
}

fn rewrite(
    (protocol, checksum): (Protocol, u32),
    address: Expression,
    offset: u32,
    [from, to]: [u16; 2],
) -> Vec<Expression> {
    vec![
        address,
        Expression::compare(Register(0), Compare::Equal, &ADDRESS.octets()),
        Expression::meta(Meta::Protocol, Register(0)),
        Expression::compare(Register(0), Compare::Equal, &[protocol.number()]),
        Expression::transport(offset, 2, Register(0)),
        Expression::compare(Register(0), Compare::Equal, &from.to_be_bytes()),
        Expression::untracked(),
        Expression::load(Word::new(&to.to_be_bytes()), Register(0)),
        Expression::set_transport(offset, 2, checksum, Register(0)),
    ]
}
