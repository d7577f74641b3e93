//! The desired state of a node's network.
//!
//! Most of it is in `Tables`: the networks, backends, published ports and nodes that the managers send to the
//! worker (unrelated to nftables tables). The "router" is a network namespace on each node that connects its
//! containers to each other, to the host and to other nodes.
//!
//! Collections that grow with the cluster are persistent: a clone shares their structure, and a comparison
//! skips the shared parts. Both therefore cost only as much as the change between two revisions.

mod locations;
mod names;
mod nodes;
mod records;
mod subinterface;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use imbl::{OrdMap, OrdSet};
pub use locations::Locations;
pub use names::{EndpointId, GroupId, Name, NameError, NetworkId, Tag};
pub use nodes::{Mesh, OtherNodes, Tunnel};
pub use records::{Record, Records};
pub use subinterface::{IpvlanFlag, IpvlanMode, MacvlanMode, Subinterface, SubinterfaceKind};

use crate::address::{Addresses, Mac, Prefix};

/// The entry of `open_host_ports` that opens all ports of every protocol.
pub const ALL_HOST_PORTS: (Protocol, u16) = (Protocol::Tcp, 0);

/// The complete desired state of a node's network: the state sent by the managers, plus the local endpoints.
#[derive(Debug, Clone, Default)]
pub struct Desired {
    /// The networks, backends, published ports and nodes sent by the managers.
    pub tables: Arc<Tables>,
    /// The endpoints of the containers on this node.
    pub endpoints: BTreeMap<EndpointId, Arc<Endpoint>>,
}

/// The cluster's network state as this node needs it, at one revision: networks, backends, published ports
/// and other nodes.
#[derive(Debug, Clone, Default)]
pub struct Tables {
    /// The revision of these tables.
    pub revision: Revision,
    /// Settings specific to this node.
    pub node: NodeNet,
    /// Networks needed by a local endpoint or a published port.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// Backend groups with their names and VIPs.
    pub groups: OrdMap<GroupId, Arc<Group>>,
    /// Published ports and their backends.
    pub ports: BTreeMap<PortKey, Arc<Published>>,
    /// The TCP backends to which the host's HTTP proxy connects, by service. They have no VIP.
    pub routed: OrdMap<GroupId, Arc<Published>>,
    /// The other nodes and their containers' addresses.
    pub others: OtherNodes,
}

/// The version of a set of tables, ordered by epoch and then by index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Revision {
    /// Incremented when the cluster is recovered or restored.
    pub epoch: u64,
    /// Increases with every change.
    pub index: u64,
}

/// Network settings specific to one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeNet {
    /// The address pools from which subnets are allocated. The host does not route whole pools to the router,
    /// only the subnets of this node's networks.
    pub pools: Vec<Prefix>,
    /// The host's addresses as containers see them. They are outside every network's subnet.
    pub host: Addresses,
    /// The router's addresses, used as the source of hairpin connections (a container reaching itself through
    /// a VIP).
    pub router: Addresses,
    /// The MTU of container links. `None` uses the MTU of the host's default route.
    pub mtu: Option<u32>,
    /// Host ports that containers may connect to.
    pub open_host_ports: BTreeSet<(Protocol, u16)>,
    /// The host's TCP ports on which visitors reach routes. A firewall that closes one is reported.
    pub visited_ports: BTreeSet<u16>,
    /// The floating addresses that are about to leave this host, and so accept no new TCP connections.
    pub moving_addresses: BTreeSet<IpAddr>,
}

/// A network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// Its subnets, which overlap no other network's.
    pub subnets: Vec<Prefix>,
    /// Whether egress is blocked. Published ports still work.
    pub internal: bool,
    /// Whether members may connect to each other (inter-container communication).
    pub icc: bool,
    /// Whether members reach only members on the same node.
    pub local: bool,
    /// Whether traffic between nodes is encrypted.
    pub encrypted: bool,
    /// Addresses in its subnets that stand for the host. Connections to them are forwarded to it.
    pub host_gateways: Vec<IpAddr>,
    /// The MTU of the members' links. `None` uses the node's.
    pub mtu: Option<u32>,
}

