//! The router's rules for packets between nodes, where there are other nodes.
//!
//! What comes in from there was checked by the node that sent it: its containers send from their own addresses, to
//! their own networks. Clients of published ports keep their address, which is routed elsewhere or nowhere here, so that
//! their connections are marked with the node they came through, and answers take that way back.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::firewall::{
    all, comes_in_by, comes_in_by_any, comes_in_by_none, comes_in_by_other, first, goes_out_by,
    goes_out_by_any, not_from, then, to,
};
use super::mesh::{DIRECT, MESH_LINK};
use super::router::{address_type, intervals, subnet_set};
use super::ruleset::Ruleset;
use super::tunnel::{ALL_LINKS, INNER_LINK, TUNNEL_LINK, in_the_mesh};
use super::{ROUTER_LINK, data_ports};
use crate::address::Prefix;
use crate::desired::{Desired, Network, NetworkId, Protocol};
use crate::nft::{
    Base, ChainType, Compare, Expression, Family, Fib, Hook, Meta, Register, SetDefinition, SetValue,
    Verdict, Word,
};

/// After connections are known, and before packets are routed; on the way out before addresses are changed.
const MANGLE: i32 = -150;
/// After connections have got their backend, and before packets are routed.
const AFTER_NAT: i32 = -90;
/// Where a TCP header has its flags, and the one of a packet that opens a connection.
const FLAGS: u32 = 13;
const SYN: u8 = 2;

/// Where packets are marked on their way in and out.
const THROUGH: &str = "through";
const TO_NODES: &str = "to-nodes";
/// Where packets between members of an encrypted network are marked, and how the chains of those networks begin.
const SEALED: &str = "sealed";
/// The set of all subnets of encrypted networks.
const ENCRYPTED: &str = "encrypted";

/// Hooks and sets that a table has with other nodes only. They come and go in the table that is there: a new one would be
/// half a change to packets that are being looked at.
pub(super) const WITH_OTHER_NODES: [&str; 6] = [
    THROUGH,
    TO_NODES,
    SEALED,
    ENCRYPTED,
    data_ports::NODES,
    data_ports::OUTPUT,
];

/// Rules that are there with other nodes only: a node alone pays nothing for them.
pub(super) struct Across {
    others: bool,
    /// This node's address in the encrypted mesh, if there is one.
    mesh: Option<IpAddr>,
}

impl Across {
    pub(super) fn of(desired: &Desired) -> Self {
        let others = &desired.tables.others;
        let tunnel = others.tunnel();
        let sealed = tunnel.filter(|_| others.mesh().is_some());
        Self {
            others: tunnel.is_some(),
            mesh: sealed.map(|tunnel| in_the_mesh(tunnel.address)),
        }
    }

    /// What a link sends from an address that is not its own is dropped; those to other nodes have many. Only the mesh leads
    /// to this node's address in it: containers could send anybody anything there.
    pub(super) fn spoof(&self, family: Family, desired: &Desired) -> Vec<Vec<Expression>> {
        let mesh = self.mesh.filter(|address| Family::of(*address) == family);
        let mesh = mesh.map(|address| {
            let outside = all([to(Prefix::host(address)), comes_in_by_other(MESH_LINK)]);
            then(outside, &Verdict::Drop)
        });
        let from_nodes = if self.others {
            from_nodes(family, desired)
        } else {
            Vec::new()
        };
        let spoofed = then(no_way_back(), &Verdict::Drop);
        mesh.into_iter().chain(from_nodes).chain([spoofed]).collect()
    }

    /// Marks that lead answers back, and segments that fit through.
    pub(super) fn chains(&self, rules: &mut Ruleset, family: Family, desired: &Desired) {
        if !self.others {
            return;
        }
        subnet_set(rules, ENCRYPTED, family, desired, |network| network.encrypted);
        let base = |hook, priority| {
            Some(Base {
                kind: ChainType::Filter,
                hook,
                priority,
            })
        };
        // The last four bytes of the sender's link address: see `tunnel::mark`. The mesh's link has none, and only peers'
        // own addresses.
        let node = vec![
            Expression::link(8, 4, Register(0)),
            Expression::set_connection_mark(Register(0)),
        ];
        let remembered = vec![
            Expression::connection_mark(Register(0)),
            Expression::compare(Register(0), Compare::NotEqual, &0_u32.to_ne_bytes()),
            Expression::set_mark(Register(0)),
        ];
        let by_tunnel = all([comes_in_by_any(ALL_LINKS), comes_in_by_other(MESH_LINK)]);
        let through = vec![
            all([by_tunnel, first(), no_way_back(), node]),
            all([comes_in_by_none(ALL_LINKS), remembered]),
        ];
        rules.chain(THROUGH, base(Hook::Prerouting, MANGLE), through);
        let opens = vec![
            Expression::meta(Meta::Protocol, Register(0)),
            Expression::compare(Register(0), Compare::Equal, &[Protocol::Tcp.number()]),
            Expression::transport(FLAGS, 1, Register(0)),
            Expression::mask(Register(0), &[SYN]),
            Expression::compare(Register(0), Compare::NotEqual, &[0]),
        ];
        // With the mark on, the kernel would route the datagram around the packet by the same rule again.
        let unmarked = vec![
            Expression::load(Word::new(&[0; 4]), Register(0)),
            Expression::set_mark(Register(0)),
        ];
        let out = vec![
            all([
                goes_out_by_any(ALL_LINKS),
                opens,
                Expression::clamp_segments().to_vec(),
            ]),
            all([goes_out_by_any(ALL_LINKS), unmarked]),
        ];
        rules.chain(TO_NODES, base(Hook::Postrouting, MANGLE), out);
        if self.mesh.is_some() {
            rules.chain(SEALED, base(Hook::Prerouting, AFTER_NAT), vec![senders(family)]);
            members(rules, family, desired);
        }
    }

