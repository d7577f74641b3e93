//! The address pools of a new cluster: validates the requested pools and chooses defaults for the rest.
//!
//! The code is pure: the host's routes and the random bits are arguments. Pools never change after bootstrap.

#[cfg(test)]
mod tests;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use shoal_api::convert::Malformed;
use shoal_core::{model::AddressPools, store::StoreView};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

/// Maximum number of pools; far more than any cluster needs.
const MAX_POOLS: usize = 16;

/// The longest allowed subnet prefix. A network needs addresses for its gateway, a service and a task, plus
/// quarantined ones.
const MAX_SUBNET_PREFIX: u8 = 29;

/// Routes with a shorter prefix (/7 or less) are not real networks but pieces of a default route, as split by
/// VPN clients.
const MIN_ROUTE_PREFIX: u8 = 8;

/// Routes up to this prefix length are aggregates, as used by a VPN or an office. Longer ones are usually
/// networks that this host is attached to.
const MAX_AGGREGATE_PREFIX: u8 = 16;

/// The requested address pools. Unset values are chosen automatically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestedPools {
    pub v4: Vec<Ipv4Net>,
    pub v4_subnet_length: Option<u8>,
    pub v6: Option<Ipv6Net>,
}

/// The reason why the pools are invalid or none could be chosen.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PoolsError {
    #[error("expected at most {MAX_POOLS} address pools, found {0}")]
    TooMany(usize),
    #[error("address pool {found} has host bits set: expected {expected}")]
    HostBits { found: IpNet, expected: IpNet },
    #[error("address pool {0} cannot be used: expected a range of unicast addresses for private use")]
    Special(IpNet),
    #[error("address pool {0} is no /48: each network gets a /64 of it")]
    NotA48(Ipv6Net),
    #[error("address pools {0} and {1} overlap")]
    OverlapEachOther(IpNet, IpNet),
    #[error("address pool {pool} overlaps {route}, to which this host has a route: give another pool")]
    OverlapsRoute { pool: IpNet, route: IpNet },
    #[error("a subnet's prefix of /{length} does not fit address pool {pool}: expected /{} to /{MAX_SUBNET_PREFIX}", pool.prefix_len())]
    Length { length: u8, pool: Ipv4Net },
    #[error(
        "address pools {pools} have room for {found} network with a prefix of /{length}: expected room for two at least, \
         as ingress takes one"
    )]
    TooSmall { pools: String, length: u8, found: u32 },
    #[error(
        "this host has routes into every candidate range: choose one whose other hosts you do not need \
         to reach from here, such as --default-addr-pool 172.24.0.0/13"
    )]
    NoneFree,
}

impl RequestedPools {
    /// Parses the fields of a request. Ranges are in CIDR notation; 0 and the empty string mean unset.
    pub fn parse(v4: &[String], v4_subnet_length: u32, v6: &str) -> Result<Self, Malformed> {
        let length = |_| {
            let message = format!("expected at most {MAX_SUBNET_PREFIX}, found {v4_subnet_length}");
            Malformed::new("default_addr_pool_mask_length", message)
        };
        let v4_subnet_length = u8::try_from(v4_subnet_length).map_err(length)?;
        let range = |text: &String| parse_range(text, "default_addr_pools", "10.128.0.0/12");
        Ok(Self {
            v4: v4.iter().map(range).collect::<Result<_, _>>()?,
            v4_subnet_length: Some(v4_subnet_length).filter(|length| *length > 0),
            v6: if v6.is_empty() {
                None
            } else {
                Some(parse_range(v6, "default_addr_pool_v6", "fd5a:1b2c:3d4e::/48")?)
            },
        })
    }

    /// Returns the requested pools. Unset ones default to the first IPv4 candidate that avoids `routes` and a
    /// unique local /48 derived from `random`.
    pub fn choose(&self, routes: &[IpNet], random: [u8; 5]) -> Result<AddressPools, PoolsError> {
        let routes: Vec<IpNet> = routes.iter().copied().filter(is_specific_route).collect();
        let default = AddressPools::default();
        let v4_subnet_length = self.v4_subnet_length.unwrap_or(default.v4_subnet_length);
        let v4 = if self.v4.is_empty() {
            vec![first_free_pool(&routes).ok_or(PoolsError::NoneFree)?]
        } else {
            self.v4.clone()
        };
        let v6 = self.v6.unwrap_or_else(|| unique_local(random));
        let pools = AddressPools {
            v4,
            v4_subnet_length,
            v6: Some(v6),
        };
        check(&pools, &routes)?;
        Ok(pools)
    }
}

fn parse_range<T: FromStr>(text: &str, field: &str, example: &str) -> Result<T, Malformed> {
    text.parse().map_err(|_unreadable| {
        let message = format!("expected a range such as {example}, found {text:?}");
        Malformed::new(field, message)
    })
}

fn is_specific_route(route: &IpNet) -> bool {
    route.prefix_len() >= MIN_ROUTE_PREFIX
}

fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}

