//! Macvlan and ipvlan attachments, which put a container directly on a link of the host.
//!
//! The worker derives them from a network's options, and the plan creates the links. Their traffic bypasses
//! the node's router.

use serde::{Deserialize, Serialize};

use crate::address::{Addresses, Prefix};

/// A container's macvlan or ipvlan link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subinterface {
    /// The parent link on the host. A missing `eth0.10` is created as VLAN 10 of `eth0`.
    pub parent: String,
    /// The link type and mode.
    pub kind: SubinterfaceKind,
    /// The directly reachable subnets.
    pub subnets: Vec<Prefix>,
    /// The default gateways, if any.
    pub gateways: Addresses,
}

/// The type of a subinterface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubinterfaceKind {
    /// Has its own MAC address.
    Macvlan(MacvlanMode),
    /// Shares the parent's MAC address.
    Ipvlan(IpvlanMode, IpvlanFlag),
}

/// The macvlan mode, which controls traffic between containers on the same host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MacvlanMode {
    /// Containers reach each other directly.
    Bridge,
    /// Containers cannot reach each other.
    Private,
    /// Containers reach each other through an external switch that hairpins the traffic.
    Vepa,
    /// A single container has the whole parent link.
    Passthru,
}

/// The ipvlan mode: the layer at which packets are demultiplexed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpvlanMode {
    /// Layer 2, with neighbour discovery.
    L2,
    /// Layer 3: the host routes the packets.
    L3,
    /// Like `L3`, but the packets pass the host's firewall.
    L3s,
}

/// The ipvlan equivalent of [`MacvlanMode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpvlanFlag {
    /// Containers on one host reach each other directly.
    Bridge,
    /// Containers cannot reach each other.
    Private,
    /// Containers reach each other through an external switch.
    Vepa,
}

impl Subinterface {
    /// Returns whether the host routes the packets, in which case the link has no neighbours.
    pub(crate) fn is_routed(&self) -> bool {
        matches!(
            self.kind,
            SubinterfaceKind::Ipvlan(IpvlanMode::L3 | IpvlanMode::L3s, _)
        )
    }
}