    /// The links from other nodes lead to containers here, and neither on to other nodes nor out.
    pub(super) fn refused(&self) -> Vec<Vec<Expression>> {
        let to = |out| then(all([comes_in_by_any(ALL_LINKS), out]), &Verdict::Drop);
        if self.others {
            vec![to(goes_out_by(ROUTER_LINK)), to(goes_out_by_any(ALL_LINKS))]
        } else {
            Vec::new()
        }
    }

    /// Clients that are in no network came in by a published port of another node, or are that node itself.
    pub(super) fn accepted(&self) -> Option<Vec<Expression>> {
        self.others
            .then(|| then(comes_in_by_any(ALL_LINKS), &Verdict::Accept))
    }
}

/// Accepts packets from other nodes, except those that bypass WireGuard's check of the sender: anybody can forge a datagram
/// of the plain tunnel, and the tunnel inside the mesh carries any source address.
fn from_nodes(family: Family, desired: &Desired) -> Vec<Vec<Expression>> {
    let encrypted = |address| vec![address, Expression::member(ENCRYPTED, Register(0))];
    let to_member = || encrypted(Expression::destination(family, Register(0)));
    let from_member = encrypted(Expression::source(family, Register(0)));
    vec![
        then(all([comes_in_by(TUNNEL_LINK), to_member()]), &Verdict::Drop),
        then(
            all([comes_in_by(INNER_LINK), from_member, to_member()]),
            &Verdict::Drop,
        ),
        zone_by_node(family, desired),
        then(comes_in_by_any(ALL_LINKS), &Verdict::Accept),
    ]
}

/// Tracks the clients of each node in a conntrack zone of that node. A client may use one source port towards several
/// nodes, and all of them may pick the same task. With zones these are separate connections, and NAT gives the later ones
/// another source port. Without, the task would take them for one.
fn zone_by_node(family: Family, desired: &Desired) -> Vec<Expression> {
    // Containers need no zone. A connection must keep its zone, and only the first pool stays the same for good.
    let mut pools = desired.tables.node.pools.iter().copied();
    let containers = pools.find(|pool| Family::of(pool.address()) == family);
    // The last two bytes of the sender's link address, which are those of its IP address.
    let zone = vec![
        Expression::link(10, 2, Register(0)),
        Expression::set_client_zone(Register(0)),
    ];
    all([
        comes_in_by_any(ALL_LINKS),
        comes_in_by_other(MESH_LINK),
        containers.map(not_from).unwrap_or_default(),
        zone,
    ])
}

/// The chain of the sender's network, if that is encrypted.
fn senders(family: Family) -> Vec<Expression> {
    all([
        comes_in_by_none(ALL_LINKS),
        vec![
            Expression::source(family, Register(0)),
            Expression::verdict_of(SEALED, Register(0)),
        ],
    ])
}

/// What a member of an encrypted network sends to one on another node goes out by the mesh's own link: both know that the
/// address is the peer's. In any other case only one of them may know.
fn members(rules: &mut Ruleset, family: Family, desired: &Desired) {
    let sealed = |network: &Network| network.encrypted && network.meet;
    let chain = |id: &NetworkId| format!("{SEALED}-{id}");
    let mut senders = SetDefinition::new(address_type(family), family.length(), SetValue::Verdict);
    senders.intervals = true;
    let elements: BTreeMap<_, _> = intervals(family, desired, sealed, chain);
    rules.set(SEALED, senders, elements);
    let mut link = INNER_LINK.as_bytes().to_vec();
    link.push(0);
    for (id, network) in desired
        .tables
        .networks
        .iter()
        .filter(|(_, network)| sealed(network))
    {
        let subnets = network.subnets.iter();
        let subnets = subnets.filter(|subnet| Family::of(subnet.address()) == family);
        let direct = subnets.map(|subnet| {
            let elsewhere = vec![
                Expression::fib(Fib::DestinationLink, Register(0)),
                Expression::compare(Register(0), Compare::Equal, &link),
                Expression::load(Word::new(&DIRECT.to_ne_bytes()), Register(0)),
                Expression::set_mark(Register(0)),
            ];
            all([to(*subnet), elsewhere])
        });
        rules.chain(&chain(id), None, direct.collect());
    }
}

/// Goes on only with packets whose way back is another link than the one they came by.
fn no_way_back() -> Vec<Expression> {
    vec![
        Expression::fib(Fib::SourceByInput, Register(0)),
        Expression::compare(Register(0), Compare::Equal, &0_u32.to_ne_bytes()),
    ]
}
