//! The cluster's other nodes: where each is reached, and which containers' addresses live there.
//!
//! Where an address lives says nothing about who serves: a container has its address before it is healthy, and keeps it
//! while it stops. Addresses of encrypted networks are reached within the mesh alone, and never in plain.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::plan::tunnel::in_the_mesh;
use crate::wireguard::PublicKey;

/// The way to other nodes, and what is there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OtherNodes {
    /// This node's end of the tunnel; none: its containers reach no other node's.
    pub tunnel: Option<Tunnel>,
    /// Containers' addresses in networks that are not encrypted, by the address of the node that they live on. Packets of
    /// the tunnel are taken from these nodes only.
    pub nodes: BTreeMap<IpAddr, Arc<BTreeSet<IpAddr>>>,
    /// The nodes that the managers have marked as down. That they do not answer is no fault of the network.
    pub down: BTreeSet<IpAddr>,
    /// The longest packet that gets through to a node, where that is less than the tunnel's link takes. Found out by this
    /// crate, whatever the caller says.
    pub narrow: BTreeMap<IpAddr, u32>,
    /// This node's end of the encrypted mesh; none: encrypted networks end at this node.
    pub mesh: Option<Mesh>,
    /// The public keys of nodes. One that has none takes no part in encrypted networks.
    pub keys: BTreeMap<IpAddr, PublicKey>,
    /// The keys that nodes are about to use instead.
    pub next_keys: BTreeMap<IpAddr, PublicKey>,
    /// Containers' addresses in encrypted networks, by the address of the node that they live on.
    pub sealed: BTreeMap<IpAddr, Arc<BTreeSet<IpAddr>>>,
}

/// This node's end of the tunnel between nodes: VXLAN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tunnel {
    /// The node's own address, which the others know it by. One of the host's.
    pub address: IpAddr,
    /// The UDP port, the same on all nodes. Not 4789: an `external` device of Docker's there and ours exclude each other.
    pub port: u16,
    /// The VXLAN network identifier (24 bits), the same on all nodes.
    pub id: u32,
}

/// This node's end of the encrypted mesh between nodes: WireGuard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mesh {
    /// The UDP port, the same on all nodes.
    pub port: u16,
    /// The key that this node is about to use, once the others hear of it.
    pub next_key: Option<PublicKey>,
}

impl OtherNodes {
    /// The tunnel, if there is anybody at its other ends.
    pub(crate) fn tunnel(&self) -> Option<&Tunnel> {
        self.tunnel.as_ref().filter(|_| !self.nodes.is_empty())
    }

    /// The node that a container's address lives on.
    pub(crate) fn node_of(&self, address: IpAddr) -> Option<IpAddr> {
        let mut nodes = self.nodes.iter().chain(&self.sealed);
        nodes
            .find(|(_, there)| there.contains(&address))
            .map(|(node, _)| *node)
    }

    /// The node that an address lives on which is not of an encrypted network.
    pub(crate) fn plain_node_of(&self, address: IpAddr) -> Option<IpAddr> {
        let mut nodes = self.nodes.iter();
        nodes
            .find(|(_, there)| there.contains(&address))
            .map(|(node, _)| *node)
    }

    /// The mesh, if there is anybody else in it.
    pub(crate) fn mesh(&self) -> Option<&Mesh> {
        self.mesh.as_ref().filter(|_| self.peers().next().is_some())
    }

    /// The nodes that have a key and can be reached from here, each with that and where it is reached.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (IpAddr, PublicKey, SocketAddr)> {
        self.reached_by(&self.keys)
    }

    /// The same nodes by all their keys.
    pub(crate) fn peers_by_any_key(&self) -> impl Iterator<Item = (IpAddr, PublicKey, SocketAddr)> {
        self.peers().chain(self.reached_by(&self.next_keys))
    }

    fn reached_by(
        &self,
        keys: &BTreeMap<IpAddr, PublicKey>,
    ) -> impl Iterator<Item = (IpAddr, PublicKey, SocketAddr)> {
        let ends = self.tunnel.zip(self.mesh);
        let keys = keys.iter().filter(|(node, _)| self.nodes.contains_key(node));
        keys.filter_map(move |(node, key)| {
            let (tunnel, mesh) = ends?;
            // Datagrams do not go from one family to the other.
            let reached = node.is_ipv4() == tunnel.address.is_ipv4();
            reached.then(|| (*node, *key, SocketAddr::new(*node, mesh.port)))
        })
    }

    /// What lives on a node in encrypted networks.
    pub(crate) fn sealed_on(&self, node: IpAddr) -> impl Iterator<Item = IpAddr> {
        self.sealed
            .get(&node)
            .into_iter()
            .flat_map(|there| there.iter().copied())
    }

    /// The same nodes as they reach each other within the mesh: under their addresses there, by a tunnel of its own. Nobody
    /// if there is no mesh.
    pub(crate) fn within(&self) -> Self {
        let ends = self.tunnel.filter(|_| self.mesh().is_some());
        let tunnel = ends.map(|tunnel| Tunnel {
            address: in_the_mesh(tunnel.address),
            ..tunnel
        });
        let there = |node| self.sealed.get(&node).cloned().unwrap_or_default();
        Self {
            tunnel,
            nodes: self
                .peers()
                .map(|(node, ..)| (in_the_mesh(node), there(node)))
                .collect(),
            down: self.down.iter().copied().map(in_the_mesh).collect(),
            narrow: self.narrow.clone(),
            ..Self::default()
        }
    }

    /// Nodes with containers in encrypted networks that nobody reaches there, for want of a key.
    pub(crate) fn keyless(&self) -> impl Iterator<Item = IpAddr> {
        let sealed = self.sealed.iter().filter(|(_, there)| !there.is_empty());
        sealed
            .map(|(node, _)| *node)
            .filter(|node| !self.keys.contains_key(node))
    }
}
