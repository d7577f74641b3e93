//! The router's rules for traffic between nodes. They exist only if there are other nodes.
//!
//! The sending node has already checked that its containers use their own addresses and stay in their
//! networks. Clients of published ports keep their source address, so normal routing would not send replies
//! back through the node that they connected to. Their connections are therefore marked with that node, and
//! replies are routed by the mark.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::firewall::{
    all, input_has_prefix, input_is, input_is_not, input_lacks_prefix, new_connection, not_from,
    output_has_prefix, output_is, then, to,
};
use super::mesh::{DIRECT_MARK, MESH_LINK};
use super::router::{address_type, intervals, subnet_set};
use super::ruleset::Ruleset;
use super::tunnel::{INNER_LINK, NODE_LINK_PREFIX, TUNNEL_LINK, mesh_address};
use super::{ROUTER_LINK, data_ports};
use crate::address::Prefix;
use crate::desired::{Desired, Network, NetworkId, Protocol};
use crate::nft::{
    BaseChain, ChainType, Compare, Expression, Family, Fib, Hook, Meta, Register, SetDefinition, SetValue,
    Verdict, Word,
};

/// The priority of the `mangle` table. It runs after conntrack and before routing for incoming packets, and
/// before SNAT for outgoing ones.
const MANGLE: i32 = -150;
/// A chain priority that runs after DNAT has selected a backend, and before routing.
const AFTER_NAT: i32 = -90;
/// The offset of the flags in a TCP header.
const TCP_FLAGS_OFFSET: u32 = 13;
const SYN: u8 = 2;

/// The chains that mark incoming packets and unmark outgoing ones.
const MARK_CHAIN: &str = "through";
const TO_NODES: &str = "to-nodes";
/// The name of the chain, and of its verdict map, that marks traffic within encrypted networks. Each such
/// network also has a chain with this prefix.
const SEALED: &str = "sealed";
/// The set of all subnets of encrypted networks.
const ENCRYPTED: &str = "encrypted";

/// The base chains and sets that exist only if there are other nodes. They are added to and removed from the
/// existing table, because recreating it would disturb packets in flight.
pub(super) const MULTI_NODE_OBJECTS: [&str; 6] = [
    MARK_CHAIN,
    TO_NODES,
    SEALED,
    ENCRYPTED,
    data_ports::NODES,
    data_ports::OUTPUT,
];

/// Builds the rules for traffic between nodes. A single node has none, and so no overhead.
pub(super) struct CrossNodeRules {
    has_other_nodes: bool,
    /// This node's mesh address, if there is a mesh.
    mesh: Option<IpAddr>,
}

impl CrossNodeRules {
    pub(super) fn new(desired: &Desired) -> Self {
        let others = &desired.tables.others;
        let tunnel = others.tunnel();
        let tunnel_in_mesh = if others.mesh().is_some() { tunnel } else { None };
        Self {
            has_other_nodes: tunnel.is_some(),
            mesh: tunnel_in_mesh.map(|tunnel| mesh_address(tunnel.address)),
        }
    }

    /// Returns the anti-spoofing rules, which drop packets that fail the reverse path check. Links to other
    /// nodes are exempt.
    ///
    /// This node's mesh address is reachable only through the mesh link; otherwise containers could inject
    /// arbitrary packets into the inner tunnel.
    pub(super) fn anti_spoofing(&self, family: Family, desired: &Desired) -> Vec<Vec<Expression>> {
        let mesh = self.mesh.filter(|address| Family::of(*address) == family);
        let mesh = mesh.map(|address| {
            let outside = all([to(Prefix::host(address)), input_is_not(MESH_LINK)]);
            then(outside, &Verdict::Drop)
        });
        let from_nodes = if self.has_other_nodes {
            from_nodes(family, desired)
        } else {
            Vec::new()
        };
        let spoofed = then(fails_reverse_path(), &Verdict::Drop);
        mesh.into_iter().chain(from_nodes).chain([spoofed]).collect()
    }