/// Returns the first private (RFC 1918) range that overlaps no route.
///
/// The default, 10.128.0.0/12, comes first because it is rarely used elsewhere. The small ranges at the end
/// are those that Docker allocates last and that few home routers use.
fn first_free_pool(routes: &[IpNet]) -> Option<Ipv4Net> {
    let tens = [
        128, 144, 160, 176, 192, 208, 224, 240, 112, 96, 80, 64, 48, 32, 16, 0,
    ];
    let ten = |second| Ipv4Net::new_assert(Ipv4Addr::new(10, second, 0, 0), 12);
    let others = [
        ((172, 16), 12),
        ((192, 168), 16),
        ((172, 24), 13),
        ((172, 20), 14),
        ((172, 28), 14),
        ((172, 30), 15),
    ];
    let others = others.map(|((a, b), length)| Ipv4Net::new_assert(Ipv4Addr::new(a, b, 0, 0), length));
    let homes = [(128, 17), (192, 18), (64, 18)];
    let homes = homes.map(|(third, length)| Ipv4Net::new_assert(Ipv4Addr::new(192, 168, third, 0), length));
    let free = |pool: &Ipv4Net| !routes.iter().any(|route| overlap(&IpNet::V4(*pool), route));
    let mut all = tens.into_iter().map(ten).chain(others).chain(homes);
    all.find(free)
}

/// Returns a unique local /48 (RFC 4193): fd00::/8 followed by 40 random bits.
fn unique_local(random: [u8; 5]) -> Ipv6Net {
    let [a, b, c, d, e] = random;
    let mut octets = [0; 16];
    octets[..6].copy_from_slice(&[0xfd, a, b, c, d, e]);
    Ipv6Net::new_assert(Ipv6Addr::from(octets), 48)
}

/// Describes a network of the cluster that overlaps one of a machine's routes, if there is one.
pub(crate) fn network_overlap(view: &StoreView, routes: &[IpNet]) -> Option<String> {
    let mut routed = view
        .networks()
        .filter(|network| !network.spec.driver.is_underlay());
    routed.find_map(|network| {
        let mut ranges = network.status.ranges();
        let (subnet, route) = ranges.find_map(|subnet| Some((subnet, conflicting_route(&subnet, routes)?)))?;
        Some(format!(
            "the cluster's network {} ({subnet}) overlaps {route}, which is an address or a route of this machine",
            network.spec.name
        ))
    })
}

/// Returns a host route that conflicts with `range`.
fn conflicting_route(range: &IpNet, routes: &[IpNet]) -> Option<IpNet> {
    // A range inside a broad route (/16 or shorter, as for a VPN) is allowed, because the more specific route
    // wins.
    let is_aggregate =
        |route: &IpNet| route != range && route.contains(range) && route.prefix_len() <= MAX_AGGREGATE_PREFIX;
    let mut others = routes
        .iter()
        .filter(|route| is_specific_route(route) && !is_aggregate(route));
    others.find(|route| overlap(range, route)).copied()
}

fn check(pools: &AddressPools, routes: &[IpNet]) -> Result<(), PoolsError> {
    let ranges: Vec<IpNet> = pools.iter().collect();
    if ranges.len() > MAX_POOLS {
        return Err(PoolsError::TooMany(ranges.len()));
    }
    for (at, pool) in ranges.iter().enumerate() {
        if pool.trunc() != *pool {
            return Err(PoolsError::HostBits {
                found: *pool,
                expected: pool.trunc(),
            });
        }
        if is_special(pool) {
            return Err(PoolsError::Special(*pool));
        }
        if let Some(other) = ranges[..at].iter().find(|other| overlap(pool, other)) {
            return Err(PoolsError::OverlapEachOther(*other, *pool));
        }
        if let Some(route) = conflicting_route(pool, routes) {
            return Err(PoolsError::OverlapsRoute { pool: *pool, route });
        }
    }
    let length = pools.v4_subnet_length;
    let too_long = length > MAX_SUBNET_PREFIX;
    if let Some(pool) = pools
        .v4
        .iter()
        .find(|pool| too_long || length < pool.prefix_len())
    {
        return Err(PoolsError::Length { length, pool: *pool });
    }
    let capacities = pools.v4.iter().map(|pool| 1_u32 << (length - pool.prefix_len()));
    let found = capacities.fold(0, u32::saturating_add);
    if found < 2 {
        let names: Vec<String> = pools.v4.iter().map(ToString::to_string).collect();
        let pools = names.join(", ");
        return Err(PoolsError::TooSmall { pools, length, found });
    }
    match pools.v6 {
        Some(pool) if pool.prefix_len() != 48 => Err(PoolsError::NotA48(pool)),
        Some(_) | None => Ok(()),
    }
}

/// Returns whether the pool is loopback, link-local, multicast or reserved, or too large to avoid those
/// ranges.
fn is_special(pool: &IpNet) -> bool {
    match (pool.network(), pool.broadcast()) {
        (IpAddr::V4(first), IpAddr::V4(last)) => {
            let special = |it: Ipv4Addr| {
                it.is_loopback()
                    || it.is_link_local()
                    || it.is_multicast()
                    || it.octets()[0] == 0
                    || it.octets()[0] >= 240
            };
            pool.prefix_len() < MIN_ROUTE_PREFIX || special(first) || special(last)
        }
        (IpAddr::V6(first), _) => !first.is_unique_local() && first.segments()[0] >> 13 != 1,
        (IpAddr::V4(_), IpAddr::V6(_)) => true,
    }
}
