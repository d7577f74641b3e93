//! The router's table that records the destinations of new connections.
//!
//! It never changes and is not reconciled. `engine/destinations.rs` creates and reads it.

use super::firewall::{all, input_is, redirected};
use super::router::address_type;
use super::{ROUTER_LINK, host_link};
use crate::desired::Tag;
use crate::nft::{
    BaseChain, ChainType, Compare, Expression, Family, Hook, Meta, Operation, Register, Rule, SetDefinition,
    SetValue, TableName, Word,
};

/// The set of recorded destinations.
pub(crate) const RECENT: &str = "recent";
/// The set that has an element if a destination could not be recorded.
pub(crate) const OVERFLOW: &str = "overflow";

/// After conntrack and before DNAT.
const BEFORE_NAT: i32 = -140;
/// After the router's filter, so that rejected connections are not recorded.
const AFTER_FILTER: i32 = 10;
/// `IPS_CONFIRMED`, which only the packet that creates a conntrack entry lacks.
const CONFIRMED: u32 = 1 << 3;

/// Returns the name of the table.
pub(crate) fn table(tag: &Tag, family: Family) -> TableName {
    TableName {
        family: family.into(),
        name: format!("{}-destinations", host_link(tag)),
    }
}

/// Returns the operations that fill the empty table.
pub(crate) fn operations(family: Family) -> Vec<Operation> {
    let set = |name: &str| Operation::AddSet {
        set: name.to_owned(),
        definition: SetDefinition {
            dynamic: true,
            ..SetDefinition::new(address_type(family), family.length(), SetValue::None)
        },
    };
    let mut operations = vec![set(RECENT), set(OVERFLOW)];
    // Egress is not recorded, because its destinations are no backends and would fill the set.
    let not_egress = vec![
        Expression::meta(Meta::OutputName, Register(0)),
        Expression::compare(
            Register(0),
            Compare::NotEqual,
            &[ROUTER_LINK.as_bytes(), &[0]].concat(),
        ),
    ];
    let chains = [
        // The host's own conntrack entries have the destination from before the router's DNAT.
        (
            "from-host",
            Hook::Prerouting,
            BEFORE_NAT,
            vec![input_is(ROUTER_LINK)],
        ),
        (
            "forward",
            Hook::Forward,
            AFTER_FILTER,
            vec![not_egress, redirected()],
        ),
    ];
    for (chain, hook, priority, conditions) in chains {
        operations.push(Operation::AddChain {
            chain: chain.to_owned(),
            base: Some(BaseChain {
                kind: ChainType::Filter,
                hook,
                priority,
            }),
        });
        operations.extend(conditions.into_iter().map(|condition| Operation::AppendRule {
            chain: chain.to_owned(),
            rule: Rule::new(chain, all([first_packet(), condition, record(family)])),
        }));
    }
    operations
}

fn first_packet() -> Vec<Expression> {
    vec![
        Expression::connection_status(Register(0)),
        Expression::mask(Register(0), &CONFIRMED.to_ne_bytes()),
        Expression::compare(Register(0), Compare::Equal, &0_u32.to_ne_bytes()),
    ]
}

fn record(family: Family) -> Vec<Expression> {
    let unspecified = Word::new(&[0; 16][..family.length() as usize]);
    vec![
        Expression::destination(family, Register(0)),
        Expression::add_or_continue(RECENT, Register(0)),
        Expression::load(unspecified, Register(0)),
        Expression::add_or_continue(OVERFLOW, Register(0)),
    ]
}
