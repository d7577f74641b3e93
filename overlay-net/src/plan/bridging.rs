//! The router's rules for behaviour that containers expect of a Linux bridge.
//!
//! A network's gateway address leads to the host, and standalone containers reach each other in the default
//! network, which is otherwise closed between its members.

use super::firewall::{all, then, to};
use super::router::address_type;
use super::ruleset::Ruleset;
use crate::address::Prefix;
use crate::desired::Desired;
use crate::nft::{Data, Expression, Family, Key, Register, SetDefinition, SetValue, Verdict};

/// The set of the addresses that local endpoints have in their `peer_network`.
const PEERS: &str = "peers";

/// Adds the set that [`accept_peers`] refers to.
pub(super) fn sets(rules: &mut Ruleset, family: Family, desired: &Desired) {
    let links = desired.endpoints.values().flat_map(|endpoint| {
        let links = endpoint.routed();
        links.filter(|link| Some(&link.network) == endpoint.peer_network.as_ref())
    });
    let elements = links
        .flat_map(|link| link.addresses.iter())
        .filter(|address| Family::of(*address) == family)
        .map(|address| (Key::plain(address.into()), Data::None));
    let set = SetDefinition::new(address_type(family), family.length(), SetValue::None);
    rules.set(PEERS, set, elements.collect());
}

/// Returns the rule that accepts connections between peers.
pub(super) fn accept_peers(family: Family) -> Vec<Expression> {
    let both = vec![
        Expression::source(family, Register(0)),
        Expression::member(PEERS, Register(0)),
        Expression::destination(family, Register(0)),
        Expression::member(PEERS, Register(0)),
    ];
    then(both, &Verdict::Accept)
}

/// Returns the DNAT rules that forward connections for the networks' gateways to the host.
pub(super) fn forward_gateways(family: Family, desired: &Desired) -> Vec<Vec<Expression>> {
    let tables = &desired.tables;
    let Some(host) = tables.node.host.iter().find(|host| Family::of(*host) == family) else {
        return Vec::new();
    };
    let redirect = vec![
        Expression::load(host.into(), Register(0)),
        Expression::destination_nat(family, Register(0), None),
    ];
    let gateways = tables
        .networks
        .values()
        .flat_map(|network| &network.host_gateways);
    gateways
        .filter(|gateway| Family::of(**gateway) == family)
        .map(|gateway| all([to(Prefix::host(*gateway)), redirect.clone()]))
        .collect()
}
