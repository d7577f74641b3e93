//! Generators for the plan property tests: desired states, and damage to the observed state. Values come from
//! a small range, so that two generated states have objects in common.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::subsequence;

use crate::address::{Addresses, Mac, Prefix};
use crate::desired::{
    Attachment, Desired, Endpoint, Group, IpvlanFlag, IpvlanMode, MacvlanMode, Mesh, Network, NodeNet,
    OtherNodes, PortKey, Protocol, Published, ResolverSpec, Subinterface, SubinterfaceKind, Tables, Tag,
    Tunnel,
};
use crate::nft::{Data, Family, ForeignChain, ForeignRule, Hook, Key, RuleState, Word};
use crate::observed::{NEW_LINKS, NamespaceState, Observed, Side};
use crate::plan::Setting;
use crate::plan::mesh::MESH_LINK;
use crate::rtnl::{LinkState, Route, Via};
use crate::wireguard::{Kind, PeerChange, PublicKey};

pub(super) fn tag() -> Tag {
    "0123abcd".parse().unwrap()
}

/// The number of the encrypted network.
const ENCRYPTED: u8 = 1;

fn address(network: u8, host: u8) -> IpAddr {
    IpAddr::from([10, 0, network, host])
}

fn dual_stack(network: u8, host: u8) -> Addresses {
    let v6 = format!("fd00:0:0:{network:x}::{host:x}").parse().unwrap();
    Addresses {
        v4: format!("10.0.{network}.{host}").parse().ok(),
        v6: Some(v6),
    }
}

pub(super) fn network(number: u8, internal: bool, meet: bool) -> Network {
    let v6: Prefix = format!("fd00:0:0:{number:x}::/64").parse().unwrap();
    Network {
        subnets: vec![Prefix::containing(address(number, 0), 24), v6],
        internal,
        icc: meet,
        local: false,
        encrypted: number == ENCRYPTED,
        host_gateways: Vec::new(),
        mtu: None,
    }
}

fn node() -> NodeNet {
    NodeNet {
        pools: vec!["10.0.0.0/8".parse().unwrap(), "fd00::/48".parse().unwrap()],
        host: Addresses {
            v4: "169.254.200.1".parse().ok(),
            v6: "fd00::1".parse().ok(),
        },
        router: Addresses {
            v4: "169.254.200.2".parse().ok(),
            v6: "fd00::2".parse().ok(),
        },
        mtu: None,
        open_host_ports: [(Protocol::Tcp, 9000)].into(),
        moving_addresses: [[192, 0, 2, 50].into()].into(),
        ..NodeNet::default()
    }
}

fn group() -> impl Strategy<Value = (u8, Group)> {
    let hosts: Vec<u8> = (10..18).collect();
    (0_u8..3, 0_u8..3, subsequence(hosts, 0..8), any::<bool>()).prop_map(|(network, number, hosts, drain)| {
        let (draining, active) = hosts.split_at(usize::from(drain && !hosts.is_empty()));
        let all = |hosts: &[u8]| {
            hosts
                .iter()
                .flat_map(|host| dual_stack(network, *host).iter())
                .collect()
        };
        let group = Group {
            network: format!("net{network}").parse().unwrap(),
            vip: dual_stack(network, 100 + number),
            backends: all(active),
            draining: all(draining),
            records: Default::default(),
        };
        (number, group)
    })
}

fn port() -> impl Strategy<Value = (PortKey, Published)> {
    let hosts: Vec<u8> = (10..14).collect();
    let at = prop_oneof![
        Just(None),
        Just(Some(IpAddr::from([192, 0, 2, 2]))),
        Just(Some(IpAddr::from([127, 0, 0, 1])))
    ];
    (
        8080_u16..8083,
        any::<bool>(),
        at,
        subsequence(hosts, 1..4),
        any::<bool>(),
    )
        .prop_map(|(port, tcp, address, hosts, direct)| {
            let protocol = if tcp { Protocol::Tcp } else { Protocol::Udp };
            let backends = hosts.iter().take(if direct { 1 } else { 9 });
            let backends = backends
                .flat_map(|host| dual_stack(0, *host).iter())
                .map(|ip| SocketAddr::new(ip, 80));
            let published = Published {
                sources: hosts
                    .iter()
                    .skip(1)
                    .flat_map(|host| dual_stack(8, *host).iter())
                    .map(Prefix::host)
                    .collect(),
                vip: if direct {
                    Addresses::default()
                } else {
                    dual_stack(9, 200)
                },
                backends: backends.collect(),
                draining: Default::default(),
            };
            (
                PortKey {
                    protocol,
                    address,
                    port,
                },
                published,
            )
        })
}

