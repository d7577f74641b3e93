//! Invariant checks for addresses and network tables. Each check returns a list of violations.
//!
//! Called after every entry by this crate's tests and by the simulator. The checks scan the whole state;
//! production code never calls them.

mod registers;

pub use registers::Registers;

use crate::{
    model::{Attachment, DesiredState, Network, NodeId, Task},
    plan::{
        allocator,
        dispatcher::{NetworkTables, tables_for},
    },
    store::{AddressHolder, StoreView, held_by_task},
};
use ipnet::IpNet;
use std::{collections::BTreeMap, fmt::Debug, net::IpAddr};

/// Checks for duplicate addresses, addresses outside their network's subnets, and overlapping subnets.
pub fn addresses(view: &StoreView) -> Vec<String> {
    let mut violations = Vec::new();
    let ranges: Vec<(IpNet, &Network)> = view
        .networks()
        .flat_map(|network| network.status.ranges().map(|net| (net, network.as_ref())))
        .collect();
    for (n, (range, network)) in ranges.iter().enumerate() {
        for (other, owner) in &ranges[..n] {
            let node = network.spec.node.as_ref();
            let share_node = node.is_none_or(|node| owner.is_visible_on(node));
            if share_node && (range.contains(other) || other.contains(range)) {
                let names = (&network.spec.name, &owner.spec.name);
                violations.push(format!(
                    "{range} of {:?} overlaps {other} of {:?}",
                    names.0, names.1
                ));
            }
        }
    }
    for network in view.networks() {
        let mut numbers: BTreeMap<u32, Vec<&AddressHolder>> = BTreeMap::new();
        for (number, holder) in view.holders(&network.id) {
            numbers.entry(number).or_default().push(holder);
        }
        for (number, holders) in numbers.iter().filter(|(_, holders)| holders.len() > 1) {
            if !is_valid_sharing(view, network, *number, holders) {
                let name = &network.spec.name;
                violations.push(format!("number {number} of {name:?} is held by {holders:?}"));
            }
        }
    }
    let of_tasks = view.tasks().flat_map(|task| held_by_task(task));
    let of_services = view.services().flat_map(|service| &service.endpoint.vips);
    for attachment in of_tasks.chain(of_services) {
        if !matches_network(view, attachment) {
            violations.push(format!("not an address of its network: {attachment:?}"));
        }
    }
    violations
}

/// Returns whether these holders may share one address number: at most one service that reserved it, at most
/// one task that should run (only with such a reservation), and any tasks that are stopping.
fn is_valid_sharing(view: &StoreView, network: &Network, number: u32, holders: &[&AddressHolder]) -> bool {
    let mut reserving = 0;
    let mut live = 0;
    for holder in holders {
        match holder {
            AddressHolder::Service(service) => {
                let service = view.service(service);
                let reserved = service.into_iter().flat_map(|service| &service.endpoint.reserved);
                let is_this = |attachment: &&Attachment| {
                    (&attachment.network, attachment.number) == (&network.id, number)
                };
                reserving += if reserved.filter(is_this).count() == 1 {
                    1
                } else {
                    2
                };
            }
            AddressHolder::Task(task) => {
                let should_run = |task: &&std::sync::Arc<Task>| task.desired <= DesiredState::Running;
                live += usize::from(view.task(task).filter(should_run).is_some());
            }
        }
    }
    reserving <= 1 && live <= 1 && (reserving == 1 || live == 0)
}

/// Returns whether the addresses match the attachment's number. The IPv6 address may instead be a static one.
fn matches_network(view: &StoreView, attachment: &Attachment) -> bool {
    if attachment.number == 0 {
        return false;
    }
    let Some(network) = view.network(&attachment.network) else {
        return false;
    };
    let mapped = allocator::addresses(network, attachment.number);
    let actual = attachment.addresses;
    let chosen = if mapped.v4 == actual.v4 { actual.v6 } else { None };
    let is_in = |v6| {
        network
            .status
            .ranges()
            .any(|range| range.contains(&IpAddr::V6(v6)))
    };
    mapped == actual || chosen.is_some_and(is_in)
}

/// Compares a node's tables with those derived from the store, and checks that stopping tasks are draining.
pub fn tables(view: &StoreView, node: &NodeId, actual: &NetworkTables) -> Vec<String> {
    let expected = tables_for(view, node);
    let mut violations = Vec::new();
    if actual.pools != expected.pools {
        violations.push(format!(
            "pools: found {:?}, expected {:?}",
            actual.pools, expected.pools
        ));
    }
    differences("network", &actual.networks, &expected.networks, &mut violations);
    differences("service", &actual.services, &expected.services, &mut violations);
    differences(
        "endpoint",
        &actual.endpoints,
        &expected.endpoints,
        &mut violations,
    );
    differences("node", &actual.nodes, &expected.nodes, &mut violations);
    differences("place", &actual.places, &expected.places, &mut violations);
    for (id, _) in actual.endpoints.iter().filter(|(_, endpoint)| !endpoint.draining) {
        let offered = view.task(id).is_some_and(|task| {
            let is_own = task.node.as_ref() == Some(node);
            task.desired <= DesiredState::Running || (is_own && task.is_disconnected())
        });
        if !offered {
            violations.push(format!("endpoint {id:?} should stop but is not draining"));
        }
    }
    violations
}

fn differences<K: Ord + Debug, V: PartialEq + Debug>(
    kind: &str,
    actual: &BTreeMap<K, V>,
    expected: &BTreeMap<K, V>,
    violations: &mut Vec<String>,
) {
    for (key, value) in actual {
        match expected.get(key) {
            None => violations.push(format!("{kind} {key:?} is stale: {value:?}")),
            Some(other) if other != value => {
                violations.push(format!("{kind} {key:?}: found {value:?}, expected {other:?}"));
            }
            Some(_) => {}
        }
    }
    for key in expected.keys().filter(|key| !actual.contains_key(key)) {
        violations.push(format!("{kind} {key:?} is missing"));
    }
}
