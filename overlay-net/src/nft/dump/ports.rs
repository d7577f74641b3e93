//! Reads the destination ports that a rule of another tool names.

use crate::netlink::{Attributes, attributes, u16_ne, u32_be};
use crate::nft::{Key, wire};
use std::ops::RangeInclusive;

/// A rule's condition on the destination port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortMatch {
    /// The ports that match.
    pub ranges: Vec<RangeInclusive<u16>>,
    /// The set that holds the ports, if the rule names one.
    pub(super) set: Option<String>,
    /// Whether the rule also has a condition other than the protocol.
    pub has_other_conditions: bool,
}

/// `NFT_PAYLOAD_TRANSPORT_HEADER`, and the offset and length of the destination port in it.
const DESTINATION_PORT: [Option<u32>; 3] = [Some(2), Some(2), Some(2)];
/// `NFT_META_L4PROTO`.
const PROTOCOL: Option<u32> = Some(16);

impl PortMatch {
    /// Returns whether the condition holds for a port.
    pub fn contains(&self, port: u16) -> bool {
        self.ranges.iter().any(|range| range.contains(&port))
    }

    /// Returns `None` for a rule without such a condition.
    pub(super) fn read(rule: &Attributes<'_>) -> Option<Self> {
        let mut found = Self::default();
        let mut has_loaded_port = false;
        for (_, expression) in attributes(rule.clone().get(wire::NFTA_RULE_EXPRESSIONS)?) {
            let data = attributes(
                attributes(expression)
                    .get(wire::NFTA_EXPR_DATA)
                    .unwrap_or_default(),
            );
            let number = |kind| data.clone().get(kind).and_then(u32_be);
            let port = |kind| port_of(attributes(data.clone().get(kind)?).get(wire::NFTA_DATA_VALUE)?);
            match attributes(expression).text(wire::NFTA_EXPR_NAME)? {
                "payload" if [2, 3, 4].map(number) == DESTINATION_PORT => has_loaded_port = true,
                "meta" if number(2) == PROTOCOL => has_loaded_port = false,
                "cmp" if has_loaded_port => found.compare(number(2)?, port(3)?),
                "range" if has_loaded_port => found.ranges.push(port(3)?..=port(4)?),
                "lookup" if has_loaded_port => found.set = data.text(1).map(str::to_owned),
                "match" => found.read_xtables(data.clone().text(1)?, data.get(3)?),
                "cmp" | "counter" | "log" | "immediate" | "reject" | "target" => {}
                _ => (found.has_other_conditions, has_loaded_port) = (true, false),
            }
        }
        (!found.ranges.is_empty() || found.set.is_some()).then_some(found)
    }

    /// Adds the ports of the rule's set, given in ascending order. In a set of intervals, an end follows each start.
    pub(super) fn add_elements(&mut self, keys: &[Key]) {
        let port = |key: &Key| port_of(key.word.as_bytes());
        for (index, key) in keys.iter().enumerate().filter(|(_, key)| !key.end) {
            let Some(first) = port(key) else { continue };
            let end = keys[index..]
                .iter()
                .find(|later| later.end && port(later) > Some(first));
            self.ranges
                .push(first..=end.and_then(port).map_or(first, |end| end - 1));
        }
    }

    /// Applies an `NFT_CMP_*` operation. A range can be written as a lower bound that an upper one follows.
    fn compare(&mut self, operation: u32, port: u16) {
        match operation {
            0 => self.ranges.push(port..=port),
            2 | 3 => {
                let first = self.ranges.pop().map_or(0, |range| *range.start());
                self.ranges.push(first..=port);
            }
            4 | 5 => self.ranges.push(port..=u16::MAX),
            _ => self.has_other_conditions = true,
        }
    }

    /// Reads `struct xt_tcp` or `struct xt_multiport_v1`, which `iptables` uses for some rules.
    fn read_xtables(&mut self, name: &str, info: &[u8]) {
        let port = |offset: usize| info.get(offset..).and_then(u16_ne);
        match (name, info) {
            ("tcp", _) => {
                let range = port(4).zip(port(6)).filter(|range| *range != (0, u16::MAX));
                self.ranges.extend(range.map(|(first, last)| first..=last));
            }
            ("multiport", [1 | 2, count, ..]) => {
                for index in 0..usize::from(*count) {
                    let last = index + usize::from(info.get(32 + index) == Some(&1));
                    let range = port(2 + 2 * index).zip(port(2 + 2 * last));
                    self.ranges.extend(range.map(|(first, last)| first..=last));
                }
            }
            ("comment", _) => {}
            _ => self.has_other_conditions = true,
        }
    }
}

fn port_of(bytes: &[u8]) -> Option<u16> {
    bytes.first_chunk().copied().map(u16::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    proptest! {
        #[test]
        fn any_bytes_yield_at_most_255_ranges(bytes in vec(any::<u8>(), 0..200), name in "tcp|multiport") {
            let mut found = PortMatch::read(&attributes(&bytes)).unwrap_or_default();
            found.read_xtables(&name, &bytes);
            prop_assert!(found.ranges.len() <= 255);
        }
    }
}
