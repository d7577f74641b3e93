//! Networks, and the addresses that tasks and services hold in them.
//!
//! Each task or service ("holder") gets one address number per network. Number N maps to the Nth address of
//! each IP family, so an endpoint's IPv4 and IPv6 addresses are allocated together. Subnets within a cluster
//! never overlap, except those of networks that belong to different nodes.

use crate::model::{Labels, Meta, NetworkId, NodeId, PublishedPort, StackId, Timestamp};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// The name of the built-in network that provides egress and published ports. Among its members, only
/// standalone containers on the same node can reach each other.
pub const INGRESS: &str = "ingress";

/// Docker's name for the network of containers that specify none. It refers to [`INGRESS`].
pub const DEFAULT_BRIDGE: &str = "bridge";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub id: NetworkId,
    pub meta: Meta,
    pub spec: NetworkSpec,
    /// The stack that owns it.
    pub stack: Option<StackId>,
    pub status: NetworkStatus,
}

impl Network {
    /// Returns whether the network belongs to this node or to the whole cluster.
    pub fn is_visible_on(&self, node: &NodeId) -> bool {
        self.spec.node.as_ref().is_none_or(|owner| owner == node)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSpec {
    /// Unique among the networks of the cluster, or among those of `node`. `host` and `none` are reserved.
    pub name: String,
    pub labels: Labels,
    pub driver: NetworkDriver,
    /// Blocks egress. Published ports still work.
    pub internal: bool,
    /// Whether standalone containers may attach, as in Swarm.
    pub attachable: bool,
    /// Whether members also get IPv6 addresses.
    pub ipv6: bool,
    /// Whether DNS responses include the members' IPv6 addresses. As in Docker, this is off unless the user
    /// asks for IPv6: a program that tries only the first address would not reach an IPv4-only server. `None`
    /// in networks created before this option existed, and treated as true.
    #[serde(default)]
    pub ipv6_names: Option<bool>,
    /// Whether members get only IPv6 addresses.
    #[serde(default)]
    pub without_ipv4: bool,
    /// User-specified subnets, filled in order within each family. A family without one gets a subnet from
    /// the pools.
    pub subnets: Vec<IpNet>,
    /// Ranges for dynamic allocation, at most one per subnet.
    #[serde(default)]
    pub ip_ranges: Vec<IpNet>,
    /// Gateway addresses, which are never allocated.
    #[serde(default)]
    pub gateways: Vec<IpAddr>,
    /// Auxiliary addresses with their user-given names. They are never allocated.
    #[serde(default)]
    pub aux_addresses: BTreeMap<IpAddr, String>,
    /// The driver's options, kept as given.
    pub options: BTreeMap<String, String>,
    /// Per-node overrides of `options`, by node id.
    #[serde(default)]
    pub node_options: BTreeMap<String, BTreeMap<String, String>>,
    /// Whether this is only a configuration from which other networks are created.
    #[serde(default)]
    pub config_only: bool,
    /// The config-only network that this one was created from.
    #[serde(default)]
    pub config_from: Option<String>,
    /// Whether this is the built-in ingress network.
    pub ingress: bool,
    /// The node that owns this bridge network. Only that node's standalone containers can join it. `None`
    /// for a network of the whole cluster.
    #[serde(default)]
    pub node: Option<NodeId>,
    /// Whether every subnet has a gateway, by default its first address, at which members reach their host.
    #[serde(default)]
    pub host_gateways: bool,
    /// Parts of the original create request in the client API's format. Opaque to everything but that API.
    #[serde(default)]
    pub created_with: String,
}

/// The driver option that allows or blocks traffic between members (inter-container communication).
pub const ENABLE_ICC: &str = "com.docker.network.bridge.enable_icc";

/// The driver option that controls encryption, as in Docker.
pub const ENCRYPTED: &str = "encrypted";

/// The driver option that sets the MTU, as in Docker. Zero selects the default.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";

/// The bytes that Docker subtracts from an overlay network's MTU option for the VXLAN headers.
const VXLAN_OVERHEAD: u32 = 50;

impl NetworkSpec {
    /// Returns the MTU of the members' interfaces, if the option sets one. As in Docker, an overlay network's
    /// option includes the tunnel's headers, and macvlan and ipvlan links keep their parent's MTU.
    pub fn mtu(&self) -> Option<u32> {
        let option: u32 = self.options.get(MTU_OPTION)?.parse().ok()?;
        let mtu = match self.driver {
            NetworkDriver::Bridge => option,
            NetworkDriver::Overlay => option.checked_sub(VXLAN_OVERHEAD)?,
            NetworkDriver::Macvlan | NetworkDriver::Ipvlan => return None,
        };
        // The range that Linux allows for a veth link.
        (68..=65_535).contains(&mtu).then_some(mtu)
    }

    /// Returns whether traffic between nodes is encrypted. As in Docker, any value of the option other than
    /// `false` or `0` means true.
    pub fn is_encrypted(&self) -> bool {
        let value = self.options.get(ENCRYPTED);
        value.is_some_and(|value| !["false", "0"].contains(&value.to_ascii_lowercase().as_str()))
    }

    /// Returns whether members can reach only members on the same node. Bridge networks stored by earlier
    /// versions lack the `encrypted` option and span nodes; they keep doing so because running services may
    /// rely on it.
    pub fn is_local(&self) -> bool {
        self.node.is_some() || (self.driver == NetworkDriver::Bridge && self.options.contains_key(ENCRYPTED))
    }

    /// Returns whether traffic between members is blocked. Only a node's own networks support this.
    pub fn is_isolated(&self) -> bool {
        if self.node.is_none() {
            return false;
        }
        let value = self.options.get(ENABLE_ICC);
        value.is_some_and(|value| ["false", "f", "0"].contains(&value.to_ascii_lowercase().as_str()))
    }
}

/// How a network connects its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NetworkDriver {
    /// Spans all nodes.
    #[default]
    Overlay,
    /// Connects only members on the same node.
    Bridge,
    /// Attaches members to a host interface, each with its own MAC address.
    Macvlan,
    /// Attaches members to a host interface, sharing its MAC address.
    Ipvlan,
}

impl NetworkDriver {
    /// Returns whether members attach directly to a host interface. Such members get DNS names, but no VIP
    /// and no published ports.
    pub fn is_underlay(self) -> bool {
        match self {
            Self::Overlay | Self::Bridge => false,
            Self::Macvlan | Self::Ipvlan => true,
        }
    }
}

/// The allocator's state for a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkStatus {
    /// The network's primary subnets. They overlap no other network.
    pub v4: Option<Ipv4Net>,
    pub v6: Option<Ipv6Net>,
    /// Further subnets in the order of their address numbers: user-specified ones, or those that the
    /// allocator added when the network was full.
    #[serde(default)]
    pub more: Vec<IpNet>,
    /// The last allocated address number. The next search starts after it.
    pub last: u32,
    /// Address numbers that were released and may not be reused yet, as sorted, disjoint ranges.
    pub resting: Vec<QuarantinedRange>,
    /// Whether removal has begun: the name is free and no member can attach. The network is deleted once no
    /// address is held or quarantined.
    pub removed: bool,
}

