//! The router's nftables: network isolation and load balancing.
//!
//! The `spoof` chain drops packets with a forged source. `spread` picks a backend for new connections to a
//! VIP or published port. `forward` isolates networks by jumping to the chain of the sender's network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::cross_node::CrossNodeRules;
use super::firewall::{all, established, input_is, output_has_prefix, output_is, reject, then, to};
use super::ruleset::{Ruleset, update_members};
use super::slots::{self, Balancer, BalancerKeys};
use super::{Phases, ROUTER_LINK, Scope, bridging, from_host, table};
use crate::address::Addresses;
use crate::desired::{Desired, Network, NetworkId, PortKey, Tag};
use crate::nft::wire::{TYPE_IPV4, TYPE_IPV6, TYPE_MARK, TYPE_PROTOCOL, TYPE_SERVICE};
use crate::nft::{
    BaseChain, ChainType, Compare, Data, Expression, Family, Hook, Key, Register, SetDefinition, SetValue,
    TableState, Verdict, Word, concatenated,
};
use crate::observed::{Observed, Side};

const NETWORKS: &str = "networks";
const HAIRPINS: &str = "hairpins";
const DRAINING: &str = "draining";

/// Before conntrack, so that dropped packets create no entries.
const BEFORE_TRACKING: i32 = -310;
/// Before the DNAT of `iptables` at −100.
pub(super) const BEFORE_OTHERS_NAT: i32 = -110;
pub(super) const OTHERS_NAT_OUT: i32 = 90;

/// Returns the balancer for the VIPs of groups.
pub(super) fn vip_balancer(family: Family) -> Balancer {
    Balancer {
        family,
        verdicts: "vips",
        slots: "backends",
        chain: "n",
        ports: false,
    }
}

/// Returns the balancer for the VIPs of published ports.
pub(super) fn port_balancer(family: Family) -> Balancer {
    Balancer {
        family,
        verdicts: "doors",
        slots: "door-backends",
        chain: "p",
        ports: true,
    }
}

pub(super) fn plan(
    tag: &Tag,
    family: Family,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
) -> Phases {
    let current = observed.tables.get(&(Side::Router, family));
    let mut phases = match current {
        Some(current) if !scope.has_all_rules() => update_sets(family, desired, scope, current),
        _ => {
            let mut phases = ruleset(tag, family, desired, observed).compare(current);
            collect_drained(family, desired, current, &mut phases);
            phases
        }
    };
    let empty = TableState::default();
    let current = match current {
        Some(current) if !phases.recreate => current,
        _ => &empty,
    };
    // A recreated table is empty, so all keys are planned regardless of the scope.
    let all_keys = scope.whole || phases.recreate;
    let name = table(tag, family).name;
    slots::compare(
        &vip_balancer(family),
        &name,
        &vip_keys(family, desired, scope, all_keys),
        current,
        &mut phases,
    );
    slots::compare(
        &port_balancer(family),
        &name,
        &port_keys(family, desired, scope, all_keys),
        current,
        &mut phases,
    );
    phases
}

/// Plans the removal of the `gone` backends using only the observed table.
pub(super) fn remove_backends(
    tag: &Tag,
    family: Family,
    gone: &BTreeSet<IpAddr>,
    current: &TableState,
) -> Phases {
    let mut phases = Phases::default();
    let name = table(tag, family).name;
    for balancer in [vip_balancer(family), port_balancer(family)] {
        let keys = slots::without_backends(&balancer, gone, current);
        slots::compare(&balancer, &name, &keys, current, &mut phases);
    }
    phases
}

/// Plans the changes to the sets that list backends and local endpoints, within `scope`.
fn update_sets(family: Family, desired: &Desired, scope: &Scope, current: &TableState) -> Phases {
    let mut phases = Phases::default();
    if !scope.endpoints.is_empty() {
        let mut rules = Ruleset::default();
        endpoint_sets(&mut rules, family, desired);
        rules.compare_elements(current, &mut phases);
    }
    if !scope.draining.is_empty() {
        let draining = desired.tables.draining_among(&scope.draining);
        let addresses = scope
            .draining
            .iter()
            .filter(|address| Family::of(**address) == family);
        let members = addresses.map(|address| (Key::plain((*address).into()), draining.contains(address)));
        let drained = update_members(DRAINING, members, current, &mut phases);
        phases
            .removed
            .extend(drained.iter().filter_map(|key| key.word.address(family)));
    }
    from_host::update_targets(family, desired, scope, current, &mut phases);
    phases
}

