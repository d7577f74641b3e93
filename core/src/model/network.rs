//! A network: ranges of addresses whose holders reach each other, and what tasks and services hold in them.
//!
//! One number per holder and network gives its addresses in every range of the network, so that the IPv4 and the
//! IPv6 address of an endpoint are allocated together. Subnets of one cluster never overlap.

use super::{Labels, Meta, NetworkId, PublishedPort, StackId, Timestamp};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// The name of the network that exists from the start: a way out and in, whose members do not meet.
pub const INGRESS: &str = "ingress";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub id: NetworkId,
    pub meta: Meta,
    pub spec: NetworkSpec,
    /// The stack that owns it.
    pub stack: Option<StackId>,
    pub status: NetworkStatus,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSpec {
    /// Unique among networks; `host` and `none` are not networks and not names of any.
    pub name: String,
    pub labels: Labels,
    pub driver: NetworkDriver,
    /// Has no way out; published ports still come in.
    pub internal: bool,
    /// Containers that are no service's may join it, as in Swarm.
    pub attachable: bool,
    /// Members have IPv6 addresses too.
    pub ipv6: bool,
    /// Whether names are answered with these IPv6 addresses too. Clients ask for it only on request, as Docker does: a
    /// program that tries the first address alone would not reach a server that listens on IPv4 only. Absent in networks
    /// that were made before there was this choice; they answer with IPv6.
    #[serde(default)]
    pub ipv6_names: Option<bool>,
    /// Members have IPv6 addresses alone.
    #[serde(default)]
    pub without_ipv4: bool,
    /// Ranges that the user asked for. Addresses are given from the first of a family, and from the next ones once it is full.
    /// Where there is none of a family, the pools give one.
    pub subnets: Vec<IpNet>,
    /// Parts of the subnets, one of each at most: whoever chose no address is given one of there.
    #[serde(default)]
    pub ip_ranges: Vec<IpNet>,
    /// Addresses that are somebody else's in other programs' eyes, and are given to nobody.
    #[serde(default)]
    pub gateways: Vec<IpAddr>,
    /// Further addresses that nobody is given, with the user's names for them.
    #[serde(default)]
    pub aux_addresses: BTreeMap<IpAddr, String>,
    /// The driver's options, kept as given.
    pub options: BTreeMap<String, String>,
    /// Options that take the place of those on one node, by its id.
    #[serde(default)]
    pub node_options: BTreeMap<String, BTreeMap<String, String>>,
    /// It is no network itself: others are made from what it says.
    #[serde(default)]
    pub config_only: bool,
    /// The one that it was made from.
    #[serde(default)]
    pub config_from: Option<String>,
    /// The one that exists from the start.
    pub ingress: bool,
}

/// The option by which a user says whether a network is encrypted, as in Docker.
pub const ENCRYPTED: &str = "encrypted";

impl NetworkSpec {
    /// Whether what members on different nodes send to each other is encrypted. As in Docker, the option means true unless it
    /// says otherwise.
    pub fn is_encrypted(&self) -> bool {
        let value = self.options.get(ENCRYPTED);
        value.is_some_and(|value| !["false", "0"].contains(&value.to_ascii_lowercase().as_str()))
    }

    /// Whether members reach only those on their own node. Bridge networks of earlier versions, which were stored without the
    /// option `encrypted`, span nodes, and keep doing so because running services may rely on it.
    pub fn is_local(&self) -> bool {
        self.driver == NetworkDriver::Bridge && self.options.contains_key(ENCRYPTED)
    }
}

/// How a network's members on different hosts are joined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NetworkDriver {
    /// Across hosts.
    #[default]
    Overlay,
    /// Each node's members among themselves.
    Bridge,
    /// Members are on a link of their host, with a hardware address of their own.
    Macvlan,
    /// The same with the host's.
    Ipvlan,
}

impl NetworkDriver {
    /// Are members on a link of their host themselves? Nothing of what nodes do for others is done for them there: they have
    /// names, and no virtual address nor published ports.
    pub fn is_on_wire(self) -> bool {
        match self {
            Self::Overlay | Self::Bridge => false,
            Self::Macvlan | Self::Ipvlan => true,
        }
    }
}

/// What the allocator gave and remembers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkStatus {
    /// The ranges in force; no other network's.
    pub v4: Option<Ipv4Net>,
    pub v6: Option<Ipv6Net>,
    /// Those that the user asked for beside them.
    #[serde(default)]
    pub more: Vec<IpNet>,
    /// The number given last: the next search begins behind it.
    pub last: u32,
    /// Numbers given back lately, which nobody is given yet. Sorted, disjoint.
    pub resting: Vec<Rest>,
    /// Nobody may join it any more, and its name is free: it goes when nobody holds an address of it and none rests.
    pub removed: bool,
}

impl NetworkStatus {
    /// The ranges in force, the first IPv4 one first.
    pub fn ranges(&self) -> impl Iterator<Item = IpNet> {
        let first = self.v4.map(IpNet::V4).into_iter().chain(self.v6.map(IpNet::V6));
        first.chain(self.more.iter().copied())
    }
}

