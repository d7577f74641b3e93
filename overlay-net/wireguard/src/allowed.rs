//! Allowed IPs: maps address ranges to peers, with longest-prefix matching.
//!
//! There is one hash table per prefix length in use. A cluster uses few lengths, however many ranges it has.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An IP prefix. Host bits are zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Range {
    address: IpAddr,
    length: u8,
}

/// An error from parsing a [`Range`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected an address, a slash and a prefix length, found `{0}`")]
pub struct RangeError(String);

impl Range {
    /// Returns the prefix of this length that contains `address`, or `None` if the length exceeds the address
    /// size.
    pub fn new(address: IpAddr, length: u8) -> Option<Self> {
        let (bits, max_length) = bits(address);
        if length > max_length {
            return None;
        }
        let bits = masked(bits, length).to_be_bytes();
        let address = match address {
            IpAddr::V4(_) => IpAddr::from([bits[0], bits[1], bits[2], bits[3]]),
            IpAddr::V6(_) => IpAddr::from(bits),
        };
        Some(Self { address, length })
    }
}

impl FromStr for Range {
    type Err = RangeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let error = || RangeError(text.chars().take(50).collect());
        let (address, length) = text.split_once('/').ok_or_else(error)?;
        let address = address.parse().map_err(|_no_address| error())?;
        let length = length.parse().map_err(|_no_number| error())?;
        Self::new(address, length).ok_or_else(error)
    }
}

impl fmt::Display for Range {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.address, self.length)
    }
}

/// A longest-prefix-match table.
#[derive(Debug)]
pub(crate) struct AllowedIps<V> {
    v4: BTreeMap<Reverse<u8>, HashMap<u128, V>>,
    v6: BTreeMap<Reverse<u8>, HashMap<u128, V>>,
}

impl<V> Default for AllowedIps<V> {
    fn default() -> Self {
        Self {
            v4: BTreeMap::new(),
            v6: BTreeMap::new(),
        }
    }
}

impl<V> AllowedIps<V> {
    fn family(&mut self, address: IpAddr) -> &mut BTreeMap<Reverse<u8>, HashMap<u128, V>> {
        match address {
            IpAddr::V4(_) => &mut self.v4,
            IpAddr::V6(_) => &mut self.v6,
        }
    }

    /// Assigns a range, replacing its previous owner.
    pub(crate) fn insert(&mut self, range: Range, value: V) {
        let (bits, _) = bits(range.address);
        let table = self.family(range.address).entry(Reverse(range.length));
        table.or_default().insert(bits, value);
    }

    /// Removes a range if its owner satisfies `is_owner`.
    pub(crate) fn remove(&mut self, range: Range, is_owner: impl FnOnce(&V) -> bool) {
        let (bits, _) = bits(range.address);
        let family = self.family(range.address);
        let Some(table) = family.get_mut(&Reverse(range.length)) else {
            return;
        };
        if table.get(&bits).is_some_and(is_owner) {
            table.remove(&bits);
        }
        if table.is_empty() {
            family.remove(&Reverse(range.length));
        }
    }

    /// Keeps only the ranges whose owner satisfies `keep`.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&V) -> bool) {
        for family in [&mut self.v4, &mut self.v6] {
            for table in family.values_mut() {
                table.retain(|_, value| keep(value));
            }
            family.retain(|_, table| !table.is_empty());
        }
    }

    /// Returns the owner of the longest range that contains `address`.
    pub(crate) fn get(&self, address: IpAddr) -> Option<&V> {
        let (bits, _) = bits(address);
        let family = match address {
            IpAddr::V4(_) => &self.v4,
            IpAddr::V6(_) => &self.v6,
        };
        family
            .iter()
            .find_map(|(Reverse(length), table)| table.get(&masked(bits, *length)))
    }

    /// Iterates over all ranges and their owners.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Range, &V)> {
        let v4 = self.v4.iter().flat_map(|(length, table)| {
            table.iter().map(move |(bits, value)| {
                let [a, b, c, d, ..] = bits.to_be_bytes();
                (IpAddr::from([a, b, c, d]), length.0, value)
            })
        });
        let v6 = self.v6.iter().flat_map(|(length, table)| {
            table
                .iter()
                .map(move |(bits, value)| (IpAddr::from(bits.to_be_bytes()), length.0, value))
        });
        v4.chain(v6)
            .map(|(address, length, value)| (Range { address, length }, value))
    }
}