fn collect_drained(family: Family, desired: &Desired, current: Option<&TableState>, phases: &mut Phases) {
    let Some(set) = current.and_then(|current| current.sets.get(DRAINING)) else {
        return;
    };
    let draining = desired.tables.draining();
    let known = set.elements.keys().filter_map(|key| key.word.address(family));
    phases
        .removed
        .extend(known.filter(|address| !draining.contains(address)));
}

/// Returns the `nft` type of an address, for listings.
pub(super) fn address_type(family: Family) -> u32 {
    match family {
        Family::V4 => TYPE_IPV4,
        Family::V6 => TYPE_IPV6,
    }
}

fn ruleset(tag: &Tag, family: Family, desired: &Desired, observed: &Observed) -> Ruleset {
    let others = vec![vip_balancer(family).chain, port_balancer(family).chain];
    let mut rules = Ruleset::new(table(tag, family).name, others);
    sets(&mut rules, family, desired);
    from_host::sets(&mut rules, family, desired);
    endpoint_sets(&mut rules, family, desired);
    let base = |kind, hook, priority| Some(BaseChain { kind, hook, priority });
    let cross_node = CrossNodeRules::new(desired);
    cross_node.add_chains(&mut rules, family, desired);
    rules.chain(
        "spoof",
        base(ChainType::Filter, Hook::Prerouting, BEFORE_TRACKING),
        [
            // The uplink of a rootless node creates its own packets, with a full hop limit.
            Vec::from_iter((!observed.rootless).then(|| restore_last_hop(family))),
            cross_node.anti_spoofing(family, desired),
        ]
        .concat(),
    );
    let spread = [vip_balancer(family), port_balancer(family)].map(|spread| {
        let mut steps = spread.load_key();
        steps.push(Expression::verdict_map(spread.verdicts, Register(0)));
        steps
    });
    rules.chain(
        "spread",
        base(ChainType::Nat, Hook::Prerouting, BEFORE_OTHERS_NAT),
        [spread.to_vec(), bridging::forward_gateways(family, desired)].concat(),
    );
    rules.chain(
        "forward",
        base(ChainType::Filter, Hook::Forward, 0),
        forward_rules(family, &cross_node),
    );
    rules.chain(
        "itself",
        base(ChainType::Nat, Hook::Postrouting, OTHERS_NAT_OUT),
        hairpin(family, &desired.tables.node.router).into_iter().collect(),
    );
    for (id, network) in &desired.tables.networks {
        let mut inner = Vec::new();
        if network.local {
            let refusals = reject(Expression::prohibited(family)).into_iter();
            inner
                .extend(refusals.map(|rule| all([output_has_prefix(super::tunnel::NODE_LINK_PREFIX), rule])));
        }
        for subnet in network
            .subnets
            .iter()
            .filter(|s| network.icc && Family::of(s.address()) == family)
        {
            let mut rule = to(*subnet);
            rule.extend(observed.timeout_policies.then(Expression::idle_timeouts));
            inner.push(then(rule, &Verdict::Accept));
        }
        // A host without IPv6 would drop these packets silently.
        if !network.internal && observed.families(Side::Host).contains(&family) {
            inner.push(then(output_is(ROUTER_LINK), &Verdict::Accept));
        }
        inner.extend(reject(Expression::prohibited(family)));
        rules.chain(&network_chain(id), None, inner);
    }
    rules
}

/// Returns the rule that lets a packet from the host pass the router on its last hop. Docker has one hop fewer, and EC2's
/// metadata service allows for exactly that.
fn restore_last_hop(family: Family) -> Vec<Expression> {
    let restore = vec![
        Expression::hop_limit(family, Register(0)),
        Expression::compare(Register(0), Compare::Equal, &[1]),
        Expression::load(Word::new(&[2]), Register(0)),
        Expression::set_hop_limit(family, Register(0)),
    ];
    all([input_is(ROUTER_LINK), restore])
}

