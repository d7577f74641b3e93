//! The host's nftables: DNAT of published ports to the router, masquerading of container egress, and filters.
//!
//! The filters keep unsolicited external traffic from reaching containers, and let containers reach only the
//! host ports that were opened for them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::data_ports::{DataPortRules, OUTPUT};
use super::firewall::{
    all, established, from, input_is, new_connection, not_to, output_is, redirected, reject, tcp, then, to,
};
use super::router::{BEFORE_OTHERS_NAT, OTHERS_NAT_OUT, address_type, backend, subnet_set};
use super::ruleset::Ruleset;
use super::{Phases, Scope, host_link, table};
use crate::address::Prefix;
use crate::desired::{Desired, PortKey, Published, Tag};
use crate::nft::wire::{TYPE_PROTOCOL, TYPE_SERVICE};
use crate::nft::{
    BaseChain, ChainType, Compare, Data, Expression, Family, Fib, Hook, KIND_LOCAL, Key, Meta, Register,
    SetDefinition, SetValue, Verdict, Word, concatenated,
};
use crate::observed::{Observed, Side};

const PUBLISHED: &str = "published";
const PUBLISHED_AT: &str = "published-at";
/// Verdict maps with the same keys, which lead to a chain that drops the clients of other subnets.
const LIMITED: &str = "limited";
const LIMITED_AT: &str = "limited-at";
const OPEN: &str = "open";
/// The set of the subnets of this node's networks.
pub(super) const SUBNETS: &str = "subnets";

/// Slightly before other tools' filters, so that they need not see packets rejected here.
const BEFORE_OTHERS_FILTER: i32 = -5;

/// After connection tracking, and before DNAT has changed the destination.
const BEFORE_DNAT: i32 = -120;

/// `RTN_UNREACHABLE`.
const KIND_UNREACHABLE: u32 = 7;

pub(super) fn plan(
    tag: &Tag,
    family: Family,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
) -> Phases {
    let current = observed.tables.get(&(Side::Host, family));
    if current.is_some() && !scope.has_all_rules() {
        return Phases::default();
    }
    let rules = ruleset(tag, family, desired, observed);
    let mut phases = rules.compare(current);
    // Collect the DNAT targets (VIPs or backends) that are being removed.
    for set in [PUBLISHED, PUBLISHED_AT] {
        let found = current
            .and_then(|table| table.sets.get(set))
            .map(|set| &set.elements);
        let wanted: BTreeSet<IpAddr> = targets(family, rules.elements(set)).collect();
        phases
            .removed
            .extend(targets(family, found).filter(|address| !wanted.contains(address)));
    }
    phases
}

fn targets(family: Family, elements: Option<&BTreeMap<Key, Data>>) -> impl Iterator<Item = IpAddr> {
    let data = elements.into_iter().flat_map(BTreeMap::values);
    data.filter_map(move |data| match data {
        Data::Word(word) => word.address(family),
        Data::None | Data::Verdict(_) => None,
    })
}

fn ruleset(tag: &Tag, family: Family, desired: &Desired, observed: &Observed) -> Ruleset {
    let mut rules = Ruleset::new(table(tag, family).name, Vec::new());
    let link = host_link(tag);
    sets(&mut rules, family, desired);
    let base = |kind, hook, priority| Some(BaseChain { kind, hook, priority });
    let dnat_rules = vec![
        all([
            bound_port_key(family),
            redirect(family, PUBLISHED_AT, Register(0)),
        ]),
        all([local_port_key(), redirect(family, PUBLISHED, Register(0))]),
    ];
    let mut limits = source_limits(&mut rules, family, desired);
    // Without DNAT, these packets meet ufw's rules. If an earlier one allows them, `shoal-net` proxies them.
    limits.extend(super::foreign::ufw_denials(family, observed).map(|it| then(it.clone(), &Verdict::Accept)));
    rules.chain(
        "published",
        base(ChainType::Nat, Hook::Prerouting, BEFORE_OTHERS_NAT),
        [limits, dnat_rules.clone()].concat(),
    );
    let own = dnat_rules
        .into_iter()
        .map(|rule| all([not_to(loopback(family)), rule]))
        .collect();
    rules.chain(
        "published-own",
        base(ChainType::Nat, Hook::Output, BEFORE_OTHERS_NAT),
        own,
    );
    let arrivals = arrival_rules(&link, family, desired);
    if !arrivals.is_empty() {
        rules.chain(
            "arrive",
            base(ChainType::Filter, Hook::Prerouting, BEFORE_DNAT),
            arrivals,
        );
    }
    let mut guards = DataPortRules::new(&mut rules, &link, family, desired, observed);
    // Masquerade egress, and also connections from containers to this host's published ports.
    guards
        .masquerade
        .push(all([from_container(family), vec![Expression::masquerade()]]));
    let leave = base(ChainType::Nat, Hook::Postrouting, OTHERS_NAT_OUT);
    rules.chain("leave", leave, guards.masquerade);
    let filter = |hook| base(ChainType::Filter, hook, BEFORE_OTHERS_FILTER);
    guards.forward.extend([
        then(all([output_is(&link), established()]), &Verdict::Accept),
        then(all([output_is(&link), redirected()]), &Verdict::Accept),
        then(output_is(&link), &Verdict::Drop),
    ]);
    guards
        .forward
        .extend(super::forwarding::guard(family, desired, observed));
    rules.chain("forward", filter(Hook::Forward), guards.forward);
    if !guards.output.is_empty() {
        rules.chain(OUTPUT, filter(Hook::Output), guards.output);
    }
    guards.input.extend(input_rules(&link, family, desired));
    rules.chain("input", filter(Hook::Input), guards.input);
    rules
}