impl NetworkStatus {
    /// Returns all subnets, starting with the primary IPv4 subnet.
    pub fn ranges(&self) -> impl Iterator<Item = IpNet> {
        let first = self.v4.map(IpNet::V4).into_iter().chain(self.v6.map(IpNet::V6));
        first.chain(self.more.iter().copied())
    }
}

/// A range of address numbers that may not be reused yet. When ranges are merged, it may also cover numbers
/// that were never released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QuarantinedRange {
    pub first: u32,
    /// The last number, inclusive.
    pub last: u32,
    pub until: Timestamp,
}

/// The IP addresses of one task or service in one network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Addresses {
    pub v4: Option<Ipv4Addr>,
    pub v6: Option<Ipv6Addr>,
}

impl Addresses {
    /// Returns the addresses that are set, IPv4 first.
    pub fn iter(self) -> impl Iterator<Item = IpAddr> {
        let v4 = self.v4.map(IpAddr::V4);
        v4.into_iter().chain(self.v6.map(IpAddr::V6))
    }
}

/// The addresses that a task or service holds in one network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    pub network: NetworkId,
    /// The position of the addresses within the network's subnets, starting at 1. Unique among the network's
    /// tasks and services.
    pub number: u32,
    /// The addresses that the number maps to.
    pub addresses: Addresses,
}

/// A network that a service's tasks attach to, as the user specified it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkUse {
    /// A name, id or unambiguous id prefix. A stack's own networks use their names in the compose file.
    pub network: String,
    /// Additional DNS names of the service in this network.
    pub aliases: Vec<String>,
    /// Static addresses, kept across task replacements. Only for services with one task.
    #[serde(default)]
    pub addresses: Addresses,
    /// MAC address of the container's interface. Each container has its own link to the node's router, so all
    /// replicas may use the same one.
    #[serde(default)]
    pub mac_address: Option<MacAddress>,
    /// Aliases that only this container resolves, as (alias, target) pairs.
    #[serde(default)]
    pub links: Vec<(String, String)>,
    /// Driver options, kept as given. They have no effect.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
}

/// A unicast MAC address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MacAddress([u8; 6]);

/// An error from parsing a MAC address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a unicast MAC address such as 02:42:ac:11:00:02, found {found:?}")]
pub struct ParseMacAddressError {
    pub found: String,
}

