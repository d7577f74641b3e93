//! The cluster's other nodes: their addresses, and the container addresses located on each.
//!
//! An address is listed here whether or not it is a load balancer backend: a container has its address before
//! it is healthy and keeps it while it stops. Addresses in encrypted networks are reached only through the
//! WireGuard mesh, never in plaintext.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use imbl::OrdMap;

use super::Locations;
use crate::plan::tunnel::mesh_address;
use crate::wireguard::PublicKey;

/// The other nodes and the tunnels to them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OtherNodes {
    /// This node's VXLAN configuration. If `None`, containers cannot reach other nodes.
    pub tunnel: Option<Tunnel>,
    /// Container addresses in unencrypted networks, by node address. Tunnel packets are accepted only from
    /// these nodes.
    pub nodes: Locations,
    /// The nodes that the managers have marked as down. Missing replies from them are not a network problem.
    pub down: BTreeSet<IpAddr>,
    /// The path MTU to each node for which it is below the tunnel's MTU. Measured by this crate, which
    /// ignores the caller's value.
    pub path_mtus: BTreeMap<IpAddr, u32>,
    /// This node's WireGuard configuration. If `None`, encrypted networks do not extend beyond this node.
    pub mesh: Option<Mesh>,
    /// The public keys of these nodes. A node without a key takes no part in encrypted networks.
    pub keys: OrdMap<IpAddr, PublicKey>,
    /// The keys that nodes are about to rotate to.
    pub next_keys: BTreeMap<IpAddr, PublicKey>,
    /// Container addresses in encrypted networks, by node address.
    pub encrypted: Locations,
}

/// This node's end of the VXLAN tunnel between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tunnel {
    /// The node's advertised address. It must be an address of the host.
    pub address: IpAddr,
    /// The UDP port, the same on all nodes. It is not the standard 4789, because Docker's VXLAN device in
    /// `external` mode on that port would conflict with ours.
    pub port: u16,
    /// The VXLAN network identifier (24 bits), the same on all nodes.
    pub id: u32,
}

/// This node's end of the WireGuard mesh between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mesh {
    /// The UDP port, the same on all nodes.
    pub port: u16,
    /// The key that this node will rotate to once the other nodes know it.
    pub next_key: Option<PublicKey>,
}

impl OtherNodes {
    /// Returns the tunnel, if there are other nodes.
    pub(crate) fn tunnel(&self) -> Option<&Tunnel> {
        if self.nodes.is_empty() {
            None
        } else {
            self.tunnel.as_ref()
        }
    }

    /// Returns the node that hosts a container address.
    pub(crate) fn node_of(&self, address: IpAddr) -> Option<IpAddr> {
        self.nodes
            .node_of(address)
            .or_else(|| self.encrypted.node_of(address))
    }

    /// Returns whether both have the same nodes, keys, tunnels and path MTUs. Ignores container addresses and
    /// which nodes are down.
    pub(crate) fn has_same_nodes(&self, other: &Self) -> bool {
        (self.tunnel, self.mesh) == (other.tunnel, other.mesh)
            && self.path_mtus == other.path_mtus
            && self.keys == other.keys
            && self.next_keys == other.next_keys
            && self.nodes.has_same_nodes(&other.nodes)
    }

    /// Returns the mesh, if it has at least one peer.
    pub(crate) fn mesh(&self) -> Option<&Mesh> {
        let mesh = self.mesh.as_ref()?;
        self.peers().next().is_some().then_some(mesh)
    }

    /// Returns the address, public key and WireGuard endpoint of each reachable node that has a key.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (IpAddr, PublicKey, SocketAddr)> {
        self.keys
            .iter()
            .filter_map(|(node, key)| self.as_peer(*node, *key))
    }

    /// Like `peers`, but a node that is rotating its key appears a second time, with its next key.
    pub(crate) fn peers_by_any_key(&self) -> impl Iterator<Item = (IpAddr, PublicKey, SocketAddr)> {
        let next = self.next_keys.iter();
        self.peers()
            .chain(next.filter_map(|(node, key)| self.as_peer(*node, *key)))
    }

    /// Returns the address and key of the peer that hosts an address of an encrypted network.
    pub(crate) fn peer_of(&self, address: IpAddr) -> Option<(IpAddr, PublicKey)> {
        let node = self.encrypted.node_of(address)?;
        let (node, key, _) = self.as_peer(node, *self.keys.get(&node)?)?;
        Some((node, key))
    }

    fn as_peer(&self, node: IpAddr, key: PublicKey) -> Option<(IpAddr, PublicKey, SocketAddr)> {
        let (tunnel, mesh) = self.tunnel.zip(self.mesh)?;
        // A node of the other address family is unreachable.
        let reachable = self.nodes.contains_key(&node) && node.is_ipv4() == tunnel.address.is_ipv4();
        reachable.then(|| (node, key, SocketAddr::new(node, mesh.port)))
    }

    /// Returns a node's container addresses in encrypted networks.
    pub(crate) fn encrypted_addresses_on(&self, node: IpAddr) -> impl Iterator<Item = IpAddr> {
        self.encrypted
            .get(&node)
            .into_iter()
            .flat_map(|addresses| addresses.iter().copied())
    }

    /// Returns the other nodes as the VXLAN tunnel inside the WireGuard mesh sees them: each node has its
    /// mesh address and only its containers in encrypted networks. The result has no nodes if there is no
    /// mesh.
    pub(crate) fn inside_mesh(&self) -> Self {
        let mut nodes = Locations::default();
        for (node, ..) in self.peers() {
            nodes.insert(mesh_address(node), self.encrypted_addresses_on(node));
        }
        Self {
            down: self.down.iter().copied().map(mesh_address).collect(),
            ..self.inner_tunnel_to(nodes)
        }
    }

    /// Like `inside_mesh`, but with only these container addresses and the nodes that host them.
    pub(crate) fn inside_mesh_for(&self, addresses: &BTreeSet<IpAddr>) -> Self {
        let mut nodes = Locations::default();
        for address in addresses {
            if let Some((node, _)) = self.peer_of(*address) {
                nodes.insert(mesh_address(node), [*address]);
            }
        }
        self.inner_tunnel_to(nodes)
    }

    fn inner_tunnel_to(&self, nodes: Locations) -> Self {
        let ends = if self.mesh().is_some() { self.tunnel } else { None };
        Self {
            tunnel: ends.map(|tunnel| Tunnel {
                address: mesh_address(tunnel.address),
                ..tunnel
            }),
            nodes,
            path_mtus: self.path_mtus.clone(),
            ..Self::default()
        }
    }

    /// Returns the nodes whose containers in encrypted networks are unreachable because the node has no key.
    pub(crate) fn keyless(&self) -> impl Iterator<Item = IpAddr> {
        // Stop at the last node without a key. Usually there is none.
        let count = self.nodes.len().saturating_sub(self.keys.len());
        let nodes = self.nodes.keys().filter(|node| !self.keys.contains_key(*node));
        let hosts_any = |node: &IpAddr| self.encrypted_addresses_on(*node).next().is_some();
        nodes.take(count).copied().filter(hosts_any)
    }
}
