//! Tests the plans for changes of single backends, which do not look at the other backends.

use std::net::SocketAddr;

use super::*;
use crate::desired::OrdSet;

/// The state of a task.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Phase {
    Absent,
    Active,
    Draining,
}

fn set_member<T: Ord + Clone>(set: &mut OrdSet<T>, member: T, present: bool) {
    if present {
        set.insert(member)
    } else {
        set.remove(&member)
    };
}

/// Sets the phase of a task on another node, in the example's group and port. Odd tasks are in a network that
/// this node does not have.
fn set_task(desired: &mut Desired, number: u16, phase: Phase) {
    let [high, low] = number.to_be_bytes();
    let address = IpAddr::from([
        10,
        0,
        if number.is_multiple_of(2) { 0 } else { 20 } + 30 * high,
        low,
    ]);
    let tables = Arc::make_mut(&mut desired.tables);
    let group = Arc::make_mut(&mut tables.groups["group0/net0"]);
    set_member(&mut group.backends, address, phase == Phase::Active);
    set_member(&mut group.draining, address, phase == Phase::Draining);
    let port = Arc::make_mut(tables.ports.values_mut().next().unwrap());
    set_member(
        &mut port.backends,
        SocketAddr::new(address, 80),
        phase == Phase::Active,
    );
    set_member(
        &mut port.draining,
        SocketAddr::new(address, 80),
        phase == Phase::Draining,
    );
    let node = IpAddr::from([192, 0, 2, 3 + low % 2]);
    let locations = match number % 3 {
        0 => &mut tables.others.nodes,
        _ => &mut tables.others.encrypted,
    };
    match phase {
        Phase::Absent => locations.remove_addresses(node, [address]),
        Phase::Active | Phase::Draining => locations.insert(node, [address]),
    }
}

/// Executes the narrow plan between two states, and checks every step and the result.
fn step(observed: &mut Observed, old: &Desired, new: &Desired) -> Vec<Change> {
    let scope = Scope::between(old, new);
    assert!(!scope.has_all_rules() && !scope.nodes && scope.vips.is_empty() && scope.port_keys.is_empty());
    generate::follow_endpoints(observed, new);
    let changes = plan(&tag(), new, observed, &scope);
    let mut states = execute(observed, &changes);
    let router = (Side::Router, Family::V4);
    for pair in states.windows(2) {
        assert_finds_backend(&pair[1].tables[&router], &pair[1].tables[&router]);
        assert_finds_backend(&pair[0].tables[&router], &pair[1].tables[&router]);
    }
    *observed = states.pop().unwrap();
    assert_converged(new, observed);
    changes
}

fn edits() -> impl Strategy<Value = Vec<(u16, Phase)>> {
    let phase = prop_oneof![Just(Phase::Absent), Just(Phase::Active), Just(Phase::Draining)];
    proptest::collection::vec((20_u16..32, phase), 1..8)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn narrow_plans_converge(batches in proptest::collection::vec((edits(), any::<bool>()), 1..6)) {
        let mut old = mesh_state(None);
        let mut observed = converge(&old);
        let local = old.endpoints.clone();
        for (edits, is_attached) in batches {
            let mut new = old.clone();
            new.endpoints = if is_attached { local.clone() } else { BTreeMap::new() };
            edits.into_iter().for_each(|(number, phase)| set_task(&mut new, number, phase));
            step(&mut observed, &old, &new);
            old = new;
        }
    }
}

#[test]
fn replacing_a_task_takes_the_same_operations_in_a_service_of_any_size() {
    let operations = |size: u16| {
        let mut old = mesh_state(None);
        (20..20 + size).for_each(|number| set_task(&mut old, number, Phase::Active));
        let mut observed = converge(&old);
        [(21, Phase::Draining), (21, Phase::Absent), (15, Phase::Active)].map(|(number, phase)| {
            let mut new = old.clone();
            set_task(&mut new, number, phase);
            let changes = step(&mut observed, &old, &new);
            old = new;
            (changes.len(), elements(&changes).lines().count())
        })
    };
    assert_eq!(operations(50), operations(1000));
}

#[test]
fn a_growing_service_leaves_a_bounded_number_of_chains() {
    let mut old = mesh_state(None);
    let mut observed = converge(&old);
    for first in (20..420).step_by(40) {
        let mut new = old.clone();
        (first..first + 40).for_each(|number| set_task(&mut new, number, Phase::Active));
        step(&mut observed, &old, &new);
        old = new;
    }
    let chains = observed.tables[&(Side::Router, Family::V4)].chains.keys();
    let mut counts: Vec<u32> = chains
        .filter_map(|name| name.strip_prefix('n')?.parse().ok())
        .collect();
    counts.sort_unstable();
    assert_eq!(counts, [1, 41, 361, 401]);
}
