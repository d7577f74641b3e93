//! Converts between a network's address numbers and its IP addresses.
//!
//! Number N is the Nth usable address of each IP family, counting through that family's subnets in order.
//! Gateways, auxiliary addresses and addresses outside the configured IP ranges are excluded from dynamic
//! allocation.

use crate::model::{Addresses, Network, NetworkStatus};
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Maximum number of addresses used from a subnet that is not the last of its family, so that a huge IPv6
/// subnet leaves address numbers for the next. Equals the size of the largest IPv4 subnet.
const MAX_NON_FINAL_SUBNET_SIZE: u32 = 1 << 24;

/// A subnet whose addresses have the numbers `before + 1` to `before + count`.
#[derive(Clone, Copy, Debug)]
struct NumberedSubnet {
    range: IpNet,
    before: u32,
    count: u32,
}

impl NumberedSubnet {
    fn address(self, number: u32) -> Option<IpAddr> {
        let offset = number.checked_sub(self.before)?;
        let in_range = (1..=self.count).contains(&offset);
        in_range.then(|| match self.range {
            IpNet::V4(range) => Ipv4Addr::from(u32::from(range.network()) + offset).into(),
            IpNet::V6(range) => Ipv6Addr::from(u128::from(range.network()) + u128::from(offset)).into(),
        })
    }

    fn number(self, address: IpAddr) -> Option<u32> {
        let offset = offset(self.range, address)?;
        let offset = u32::try_from(offset)
            .ok()
            .filter(|offset| (1..=self.count).contains(offset))?;
        self.before.checked_add(offset)
    }

    /// Returns the first and last address number of `part`, a range within this subnet.
    fn within(self, part: IpNet) -> Option<(u32, u32)> {
        let bound = |address| u32::try_from(offset(self.range, address)?.min(self.count.into())).ok();
        let first = bound(part.network())?.max(1);
        let last = bound(part.broadcast())?;
        (first <= last).then_some((
            self.before.saturating_add(first),
            self.before.saturating_add(last),
        ))
    }
}

/// Returns the offset of the address in the range, or `None` if it is outside.
fn offset(range: IpNet, address: IpAddr) -> Option<u128> {
    let number = |address| match address {
        IpAddr::V4(address) => u128::from(u32::from(address)),
        IpAddr::V6(address) => u128::from(address),
    };
    range
        .contains(&address)
        .then(|| number(address) - number(range.network()))
}

/// Returns the count of usable addresses, excluding the network address and the IPv4 broadcast address.
fn count(range: IpNet) -> u32 {
    let bits = u32::from(range.max_prefix_len() - range.prefix_len());
    let all = 1_u32.checked_shl(bits).map_or(u32::MAX, |size| size - 1);
    all - u32::from(range.addr().is_ipv4())
}

fn numbered_subnets(status: &NetworkStatus, is_v4: bool) -> impl Iterator<Item = NumberedSubnet> {
    let of_family = move |range: &IpNet| range.addr().is_ipv4() == is_v4;
    let mut ranges = status.ranges().filter(of_family).peekable();
    let mut before = 0_u32;
    std::iter::from_fn(move || {
        let range = ranges.next()?;
        let all = count(range);
        let count = match ranges.peek() {
            Some(_) => all.min(MAX_NON_FINAL_SUBNET_SIZE),
            None => all,
        };
        let part = NumberedSubnet { range, before, count };
        before = before.saturating_add(count);
        Some(part)
    })
}

/// Returns the highest number that has an address in every family of the network.
pub(super) fn highest(network: &Network) -> u32 {
    let of_family = |is_v4| {
        let last = numbered_subnets(&network.status, is_v4).last()?;
        Some(last.before.saturating_add(last.count))
    };
    [true, false].into_iter().filter_map(of_family).min().unwrap_or(0)
}

