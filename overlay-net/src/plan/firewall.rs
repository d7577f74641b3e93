//! Rule fragments shared by several tables.
//!
//! Each fragment loads a value into the first register and compares it. A rule is a concatenation of
//! fragments.

use crate::address::Prefix;
use crate::nft::{Compare, Expression, Family, Meta, Register, Verdict, Word};

/// `NF_CT_STATE_BIT(IP_CT_ESTABLISHED) | NF_CT_STATE_BIT(IP_CT_RELATED)`.
const ESTABLISHED_OR_RELATED: u32 = 2 | 4;
/// `NF_CT_STATE_BIT(IP_CT_NEW)`.
const NEW: u32 = 8;
/// `IPS_DST_NAT`.
const DNAT_STATUS: u32 = 1 << 5;

/// Matches packets that arrived on this link.
pub(super) fn input_is(link: &str) -> Vec<Expression> {
    match_link_name(Meta::InputName, Compare::Equal, link)
}

/// Matches packets that arrived on any other link.
pub(super) fn input_is_not(link: &str) -> Vec<Expression> {
    match_link_name(Meta::InputName, Compare::NotEqual, link)
}

/// Matches packets that leave on this link.
pub(super) fn output_is(link: &str) -> Vec<Expression> {
    match_link_name(Meta::OutputName, Compare::Equal, link)
}

/// Matches packets whose input link's name starts with this prefix.
pub(super) fn input_has_prefix(prefix: &str) -> Vec<Expression> {
    match_link_prefix(Meta::InputName, Compare::Equal, prefix)
}

/// Matches packets whose input link's name does not start with this prefix.
pub(super) fn input_lacks_prefix(prefix: &str) -> Vec<Expression> {
    match_link_prefix(Meta::InputName, Compare::NotEqual, prefix)
}

/// Matches packets whose output link's name starts with this prefix.
pub(super) fn output_has_prefix(prefix: &str) -> Vec<Expression> {
    match_link_prefix(Meta::OutputName, Compare::Equal, prefix)
}

fn match_link_prefix(key: Meta, operator: Compare, prefix: &str) -> Vec<Expression> {
    vec![
        Expression::meta(key, Register(0)),
        Expression::compare(Register(0), operator, prefix.as_bytes()),
    ]
}

fn match_link_name(key: Meta, operator: Compare, link: &str) -> Vec<Expression> {
    let mut name = link.as_bytes().to_vec();
    name.push(0);
    vec![
        Expression::meta(key, Register(0)),
        Expression::compare(Register(0), operator, &name),
    ]
}

/// Matches `ct state established,related`.
pub(super) fn established() -> Vec<Expression> {
    match_bits(Expression::connection_state(Register(0)), ESTABLISHED_OR_RELATED)
}

/// Matches `ct state new`.
pub(super) fn new_connection() -> Vec<Expression> {
    match_bits(Expression::connection_state(Register(0)), NEW)
}

/// Matches `ct status dnat`.
pub(super) fn redirected() -> Vec<Expression> {
    match_bits(Expression::connection_status(Register(0)), DNAT_STATUS)
}

fn match_bits(load: Expression, bits: u32) -> Vec<Expression> {
    vec![
        load,
        Expression::mask(Register(0), &bits.to_ne_bytes()),
        Expression::compare(Register(0), Compare::NotEqual, &0_u32.to_ne_bytes()),
    ]
}

/// Matches packets whose source is in `prefix`.
pub(super) fn from(prefix: Prefix) -> Vec<Expression> {
    let family = Family::of(prefix.address());
    match_prefix(Expression::source(family, Register(0)), prefix, Compare::Equal)
}

/// Matches packets whose source is outside `prefix`.
pub(super) fn not_from(prefix: Prefix) -> Vec<Expression> {
    let family = Family::of(prefix.address());
    match_prefix(Expression::source(family, Register(0)), prefix, Compare::NotEqual)
}

/// Matches packets whose destination is in `prefix`.
pub(super) fn to(prefix: Prefix) -> Vec<Expression> {
    let family = Family::of(prefix.address());
    match_prefix(
        Expression::destination(family, Register(0)),
        prefix,
        Compare::Equal,
    )
}

/// Matches packets whose destination is outside `prefix`.
pub(super) fn not_to(prefix: Prefix) -> Vec<Expression> {
    let family = Family::of(prefix.address());
    match_prefix(
        Expression::destination(family, Register(0)),
        prefix,
        Compare::NotEqual,
    )
}

fn match_prefix(load: Expression, prefix: Prefix, operator: Compare) -> Vec<Expression> {
    let mut steps = vec![load];
    let address = Word::from(prefix.address());
    let bits = address.as_bytes().len() * 8;
    if usize::from(prefix.length()) < bits {
        let mut mask = vec![0; bits / 8];
        for bit in 0..usize::from(prefix.length()) {
            mask[bit / 8] |= 0x80 >> (bit % 8);
        }
        steps.push(Expression::mask(Register(0), &mask));
    }
    steps.push(Expression::compare(Register(0), operator, address.as_bytes()));
    steps
}

/// Appends a verdict to a rule.
pub(super) fn then(mut steps: Vec<Expression>, verdict: &Verdict) -> Vec<Expression> {
    steps.push(Expression::verdict(verdict));
    steps
}

/// Concatenates fragments into one rule.
pub(super) fn all(parts: impl IntoIterator<Item = Vec<Expression>>) -> Vec<Expression> {
    parts.into_iter().flatten().collect()
}

/// Matches TCP packets.
pub(super) fn tcp() -> Vec<Expression> {
    vec![
        Expression::meta(Meta::Protocol, Register(0)),
        Expression::compare(
            Register(0),
            Compare::Equal,
            &[crate::desired::Protocol::Tcp.number()],
        ),
    ]
}

/// Returns two rules that reject a packet: TCP with a reset, anything else with `otherwise`. Unlike ICMP
/// errors, resets are not rate-limited.
pub(super) fn reject(otherwise: Expression) -> Vec<Vec<Expression>> {
    vec![all([tcp(), vec![Expression::reset()]]), vec![otherwise]]
}