fn network_chain(network: &NetworkId) -> String {
    format!("net-{network}")
}

fn sets(rules: &mut Ruleset, family: Family, desired: &Desired) {
    let address = address_type(family);
    let length = family.length();
    for balancer in [vip_balancer(family), port_balancer(family)] {
        let mut key = vec![address];
        let mut backend = vec![address];
        if balancer.ports {
            key.extend([TYPE_PROTOCOL, TYPE_SERVICE]);
            backend.push(TYPE_SERVICE);
        }
        let verdicts = SetDefinition::new(concatenated(&key), balancer.key_length(), SetValue::Verdict);
        rules.unmanaged_set(balancer.verdicts, verdicts);
        key.push(TYPE_MARK);
        let value = SetValue::Word {
            kind: concatenated(&backend),
            length: length + if balancer.ports { 4 } else { 0 },
        };
        let slots = SetDefinition::new(concatenated(&key), balancer.key_length() + 4, value);
        rules.unmanaged_set(balancer.slots, slots);
    }
    let mut networks = SetDefinition::new(address, length, SetValue::Verdict);
    networks.intervals = true;
    rules.set(
        NETWORKS,
        networks,
        intervals(family, desired, |_| true, network_chain),
    );
    let draining = desired.tables.draining();
    let draining = draining.into_iter().filter(|a| Family::of(*a) == family);
    let single = SetDefinition::new(address, length, SetValue::None);
    rules.set(
        DRAINING,
        single,
        draining.map(|a| (Key::plain(a.into()), Data::None)).collect(),
    );
}

/// Adds the sets that depend only on the local endpoints.
fn endpoint_sets(rules: &mut Ruleset, family: Family, desired: &Desired) {
    let pair = concatenated(&[address_type(family); 2]);
    let pair = SetDefinition::new(pair, family.length() * 2, SetValue::None);
    rules.set(HAIRPINS, pair, hairpins(family, desired));
    bridging::sets(rules, family, desired);
}

/// Returns the interval elements that map each wanted network's subnets to its chain. The kernel stores an
/// interval as a start element and an end element.
pub(super) fn intervals(
    family: Family,
    desired: &Desired,
    wanted: impl Fn(&Network) -> bool,
    chain: impl Fn(&NetworkId) -> String,
) -> BTreeMap<Key, Data> {
    let mut elements = BTreeMap::new();
    for (id, network) in desired
        .tables
        .networks
        .iter()
        .filter(|(_, network)| wanted(network))
    {
        for subnet in network
            .subnets
            .iter()
            .filter(|subnet| Family::of(subnet.address()) == family)
        {
            let verdict = Data::Verdict(Verdict::Jump(chain(id)));
            elements.insert(Key::plain(subnet.address().into()), verdict);
            if let Some(next) = subnet.next_address() {
                let end = Key {
                    word: next.into(),
                    end: true,
                };
                elements.insert(end, Data::None);
            }
        }
    }
    elements
}

/// Adds a set of the subnets of the wanted networks.
pub(super) fn subnet_set(
    rules: &mut Ruleset,
    name: &str,
    family: Family,
    desired: &Desired,
    wanted: impl Fn(&Network) -> bool,
) {
    let mut set = SetDefinition::new(address_type(family), family.length(), SetValue::None);
    set.intervals = true;
    let bounds = intervals(family, desired, wanted, |_| String::new()).into_keys();
    rules.set(name, set, bounds.map(|key| (key, Data::None)).collect());
}

fn hairpins(family: Family, desired: &Desired) -> BTreeMap<Key, Data> {
    let attachments = desired.endpoints.values().flat_map(|endpoint| endpoint.routed());
    let addresses = attachments.flat_map(|attachment| attachment.addresses.iter());
    let pair = |address: IpAddr| {
        let word = Word::from(address);
        Key::plain(word.then(word.as_bytes()))
    };
    addresses
        .filter(|address| Family::of(*address) == family)
        .map(|address| (pair(address), Data::None))
        .collect()
}

