//! The node-local part of the network: host and router addresses, derived from the node's tag (eight hex
//! digits that identify it on its machine) and the cluster's address pools.
//!
//! Does no I/O. Two nodes on one machine have different tags and thus different addresses. A node gets the
//! same addresses on every start, so running containers are unaffected.

use ipnet::IpNet;
use shoal_overlay_net::address::{Addresses, Prefix};
use shoal_overlay_net::desired::{NodeNet, Protocol, Tag};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Third octets of 169.254.0.0/16 to avoid: the containers' gateway is 169.254.1.1, cloud metadata is at
/// 169.254.169.254, and RFC 3927 reserves the first and last 256 addresses.
const RESERVED_OCTETS: [u8; 4] = [0, 1, 169, 255];

/// Prefix length of the build subnet, which allows 30 concurrent build steps.
const STEPS_PREFIX: u8 = 27;

/// Node-local network settings that are constant while the daemon runs.
#[derive(Clone, Debug)]
pub struct NodeNetConfig {
    pub tag: Tag,
    /// Host ports that containers may connect to.
    pub open_host_ports: BTreeSet<(Protocol, u16)>,
}

impl NodeNetConfig {
    /// Returns the host's address as seen from containers, which `host-gateway` resolves to.
    pub fn host_v4(&self) -> Ipv4Addr {
        self.host_and_router()[0]
    }

    pub(super) fn node_net(&self, pools: &[IpNet]) -> NodeNet {
        let [host, router] = self.host_and_router();
        let v6 = pools.iter().find_map(|pool| match pool {
            IpNet::V6(pool) => Some(pool.network()),
            IpNet::V4(_) => None,
        });
        let pools_and_steps = pools.iter().map(to_prefix).chain([self.build_subnet()]);
        NodeNet {
            pools: pools_and_steps.collect(),
            host: Addresses {
                v4: Some(host),
                v6: v6.map(|pool| self.in_first_subnet(pool, 1)),
            },
            router: Addresses {
                v4: Some(router),
                v6: v6.map(|pool| self.in_first_subnet(pool, 2)),
            },
            open_host_ports: self.open_host_ports.clone(),
            ..NodeNet::default()
        }
    }

    /// Returns the link-local subnet for build steps. Other nodes do not need to know it.
    pub(super) fn build_subnet(&self) -> Prefix {
        let [first, second, ..] = self.seed().to_be_bytes();
        let host_octet = self.host_and_router()[0].octets()[2];
        let free = (0..=u8::MAX).map(|further| second.wrapping_add(further));
        let mut free = free.filter(|third| !RESERVED_OCTETS.contains(third) && *third != host_octet);
        let address = Ipv4Addr::new(169, 254, free.next().unwrap_or_default(), first);
        Prefix::containing(address.into(), STEPS_PREFIX)
    }

    fn host_and_router(&self) -> [Ipv4Addr; 2] {
        let [.., third, fourth] = self.seed().to_be_bytes();
        let third = if RESERVED_OCTETS.contains(&third) {
            third ^ 0x42
        } else {
            third
        };
        // The host gets an even last octet and the router the next one, avoiding 0 and 255.
        let even = (fourth & 0xfe).clamp(2, 252);
        [even, even + 1].map(|last| Ipv4Addr::new(169, 254, third, last))
    }

    /// Returns an address in the pool's first /64, which is reserved for nodes.
    fn in_first_subnet(&self, pool: Ipv6Addr, last: u128) -> Ipv6Addr {
        Ipv6Addr::from_bits(pool.to_bits() | u128::from(self.seed()) << 16 | last)
    }

    fn seed(&self) -> u32 {
        // A tag is eight hexadecimal digits.
        u32::from_str_radix(self.tag.as_str(), 16).unwrap_or_default()
    }
}

/// Converts an `IpNet` to the overlay crate's prefix type.
pub(super) fn to_prefix(range: &IpNet) -> Prefix {
    Prefix::containing(range.network(), range.prefix_len())
}

/// Converts the overlay crate's prefix type to an `IpNet`.
pub(super) fn to_range(prefix: Prefix) -> Option<IpNet> {
    let address: IpAddr = prefix.address();
    IpNet::new(address, prefix.length()).ok()
}

/// Returns whether an address is in the ranges from which nodes take their host addresses.
pub(super) fn is_host_address(pools: &[IpNet], address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(_) => pools
            .iter()
            .any(|pool| IpNet::new(pool.network(), 64).is_ok_and(|it| it.contains(&address))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn side(tag: &str) -> NodeNetConfig {
        NodeNetConfig {
            tag: tag.parse().unwrap(),
            open_host_ports: BTreeSet::new(),
        }
    }

    #[test]
    fn addresses_differ_by_tag_and_avoid_reserved_ranges() {
        let pools = [
            "10.128.0.0/12".parse().unwrap(),
            "fd12:3456:789a::/48".parse().unwrap(),
        ];
        let net = side("0badcafe").node_net(&pools);
        let text = |addresses: Addresses| addresses.iter().map(|a| a.to_string()).collect::<Vec<_>>();
        assert_eq!(text(net.host), ["169.254.202.252", "fd12:3456:789a::bad:cafe:1"]);
        assert_eq!(
            text(net.router),
            ["169.254.202.253", "fd12:3456:789a::bad:cafe:2"]
        );
        assert_eq!(net.pools.len(), 3);
        assert_eq!(net.pools[2].to_string(), "169.254.173.0/27");
        assert_ne!(side("0badcaf0").host_v4(), net.host.v4.unwrap());
        for third in RESERVED_OCTETS {
            for fourth in [0, 1, 254, 255_u32] {
                let tag = format!("{:08x}", u32::from(third) << 8 | fourth);
                let [_, _, found, last] = side(&tag).host_v4().octets();
                assert!(
                    !RESERVED_OCTETS.contains(&found) && (2..=252).contains(&last),
                    "{tag}"
                );
                let IpAddr::V4(steps) = side(&tag).build_subnet().address() else {
                    panic!("{tag}")
                };
                assert!(
                    !RESERVED_OCTETS.contains(&steps.octets()[2]) && steps.octets()[2] != found,
                    "{tag}"
                );
            }
        }
    }

    #[test]
    fn without_pools_there_is_no_ipv6() {
        let net = side("00000000").node_net(&[]);
        assert_eq!((net.host.v6, net.pools.len()), (None, 1));
        assert!(net.host.v4.is_some() && net.router.v4 != net.host.v4);
    }

    #[test]
    fn range_round_trips() {
        let given: IpNet = "10.128.4.0/22".parse().unwrap();
        assert_eq!(to_range(to_prefix(&given)), Some(given));
    }
}
