//! Tests of changing host names and addresses, and of managers that move.
//!
//! A name or address belongs to the live node that had it first.

use crate::world::{World, node};
use shoal_core::{
    model::{ManagerStatus, Node, NodeDescription, NodeId, NodeState, Role},
    request::Request,
    store::node_identity::check,
};
use std::time::Duration;

/// Creates the nodes `one`, `two` and `three` at the addresses `a`, `b` and `c`. The first is a manager.
fn cluster() -> (World, [NodeId; 3]) {
    let mut world = World::new(1);
    let ids = [("one", "a"), ("two", "b"), ("three", "c")].map(|(name, address)| {
        let (mut node, mut description) = node(&mut world.ids, name);
        node.spec.role = if name == "one" {
            Role::Manager
        } else {
            Role::Worker
        };
        description.address = address.to_owned();
        let id = node.id.clone();
        world.add_node(node, description);
        id
    });
    world.settle();
    (world, ids)
}

fn stored(world: &World, id: &NodeId) -> Node {
    Node::clone(world.view().node(id).unwrap())
}

/// Opens a session that reports this host name and address, bypassing the dispatcher's conflict check.
/// Returns the description that the planner stores.
fn claim(world: &mut World, id: &NodeId, hostname: &str, address: &str) -> NodeDescription {
    let description = NodeDescription {
        hostname: hostname.to_owned(),
        address: address.to_owned(),
        problems: Vec::new(),
        ..stored(world, id).description.unwrap()
    };
    world.open_session(id, description);
    world.settle();
    stored(world, id).description.unwrap()
}

fn silence(world: &mut World, id: &NodeId, seconds: u64) -> NodeState {
    world.workers.get_mut(id).unwrap().silent = true;
    world.pass(Duration::from_secs(seconds));
    stored(world, id).status.state
}

fn announce(world: &mut World, id: &NodeId, address: &str) {
    let manager = ManagerStatus {
        raft_id: 1,
        address: address.to_owned(),
        entry_version: shoal_core::store::ENTRY_VERSION,
    };
    let announce = Request::Announce {
        node: id.clone(),
        manager,
        key_digest: [1; 32],
    };
    world.request(&announce).unwrap();
}

#[test]
fn an_address_stays_with_its_node_until_that_is_down() {
    let (mut world, [_, two, three]) = cluster();
    let described = claim(&mut world, &three, "three", "b");
    assert_eq!(described.address, "");
    assert!(described.problems[0].what.contains(two.as_str()));
    let rejection = check(world.view(), &three, "three", "b").unwrap_err();
    assert!(rejection.to_string().contains(two.as_str()), "{rejection}");
    check(world.view(), &two, "two", "b").unwrap();

    assert_eq!(silence(&mut world, &two, 10), NodeState::Down);
    check(world.view(), &three, "three", "b").unwrap();
    let described = claim(&mut world, &three, "three", "b");
    assert_eq!((described.address.as_str(), described.problems.len()), ("b", 0));
    check(world.view(), &two, "two", "b").unwrap_err();
}

#[test]
fn two_nodes_swap_their_addresses() {
    let (mut world, [_, two, three]) = cluster();
    for (id, name, address, expect) in [
        (&two, "two", "c", ""),
        (&three, "three", "b", "b"),
        (&two, "two", "c", "c"),
    ] {
        check(world.view(), id, name, address).unwrap();
        assert_eq!(claim(&mut world, id, name, address).address, expect);
    }
}

#[test]
fn a_node_keeps_its_name_while_the_new_one_is_taken() {
    let (mut world, [_, two, three]) = cluster();
    check(world.view(), &three, "two", "c").unwrap();
    let described = claim(&mut world, &three, "two", "c");
    assert_eq!(described.hostname, "three");
    assert!(described.problems[0].what.contains(two.as_str()));

    assert_eq!(silence(&mut world, &two, 10), NodeState::Down);
    assert_eq!(claim(&mut world, &three, "two", "c").hostname, "two");
    check(world.view(), &two, "two", "b").unwrap_err();
    assert_eq!(claim(&mut world, &two, "two", "b").hostname, two.as_str());
}

#[test]
fn a_node_that_lost_its_moved_managers_is_awaited_for_ten_minutes() {
    let (mut world, [one, two, _]) = cluster();
    announce(&mut world, &one, "a:1");
    announce(&mut world, &one, "z:1");
    assert_eq!(silence(&mut world, &two, 300), NodeState::Unknown);
    assert!(stored(&world, &two).status.message.contains("cluster join"));
    world.take_over();
    assert_eq!(silence(&mut world, &two, 290), NodeState::Unknown);
    assert_eq!(silence(&mut world, &two, 30), NodeState::Down);
}

#[test]
fn a_node_that_found_its_moved_managers_expires_as_usual() {
    let (mut world, [one, two, _]) = cluster();
    announce(&mut world, &one, "a:1");
    announce(&mut world, &one, "z:1");
    world.pass(Duration::from_secs(2));
    assert_eq!(silence(&mut world, &two, 10), NodeState::Down);
}
