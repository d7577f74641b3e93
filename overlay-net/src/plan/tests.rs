//! Tests plans against a model of the kernel: they converge, and no packet sees a partial change.
//!
//! The model rejects what the kernel would reject. `tests/net` covers the real kernel.

mod generate;
mod single_backends;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use proptest::prelude::*;

use self::generate::{Damage, base, damage, desired, network, tag};
use super::{Change, Scope, mesh, plan, remove_backends, table};
use crate::address::Prefix;
use crate::desired::{Desired, Group, Mesh, Tables, Tunnel};
use crate::nft::{Data, Family, Key, Operation, TableState, Verdict, Word};
use crate::observed::{Location, Observed, Side};
use crate::rtnl::{Request, Route, Via};
use crate::wireguard::{PeerChange, PublicKey};

/// The verdict map and the slot map of each load balancer.
const BALANCERS: [(&str, &str); 2] = [("vips", "backends"), ("doors", "door-backends")];

/// Executes a plan in the model and returns every intermediate state.
fn execute(observed: &Observed, changes: &[Change]) -> Vec<Observed> {
    let mut states = vec![observed.clone()];
    for change in changes {
        let mut next = states.last().unwrap().clone();
        next.apply(change)
            .unwrap_or_else(|error| panic!("{error}\nin {change:?}"));
        states.push(next);
    }
    states
}

fn converge(desired: &Desired) -> Observed {
    let observed = base(desired);
    let changes = plan(&tag(), desired, &observed, &Scope::whole());
    execute(&observed, &changes).pop().unwrap()
}

fn assert_converged(desired: &Desired, observed: &Observed) {
    let left = plan(&tag(), desired, observed, &Scope::whole());
    assert!(left.is_empty(), "left to plan: {left:#?}");
}

/// Returns the load balancer chain that each key (a VIP or published port) jumps to. The chain's name ends
/// with the number of backends.
fn counts<'a>(state: &'a TableState, verdicts: &str) -> BTreeMap<Word, &'a str> {
    let elements = state.sets.get(verdicts).into_iter().flat_map(|set| &set.elements);
    let chain = |(key, data): (&Key, &'a Data)| match data {
        Data::Verdict(Verdict::Goto(chain)) => Some((key.word, chain.as_str())),
        _ => None,
    };
    elements.filter_map(chain).collect()
}

/// Returns the backends of each key.
fn backends_by_key(state: &TableState, verdicts: &str, slots: &str) -> BTreeMap<Word, BTreeSet<Data>> {
    let of = |(key, chain): (Word, &str)| {
        let count: u32 = chain[1..].parse().unwrap();
        let there = (0..count).map(|slot| Key::plain(key.then(&slot.to_ne_bytes())));
        let elements = &state.sets[slots].elements;
        (key, there.map(|slot| elements[&slot].clone()).collect())
    };
    counts(state, verdicts).into_iter().map(of).collect()
}