fn forward_rules(family: Family, cross_node: &CrossNodeRules) -> Vec<Vec<Expression>> {
    let networks = vec![
        Expression::source(family, Register(0)),
        Expression::verdict_map(NETWORKS, Register(0)),
    ];
    let mut rules = vec![
        from_host::no_return(family),
        then(established(), &Verdict::Accept),
    ];
    rules.extend(cross_node.drop_transit());
    rules.push(bridging::accept_peers(family));
    rules.push(networks);
    rules.extend(from_host::new_connections(family));
    rules.extend(cross_node.accept_external());
    rules.push(vec![Expression::verdict(&Verdict::Drop)]);
    rules
}

/// Returns the SNAT rule for a container that was chosen as its own backend. Without it, the reply would
/// bypass the router and not be translated back.
fn hairpin(family: Family, router: &Addresses) -> Option<Vec<Expression>> {
    let address = router.iter().find(|address| Family::of(*address) == family)?;
    let next = Register(u8::try_from(family.length() / 4).unwrap_or_default());
    Some(all([
        vec![
            Expression::source(family, Register(0)),
            Expression::destination(family, next),
            Expression::member(HAIRPINS, Register(0)),
        ],
        vec![
            Expression::load(address.into(), Register(0)),
            Expression::source_nat(family, Register(0)),
        ],
    ]))
}

fn vip_keys(family: Family, desired: &Desired, scope: &Scope, all_keys: bool) -> BalancerKeys {
    let mut keys = BalancerKeys {
        all: all_keys,
        ..BalancerKeys::default()
    };
    if !all_keys && scope.vips.is_empty() && scope.vip_backends.is_empty() {
        return keys;
    }
    let ours = |address: &&IpAddr| Family::of(**address) == family;
    for group in desired.tables.groups.values() {
        let Some(vip) = group.vip.iter().find(|vip| ours(&vip)) else {
            continue;
        };
        if all_keys || scope.vips.contains(&vip) {
            let backends = group
                .backends
                .iter()
                .filter(ours)
                .map(|address| Word::from(*address));
            keys.wanted.entry(vip.into()).or_default().extend(backends);
            continue;
        }
        for address in scope.vip_backends.get(&vip).into_iter().flatten().filter(ours) {
            keys.edit(vip.into(), (*address).into(), group.backends.contains(address));
        }
    }
    let scoped = scope.vips.iter().filter(|vip| Family::of(**vip) == family);
    keys.removed = scoped.map(|vip| Word::from(*vip)).collect::<BTreeSet<_>>();
    keys.removed.retain(|key| !keys.wanted.contains_key(key));
    keys
}

/// Returns the key of a published port: its VIP, protocol and port.
fn port_key(vip: IpAddr, port: &PortKey) -> Word {
    Word::from(vip)
        .then(&[port.protocol.number()])
        .then(&port.port.to_be_bytes())
}

/// Encodes a backend's address and port.
pub(super) fn backend(address: SocketAddr) -> Word {
    Word::from(address.ip()).then(&address.port().to_be_bytes())
}

fn port_keys(family: Family, desired: &Desired, scope: &Scope, all_keys: bool) -> BalancerKeys {
    let mut keys = BalancerKeys {
        all: all_keys,
        ..BalancerKeys::default()
    };
    let ours = |vip: &IpAddr| Family::of(*vip) == family;
    let reachable = |backend: &&SocketAddr| ours(&backend.ip());
    for (port, published) in &desired.tables.ports {
        let Some(vip) = published.vip.iter().find(ours) else {
            continue;
        };
        let key = port_key(vip, port);
        let scoped = (vip, port.protocol, port.port);
        if all_keys || scope.port_keys.contains(&scoped) {
            let backends = published.backends.iter().filter(reachable);
            keys.wanted
                .entry(key)
                .or_default()
                .extend(backends.map(|b| backend(*b)));
            continue;
        }
        for target in scope
            .port_backends
            .get(&scoped)
            .into_iter()
            .flatten()
            .filter(reachable)
        {
            keys.edit(key, backend(*target), published.backends.contains(target));
        }
    }
    for (vip, protocol, port) in scope.port_keys.iter().filter(|(vip, ..)| ours(vip)) {
        let port = PortKey {
            protocol: *protocol,
            address: None,
            port: *port,
        };
        let key = port_key(*vip, &port);
        if !keys.wanted.contains_key(&key) {
            keys.removed.insert(key);
        }
    }
    keys
}
