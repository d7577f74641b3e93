//! Checks whether `iptables-legacy` drops forwarded packets. Its rules are separate from nftables and
//! invisible there.
//!
//! The result is only reported, never fixed: the kernel replaces these tables as a whole, which could discard
//! another program's concurrent change. Only existing tables are queried, because a query creates the table.

use std::fs;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};

use crate::netlink::{u16_ne, u32_ne};
use crate::nft::Family;
use crate::sys::{FilterOption, get_filter_option};

const TABLE: &str = "filter";
/// `XT_TABLE_MAXNAMELEN`.
const TABLE_NAME_LEN: usize = 32;
/// Size of `struct ipt_getinfo`: name, valid hooks, offsets of each hook's first rule and policy, rule count,
/// table size.
const INFO_LEN: usize = TABLE_NAME_LEN + 13 * 4;
const INFO_BEGINS: usize = TABLE_NAME_LEN + 4;
const INFO_POLICIES: usize = INFO_BEGINS + 5 * 4;
const INFO_SIZE: usize = INFO_LEN - 4;
/// `NF_INET_FORWARD`.
const FORWARD: usize = 2;
/// Size of `struct ipt_get_entries` without its rules.
const ENTRIES: usize = TABLE_NAME_LEN + 8;
/// Larger tables, of about 100,000 rules, are not read.
const MAX_TABLE_SIZE: usize = 32 << 20;
/// Number of attempts to read a table. It may change between the query for its size and the query for its
/// rules.
const ATTEMPTS: usize = 3;
const TARGET_NAME: usize = 29;
const TARGET_DATA: usize = 32;
/// Maximum length of a link name, including its NUL.
const LINK_NAME: usize = 16;

const DROP: i32 = -1;
const ACCEPT: i32 = -2;
const RETURN: i32 = -5;

/// Field offsets in `struct ipt_entry` or `struct ip6t_entry`.
struct Layout {
    /// `conditions` is the size of the IP match at the start of the rule. `links` is the offset of the input
    /// and output link names in it.
    conditions: usize,
    links: usize,
    /// `head` is the size of the rule's fixed part, after which extra matches begin. `target` is the offset
    /// of the `target_offset` field. The next field is the rule's length.
    head: usize,
    target: usize,
}

const fn layout(family: Family) -> Layout {
    match family {
        Family::V4 => Layout {
            conditions: 84,
            links: 16,
            head: 112,
            target: 88,
        },
        Family::V6 => Layout {
            conditions: 136,
            links: 64,
            head: 168,
            target: 140,
        },
    }
}

/// Returns whether forwarded packets from or to `link` are dropped in the calling thread's namespace, as far
/// as that can be determined.
pub(crate) fn blocks(family: Family, link: &str) -> Result<bool, Errno> {
    if !table_exists(family) {
        return Ok(false);
    }
    let kind = match family {
        Family::V4 => AddressFamily::INET,
        Family::V6 => AddressFamily::INET6,
    };
    let socket = socket_with(kind, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    for _ in 0..ATTEMPTS {
        let mut info = named_buffer(INFO_LEN);
        get_filter_option(&socket, kind, FilterOption::Info, &mut info)?;
        let number = |at: usize| {
            info.get(at..)
                .and_then(u32_ne)
                .and_then(|n| usize::try_from(n).ok())
        };
        let Some(size) = number(INFO_SIZE).filter(|size| *size <= MAX_TABLE_SIZE) else {
            return Err(Errno::FBIG);
        };
        let mut entries = named_buffer(ENTRIES + size);
        entries[TABLE_NAME_LEN..TABLE_NAME_LEN + 4].copy_from_slice(&info[INFO_SIZE..INFO_LEN]);
        match get_filter_option(&socket, kind, FilterOption::Entries, &mut entries) {
            Ok(_) => {}
            Err(Errno::AGAIN) => continue,
            Err(errno) => return Err(errno),
        }
        let begin = number(INFO_BEGINS + FORWARD * 4).ok_or(Errno::PROTO)?;
        let policy = number(INFO_POLICIES + FORWARD * 4).ok_or(Errno::PROTO)?;
        return chain_drops(&entries[ENTRIES..], begin..=policy, &layout(family), link).ok_or(Errno::PROTO);
    }
    Err(Errno::AGAIN)
}

fn table_exists(family: Family) -> bool {
    let list = match family {
        Family::V4 => "/proc/thread-self/net/ip_tables_names",
        Family::V6 => "/proc/thread-self/net/ip6_tables_names",
    };
    let names = fs::read_to_string(list).unwrap_or_default();
    names.lines().any(|name| name == TABLE)
}

fn named_buffer(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    bytes[..TABLE.len()].copy_from_slice(TABLE.as_bytes());
    bytes
}

/// Returns whether a chain drops packets before accepting both directions of `link`. Jumps are not followed.
fn chain_drops(
    rules: &[u8],
    chain: std::ops::RangeInclusive<usize>,
    layout: &Layout,
    link: &str,
) -> Option<bool> {
    let match_all = vec![0; layout.conditions];
    let from = link_match(layout, link, 0);
    let to = link_match(layout, link, 1);
    let mut from_accepted = false;
    let mut to_accepted = false;
    let mut at = *chain.start();
    while at <= *chain.end() {
        let rule = rules.get(at..)?;
        let target = usize::from(u16_ne(rule.get(layout.target..)?)?);
        let length = usize::from(u16_ne(rule.get(layout.target + 2..)?)?);
        let verdict = Verdict::read(rule.get(target..length)?)?;
        let conditions = rule.get(..layout.conditions)?;
        at += length.max(layout.head);
        if target != layout.head {
            continue;
        }
        if conditions == match_all {
            match verdict {
                Verdict::Drop => return Some(true),
                Verdict::Accept => return Some(false),
                Verdict::Return => at = *chain.end(),
                Verdict::Other => {}
            }
        }
        from_accepted |= verdict == Verdict::Accept && conditions == from;
        to_accepted |= verdict == Verdict::Accept && conditions == to;
        if from_accepted && to_accepted {
            return Some(false);
        }
    }
    None
}

/// Returns the IP match for one link: its input if `direction` is 0, its output if 1.
fn link_match(layout: &Layout, link: &str, direction: usize) -> Vec<u8> {
    let mut conditions = vec![0; layout.conditions];
    let name = &link.as_bytes()[..link.len().min(LINK_NAME - 1)];
    let at = layout.links + direction * LINK_NAME;
    conditions[at..at + name.len()].copy_from_slice(name);
    // The mask includes the name's NUL.
    let mask = at + 2 * LINK_NAME;
    conditions[mask..=mask + name.len()].fill(0xff);
    conditions
}

/// The action of a matching rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Drop,
    Accept,
    Return,
    /// A jump, or a target that does not end the chain.
    Other,
}