/// Returns the addresses that a number maps to.
pub(crate) fn addresses(network: &Network, number: u32) -> Addresses {
    let mut addresses = Addresses::default();
    for is_v4 in [true, false] {
        match numbered_subnets(&network.status, is_v4).find_map(|part| part.address(number)) {
            Some(IpAddr::V4(address)) => addresses.v4 = Some(address),
            Some(IpAddr::V6(address)) => addresses.v6 = Some(address),
            None => {}
        }
    }
    addresses
}

/// Returns the number of an address, or `None` if it is not a usable address of the network.
pub(super) fn number(network: &Network, address: IpAddr) -> Option<u32> {
    numbered_subnets(&network.status, address.is_ipv4()).find_map(|part| part.number(address))
}

/// Returns the configured gateways. With `host_gateways`, and on a macvlan or ipvlan network that is not
/// internal, a subnet without one defaults to its first address, as in Docker.
pub fn gateways(network: &Network) -> Vec<IpAddr> {
    let spec = &network.spec;
    let mut gateways = spec.gateways.clone();
    if spec.host_gateways || (spec.driver.is_underlay() && !spec.internal) {
        let is_without = |range: &IpNet| !spec.gateways.iter().any(|gateway| range.contains(gateway));
        let first = |range: IpNet| {
            NumberedSubnet {
                range,
                before: 0,
                count: 1,
            }
            .address(1)
        };
        gateways.extend(network.status.ranges().filter(is_without).filter_map(first));
    }
    gateways
}

/// Describes why the address is excluded (gateway or auxiliary address), or returns `None` if it is not.
pub(super) fn exclusion_reason(network: &Network, address: IpAddr) -> Option<String> {
    if gateways(network).contains(&address) {
        return Some("its gateway".to_owned());
    }
    let name = network.spec.aux_addresses.get(&address)?;
    Some(format!("its auxiliary address {name:?}"))
}

/// Returns the numbers available for dynamic allocation, as sorted inclusive ranges.
pub(crate) fn dynamic_ranges(network: &Network) -> Vec<(u32, u32)> {
    let spec = &network.spec;
    let mut runs = vec![(1, highest(network))];
    for is_v4 in [true, false] {
        let part_of = |part: NumberedSubnet| {
            let chosen = spec.ip_ranges.iter().find(|chosen| part.range.contains(*chosen));
            part.within(chosen.copied().unwrap_or(part.range))
        };
        if spec
            .ip_ranges
            .iter()
            .any(|chosen| chosen.addr().is_ipv4() == is_v4)
        {
            let allowed: Vec<_> = numbered_subnets(&network.status, is_v4)
                .filter_map(part_of)
                .collect();
            runs = intersect(&runs, &allowed);
        }
    }
    let gateways = gateways(network);
    let excluded = gateways.iter().chain(spec.aux_addresses.keys());
    for number in excluded.filter_map(|address| number(network, *address)) {
        let around = |(first, last): (u32, u32)| {
            if (first..=last).contains(&number) {
                [(first, number - 1), (number.saturating_add(1), last)]
            } else {
                [(first, last), (1, 0)]
            }
        };
        runs = runs.into_iter().flat_map(around).collect();
        runs.retain(|(first, last)| first <= last);
    }
    runs.retain(|(first, last)| first <= last);
    runs
}

/// Returns the count of numbers available for dynamic allocation.
pub(super) fn capacity(network: &Network) -> u32 {
    let sizes = dynamic_ranges(network)
        .into_iter()
        .map(|(first, last)| last - first + 1);
    sizes.fold(0, u32::saturating_add)
}