/// The number of the macvlan or ipvlan network.
const SUBINTERFACE_NETWORK: u8 = 3;

/// Returns a subinterface. Odd numbers use a VLAN that does not exist yet.
fn subinterface(number: u8) -> Subinterface {
    let parent = if number.is_multiple_of(2) {
        "eth4"
    } else {
        "eth4.7"
    };
    let kind = match number {
        2 => SubinterfaceKind::Ipvlan(IpvlanMode::L3, IpvlanFlag::Bridge),
        _ => SubinterfaceKind::Macvlan(MacvlanMode::Bridge),
    };
    Subinterface {
        parent: parent.to_owned(),
        kind,
        subnets: network(SUBINTERFACE_NETWORK, false, true).subnets,
        gateways: dual_stack(SUBINTERFACE_NETWORK, 1),
    }
}

fn endpoint(number: u8, networks: &[u8]) -> Endpoint {
    let attachments = networks.iter().map(|network| Attachment {
        network: format!("net{network}").parse().unwrap(),
        addresses: dual_stack(*network, 10 + number),
        mac: number
            .is_multiple_of(2)
            .then_some(Mac([0x02, 0x42, 0, 0, 0, number])),
        wire: (*network == SUBINTERFACE_NETWORK).then(|| subinterface(number)),
    });
    Endpoint {
        id: format!("endpoint{number}").parse().unwrap(),
        namespace: format!("/proc/{number}/ns/net").into(),
        attachments: attachments.collect(),
        resolver: ResolverSpec::default(),
        peer_network: None,
    }
}

/// Generates other nodes. Some of their addresses also belong to local endpoints.
fn others() -> impl Strategy<Value = OtherNodes> {
    let hosts: Vec<u8> = (10..16).collect();
    let node = (0_u8..4, 0_u8..3, subsequence(hosts, 0..6), 0_u8..3);
    let tunnel = prop_oneof![Just(None), Just(Some(7000)), Just(Some(7001))];
    let mesh = prop_oneof![Just(None), Just(Some(8000)), Just(Some(8001))];
    (tunnel, mesh, proptest::collection::vec(node, 0..4)).prop_map(|(port, mesh, nodes)| {
        let mut others = OtherNodes {
            tunnel: port.map(|port| Tunnel {
                address: IpAddr::from([192, 0, 2, 2]),
                port,
                id: 7,
            }),
            mesh: mesh.map(|port| Mesh { port, next_key: None }),
            ..OtherNodes::default()
        };
        for (number, network, hosts, keys) in nodes {
            let addresses = hosts.iter().flat_map(|host| dual_stack(network, *host).iter());
            let free: Vec<IpAddr> = addresses.filter(|a| others.node_of(*a).is_none()).collect();
            let node = IpAddr::from([192, 0, 2, 20 + number]);
            let plain = &mut others.nodes;
            let sealed = &mut others.encrypted;
            plain.insert(node, []);
            sealed.insert(node, []);
            let there = if network == ENCRYPTED { sealed } else { plain };
            there.insert(node, free);
            if keys > 0 {
                others.keys.insert(node, PublicKey([number; 32]));
            }
            if keys > 1 {
                others.next_keys.insert(node, PublicKey([100 + number; 32]));
            }
        }
        others
    })
}

fn assemble(
    internal: bool,
    groups: Vec<(u8, Group)>,
    ports: Vec<(PortKey, Published)>,
    endpoints: Vec<(u8, Vec<u8>)>,
    others: OtherNodes,
) -> Desired {
    let mut tables = Tables {
        node: node(),
        others,
        ..Tables::default()
    };
    for number in 0..3 {
        let id = format!("net{number}").parse().unwrap();
        tables.networks.insert(
            id,
            Arc::new(network(number, internal && number == 1, number != 2)),
        );
    }
    for (number, group) in groups {
        let id = format!("group{number}/{}", group.network).parse().unwrap();
        tables.groups.insert(id, Arc::new(group));
    }
    // Ports with the same VIP have the same backends, like the ports of one service.
    for (key, published) in ports {
        let same = tables
            .ports
            .iter()
            .find(|(k, p)| (k.protocol, k.port) == (key.protocol, key.port) && p.vip == published.vip);
        let published = same.map_or_else(|| Arc::new(published), |(_, there)| Arc::clone(there));
        tables.ports.insert(key, published);
    }
    let endpoints = endpoints.into_iter().map(|(number, networks)| {
        let endpoint = endpoint(number, &networks);
        (endpoint.id.clone(), Arc::new(endpoint))
    });
    Desired {
        tables: Arc::new(tables),
        endpoints: endpoints.collect(),
    }
}