impl Verdict {
    /// Parses a `struct xt_entry_target`.
    fn read(target: &[u8]) -> Option<Self> {
        let name = target.get(2..2 + TARGET_NAME)?;
        let name = name.split(|byte| *byte == 0).next()?;
        let data = target.get(TARGET_DATA..).and_then(u32_ne).map(u32::cast_signed);
        Some(match (name, data) {
            (b"REJECT", _) | (b"", Some(DROP)) => Self::Drop,
            (b"", Some(ACCEPT)) => Self::Accept,
            (b"", Some(RETURN)) => Self::Return,
            _ => Self::Other,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ACCEPT, DROP, Layout, RETURN, TARGET_DATA, chain_drops, layout, link_match};
    use crate::nft::Family;
    use proptest::prelude::*;

    /// Encodes a rule as the kernel lists it.
    fn rule(layout: &Layout, conditions: &[u8], further: usize, target: &str, verdict: i32) -> Vec<u8> {
        let mut rule = vec![0; layout.head + further + TARGET_DATA + 8];
        rule[..conditions.len()].copy_from_slice(conditions);
        let begin = u16::try_from(layout.head + further).unwrap();
        let length = u16::try_from(rule.len()).unwrap();
        rule[layout.target..layout.target + 2].copy_from_slice(&begin.to_ne_bytes());
        rule[layout.target + 2..layout.target + 4].copy_from_slice(&length.to_ne_bytes());
        let at = layout.head + further;
        rule[at + 2..at + 2 + target.len()].copy_from_slice(target.as_bytes());
        rule[at + TARGET_DATA..at + TARGET_DATA + 4].copy_from_slice(&verdict.to_ne_bytes());
        rule
    }

    /// Checks a chain in both families. Conditions: `in` and `out` match our link, `far` another link, and
    /// `match` has an extra match.
    fn check(rules: &[(&str, &str, i32)], policy: i32, expect: bool) {
        for family in Family::ALL {
            let layout = layout(family);
            let mut all = Vec::new();
            for (conditions, target, verdict) in rules {
                let (conditions, further) = match *conditions {
                    "in" => (link_match(&layout, "shoal-1", 0), 0),
                    "out" => (link_match(&layout, "shoal-1", 1), 0),
                    "far" => (link_match(&layout, "shoal-12", 0), 0),
                    "match" => (Vec::new(), 48),
                    _ => (Vec::new(), 0),
                };
                all.extend(rule(&layout, &conditions, further, target, *verdict));
            }
            let end = all.len();
            all.extend(rule(&layout, &[], 0, "", policy));
            let found = chain_drops(&all, 0..=end, &layout, "shoal-1");
            assert_eq!(found, Some(expect), "{family:?} {rules:?} {policy}");
        }
    }

    #[test]
    fn evaluates_chains() {
        let from = ("in", "", ACCEPT);
        let to = ("out", "", ACCEPT);
        check(&[], ACCEPT, false);
        check(&[], DROP, true);
        check(&[from, to], DROP, false);
        check(&[("far", "", ACCEPT), from], DROP, true);
        check(&[("match", "", DROP)], ACCEPT, false);
        check(
            &[("match", "", ACCEPT), ("", "LOG", 0), ("", "", 152)],
            DROP,
            true,
        );
        check(&[("", "REJECT", 0)], ACCEPT, true);
        check(&[("", "", DROP), from, to], ACCEPT, true);
        check(&[("", "", ACCEPT)], DROP, false);
        check(&[("", "", RETURN), ("", "", DROP)], ACCEPT, false);
        check(&[("", "", RETURN)], DROP, true);
    }

    proptest! {
        #[test]
        fn any_bytes_come_to_an_end(bytes in proptest::collection::vec(any::<u8>(), 0..600), end in 0_usize..700) {
            for family in Family::ALL {
                let _whatever = chain_drops(&bytes, 0..=end, &layout(family), "shoal-1");
            }
        }
    }
}