/// Returns an address left-aligned in a `u128`, and its width in bits.
fn bits(address: IpAddr) -> (u128, u8) {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96, 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    }
}

fn masked(bits: u128, length: u8) -> u128 {
    bits & !u128::MAX.checked_shr(length.into()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{AllowedIps, Range};
    use proptest::prelude::*;
    use std::net::IpAddr;

    #[test]
    fn longest_prefix_wins_and_has_one_owner() {
        let mut allowed = AllowedIps::default();
        let cases = [
            ("0.0.0.0/0", 1),
            ("10.0.0.0/8", 2),
            ("10.1.2.3/32", 3),
            ("fd00::/8", 4),
            ("fd00::7/128", 5),
        ];
        for (range, owner) in cases {
            allowed.insert(range.parse().unwrap(), owner);
        }
        let get = |allowed: &AllowedIps<i32>, address: &str| allowed.get(address.parse().unwrap()).copied();
        for (address, owner) in [
            ("10.1.2.3", Some(3)),
            ("10.1.2.4", Some(2)),
            ("11.0.0.1", Some(1)),
            ("fd00::7", Some(5)),
            ("fd00::8", Some(4)),
            ("fe80::1", None),
        ] {
            assert_eq!(get(&allowed, address), owner, "{address}");
        }
        allowed.insert("10.1.2.3/32".parse().unwrap(), 2);
        assert_eq!(get(&allowed, "10.1.2.3"), Some(2));
        // A former owner cannot remove the range.
        allowed.remove("10.1.2.3/32".parse().unwrap(), |owner| *owner == 3);
        allowed.remove("10.0.0.0/8".parse().unwrap(), |owner| *owner == 2);
        assert_eq!(get(&allowed, "10.1.2.3"), Some(2));
        allowed.retain(|owner| *owner != 2);
        assert_eq!(get(&allowed, "10.1.2.3"), Some(1));
        assert_eq!(allowed.iter().count(), 3);
    }

    #[test]
    fn rejects_invalid_ranges() {
        for text in [
            "",
            "10.0.0.1",
            "10.0.0.1/33",
            "fd00::/129",
            "10.0.0.1/-1",
            "x/8",
            "10.0.0.0/8/8",
        ] {
            assert!(text.parse::<Range>().is_err(), "{text}");
        }
        assert_eq!("10.1.2.3/8".parse::<Range>().unwrap().to_string(), "10.0.0.0/8");
    }

    proptest! {
        #[test]
        fn it_finds_what_a_search_of_all_ranges_finds(
            ranges in proptest::collection::vec((any::<u8>(), any::<u8>(), 0_u8..=32), 0..40),
            address in any::<[u8; 2]>(),
        ) {
            let mut allowed = AllowedIps::default();
            let mut list: Vec<(Range, usize)> = Vec::new();
            for (number, (a, b, length)) in ranges.into_iter().enumerate() {
                let range = Range::new(IpAddr::from([10, a & 3, b & 7, 0]), length).unwrap();
                allowed.insert(range, number);
                list.retain(|(other, _)| *other != range);
                list.push((range, number));
            }
            let address = IpAddr::from([10, address[0] & 3, address[1] & 7, 0]);
            let expect = list
                .iter()
                .filter(|(range, _)| Range::new(address, range.length) == Some(*range))
                .max_by_key(|(range, _)| range.length)
                .map(|(_, number)| *number);
            prop_assert_eq!(allowed.get(address).copied(), expect);
        }
    }
}