pub(super) fn desired() -> impl Strategy<Value = Desired> {
    let networks = subsequence(vec![0_u8, 1, 2, SUBINTERFACE_NETWORK], 1..4);
    let endpoints = proptest::collection::vec((0_u8..4, networks), 0..4);
    let groups = proptest::collection::vec(group(), 0..5);
    let ports = proptest::collection::vec(port(), 0..4);
    (any::<bool>(), groups, ports, endpoints, others()).prop_map(
        |(internal, groups, ports, endpoints, others)| assemble(internal, groups, ports, endpoints, others),
    )
}

pub(super) fn example() -> Desired {
    let group = Group {
        network: "net0".parse().unwrap(),
        vip: dual_stack(0, 100),
        backends: dual_stack(0, 10).iter().collect(),
        draining: Default::default(),
        records: Default::default(),
    };
    let published = Published {
        sources: Vec::new(),
        vip: dual_stack(9, 200),
        backends: vec![SocketAddr::new(address(0, 10), 80)].into(),
        draining: Default::default(),
    };
    let port = PortKey {
        protocol: Protocol::Tcp,
        address: None,
        port: 8080,
    };
    assemble(
        false,
        vec![(0, group)],
        vec![(port, published)],
        vec![(0, vec![0, 1])],
        OtherNodes::default(),
    )
}

/// The endpoint whose container disabled IPv6 before it had any link.
const WITHOUT_V6: &str = "endpoint3";

fn loopback() -> (u32, LinkState) {
    let state = LinkState {
        index: 1,
        name: "lo".to_owned(),
        kind: String::new(),
        alias: String::new(),
        mac: None,
        mtu: 65_536,
        up: false,
        has_carrier: false,
        peer_nsid: None,
    };
    (1, state)
}

fn empty_namespace() -> NamespaceState {
    NamespaceState {
        links: [loopback()].into(),
        ..NamespaceState::default()
    }
}

/// Returns the state of a machine with Docker and without Shoal.
pub(super) fn base(desired: &Desired) -> Observed {
    let mut observed = Observed {
        host: empty_namespace(),
        router: empty_namespace(),
        wireguard: Some(Kind::Kernel),
        timeout_policies: true,
        ..Observed::default()
    };
    // Give the host links whose indexes collide with those of the router's links.
    for index in 3..6 {
        let (_, link) = loopback();
        let name = format!("eth{index}");
        observed
            .host
            .links
            .insert(index, LinkState { index, name, ..link });
    }
    for side in [Side::Host, Side::Router] {
        for (setting, value) in [
            (Setting::DisableV6, "0"),
            (Setting::Forward(Family::V4), "0"),
            (Setting::Forward(Family::V6), "0"),
            (Setting::ReversePath("all".to_owned()), "1"),
            (Setting::AcceptRa("eth0".to_owned()), "1"),
        ] {
            observed.settings.insert((side, setting), value.to_owned());
        }
    }
    let chain = |chain: &str, hook, drops| ForeignChain {
        owned: false,
        family: Family::V4.number(),
        table: "filter".to_owned(),
        chain: chain.to_owned(),
        hook,
        drops,
        rules: vec![ForeignRule {
            rule: RuleState {
                comment: String::new(),
                handle: 7,
            },
            ..ForeignRule::default()
        }],
    };
    observed.foreign = vec![
        chain("FORWARD", Some(Hook::Forward), true),
        chain("DOCKER-USER", None, false),
    ];
    follow_endpoints(&mut observed, desired);
    observed
}

/// Makes the observed endpoint namespaces match `desired`, as starting and exiting containers would.
pub(super) fn follow_endpoints(observed: &mut Observed, desired: &Desired) {
    observed
        .endpoints
        .retain(|id, _| desired.endpoints.contains_key(id));
    let aliases: Vec<String> = desired
        .endpoints
        .keys()
        .map(|id| format!("shoal-0123abcd {id}/"))
        .collect();
    let gone: Vec<u32> = observed
        .router
        .links
        .values()
        .filter(|link| {
            link.name.starts_with('v') && !aliases.iter().any(|alias| link.alias.starts_with(alias))
        })
        .map(|link| link.index)
        .collect();
    gone.into_iter()
        .for_each(|link| remove(&mut observed.router, link));
    for id in desired.endpoints.keys() {
        let state = observed
            .endpoints
            .entry(id.clone())
            .or_insert_with(empty_namespace);
        if id.as_str() == WITHOUT_V6 {
            state.without_v6.insert(NEW_LINKS.to_owned());
        }
    }
}

