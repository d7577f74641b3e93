//! The router's rules for packets from the host: its own processes, and clients of published ports.
//!
//! The host can reach every port in this node's non-internal networks. Elsewhere it can reach only the
//! targets of published ports and routes, to which its proxies connect directly.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::firewall::{all, input_is, output_is, reject, then};
use super::router::{address_type, subnet_set};
use super::ruleset::{Ruleset, update_members};
use super::{Phases, ROUTER_LINK, Scope};
use crate::desired::{Desired, Protocol};
use crate::nft::wire::{TYPE_PROTOCOL, TYPE_SERVICE};
use crate::nft::{
    Data, Expression, Family, Key, Meta, Register, SetDefinition, SetValue, TableState, Verdict, Word,
    concatenated,
};

/// The set of subnets that the host reaches on every port.
pub(super) const SUBNETS: &str = "host-subnets";
/// The set of further targets: address, protocol and port.
pub(super) const PORTS: &str = "host-ports";

const DNS_PORT: u16 = 53;

/// Adds the sets that [`new_connections`] refers to.
pub(super) fn sets(rules: &mut Ruleset, family: Family, desired: &Desired) {
    subnet_set(rules, SUBNETS, family, desired, |network| !network.internal);
    let targets = published(desired).chain(resolvers(desired));
    let elements = targets.filter_map(|target| Some((key_of(family, desired, target)?, Data::None)));
    let key = concatenated(&[address_type(family), TYPE_PROTOCOL, TYPE_SERVICE]);
    let set = SetDefinition::new(key, family.length() + 8, SetValue::None);
    rules.set(PORTS, set, elements.collect());
}

/// Updates the elements of the targets in `scope`.
pub(super) fn update_targets(
    family: Family,
    desired: &Desired,
    scope: &Scope,
    current: &TableState,
    phases: &mut Phases,
) {
    let resolvers: BTreeSet<_> = resolvers(desired).collect();
    let is_published = |(protocol, target): &(Protocol, SocketAddr)| {
        let mut ports = desired
            .tables
            .host_backends()
            .filter(|(other, _)| other == protocol);
        ports.any(|(_, port)| port.backends.contains(target) || port.draining.contains(target))
    };
    let members = scope.host_targets.iter().filter_map(|target| {
        let key = key_of(family, desired, *target)?;
        Some((key, resolvers.contains(target) || is_published(target)))
    });
    update_members(PORTS, members, current, phases);
}

/// Returns the rules that accept or refuse a new connection from the host. They see its destination after load balancing.
pub(super) fn new_connections(family: Family) -> Vec<Vec<Expression>> {
    let next = u8::try_from(family.length() / 4).unwrap_or_default();
    let to_subnet = vec![
        Expression::destination(family, Register(0)),
        Expression::member(SUBNETS, Register(0)),
    ];
    let to_port = vec![
        Expression::destination(family, Register(0)),
        Expression::meta(Meta::Protocol, Register(next)),
        Expression::destination_port(Register(next + 1)),
        Expression::member(PORTS, Register(0)),
    ];
    let accepted = [to_subnet, to_port].map(|rule| then(rule, &Verdict::Accept));
    let rules = accepted.into_iter().chain(reject(Expression::prohibited(family)));
    rules.map(|rule| all([input_is(ROUTER_LINK), rule])).collect()
}

/// Returns the rule that rejects packets from the host which the router's default route would send straight
/// back. That happens when the route to a backend on another node is missing. The host would forward such
/// packets unencrypted.
pub(super) fn no_return(family: Family) -> Vec<Expression> {
    all([
        input_is(ROUTER_LINK),
        output_is(ROUTER_LINK),
        vec![Expression::unreachable(family)],
    ])
}

fn published(desired: &Desired) -> impl Iterator<Item = (Protocol, SocketAddr)> {
    desired.tables.host_backends().flat_map(|(protocol, port)| {
        let backends = port.backends.iter().chain(&port.draining);
        backends.map(move |backend| (protocol, *backend))
    })
}

/// Returns the upstream DNS servers that lie inside their container's own networks. The host must reach them,
/// because `shoal-net` forwards queries from there.
fn resolvers(desired: &Desired) -> impl Iterator<Item = (Protocol, SocketAddr)> {
    let servers = desired.endpoints.values().flat_map(|endpoint| {
        endpoint.resolver.servers.iter().filter(|server| {
            let networks = endpoint
                .routed()
                .filter_map(|link| desired.tables.networks.get(&link.network));
            networks
                .flat_map(|network| &network.subnets)
                .any(|subnet| subnet.contains(**server))
        })
    });
    servers.flat_map(|server| dns_targets(*server))
}

/// Returns the targets at which a DNS server is queried.
pub(super) fn dns_targets(server: IpAddr) -> [(Protocol, SocketAddr); 2] {
    Protocol::PROXIED.map(|protocol| (protocol, SocketAddr::new(server, DNS_PORT)))
}

/// Returns a target's key in [`PORTS`], unless it is of the other family or the host reaches all its ports.
fn key_of(family: Family, desired: &Desired, (protocol, target): (Protocol, SocketAddr)) -> Option<Key> {
    let networks = desired
        .tables
        .networks
        .values()
        .filter(|network| !network.internal);
    let mut open = networks.flat_map(|network| &network.subnets);
    let is_needed = Family::of(target.ip()) == family && !open.any(|subnet| subnet.contains(target.ip()));
    let word = Word::from(target.ip()).then(&[protocol.number()]);
    is_needed.then(|| Key::plain(word.then(&target.port().to_be_bytes())))
}
