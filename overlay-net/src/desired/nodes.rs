//! The cluster's other nodes: their addresses, and the container addresses located on each.
//!
//! An address is listed here whether or not it is a load balancer backend: a container has its address before
//! it is healthy and keeps it while it stops. Addresses in encrypted networks are reached only through the
//! WireGuard mesh, never in plaintext.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::plan::tunnel::mesh_address;
use crate::wireguard::PublicKey;

/// The other nodes and the tunnels to them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OtherNodes {
    /// This node's VXLAN configuration. If `None`, containers cannot reach other nodes.
    pub tunnel: Option<Tunnel>,
    /// Container addresses in unencrypted networks, by node address. Tunnel packets are accepted only from
    /// these nodes.
    pub nodes: BTreeMap<IpAddr, Arc<BTreeSet<IpAddr>>>,
    /// The nodes that the managers have marked as down. Missing replies from them are not a network problem.
    pub down: BTreeSet<IpAddr>,
    /// The path MTU to each node for which it is below the tunnel's MTU. Measured by this crate, which
    /// ignores the caller's value.
    pub path_mtus: BTreeMap<IpAddr, u32>,
    /// This node's WireGuard configuration. If `None`, encrypted networks do not extend beyond this node.
    pub mesh: Option<Mesh>,
    /// The nodes' public keys. A node without a key takes no part in encrypted networks.
    pub keys: BTreeMap<IpAddr, PublicKey>,
    /// The keys that nodes are about to rotate to.
    pub next_keys: BTreeMap<IpAddr, PublicKey>,
    /// Container addresses in encrypted networks, by node address.
    pub encrypted: BTreeMap<IpAddr, Arc<BTreeSet<IpAddr>>>,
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
        self.tunnel.as_ref().filter(|_| !self.nodes.is_empty())
    }

    /// Returns the node that hosts a container address.
    pub(crate) fn node_of(&self, address: IpAddr) -> Option<IpAddr> {
        let mut nodes = self.nodes.iter().chain(&self.encrypted);
        nodes
            .find(|(_, addresses)| addresses.contains(&address))
            .map(|(node, _)| *node)
    }

    /// Returns the node that hosts an address of an unencrypted network.
    pub(crate) fn plain_node_of(&self, address: IpAddr) -> Option<IpAddr> {
        let mut nodes = self.nodes.iter();
        nodes
            .find(|(_, addresses)| addresses.contains(&address))
            .map(|(node, _)| *node)
    }

    /// Returns the mesh, if it has at least one peer.
    pub(crate) fn mesh(&self) -> Option<&Mesh> {
        self.mesh.as_ref().filter(|_| self.peers().next().is_some())
    }

    /// Returns the address, public key and WireGuard endpoint of each reachable node that has a key.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (IpAddr, PublicKey, SocketAddr)> {
        self.peers_with_keys(&self.keys)
    }

    /// Like `peers`, but a node that is rotating its key appears a second time, with its next key.
    pub(crate) fn peers_by_any_key(&self) -> impl Iterator<Item = (IpAddr, PublicKey, SocketAddr)> {
        self.peers().chain(self.peers_with_keys(&self.next_keys))
    }

    fn peers_with_keys(
        &self,
        keys: &BTreeMap<IpAddr, PublicKey>,
    ) -> impl Iterator<Item = (IpAddr, PublicKey, SocketAddr)> {
        let ends = self.tunnel.zip(self.mesh);
        let keys = keys.iter().filter(|(node, _)| self.nodes.contains_key(node));
        keys.filter_map(move |(node, key)| {
            let (tunnel, mesh) = ends?;
            // A node of the other address family is unreachable.
            let reachable = node.is_ipv4() == tunnel.address.is_ipv4();
            reachable.then(|| (*node, *key, SocketAddr::new(*node, mesh.port)))
        })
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
        let ends = self.tunnel.filter(|_| self.mesh().is_some());
        let tunnel = ends.map(|tunnel| Tunnel {
            address: mesh_address(tunnel.address),
            ..tunnel
        });
        let addresses = |node| self.encrypted.get(&node).cloned().unwrap_or_default();
        Self {
            tunnel,
            nodes: self
                .peers()
                .map(|(node, ..)| (mesh_address(node), addresses(node)))
                .collect(),
            down: self.down.iter().copied().map(mesh_address).collect(),
            path_mtus: self.path_mtus.clone(),
            ..Self::default()
        }
    }

    /// Returns the nodes whose containers in encrypted networks are unreachable because the node has no key.
    pub(crate) fn keyless(&self) -> impl Iterator<Item = IpAddr> {
        let encrypted = self
            .encrypted
            .iter()
            .filter(|(_, addresses)| !addresses.is_empty());
        encrypted
            .map(|(node, _)| *node)
            .filter(|node| !self.keys.contains_key(node))
    }
}