    /// Adds the chains that mark connections for their return path and clamp the TCP MSS.
    pub(super) fn add_chains(&self, rules: &mut Ruleset, family: Family, desired: &Desired) {
        if !self.has_other_nodes {
            return;
        }
        subnet_set(rules, ENCRYPTED, family, desired, |network| network.encrypted);
        let base = |hook, priority| {
            Some(BaseChain {
                kind: ChainType::Filter,
                hook,
                priority,
            })
        };
        // Mark the connection with the sending node: the last four bytes of the source MAC address; see
        // `tunnel::mark`. The WireGuard link is excluded below, since it has no MAC addresses and carries
        // only the peers' own IP addresses.
        let node = vec![
            Expression::link(8, 4, Register(0)),
            Expression::set_connection_mark(Register(0)),
        ];
        let restore_mark = vec![
            Expression::connection_mark(Register(0)),
            Expression::compare(Register(0), Compare::NotEqual, &0_u32.to_ne_bytes()),
            Expression::set_mark(Register(0)),
        ];
        let by_tunnel = all([input_has_prefix(NODE_LINK_PREFIX), input_is_not(MESH_LINK)]);
        let through = vec![
            all([by_tunnel, new_connection(), fails_reverse_path(), node]),
            all([input_lacks_prefix(NODE_LINK_PREFIX), restore_mark]),
        ];
        rules.chain(MARK_CHAIN, base(Hook::Prerouting, MANGLE), through);
        let is_syn = vec![
            Expression::meta(Meta::Protocol, Register(0)),
            Expression::compare(Register(0), Compare::Equal, &[Protocol::Tcp.number()]),
            Expression::transport(TCP_FLAGS_OFFSET, 1, Register(0)),
            Expression::mask(Register(0), &[SYN]),
            Expression::compare(Register(0), Compare::NotEqual, &[0]),
        ];
        // Clear the mark on output. Otherwise the kernel would route the outer VXLAN datagram by the same
        // mark.
        let unmarked = vec![
            Expression::load(Word::new(&[0; 4]), Register(0)),
            Expression::set_mark(Register(0)),
        ];
        let out = vec![
            all([
                output_has_prefix(NODE_LINK_PREFIX),
                is_syn,
                Expression::clamp_mss().to_vec(),
            ]),
            all([output_has_prefix(NODE_LINK_PREFIX), unmarked]),
        ];
        rules.chain(TO_NODES, base(Hook::Postrouting, MANGLE), out);
        if self.mesh.is_some() {
            rules.chain(
                SEALED,
                base(Hook::Prerouting, AFTER_NAT),
                vec![jump_by_source(family)],
            );
            add_encrypted_chains(rules, family, desired);
        }
    }

    /// Returns the rules that keep traffic from other nodes from being forwarded to the host or to another
    /// node.
    pub(super) fn drop_transit(&self) -> Vec<Vec<Expression>> {
        let to = |out| then(all([input_has_prefix(NODE_LINK_PREFIX), out]), &Verdict::Drop);
        if self.has_other_nodes {
            vec![
                to(output_is(ROUTER_LINK)),
                to(output_has_prefix(NODE_LINK_PREFIX)),
            ]
        } else {
            Vec::new()
        }
    }

    /// Returns the rule that accepts packets from other nodes whose source is in no container network. They
    /// come from a client of that node's published port, or from the node itself.
    pub(super) fn accept_external(&self) -> Option<Vec<Expression>> {
        self.has_other_nodes
            .then(|| then(input_has_prefix(NODE_LINK_PREFIX), &Verdict::Accept))
    }
}