/// Asserts that a packet finds a backend even if the table changes under it: every slot that the backend
/// count in `before` allows must be filled in `after`.
fn assert_finds_backend(before: &TableState, after: &TableState) {
    for (verdicts, slots) in BALANCERS {
        for (key, chain) in counts(before, verdicts) {
            let count: u32 = chain[1..].parse().unwrap();
            for slot in 0..count {
                let slot = Key::plain(key.then(&slot.to_ne_bytes()));
                let found = after.sets.get(slots).and_then(|set| set.elements.get(&slot));
                assert!(found.is_some(), "{key:?} picked an empty slot out of {count}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn plan_converges(desired in desired()) {
        assert_converged(&desired, &converge(&desired));
    }

    #[test]
    fn from_one_state_to_another(old in desired(), new in desired()) {
        let mut observed = converge(&old);
        generate::follow_endpoints(&mut observed, &new);
        let changes = plan(&tag(), &new, &observed, &Scope::whole());
        let states = execute(&observed, &changes);
        assert_converged(&new, states.last().unwrap());
    }

    #[test]
    fn a_narrow_scope_is_enough(old in desired(), new in desired()) {
        let mut observed = converge(&old);
        generate::follow_endpoints(&mut observed, &new);
        let changes = plan(&tag(), &new, &observed, &Scope::between(&old, &new));
        let states = execute(&observed, &changes);
        assert_converged(&new, states.last().unwrap());
    }

    #[test]
    fn narrow_scope_suffices_with_overlapping_route(
        old in desired(),
        new in desired(),
        number in 0_u8..3,
        length in 8_u8..=32,
    ) {
        let mut observed = converge(&old);
        generate::add_overlapping_routes(&mut observed, number, length);
        let changes = plan(&tag(), &old, &observed, &Scope::whole());
        let mut observed = execute(&observed, &changes).pop().unwrap();
        generate::follow_endpoints(&mut observed, &new);
        let changes = plan(&tag(), &new, &observed, &Scope::between(&old, &new));
        let states = execute(&observed, &changes);
        // A host route that is no longer needed may stay until the next full reconciliation.
        let left = plan(&tag(), &new, states.last().unwrap(), &Scope::whole());
        let only_less = |change: &Change| matches!(change, Change::Links { requests, .. }
            if requests.iter().all(|request| matches!(request, Request::RemoveRoute(_))));
        prop_assert!(left.iter().all(only_less), "left to plan: {left:#?}");
    }

    /// `remove_backends`, which sees only the nftables state, gives the same result as a full plan.
    #[test]
    fn removes_backends_using_only_the_table(desired in desired(), every in 1_usize..4) {
        let backends = desired.tables.groups.values().flat_map(|group| &group.backends);
        let gone: BTreeSet<IpAddr> = backends.copied().step_by(every).collect();
        let left = desired.tables.without(&gone);
        let expect = converge(&Desired { tables: Arc::new(left), ..desired.clone() });
        let mut observed = converge(&desired);
        for family in Family::ALL {
            let place = (Side::Router, family);
            let Some(there) = observed.tables.get(&place).cloned() else { continue };
            let mut before = there.clone();
            for operations in remove_backends(&tag(), family, &gone, &there) {
                let change = Change::Tables { side: Side::Router, operations };
                observed.apply(&change).unwrap_or_else(|error| panic!("{error}\nin {change:?}"));
                assert_finds_backend(&before, &observed.tables[&place]);
                before = observed.tables[&place].clone();
            }
            let expect = &expect.tables[&place];
            for (verdicts, slots) in BALANCERS {
                prop_assert_eq!(backends_by_key(&before, verdicts, slots), backends_by_key(expect, verdicts, slots));
                prop_assert_eq!(before.sets[slots].elements.len(), expect.sets[slots].elements.len());
            }
        }
    }

    #[test]
    fn no_packet_meets_half_a_change(old in desired(), new in desired()) {
        let mut observed = converge(&old);
        generate::follow_endpoints(&mut observed, &new);
        let changes = plan(&tag(), &new, &observed, &Scope::whole());
        for pair in execute(&observed, &changes).windows(2) {
            for family in Family::ALL {
                let of = |state: &Observed| state.tables.get(&(Side::Router, family)).cloned().unwrap_or_default();
                assert_finds_backend(&of(&pair[0]), &of(&pair[1]));
            }
        }
    }

    #[test]
    fn repairs_any_damage(
        desired in desired(),
        damages in proptest::collection::vec(damage(), 1..6),
    ) {
        let mut observed = converge(&desired);
        damages.iter().for_each(|damage: &Damage| damage.apply(&mut observed));
        let changes = plan(&tag(), &desired, &observed, &Scope::whole());
        let states = execute(&observed, &changes);
        assert_converged(&desired, states.last().unwrap());
    }
}

/// Formats one line per element that a plan adds or removes, with a blank line between transactions.
fn elements(changes: &[Change]) -> String {
    let mut text = String::new();
    for change in changes {
        let Change::Tables { operations, .. } = change else {
            continue;
        };
        for (_, operation) in operations {
            match operation {
                Operation::AddElements { set, elements } => {
                    for (key, data) in elements {
                        let data = match data {
                            Data::None => String::new(),
                            Data::Word(word) => format!(" {word:?}"),
                            Data::Verdict(verdict) => format!(" {verdict:?}"),
                        };
                        text.push_str(&format!("+ {set} {:?}{data}\n", key.word));
                    }
                }
                Operation::RemoveElements { set, keys } => {
                    keys.iter()
                        .for_each(|key| text.push_str(&format!("- {set} {:?}\n", key.word)));
                }
                _ => {}
            }
        }
        text.push('\n');
    }
    text
}

#[test]
fn orders_transactions_when_backends_change() {
    let with = |backends: &[&str], draining: &[&str]| {
        let parse = |addresses: &[&str]| addresses.iter().map(|a| a.parse::<IpAddr>().unwrap()).collect();
        let group = Group {
            network: "blue".parse().unwrap(),
            vip: ["10.0.0.1".parse().unwrap()].into_iter().collect(),
            backends: parse(backends),
            draining: parse(draining),
            records: Default::default(),
        };
        let mut tables = Tables::default();
        tables
            .networks
            .insert("blue".parse().unwrap(), Arc::new(network(0, false, true)));
        tables.groups.insert("web/blue".parse().unwrap(), Arc::new(group));
        Desired {
            tables: Arc::new(tables),
            ..Desired::default()
        }
    };
    // Slot numbers are in native byte order.
    let slot = |key: &str, number: u32| format!("{key}.{:?}", Word::new(&number.to_ne_bytes()));
    let vip = "0a000001";
    let two = with(&["10.0.0.2", "10.0.0.3"], &[]);
    let three = with(&["10.0.0.2", "10.0.0.3", "10.0.0.4"], &[]);
    let left = with(&["10.0.0.3", "10.0.0.4"], &["10.0.0.2"]);
    let step = |old: &Desired, new: &Desired| {
        let changes = plan(&tag(), new, &converge(old), &Scope::between(old, new));
        (elements(&changes), changes)
    };
    let (grow, _) = step(&two, &three);
    let expect = [
        format!("+ backends {} 0a000004\n\n", slot(vip, 2)),
        format!("- vips {vip}\n+ vips {vip} Goto(\"n3\")\n\n"),
    ];
    assert_eq!(grow, expect.concat());
    let (shrink, changes) = step(&three, &left);
    let expect = [
        "+ draining 0a000002\n".to_owned(),
        format!(
            "- backends {}\n+ backends {} 0a000004\n\n",
            slot(vip, 0),
            slot(vip, 0)
        ),
        format!("- vips {vip}\n+ vips {vip} Goto(\"n2\")\n\n"),
        format!("- backends {}\n\n", slot(vip, 2)),
    ];
    assert_eq!(shrink, expect.concat());
    assert!(
        !changes
            .iter()
            .any(|change| matches!(change, Change::FlushConntrack { .. })),
        "it is draining"
    );
    let (_, changes) = step(&left, &with(&["10.0.0.3", "10.0.0.4"], &[]));
    let forget = Change::FlushConntrack {
        addresses: ["10.0.0.2".parse().unwrap()].into(),
    };
    assert_eq!(changes.last(), Some(&forget));
}

#[test]
fn recreates_missing_table_atomically() {
    let desired = generate::example();
    let mut observed = converge(&desired);
    observed.tables.clear();
    let changes = plan(&tag(), &desired, &observed, &Scope::whole());
    let transactions = changes
        .iter()
        .filter(|change| matches!(change, Change::Tables { .. }));
    assert_eq!(transactions.count(), 2, "one for each side: {changes:#?}");
}

#[test]
fn default_route_uses_first_link_of_each_family() {
    for (without_v6, expect) in [(false, [0, 0]), (true, [0, 1])] {
        let mut desired = generate::example();
        let endpoint = Arc::make_mut(desired.endpoints.values_mut().next().unwrap());
        if without_v6 {
            endpoint.attachments[0].addresses.v6 = None;
        }
        let id = endpoint.id.clone();
        let inside = &converge(&desired).endpoints[&id];
        for (family, link) in [Family::V4, Family::V6].into_iter().zip(expect) {
            let out = |route: &&Route| route.to.length() == 0 && Family::of(route.to.address()) == family;
            let found: Vec<_> = inside.routes.iter().filter(out).map(|route| route.via).collect();
            let [Via::Gateway(index, _)] = found[..] else {
                panic!("{found:?}");
            };
            assert_eq!(inside.links[&index].name, format!("eth{link}"), "{family:?}");
        }
    }
}

#[test]
fn removes_stray_chain_and_keeps_foreign_table() {
    let desired = generate::example();
    let mut observed = converge(&desired);
    let state = observed.tables.get_mut(&(Side::Router, Family::V4)).unwrap();
    state
        .chains
        .insert("net-gone".to_owned(), crate::nft::ChainState::default());
    let changes = plan(&tag(), &desired, &observed, &Scope::whole());
    let expect = [
        Operation::FlushChain {
            chain: "net-gone".to_owned(),
        },
        Operation::RemoveChain {
            chain: "net-gone".to_owned(),
        },
    ];
    let operations = expect
        .into_iter()
        .map(|operation| (table(&tag(), Family::V4), operation))
        .collect();
    assert_eq!(
        changes,
        [Change::Tables {
            side: Side::Router,
            operations
        }]
    );
}

/// Returns a state with two mesh peers, and an encrypted container address on node `on`.
fn mesh_state(on: Option<u8>) -> Desired {
    let node = |number| IpAddr::from([192, 0, 2, number]);
    let mut desired = generate::example();
    let others = &mut Arc::make_mut(&mut desired.tables).others;
    others.tunnel = Some(Tunnel {
        address: node(2),
        port: 7000,
        id: 7,
    });
    others.mesh = Some(Mesh {
        port: 8000,
        next_key: None,
    });
    for number in [3, 4] {
        others.nodes.insert(node(number), []);
        others.keys.insert(node(number), PublicKey([number; 32]));
        let there = (on == Some(number)).then_some(IpAddr::from([10, 0, 1, 50]));
        others.encrypted.insert(node(number), there);
    }
    desired
}

#[test]
fn allowed_ip_moves_in_one_step_and_is_withdrawn_last() {
    let address = IpAddr::from([10, 0, 1, 50]);
    let step = |old: &Desired, new: &Desired| {
        let changes = plan(&tag(), new, &converge(old), &Scope::between(old, new));
        let peers = changes.iter().filter_map(|change| match change {
            Change::Peers(changes) => Some(changes.clone()),
            _ => None,
        });
        (peers.flatten().collect::<Vec<_>>(), changes)
    };
    let third = mesh_state(Some(3));
    let fourth = mesh_state(Some(4));
    let nowhere = mesh_state(None);
    let moves = PeerChange::Allow(PublicKey([4; 32]), address);
    assert_eq!(step(&third, &fourth).0, [moves]);
    let (gone, changes) = step(&fourth, &nowhere);
    assert_eq!(gone, [PeerChange::Withdraw(PublicKey([4; 32]), address)]);
    let last = |wanted: &dyn Fn(&Change) -> bool| changes.iter().rposition(wanted).unwrap();
    let routes = last(&|change| matches!(change, Change::Links { .. }));
    assert!(routes < last(&|change| matches!(change, Change::Peers(_))));
}

#[test]
fn mesh_range_is_unreachable_without_mesh_link() {
    let mut observed = converge(&mesh_state(Some(3)));
    let link = observed.router.link_by_name("nodes-wg").unwrap().index;
    let taken = Change::Links {
        location: Location::Side(Side::Router),
        requests: vec![Request::RemoveLink(link)],
    };
    observed.apply(&taken).unwrap();
    // Without the mesh link, the route for the whole mesh range is unreachable.
    let to = Prefix::containing(mesh::RANGE.into(), mesh::RANGE_LENGTH);
    let left: Vec<_> = observed.router.routes_to(to).map(|route| route.via).collect();
    assert_eq!(left, [Via::Unreachable]);
}

#[test]
fn removes_pool_route_after_adding_subnet_routes() {
    let desired = generate::example();
    let mut observed = converge(&desired);
    let subnet = *observed
        .host
        .routes
        .iter()
        .find(|route| matches!(route.via, Via::Fallback(..)))
        .unwrap();
    let pool = Route {
        to: desired.tables.node.pools[0],
        ..subnet
    };
    observed.host.routes.remove(&subnet);
    observed.host.routes.insert(pool);
    let expect = Change::Links {
        location: Location::Side(Side::Host),
        requests: vec![Request::SetRoute(subnet), Request::RemoveRoute(pool)],
    };
    assert_eq!(plan(&tag(), &desired, &observed, &Scope::whole()), [expect]);
}

#[test]
fn a_kernel_without_timeout_policies_gets_longer_defaults() {
    let desired = generate::example();
    let key = (Side::Router, super::Setting::TcpTimeout("unacknowledged"));
    for (timeout_policies, expect) in [(true, "300"), (false, "432000")] {
        let mut observed = Observed {
            timeout_policies,
            ..base(&desired)
        };
        observed.settings.insert(key.clone(), "300".to_owned());
        let changes = plan(&tag(), &desired, &observed, &Scope::whole());
        assert_eq!(
            format!("{changes:?}").contains("AddIdleTimeouts"),
            timeout_policies
        );
        assert_eq!(execute(&observed, &changes).pop().unwrap().settings[&key], expect);
    }
}
