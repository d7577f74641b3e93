//! The host's rules that keep containers and local users away from the UDP ports of the tunnel and the mesh.
//!
//! The plain tunnel trusts a datagram's source address, and containers and local users send with their node's
//! address. The sending host therefore drops their datagrams to any node's advertised address. It does not
//! know the nodes' other addresses, so the receiving host protects those: the tunnel port accepts datagrams
//! only at the advertised address, and the mesh port rejects the source ports that containers are given.
//! Hosts outside the cluster remain reachable on both ports.

use super::firewall::{all, input_is, not_to, then, to};
use super::router::address_type;
use super::ruleset::Ruleset;
use crate::address::Prefix;
use crate::desired::{Desired, Protocol, Tunnel};
use crate::nft::{Compare, Data, Expression, Family, Key, Meta, Register, SetDefinition, SetValue, Verdict};
use crate::observed::Observed;

/// The set of the other nodes' advertised addresses.
pub(super) const NODES: &str = "nodes";
/// The chain for packets of the host's own sockets.
pub(super) const OUTPUT: &str = "output";

/// The source ports 512 to 1023, as base and mask. Containers' datagrams to the mesh port are masqueraded to
/// these, so that the receiver can drop them. No node sends from these ports, even through NAT.
const CONTAINER_PORTS: (u16, u16) = (0x0200, 0xfe00);

/// The rules to put first in each chain of the host's table. Empty on a single node.
#[derive(Debug, Default)]
pub(super) struct DataPortRules {
    pub(super) input: Vec<Vec<Expression>>,
    pub(super) forward: Vec<Vec<Expression>>,
    pub(super) output: Vec<Vec<Expression>>,
    pub(super) masquerade: Vec<Vec<Expression>>,
}

impl DataPortRules {
    /// Returns the rules, and adds the set that they refer to. `link` is the host's link to the router.
    pub(super) fn new(
        rules: &mut Ruleset,
        link: &str,
        family: Family,
        desired: &Desired,
        observed: &Observed,
    ) -> Self {
        let mut this = Self::default();
        let others = &desired.tables.others;
        let Some(tunnel) = others.tunnel() else {
            return this;
        };
        if Family::of(tunnel.address) == family {
            let nodes = others.nodes.keys().filter(|node| Family::of(**node) == family);
            let elements = nodes.map(|node| (Key::plain((*node).into()), Data::None));
            let set = SetDefinition::new(address_type(family), family.length(), SetValue::None);
            rules.set(NODES, set, elements.collect());
            this.guard_tunnel(tunnel, family, super::tunnel::is_translated(tunnel, observed));
            let ports = std::iter::once(tunnel.port).chain(others.mesh.map(|mesh| mesh.port));
            for port in ports {
                this.forward
                    .push(dropped([input_is(link), udp_to(port), to_other_node(family)]));
            }
        }
        // WireGuard listens on both families.
        if let Some(mesh) = others.mesh {
            this.guard_mesh(link, mesh.port, family);
        }
        this
    }

    fn guard_tunnel(&mut self, tunnel: &Tunnel, family: Family, is_translated: bool) {
        let own = Prefix::host(tunnel.address);
        let unknown_source = vec![
            Expression::source(family, Register(0)),
            Expression::no_member(NODES, Register(0)),
        ];
        // NAT replaces the destination with an address that this node cannot know.
        for unexpected in [unknown_source]
            .into_iter()
            .chain((!is_translated).then(|| not_to(own)))
        {
            self.input.push(dropped([udp_to(tunnel.port), unexpected]));
        }
        // Match only packets sent from a local socket. This spares the kernel's own VXLAN datagrams, which
        // have none.
        let from_socket = vec![Expression::meta(Meta::SocketOwner, Register(0))];
        for node in [to_other_node(family), to(own)] {
            self.output
                .push(dropped([udp_to(tunnel.port), from_socket.clone(), node]));
        }
    }

    fn guard_mesh(&mut self, link: &str, port: u16, family: Family) {
        let (first, mask) = CONTAINER_PORTS;
        let from_container = vec![
            Expression::source_port(Register(0)),
            Expression::mask(Register(0), &mask.to_be_bytes()),
            Expression::compare(Register(0), Compare::Equal, &first.to_be_bytes()),
        ];
        for sender in [input_is(link), from_container] {
            self.input.push(dropped([udp_to(port), sender]));
        }
        let ports = Expression::masquerade_to_ports(first, first | !mask).to_vec();
        self.masquerade
            .push(all([udp_to(port), super::host::from_container(family), ports]));
    }
}

fn dropped(conditions: impl IntoIterator<Item = Vec<Expression>>) -> Vec<Expression> {
    then(all(conditions), &Verdict::Drop)
}

fn udp_to(port: u16) -> Vec<Expression> {
    vec![
        Expression::meta(Meta::Protocol, Register(0)),
        Expression::compare(Register(0), Compare::Equal, &[Protocol::Udp.number()]),
        Expression::destination_port(Register(0)),
        Expression::compare(Register(0), Compare::Equal, &port.to_be_bytes()),
    ]
}

fn to_other_node(family: Family) -> Vec<Expression> {
    vec![
        Expression::destination(family, Register(0)),
        Expression::member(NODES, Register(0)),
    ]
}