/// A set of interchangeable backends in one network, with DNS names and usually a VIP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The network.
    pub network: NetworkId,
    /// The load-balanced addresses. Empty if the group is reachable by DNS only.
    pub vip: Addresses,
    /// Backends that receive new connections.
    pub backends: OrdSet<IpAddr>,
    /// Backends that keep existing connections but receive no new ones.
    pub draining: OrdSet<IpAddr>,
    /// DNS records, visible only to members of the network. A name may have no addresses. Records of the same
    /// name in several groups of the network are merged.
    pub records: Records,
}

/// A transport protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

/// Identifies a published port on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PortKey {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The host address. `None` means all addresses.
    pub address: Option<IpAddr>,
    /// The port number.
    pub port: u16,
}

/// The target of a published port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Published {
    /// The addresses at which the router balances connections. If empty, connections go directly to the only
    /// backend.
    pub vip: Addresses,
    /// Backends that receive new connections, with their target ports.
    pub backends: OrdSet<SocketAddr>,
    /// Backends that keep existing connections but receive no new ones.
    pub draining: OrdSet<SocketAddr>,
    /// The only subnets from which other machines and containers may connect. If empty, all may.
    pub sources: Vec<Prefix>,
}

/// A container's network attachments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The endpoint's id.
    pub id: EndpointId,
    /// The network namespace: `/proc/PID/ns/net` of a process in it, or a file that it is bind-mounted on.
    pub namespace: PathBuf,
    /// The links, in the order `eth0`, `eth1`, … The first one with an address of a family gets that family's
    /// default route.
    pub attachments: Vec<Attachment>,
    /// The DNS configuration.
    pub resolver: ResolverSpec,
    /// A network without `icc` in which the endpoint can still reach the local endpoints that name it too.
    pub peer_network: Option<NetworkId>,
}

/// One link of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The network.
    pub network: NetworkId,
    /// The endpoint's addresses in the network.
    pub addresses: Addresses,
    /// The MAC address. `None` derives one from the first IP address.
    pub mac: Option<Mac>,
    /// Set for a macvlan or ipvlan link. `None` connects the link to the node's router.
    pub wire: Option<Subinterface>,
}

impl Endpoint {
    /// Returns the attachments that connect to the node's router.
    pub(crate) fn routed(&self) -> impl Iterator<Item = &Attachment> {
        self.attachments
            .iter()
            .filter(|attachment| attachment.wire.is_none())
    }
}

/// An endpoint's DNS configuration. Search domains and options are left to its resolv.conf. Queries from an
/// endpoint that has only internal networks are not forwarded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolverSpec {
    /// Upstream servers to use instead of the host's resolvers, in order. They are queried from the host's
    /// namespace.
    pub servers: Vec<IpAddr>,
    /// Networks whose DNS records are searched before those of the endpoint's own networks, in order. An id
    /// need not be a real network: it may only name a set of DNS-only groups through their `network` field.
    pub first: Vec<NetworkId>,
    /// Like `first`, but searched after the endpoint's own networks.
    #[serde(default)]
    pub last: Vec<NetworkId>,
    /// DNS aliases for this endpoint only, as with Docker's `--link`. A query for a key is answered with the
    /// records of its value.
    #[serde(default)]
    pub links: BTreeMap<Name, Name>,
}

impl Default for NodeNet {
    /// Uses link-local addresses, which are not routed and are therefore free on any host.
    fn default() -> Self {
        Self {
            pools: Vec::new(),
            host: Addresses {
                v4: Some(Ipv4Addr::new(169, 254, 200, 1)),
                v6: None,
            },
            router: Addresses {
                v4: Some(Ipv4Addr::new(169, 254, 200, 2)),
                v6: None,
            },
            mtu: None,
            open_host_ports: BTreeSet::new(),
            visited_ports: BTreeSet::new(),
            moving_addresses: BTreeSet::new(),
        }
    }
}

impl Protocol {
    /// The protocols whose published ports are also served on the loopback device.
    pub const PROXIED: [Self; 2] = [Self::Tcp, Self::Udp];