/// Returns the rules that admit containers only to the host's open ports.
fn input_rules(link: &str, family: Family, desired: &Desired) -> Vec<Vec<Expression>> {
    let open_ports = &desired.tables.node.open_host_ports;
    let open = if open_ports.contains(&crate::desired::ALL_HOST_PORTS) {
        Vec::new()
    } else {
        all([protocol_and_port(), vec![Expression::member(OPEN, Register(0))]])
    };
    let accepted = [established(), open].map(|rule| then(rule, &Verdict::Accept));
    let rules = accepted.into_iter().chain(reject(Expression::prohibited(family)));
    rules.map(|rule| all([input_is(link), rule])).collect()
}

/// Returns the rules for connections that must not begin.
fn arrival_rules(link: &str, family: Family, desired: &Desired) -> Vec<Vec<Expression>> {
    // The client repeats its first packet, which then reaches the address's next holder.
    let moving = desired.tables.node.moving_addresses.iter();
    let moving = moving.filter(|address| Family::of(**address) == family);
    let mut rules = Vec::from_iter(moving.map(|address| {
        then(
            all([to(Prefix::host(*address)), tcp(), new_connection()]),
            &Verdict::Drop,
        )
    }));
    // The host's ICMP error arrives while `connect` still holds the socket, which ignores it until its next attempt a
    // second later. A reset is queued instead.
    if family == Family::V6 {
        let refuse_without_route = vec![
            Expression::fib(Fib::DestinationKind, Register(0)),
            Expression::compare(Register(0), Compare::Equal, &KIND_UNREACHABLE.to_ne_bytes()),
            Expression::reset(),
        ];
        rules.push(all([
            input_is(link),
            tcp(),
            new_connection(),
            refuse_without_route,
        ]));
    }
    rules
}

fn loopback(family: Family) -> Prefix {
    match family {
        Family::V4 => Prefix::containing(IpAddr::from([127, 0, 0, 0]), 8),
        Family::V6 => Prefix::host(std::net::Ipv6Addr::LOCALHOST.into()),
    }
}

fn sets(rules: &mut Ruleset, family: Family, desired: &Desired) {
    subnet_set(rules, SUBNETS, family, desired, |_| true);
    let address = address_type(family);
    let value = SetValue::Word {
        kind: concatenated(&[address, TYPE_SERVICE]),
        length: family.length() + 4,
    };
    let ports = desired.tables.ports.iter();
    let targets = ports.filter_map(|(key, it)| Some((key, Data::Word(backend(target(family, key, it)?)))));
    port_maps(rules, family, [PUBLISHED, PUBLISHED_AT], value, targets.collect());
    let port = concatenated(&[TYPE_PROTOCOL, TYPE_SERVICE]);
    let open = desired
        .tables
        .node
        .open_host_ports
        .iter()
        .map(|(protocol, port)| {
            let word = Word::new(&[protocol.number()]).then(&port.to_be_bytes());
            (Key::plain(word), Data::None)
        });
    rules.set(OPEN, SetDefinition::new(port, 8, SetValue::None), open.collect());
}