fn remove(state: &mut NamespaceState, link: u32) {
    state.links.remove(&link);
    state.forwardings.retain(|entry| entry.link != link);
    state.marked_routes.retain(|route| route.link != link);
    state.addresses.retain(|address| address.link != link);
    state.neighbours.retain(|neighbour| neighbour.link != link);
    state
        .routes
        .retain(|route| !matches!(route.via, Via::Link(l) | Via::Gateway(l, _) if l == link));
}

/// An external change to Shoal's objects. The numbers select the object.
#[derive(Debug, Clone)]
pub(super) enum Damage {
    Table(Side, bool),
    Chain(Side, usize),
    Rules(Side, usize),
    Set(Side, usize),
    Element(Side, usize, usize),
    StrayElement(usize),
    Link(Side, usize),
    Down(usize),
    Address(Side),
    Route(Side, usize),
    Neighbour(usize),
    Tunnel(usize),
    Peer(usize),
    Inside(usize),
    Foreign,
    Setting,
    /// A VPN adds a route that overlaps one of our networks.
    Overlap(u8, usize),
}

pub(super) fn damage() -> impl Strategy<Value = Damage> {
    let side = || prop_oneof![Just(Side::Host), Just(Side::Router)];
    let n = || 0_usize..40;
    prop_oneof![
        (side(), any::<bool>()).prop_map(|(s, v6)| Damage::Table(s, v6)),
        (side(), n()).prop_map(|(s, n)| Damage::Chain(s, n)),
        (side(), n()).prop_map(|(s, n)| Damage::Rules(s, n)),
        (side(), n()).prop_map(|(s, n)| Damage::Set(s, n)),
        (side(), n(), n()).prop_map(|(s, n, m)| Damage::Element(s, n, m)),
        n().prop_map(Damage::StrayElement),
        (side(), n()).prop_map(|(s, n)| Damage::Link(s, n)),
        n().prop_map(Damage::Down),
        side().prop_map(Damage::Address),
        (side(), n()).prop_map(|(s, n)| Damage::Route(s, n)),
        n().prop_map(Damage::Neighbour),
        n().prop_map(Damage::Tunnel),
        n().prop_map(Damage::Peer),
        n().prop_map(Damage::Inside),
        Just(Damage::Foreign),
        Just(Damage::Setting),
        (0_u8..3, n()).prop_map(|(network, n)| Damage::Overlap(network, n)),
    ]
}

impl Damage {
    pub(super) fn apply(&self, observed: &mut Observed) {
        match self {
            Self::Table(side, v6) => {
                observed.tables.remove(&(*side, Family::ALL[usize::from(*v6)]));
            }
            Self::Chain(side, n) => with_table(observed, *side, |table| {
                if let Some(name) = nth(table.chains.keys().cloned(), *n) {
                    table.chains.remove(&name);
                    let to_it = |data: &Data| matches!(data, Data::Verdict(v) if v.code().1 == Some(&*name));
                    table
                        .sets
                        .values_mut()
                        .for_each(|set| set.elements.retain(|_, data| !to_it(data)));
                }
            }),
            Self::Rules(side, n) => with_table(observed, *side, |table| {
                let name = nth(table.chains.keys().cloned(), *n);
                if let Some(chain) = name.and_then(|name| table.chains.get_mut(&name)) {
                    chain.rules.pop();
                }
            }),
            Self::Set(side, n) => with_table(observed, *side, |table| {
                if let Some(name) = nth(table.sets.keys().cloned(), *n) {
                    table.sets.remove(&name);
                }
            }),
            Self::Element(side, n, m) => with_table(observed, *side, |table| {
                let name = nth(table.sets.keys().cloned(), *n);
                if let Some(set) = name.and_then(|name| table.sets.get_mut(&name))
                    && let Some(key) = nth(set.elements.keys().copied(), *m)
                {
                    set.elements.remove(&key);
                }
            }),
            Self::StrayElement(n) => with_table(observed, Side::Router, |table| {
                if let Some(set) = table.sets.get_mut("backends") {
                    let number = u8::try_from(*n).unwrap();
                    let key = Word::new(&[10, 0, 0, 100]).then(&[0, number, 0, 0]);
                    set.elements
                        .insert(Key::plain(key), Data::Word(Word::new(&[10, 0, 0, number])));
                }
            }),
            others => others.damage_links(observed),
        }
    }