    /// Returns the IP protocol number, such as `IPPROTO_TCP`.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }
}

impl Group {
    fn has_backend(&self, address: IpAddr) -> bool {
        self.backends.contains(&address) || self.draining.contains(&address)
    }

    /// Removes an address. A name that loses all of its addresses is kept and gets an empty response.
    fn remove(&mut self, address: IpAddr) {
        self.backends.remove(&address);
        self.draining.remove(&address);
        for name in self.records.clone().names_of(address) {
            self.records.set((Some(address), name.clone()), false);
            self.records.set((None, name.clone()), true);
        }
    }
}

impl Published {
    /// Returns whether an active or draining backend has this address.
    pub(crate) fn has_backend(&self, address: IpAddr) -> bool {
        let mut found = backends_at(&self.backends, address).chain(backends_at(&self.draining, address));
        found.next().is_some()
    }
}

/// Returns the backends of a port that have this address.
pub(crate) fn backends_at(
    backends: &OrdSet<SocketAddr>,
    address: IpAddr,
) -> impl Iterator<Item = SocketAddr> {
    let from = backends.range(SocketAddr::new(address, 0)..).copied();
    from.take_while(move |backend| backend.ip() == address)
}

impl std::fmt::Display for PortKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.address {
            Some(address) => write!(f, "{}", SocketAddr::new(address, self.port))?,
            None => write!(f, "{}", self.port)?,
        }
        match self.protocol {
            Protocol::Tcp => f.write_str("/tcp"),
            Protocol::Udp => f.write_str("/udp"),
            Protocol::Sctp => f.write_str("/sctp"),
        }
    }
}

impl Tables {
    /// Returns a copy with the `dead` addresses removed from backends and records. Used when this node
    /// detects a failure before the cluster does. Unaffected groups and ports are shared with the original.
    #[must_use]
    pub fn without(&self, dead: &BTreeSet<IpAddr>) -> Self {
        let mut filtered = self.clone();
        for address in dead.iter().copied() {
            for (id, group) in &self.groups {
                if group.has_backend(address) || group.records.names_of(address).next().is_some() {
                    Arc::make_mut(&mut filtered.groups[id]).remove(address);
                }
            }
            for port in filtered
                .ports
                .values_mut()
                .filter(|port| port.has_backend(address))
            {
                let Published {
                    backends, draining, ..
                } = Arc::make_mut(port);
                for set in [backends, draining] {
                    *set = set
                        .iter()
                        .copied()
                        .filter(|backend| backend.ip() != address)
                        .collect();
                }
            }
        }
        filtered
    }

    /// Returns the backends that the host can reach in any network: those of published ports and of routes.
    pub(crate) fn host_backends(&self) -> impl Iterator<Item = (Protocol, &Published)> {
        let ports = self.ports.iter().map(|(key, port)| (key.protocol, port.as_ref()));
        ports.chain(
            self.routed
                .values()
                .map(|routed| (Protocol::Tcp, routed.as_ref())),
        )
    }

    /// Returns the subnets of the networks that this node knows.
    pub(crate) fn subnets(&self) -> impl Iterator<Item = Prefix> {
        self.networks
            .values()
            .flat_map(|network| network.subnets.iter().copied())
    }

    /// Returns whether an active or draining backend has this address.
    pub(crate) fn has_backend(&self, address: IpAddr) -> bool {
        self.host_backends().any(|(_, port)| port.has_backend(address))
            || self.groups.values().any(|group| group.has_backend(address))
    }

    /// Returns whether an address belongs to a known encrypted network.
    pub(crate) fn is_encrypted(&self, address: IpAddr) -> bool {
        let mut networks = self.networks.values().filter(|network| network.encrypted);
        networks.any(|network| network.subnets.iter().any(|subnet| subnet.contains(address)))
    }

    /// Returns the network that contains `address`, unless that network is node-local or has `icc` disabled.
    pub(crate) fn shared_network(&self, address: IpAddr) -> Option<&Network> {
        self.network_of(address)
            .filter(|network| network.icc && !network.local)
    }