/// Returns the rules that accept packets from other nodes, except those that could have a forged source in an
/// encrypted network. Datagrams of the plain tunnel can be forged, and the tunnel inside the mesh carries any
/// source address, so both bypass WireGuard's source check.
fn from_nodes(family: Family, desired: &Desired) -> Vec<Vec<Expression>> {
    let encrypted = |address| vec![address, Expression::member(ENCRYPTED, Register(0))];
    let to_member = || encrypted(Expression::destination(family, Register(0)));
    let from_member = encrypted(Expression::source(family, Register(0)));
    vec![
        then(all([input_is(TUNNEL_LINK), to_member()]), &Verdict::Drop),
        then(
            all([input_is(INNER_LINK), from_member, to_member()]),
            &Verdict::Drop,
        ),
        zone_by_node(family, desired),
        then(input_has_prefix(NODE_LINK_PREFIX), &Verdict::Accept),
    ]
}

/// Returns the rule that tracks each node's clients in a separate conntrack zone.
///
/// A client may use one source port towards several nodes, which may all pick the same task. Zones keep these
/// connections separate, and NAT gives the later ones another source port. Otherwise the task would see them
/// as one.
fn zone_by_node(family: Family, desired: &Desired) -> Vec<Expression> {
    // Traffic from containers needs no zone. Only the first pool is exempted, because it never changes and a
    // connection must keep its zone.
    let mut pools = desired.tables.node.pools.iter().copied();
    let containers = pools.find(|pool| Family::of(pool.address()) == family);
    // The zone is the last two bytes of the sender's MAC address, which equal those of its IP address.
    let zone = vec![
        Expression::link(10, 2, Register(0)),
        Expression::set_client_zone(Register(0)),
    ];
    all([
        input_has_prefix(NODE_LINK_PREFIX),
        input_is_not(MESH_LINK),
        containers.map(not_from).unwrap_or_default(),
        zone,
    ])
}

/// Returns the rule that jumps to the chain of the sender's network, if that is encrypted.
fn jump_by_source(family: Family) -> Vec<Expression> {
    all([
        input_lacks_prefix(NODE_LINK_PREFIX),
        vec![
            Expression::source(family, Register(0)),
            Expression::verdict_map(SEALED, Register(0)),
        ],
    ])
}

/// Adds the chains that send traffic between members of an encrypted network directly over the WireGuard
/// link. Other traffic needs the inner VXLAN tunnel, because its addresses may not be among WireGuard's
/// allowed IPs.
fn add_encrypted_chains(rules: &mut Ruleset, family: Family, desired: &Desired) {
    let is_encrypted = |network: &Network| network.encrypted && network.icc;
    let chain = |id: &NetworkId| format!("{SEALED}-{id}");
    let mut senders = SetDefinition::new(address_type(family), family.length(), SetValue::Verdict);
    senders.intervals = true;
    let elements: BTreeMap<_, _> = intervals(family, desired, is_encrypted, chain);
    rules.set(SEALED, senders, elements);
    let mut link = INNER_LINK.as_bytes().to_vec();
    link.push(0);
    for (id, network) in desired
        .tables
        .networks
        .iter()
        .filter(|(_, network)| is_encrypted(network))
    {
        let subnets = network.subnets.iter();
        let subnets = subnets.filter(|subnet| Family::of(subnet.address()) == family);
        let direct = subnets.map(|subnet| {
            let to_other_node = vec![
                Expression::fib(Fib::DestinationLink, Register(0)),
                Expression::compare(Register(0), Compare::Equal, &link),
                Expression::load(Word::new(&DIRECT_MARK.to_ne_bytes()), Register(0)),
                Expression::set_mark(Register(0)),
            ];
            all([to(*subnet), to_other_node])
        });
        rules.chain(&chain(id), None, direct.collect());
    }
}

/// Matches packets that fail the reverse path check.
fn fails_reverse_path() -> Vec<Expression> {
    vec![
        Expression::fib(Fib::SourceByInput, Register(0)),
        Expression::compare(Register(0), Compare::Equal, &0_u32.to_ne_bytes()),
    ]
}
