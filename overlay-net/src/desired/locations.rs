//! The container addresses of other nodes, indexed both by node and by address.

use std::net::{IpAddr, Ipv4Addr};

use imbl::{OrdMap, OrdSet};

use crate::changed::{changed_entries, changed_members};

/// A persistent set of nodes, each with the container addresses that it hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Locations {
    by_node: OrdMap<IpAddr, OrdSet<IpAddr>>,
    /// Pairs of a container address and its node.
    by_address: OrdSet<(IpAddr, IpAddr)>,
}

impl Locations {
    /// Adds a node if it is new, and adds these addresses to it.
    pub fn insert(&mut self, node: IpAddr, addresses: impl IntoIterator<Item = IpAddr>) {
        let hosted = self.by_node.entry(node).or_default();
        for address in addresses {
            hosted.insert(address);
            self.by_address.insert((address, node));
        }
    }

    /// Removes addresses from a node. The node stays listed.
    pub fn remove_addresses(&mut self, node: IpAddr, addresses: impl IntoIterator<Item = IpAddr>) {
        let Some(hosted) = self.by_node.get_mut(&node) else {
            return;
        };
        for address in addresses {
            hosted.remove(&address);
            self.by_address.remove(&(address, node));
        }
    }

    /// Returns the addresses of a node.
    pub fn get(&self, node: &IpAddr) -> Option<&OrdSet<IpAddr>> {
        self.by_node.get(node)
    }

    /// Returns whether a node is listed.
    pub fn contains_key(&self, node: &IpAddr) -> bool {
        self.by_node.contains_key(node)
    }

    /// Returns the nodes in order.
    pub fn keys(&self) -> impl Iterator<Item = &IpAddr> {
        self.by_node.keys()
    }

    /// Returns the nodes in order, with their addresses.
    pub fn iter(&self) -> impl Iterator<Item = (&IpAddr, &OrdSet<IpAddr>)> {
        self.by_node.iter()
    }

    /// Returns the number of nodes.
    pub fn len(&self) -> usize {
        self.by_node.len()
    }

    /// Returns whether there are no nodes.
    pub fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    /// Returns the node that hosts an address.
    pub(crate) fn node_of(&self, address: IpAddr) -> Option<IpAddr> {
        let (found, node) = self
            .by_address
            .range((address, IpAddr::V4(Ipv4Addr::UNSPECIFIED))..)
            .next()?;
        (*found == address).then_some(*node)
    }

    /// Returns whether both list the same nodes, whatever their addresses.
    pub(crate) fn has_same_nodes(&self, other: &Self) -> bool {
        changed_entries(&self.by_node, &other.by_node).all(|(_, sides)| sides.iter().all(Option::is_some))
    }

    /// Returns the addresses that were added, removed or moved since `old`.
    pub(crate) fn changes_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = IpAddr> {
        changed_members(&old.by_address, &self.by_address).map(|((address, _), _)| *address)
    }
}

impl FromIterator<IpAddr> for Locations {
    /// Lists these nodes without addresses.
    fn from_iter<I: IntoIterator<Item = IpAddr>>(nodes: I) -> Self {
        Self {
            by_node: nodes
                .into_iter()
                .map(|node| (node, OrdSet::<IpAddr>::new()))
                .collect(),
            by_address: OrdSet::new(),
        }
    }
}