    /// Returns whether other nodes may have been sending connections to this local address. They cannot if
    /// its network is node-local or has `icc` disabled, unless it is a backend of a load-balanced published
    /// port or of a route.
    pub(crate) fn is_reached_from_other_nodes(&self, address: IpAddr) -> bool {
        let is_isolated = |network: &Network| !network.icc || network.local;
        let mut published = self
            .ports
            .values()
            .filter(|port| port.vip != Addresses::default())
            .chain(self.routed.values());
        !self.network_of(address).is_some_and(is_isolated) || published.any(|port| port.has_backend(address))
    }

    fn network_of(&self, address: IpAddr) -> Option<&Network> {
        let mut networks = self.networks.values().map(Arc::as_ref);
        networks.find(|network| network.subnets.iter().any(|subnet| subnet.contains(address)))
    }

    /// Returns whether this address may receive new connections.
    pub(crate) fn is_active_backend(&self, address: IpAddr) -> bool {
        let mut ports = self.host_backends();
        self.groups
            .values()
            .any(|group| group.backends.contains(&address))
            || ports.any(|(_, port)| backends_at(&port.backends, address).next().is_some())
    }

    /// Returns the addresses of all draining backends.
    pub(crate) fn draining(&self) -> BTreeSet<IpAddr> {
        let groups = self
            .groups
            .values()
            .flat_map(|group| group.draining.iter().copied());
        let ports = self
            .ports
            .values()
            .flat_map(|port| port.draining.iter().map(SocketAddr::ip));
        groups.chain(ports).collect()
    }

    /// Returns those of `addresses` that belong to a draining backend.
    pub(crate) fn draining_among(&self, addresses: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        let mut found = BTreeSet::new();
        for group in self.groups.values().filter(|group| !group.draining.is_empty()) {
            found.extend(
                addresses
                    .iter()
                    .filter(|address| group.draining.contains(*address)),
            );
        }
        for port in self.ports.values().filter(|port| !port.draining.is_empty()) {
            let backends = addresses
                .iter()
                .flat_map(|address| backends_at(&port.draining, *address));
            found.extend(backends.map(|backend| backend.ip()));
        }
        found
    }
}

/// The default gateway of every container. The router's end of each container link has this address.
pub(crate) const GATEWAY_V4: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 1);
/// The IPv6 equivalent of [`GATEWAY_V4`].
pub(crate) const GATEWAY_V6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

#[cfg(test)]
mod tests {
    use super::{Addresses, Group, PortKey, Protocol, Published, Tables};
    use std::collections::BTreeSet;
    use std::net::{IpAddr, SocketAddr};
    use std::sync::Arc;

    #[test]
    fn without_removes_only_dead_addresses() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let dead = ip("10.0.0.2");
        let alive = ip("10.0.0.3");
        let group = |addresses: &[IpAddr]| Group {
            network: "n".parse().unwrap(),
            vip: Addresses::default(),
            backends: addresses.iter().copied().collect(),
            draining: addresses.iter().copied().collect(),
            records: [("tasks.web".parse().unwrap(), addresses.to_vec())]
                .into_iter()
                .collect(),
        };
        let mut tables = Tables::default();
        for (id, addresses) in [("a", vec![dead, alive]), ("b", vec![alive]), ("c", vec![dead])] {
            tables
                .groups
                .insert(id.parse().unwrap(), Arc::new(group(&addresses)));
        }
        let key = PortKey {
            protocol: Protocol::Tcp,
            address: None,
            port: 80,
        };
        let published = Published {
            sources: Vec::new(),
            backends: vec![SocketAddr::new(dead, 80), SocketAddr::new(alive, 80)].into(),
            ..Published::default()
        };
        tables.ports.insert(key, Arc::new(published));
        let left = tables.without(&BTreeSet::from([dead]));
        assert_eq!(*left.groups["a"], group(&[alive]));
        assert_eq!(*left.groups["c"], group(&[]));
        assert!(Arc::ptr_eq(&left.groups["b"], &tables.groups["b"]));
        assert_eq!(left.ports[&key].backends, vec![SocketAddr::new(alive, 80)].into());
        assert!(!left.has_backend(dead) && left.revision == tables.revision);
    }
}