impl MacAddress {
    /// Returns the address that an interface with these IP addresses has unless the user chose one. It must
    /// equal the one that `shoal-overlay-net` derives.
    pub fn derived(addresses: Addresses) -> Option<Self> {
        match addresses.iter().next()? {
            IpAddr::V4(address) => {
                let [a, b, c, d] = address.octets();
                Some(Self([0x02, 0x53, a, b, c, d]))
            }
            IpAddr::V6(address) => {
                let [.., a, b, c, d] = address.octets();
                Some(Self([0x02, 0x54, a, b, c, d]))
            }
        }
    }

    pub fn octets(self) -> [u8; 6] {
        self.0
    }
}

impl FromStr for MacAddress {
    type Err = ParseMacAddressError;

    /// Parses six octets separated by colons or hyphens. Rejects multicast addresses and the all-zero
    /// address.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let fail = || ParseMacAddressError {
            found: text.chars().take(64).collect(),
        };
        let mut octets = [0; 6];
        let mut parts = text.split(if text.contains('-') { '-' } else { ':' });
        for octet in &mut octets {
            let part = parts.next().filter(|part| part.len() == 2).ok_or_else(fail)?;
            if !part.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return Err(fail());
            }
            let read = u8::from_str_radix(part, 16).ok();
            *octet = read.ok_or_else(fail)?;
        }
        let is_multicast = octets[0] & 1 == 1;
        if parts.next().is_some() || is_multicast || octets == [0; 6] {
            return Err(fail());
        }
        Ok(Self(octets))
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, last] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{last:02x}")
    }
}

/// A `NetworkUse` with the network resolved to its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedNetworkUse {
    pub network: NetworkId,
    /// The user's aliases and, for a stack's service, its name in the compose file.
    pub aliases: Vec<String>,
    /// Static addresses, if any.
    #[serde(default)]
    pub addresses: Addresses,
}

/// How a service's name resolves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EndpointMode {
    /// To one VIP per network, which balances connections over the tasks.
    #[default]
    Vip,
    /// To the addresses of all tasks.
    DnsRoundRobin,
}

/// The addresses and ports allocated to a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceEndpoint {
    /// The networks of the current revision, in which the service has DNS names.
    pub networks: Vec<ResolvedNetworkUse>,
    /// One VIP per network, in the order of `networks`, skipping `ingress`, macvlan and ipvlan networks.
    /// There are none of these in `DnsRoundRobin` mode. If the service has ingress ports, a VIP in `ingress`
    /// comes last.
    pub vips: Vec<Attachment>,
    /// The service's ports, with dynamic ports allocated.
    pub ports: Vec<PublishedPort>,
    /// Static addresses reserved for the service's single task. A network has two entries if its IPv4 and
    /// IPv6 addresses have different numbers.
    #[serde(default)]
    pub reserved: Vec<Attachment>,
}

/// The pools from which subnets are allocated. Fixed at cluster creation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressPools {
    pub v4: Vec<Ipv4Net>,
    /// Prefix length of each network's IPv4 subnet.
    pub v4_subnet_length: u8,
    /// A random unique local /48 (RFC 4193). Each network gets a /64; the first is reserved for the nodes.
    pub v6: Option<Ipv6Net>,
}

impl Default for AddressPools {
    /// Returns a rarely used range: 896 networks of 1,022 addresses each, plus an eighth of the range for
    /// `ingress`. The IPv6 pool is random, so it is chosen at bootstrap instead.
    fn default() -> Self {
        let pool = Ipv4Net::new_assert(Ipv4Addr::new(10, 128, 0, 0), 12);
        Self {
            v4: vec![pool],
            v4_subnet_length: 22,
            v6: None,
        }
    }
}

impl AddressPools {
    /// Returns the pools of both families.
    pub fn iter(&self) -> impl Iterator<Item = IpNet> {
        let v4 = self.v4.iter().copied().map(IpNet::V4);
        v4.chain(self.v6.map(IpNet::V6))
    }
}

#[cfg(test)]
mod tests {
    use super::MacAddress;

    #[test]
    fn parses_only_unicast_mac_addresses() {
        for text in ["02:42:ac:11:00:02", "02-42-AC-11-00-02"] {
            let address: MacAddress = text.parse().unwrap();
            assert_eq!(address.to_string(), "02:42:ac:11:00:02");
        }
        for text in [
            "",
            "02:42:ac:11:00",
            "02:42:ac:11:00:02:03",
            "2:42:ac:11:00:02",
            "02:42:ac:11:00:+2",
            "01:00:5e:00:00:01",
            "ff:ff:ff:ff:ff:ff",
            "00:00:00:00:00:00",
        ] {
            assert!(text.parse::<MacAddress>().is_err(), "{text}");
        }
    }
}