/// A range of numbers and when they may be given again. May hold more numbers than were given back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Rest {
    pub first: u32,
    /// Of the range as well.
    pub last: u32,
    pub until: Timestamp,
}

/// The addresses of one holder in one network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Addresses {
    pub v4: Option<Ipv4Addr>,
    pub v6: Option<Ipv6Addr>,
}

impl Addresses {
    /// Those that there are, IPv4 first.
    pub fn iter(self) -> impl Iterator<Item = IpAddr> {
        let v4 = self.v4.map(IpAddr::V4);
        v4.into_iter().chain(self.v6.map(IpAddr::V6))
    }
}

/// A task's or a service's place in a network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    pub network: NetworkId,
    /// Unique within the network among all that hold one; never 0.
    pub number: u32,
    /// What the number gives in the network's ranges.
    pub addresses: Addresses,
}

/// A network that a service's tasks join, as the user names it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkUse {
    /// A name, an id or an unambiguous prefix of one; of a stack's own network the name in the stack's file.
    pub network: String,
    /// Further names of the service in this network.
    pub aliases: Vec<String>,
    /// Addresses that the container shall have there, whatever task it is of. For services of one task.
    #[serde(default)]
    pub addresses: Addresses,
    /// The hardware address of the container's link there. Each container is alone on its link with the node's router, so
    /// that all replicas may have the same one.
    #[serde(default)]
    pub mac_address: Option<MacAddress>,
    /// Further names that the container itself knows others by: the new name, and the one that it stands for.
    #[serde(default)]
    pub links: Vec<(String, String)>,
}

/// The hardware address of one link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MacAddress([u8; 6]);

/// A text that is no such address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a hardware address of one link such as 02:42:ac:11:00:02, found {found:?}")]
pub struct ParseMacAddressError {
    pub found: String,
}

impl MacAddress {
    pub fn octets(self) -> [u8; 6] {
        self.0
    }
}

impl FromStr for MacAddress {
    type Err = ParseMacAddressError;

    /// Six octets, with colons or hyphens between them. Addresses of groups and the one of zeros are no link's.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let fail = || ParseMacAddressError {
            found: text.chars().take(64).collect(),
        };
        let mut octets = [0; 6];
        let mut parts = text.split(if text.contains('-') { '-' } else { ':' });
        for octet in &mut octets {
            let part = parts.next().filter(|part| part.len() == 2).ok_or_else(fail)?;
            let is_hex = part.bytes().all(|byte| byte.is_ascii_hexdigit());
            let read = u8::from_str_radix(part, 16).ok().filter(|_| is_hex);
            *octet = read.ok_or_else(fail)?;
        }
        let is_of_group = octets[0] & 1 == 1;
        if parts.next().is_some() || is_of_group || octets == [0; 6] {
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

/// The same with the network found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedUse {
    pub network: NetworkId,
    /// The user's, and for a service of a stack its name in the file.
    pub aliases: Vec<String>,
    /// The user's choice.
    #[serde(default)]
    pub addresses: Addresses,
}

/// How a service is found by its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EndpointMode {
    /// One virtual address per network; connections are spread over the tasks.
    #[default]
    Vip,
    /// The addresses of all tasks.
    DnsRoundRobin,
}

/// What the system gave a service to be reached by.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceEndpoint {
    /// The networks of the current revision: where the service has names.
    pub networks: Vec<ResolvedUse>,
    /// One for each of them but `ingress` and those on a link of the hosts, in their order, and none in the mode `DnsRoundRobin`; then one in `ingress`
    /// where ports are published on every node.
    pub vips: Vec<Attachment>,
    /// The service's ports with every number chosen.
    pub ports: Vec<PublishedPort>,
    /// What it holds for its one task where the user chose addresses. Two of a network where the numbers of the IPv4 and
    /// the IPv6 address differ.
    #[serde(default)]
    pub reserved: Vec<Attachment>,
}

/// Where subnets come from; fixed when the cluster is made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressPools {
    pub v4: Vec<Ipv4Net>,
    /// Length of the prefix of each network's IPv4 subnet.
    pub v4_subnet_length: u8,
    /// A random unique local /48 (RFC 4193); each network gets a /64 of it, the first of which is the nodes' own.
    pub v6: Option<Ipv6Net>,
}

impl Default for AddressPools {
    /// A range that few others use: 1,022 addresses for each of 896 networks, and an eighth of it for `ingress`. No IPv6:
    /// its pool is random, so that only who makes the cluster can choose it.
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
    /// Every range of them, of both families.
    pub fn iter(&self) -> impl Iterator<Item = IpNet> {
        let v4 = self.v4.iter().copied().map(IpNet::V4);
        v4.chain(self.v6.map(IpNet::V6))
    }
}

#[cfg(test)]
mod tests {
    use super::MacAddress;

    #[test]
    fn hardware_addresses_are_of_one_link() {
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
