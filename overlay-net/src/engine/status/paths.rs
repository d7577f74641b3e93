//! Turns the results of the probes between nodes into problems.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::{Effect, NetStatus, Problem};
use crate::desired::OtherNodes;
use crate::nodes::{Defect, Unreachable};
use crate::observed::Observed;
use crate::plan::{self, mesh::is_mesh_address};

/// Maximum number of paths that are reported for each kind of problem.
const MAX_LISTED_PATHS: usize = 32;

/// How this node is connected to the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    mesh_port: Option<u16>,
    /// The number of other nodes that are not down.
    live_peers: usize,
    /// The nodes that have a container in one of this node's unencrypted networks, or no key for the mesh.
    plain_peers: BTreeSet<IpAddr>,
    /// The advertised address, if no link of the host has it.
    translated: Option<IpAddr>,
}

impl Topology {
    pub(super) fn of(others: &OtherNodes, observed: &Observed) -> Self {
        let has_containers = |node: &IpAddr| others.nodes.get(node).is_some_and(|it| !it.is_empty());
        Self {
            mesh_port: others.mesh.map(|mesh| mesh.port),
            live_peers: others.nodes.len().saturating_sub(others.down.len()),
            plain_peers: others
                .nodes
                .keys()
                .copied()
                .filter(|it| has_containers(it) || !others.keys.contains_key(it))
                .collect(),
            translated: others
                .tunnel()
                .filter(|it| plan::tunnel::is_translated(it, observed))
                .map(|it| it.address),
        }
    }
}

impl NetStatus {
    /// Returns whether there are other nodes, and encrypted traffic reaches none of them.
    pub fn is_isolated(&self) -> bool {
        let blocked = self
            .unreachable
            .keys()
            .filter(|it| Some(it.port()) == self.topology.mesh_port);
        (1..=blocked.count()).contains(&self.topology.live_peers)
    }

    /// Returns the blocked paths that traffic depends on. NAT blocks the plain tunnel, which encrypted networks do not need.
    pub fn blocked_paths(&self) -> impl Iterator<Item = (&SocketAddr, &Unreachable)> {
        let is_needed = |node: IpAddr| self.topology.plain_peers.contains(&node) || !self.mesh_reaches(node);
        self.unreachable
            .iter()
            .filter(move |(path, _)| is_needed(path.ip()))
    }

    fn mesh_reaches(&self, node: IpAddr) -> bool {
        self.topology
            .mesh_port
            .is_some_and(|port| !self.unreachable.contains_key(&(node, port).into()))
    }

    pub(super) fn path_problems(&self) -> Vec<Problem> {
        let topology = &self.topology;
        let unreachable = self.blocked_paths().map(|(node, silence)| {
            let is_alive = self.mesh_reaches(node.ip());
            let mut problem = unreachable_problem(*node, *silence, is_alive);
            if is_alive {
                problem.remedy +=
                    "; if either is behind NAT, forward the port to it and advertise its public address";
            }
            problem
        });
        // The mesh's measurements differ only by its overhead. On a narrow link, the plain tunnel keeps the minimum that
        // IPv6 needs, which matters only to unencrypted networks.
        let narrow = self.path_mtus.iter().filter(|(node, [_, mtu])| {
            !is_mesh_address(**node) && (*mtu > plan::tunnel::MIN_MTU || topology.plain_peers.contains(node))
        });
        // The tunnel and the mesh usually share a path, so report each node once.
        let degraded = BTreeSet::from_iter(self.degraded.iter().map(|(node, defect)| (node.ip(), *defect)));
        let translated = match topology.translated {
            Some(address) if self.blocked_paths().next().is_some() => Some(address_problem(address)),
            _ => None,
        };
        unreachable
            .take(MAX_LISTED_PATHS)
            .chain(
                narrow
                    .map(|(node, lengths)| path_mtu_problem(*node, *lengths))
                    .take(MAX_LISTED_PATHS),
            )
            .chain(degraded.into_iter().map(degraded_problem).take(MAX_LISTED_PATHS))
            .chain(translated)
            .collect()
    }
}

fn address_problem(address: IpAddr) -> Problem {
    Problem::new(
        &format!(
            "the advertised address {address} is not an address of this host, and other nodes are unreachable"
        ),
        "advertise an address that this host has, or that NAT maps to it (`advertise` in shoald's settings)",
    )
}

fn unreachable_problem(node: SocketAddr, silence: Unreachable, is_alive: bool) -> Problem {
    let port = node.port();
    let node = node.ip();
    let description = match silence {
        Unreachable::OneWay => format!(
            "packets from the node {node} arrive here, but packets to it are lost: unless an outage has just ended, \
             a firewall there or on the path drops UDP port {port}"
        ),
        Unreachable::BothWays if is_alive => format!(
            "no packets get through to or from the node {node}: a firewall on either host or on the path drops UDP \
             port {port}"
        ),
        Unreachable::BothWays => format!(
            "no packets get through to or from the node {node}: unless it has just failed, a firewall \
             on either host or on the path drops UDP port {port}"
        ),
    };
    let remedy = format!("allow UDP port {port} from the cluster's nodes in the firewalls of both hosts");
    Problem {
        peer_may_be_dead: silence == Unreachable::BothWays && !is_alive,
        ..Problem::new(&description, &remedy).with_peer(node)
    }
}

fn degraded_problem((node, defect): (IpAddr, Defect)) -> Problem {
    let (description, remedy) = match defect {
        Defect::Lossy => (
            format!("packet loss on the path to the node {node} slows connections down"),
            "check the links and switches between the two hosts, and whether either host is short of \
             CPU",
        ),
        Defect::Slow => (
            format!("the round-trip time to the node {node} exceeds 100 ms"),
            "use node label constraints to keep services that communicate heavily on nearby nodes",
        ),
    };
    Problem::new(&description, remedy)
        .with_peer(node)
        .with_effect(match defect {
            Defect::Lossy => Effect::Degrading,
            Defect::Slow => Effect::Distance,
        })
}

fn path_mtu_problem(node: IpAddr, [max, mtu]: [u32; 2]) -> Problem {
    let excess = mtu.saturating_sub(max);
    let remedy = if max < plan::tunnel::MIN_MTU {
        "raise the MTU of both hosts' links and of the path between them: IPv6 in unencrypted networks \
         needs 1280 bytes"
            .to_owned()
    } else {
        format!("lower the MTU of both hosts' links by {excess}, or raise the MTU of the path between them")
    };
    Problem::new(
        &format!(
            "the path MTU for containers to the node {node} is {max} bytes, but this host's link \
             allows {mtu}; packets are limited to the path MTU for now"
        ),
        &remedy,
    )
    .with_peer(node)
    .with_effect(Effect::Degrading)
}