/// Returns the intersection of two lists of inclusive ranges.
fn intersect(one: &[(u32, u32)], other: &[(u32, u32)]) -> Vec<(u32, u32)> {
    let pairs = one
        .iter()
        .flat_map(|one| other.iter().map(move |other| (one, other)));
    let both = pairs.map(|(one, other)| (one.0.max(other.0), one.1.min(other.1)));
    both.filter(|(first, last)| first <= last).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{IdGen, Meta, NetworkId, NetworkSpec};

    fn network(ranges: &[&str], spec: NetworkSpec) -> Network {
        let ranges: Vec<IpNet> = ranges.iter().map(|range| range.parse().unwrap()).collect();
        let mut status = NetworkStatus::default();
        for range in ranges {
            match range {
                IpNet::V4(range) if status.v4.is_none() => status.v4 = Some(range),
                IpNet::V6(range) if status.v6.is_none() => status.v6 = Some(range),
                range => status.more.push(range),
            }
        }
        Network {
            id: NetworkId::mint(&mut IdGen::from_number(1)),
            meta: Meta::default(),
            spec,
            stack: None,
            status,
        }
    }

    #[test]
    fn numbers_continue_in_next_subnet() {
        let of = |ranges: &[&str]| network(ranges, NetworkSpec::default());
        let small = of(&["10.1.0.0/29", "10.2.0.0/29", "fd01::/64"]);
        assert_eq!(highest(&small), 12);
        for (number, v4, v6) in [
            (1, "10.1.0.1", "fd01::1"),
            (6, "10.1.0.6", "fd01::6"),
            (7, "10.2.0.1", "fd01::7"),
            (12, "10.2.0.6", "fd01::c"),
        ] {
            let found = addresses(&small, number);
            assert_eq!((found.v4, found.v6), (v4.parse().ok(), v6.parse().ok()));
            assert_eq!(super::number(&small, v4.parse().unwrap()), Some(number));
            assert_eq!(super::number(&small, v6.parse().unwrap()), Some(number));
        }
        for unusable in ["10.1.0.0", "10.1.0.7", "10.2.0.7", "10.3.0.1", "fd02::1"] {
            assert_eq!(number(&small, unusable.parse().unwrap()), None, "{unusable}");
        }
        let v6 = of(&["fd01::/64", "fd02::/64"]);
        assert_eq!(highest(&v6), u32::MAX);
        assert_eq!(
            addresses(&v6, 1),
            Addresses {
                v4: None,
                v6: "fd01::1".parse().ok()
            }
        );
        let second = number(&v6, "fd02::5".parse().unwrap()).unwrap();
        assert_eq!(addresses(&v6, second).v6, "fd02::5".parse().ok());
    }

    #[test]
    fn dynamic_ranges_omit_excluded_addresses() {
        let check = |subnets: &[&str], ranges: &[&str], excluded: &[&str], expect: &[(u32, u32)]| {
            let spec = NetworkSpec {
                ip_ranges: ranges.iter().map(|range| range.parse().unwrap()).collect(),
                gateways: excluded.iter().map(|address| address.parse().unwrap()).collect(),
                ..NetworkSpec::default()
            };
            assert_eq!(
                dynamic_ranges(&network(subnets, spec)),
                expect,
                "{ranges:?} {excluded:?}"
            );
        };
        let one = &["10.1.0.0/24"];
        check(one, &[], &[], &[(1, 254)]);
        check(one, &[], &["10.1.0.1"], &[(2, 254)]);
        check(one, &[], &["10.1.0.7", "10.1.0.254"], &[(1, 6), (8, 253)]);
        check(one, &["10.1.0.128/25"], &["10.1.0.128"], &[(129, 254)]);
        check(one, &["10.1.0.0/30"], &["10.9.0.1"], &[(1, 3)]);
        let two = &["10.1.0.0/29", "10.2.0.0/29", "fd01::/64"];
        check(two, &["10.1.0.4/30"], &[], &[(4, 6), (7, 12)]);
        check(two, &["10.2.0.0/30"], &["fd01::8"], &[(1, 6), (7, 7), (9, 9)]);
        check(two, &["fd01::8/125"], &[], &[(8, 12)]);
        check(two, &["fd01::1:0/112"], &[], &[]);
    }
}