    fn damage_links(&self, observed: &mut Observed) {
        match self {
            Self::Link(Side::Router, n) => {
                let links = observed.router.links.values().filter(|l| l.index > 1);
                if let Some(link) = nth(links.cloned(), *n) {
                    remove_pair(observed, &link);
                }
            }
            Self::Link(Side::Host, _) => {
                if let Some(link) = observed
                    .host
                    .link_by_name("shoal-0123abcd")
                    .map(|link| link.index)
                {
                    remove(&mut observed.host, link);
                    let end = observed.router.link_by_name("host").map(|link| link.index);
                    end.into_iter().for_each(|end| remove(&mut observed.router, end));
                }
            }
            Self::Down(n) => {
                let link = nth(observed.router.links.keys().copied(), *n);
                if let Some(link) = link {
                    observed.router.links.get_mut(&link).unwrap().up = false;
                    let gone = |via: &Via| matches!(via, Via::Link(l) | Via::Gateway(l, _) if *l == link);
                    observed.router.routes.retain(|route| !gone(&route.via));
                    observed.router.marked_routes.retain(|route| route.link != link);
                }
            }
            Self::Address(side) => side_mut(observed, *side).addresses.clear(),
            Self::Route(side, n) => {
                let state = side_mut(observed, *side);
                if let Some(route) = nth(state.routes.iter().copied(), *n) {
                    state.routes.remove(&route);
                }
            }
            Self::Neighbour(n) => {
                if let Some(neighbour) = nth(observed.router.neighbours.iter().copied(), *n) {
                    observed.router.neighbours.remove(&neighbour);
                }
            }
            Self::Tunnel(n) => {
                let router = &mut observed.router;
                match n % 3 {
                    0 => drop(router.forwardings.pop_first()),
                    1 => drop(router.mark_rules.pop_first()),
                    _ => drop(router.marked_routes.pop_first()),
                }
            }
            Self::Peer(n) => damage_peers(observed, *n),
            Self::Inside(n) => {
                if let Some(state) = observed.endpoints.values_mut().next() {
                    match n % 3 {
                        0 => state.addresses.clear(),
                        1 => state.routes.clear(),
                        _ => state.neighbours.clear(),
                    }
                }
            }
            Self::Foreign => observed.foreign.iter_mut().for_each(|chain| chain.rules.clear()),
            Self::Setting => {
                for side in [Side::Host, Side::Router] {
                    observed
                        .settings
                        .insert((side, Setting::Forward(Family::V4)), "0".to_owned());
                }
            }
            Self::Overlap(network, n) => add_overlapping_routes(observed, *network, [16, 24, 29, 32][n % 4]),
            _ => {}
        }
    }
}

/// Removes a peer, gives it a wrong allowed IP, or clears the listen port.
fn damage_peers(observed: &mut Observed, n: usize) {
    let Some(mesh) = &mut observed.mesh else {
        return;
    };
    let Some(key) = nth(mesh.peers.keys().copied(), n) else {
        return;
    };
    match n % 3 {
        0 => mesh.apply(&PeerChange::Remove(key)),
        1 => mesh.apply(&PeerChange::Allow(key, address(ENCRYPTED, 10))),
        _ => mesh.port = None,
    }
}

/// Adds foreign routes that overlap a network.
pub(super) fn add_overlapping_routes(observed: &mut Observed, number: u8, length: u8) {
    for (to, via) in [
        (Prefix::containing(address(number, 10), length), Via::Link(77)),
        (network(number, false, true).subnets[1], Via::Unreachable),
    ] {
        let source = None;
        observed.host.foreign_routes.insert(Route { to, via, source });
    }
}

/// Removes both ends of a link.
fn remove_pair(observed: &mut Observed, link: &LinkState) {
    if link.name == MESH_LINK {
        observed.mesh = None;
    }
    remove(&mut observed.router, link.index);
    let others = observed.endpoints.values_mut().chain([&mut observed.host]);
    for state in others {
        let end = state.link_by_alias(&link.alias).map(|end| end.index);
        end.into_iter().for_each(|end| remove(state, end));
    }
}

fn side_mut(observed: &mut Observed, side: Side) -> &mut NamespaceState {
    match side {
        Side::Host => &mut observed.host,
        Side::Router => &mut observed.router,
    }
}

fn with_table(observed: &mut Observed, side: Side, change: impl FnOnce(&mut crate::nft::TableState)) {
    if let Some(table) = observed.tables.get_mut(&(side, Family::V4)) {
        change(table);
    }
}

fn nth<T>(items: impl Iterator<Item = T>, number: usize) -> Option<T> {
    let mut items: Vec<T> = items.collect();
    if items.is_empty() {
        return None;
    }
    let index = number % items.len();
    Some(items.swap_remove(index))
}