/// Adds two maps: one for the ports on all addresses, and one for those on a single address.
fn port_maps(
    rules: &mut Ruleset,
    family: Family,
    [any, bound]: [&str; 2],
    value: SetValue,
    entries: Vec<(&PortKey, Data)>,
) {
    let mut any_address_ports = BTreeMap::new();
    let mut bound_ports = BTreeMap::new();
    for (key, data) in entries {
        let word = Word::new(&[key.protocol.number()]).then(&key.port.to_be_bytes());
        match key.address {
            // Loopback addresses are served only by the proxy in `shoal-net`.
            Some(at) if Family::of(at) != family || at.is_loopback() => None,
            Some(at) if !at.is_unspecified() => {
                bound_ports.insert(Key::plain(Word::from(at).then(word.as_bytes())), data)
            }
            Some(_) | None => any_address_ports.insert(Key::plain(word), data),
        };
    }
    let port = concatenated(&[TYPE_PROTOCOL, TYPE_SERVICE]);
    rules.set(any, SetDefinition::new(port, 8, value), any_address_ports);
    let at = concatenated(&[address_type(family), TYPE_PROTOCOL, TYPE_SERVICE]);
    rules.set(
        bound,
        SetDefinition::new(at, family.length() + 8, value),
        bound_ports,
    );
}

/// Adds a chain for each list of source subnets, and returns the rules that lead there. They also cover a port
/// without a DNAT target, whose clients reach the proxy in `shoal-net`.
fn source_limits(rules: &mut Ruleset, family: Family, desired: &Desired) -> Vec<Vec<Expression>> {
    let mut chains: BTreeMap<&[Prefix], String> = BTreeMap::new();
    let mut entries = Vec::new();
    for (key, port) in desired
        .tables
        .ports
        .iter()
        .filter(|(_, it)| !it.sources.is_empty())
    {
        let number = chains.len();
        let chain = chains
            .entry(&port.sources)
            .or_insert_with(|| format!("sources-{number}"));
        entries.push((key, Data::Verdict(Verdict::Jump(chain.clone()))));
    }
    if entries.is_empty() {
        return Vec::new();
    }
    for (sources, name) in chains {
        let subnets = sources.iter().filter(|it| Family::of(it.address()) == family);
        let allowed = subnets.map(|it| then(from(*it), &Verdict::Return));
        rules.chain(
            &name,
            None,
            allowed.chain([then(Vec::new(), &Verdict::Drop)]).collect(),
        );
    }
    port_maps(rules, family, [LIMITED, LIMITED_AT], SetValue::Verdict, entries);
    let lookup = |key, map| all([key, vec![Expression::verdict_map(map, Register(0))]]);
    vec![
        lookup(bound_port_key(family), LIMITED_AT),
        lookup(local_port_key(), LIMITED),
    ]
}

/// Returns the DNAT target of a published port: its VIP with the same port, or its only backend.
pub(crate) fn target(family: Family, key: &PortKey, published: &Published) -> Option<SocketAddr> {
    let vip = published.vip.iter().find(|vip| Family::of(*vip) == family);
    if let Some(vip) = vip {
        return Some(SocketAddr::new(vip, key.port));
    }
    if published.vip.iter().next().is_some() {
        return None;
    }
    let mut backends = published.backends.iter().copied();
    backends.find(|backend| Family::of(backend.ip()) == family)
}

fn protocol_and_port() -> Vec<Expression> {
    vec![
        Expression::meta(Meta::Protocol, Register(0)),
        Expression::destination_port(Register(1)),
    ]
}

fn redirect(family: Family, map: &str, key: Register) -> Vec<Expression> {
    let port = Register(u8::try_from(family.length() / 4).unwrap_or_default());
    vec![
        Expression::map_lookup(map, key, Register(0)),
        Expression::destination_nat(family, Register(0), Some(port)),
    ]
}

/// Loads the destination address, protocol and port.
fn bound_port_key(family: Family) -> Vec<Expression> {
    let next = u8::try_from(family.length() / 4).unwrap_or_default();
    vec![
        Expression::destination(family, Register(0)),
        Expression::meta(Meta::Protocol, Register(next)),
        Expression::destination_port(Register(next + 1)),
    ]
}

/// Matches packets for this host, and loads their protocol and port.
fn local_port_key() -> Vec<Expression> {
    let local = vec![
        Expression::fib(Fib::DestinationKind, Register(0)),
        Expression::compare(Register(0), Compare::Equal, &KIND_LOCAL.to_ne_bytes()),
    ];
    all([local, protocol_and_port()])
}

/// Matches packets from an address of one of this node's networks.
pub(super) fn from_container(family: Family) -> Vec<Expression> {
    vec![
        Expression::source(family, Register(0)),
        Expression::member(SUBNETS, Register(0)),
    ]
}
