//! Tests that a replica follows its anonymous volume when an operation installs that on another node.

use super::*;
use crate::data_identity::{describe, report};

/// Returns a cluster in which `db` runs on the first node, and the name of its anonymous volume.
fn two_nodes() -> (World, [NodeId; 2], String) {
    let mut world = World::new(1);
    let one = add_node(&mut world, "n1");
    create(&mut world, service("db", 1, MountSource::volume(None, false)));
    world.run_workers();
    let two = add_node(&mut world, "n2");
    let name = VolumeSlot::new("db", &Slot::Replica(1)).volume("/data");
    (world, [one, two], name)
}

/// Carries out an operation that gives the target the volume `name`.
fn install(world: &mut World, request: OperationRequest, target: &NodeId, name: &str) {
    let id = start(world, request).unwrap();
    for step in [OperationStep::Stopping, OperationStep::Installing] {
        advance(world, &id, OperationProgress::Step(step));
    }
    report(world, target, name, 1, Some(("db", 1)));
    advance(world, &id, complete(0));
}

/// Does the leader's chores for the copy that the operation has superseded.
fn clear_copy(world: &mut World, node: &NodeId) {
    describe(world, node, |description| {
        let records = std::mem::take(&mut description.data).into_values();
        description.released_data = records.map(|record| record.id).collect();
    });
    for chore in chores::urgent(world.view()) {
        if let Chore::Propose(proposed) = chore {
            change(world, proposed).unwrap();
        }
    }
    world.run_workers();
}

#[test]
fn a_replica_that_has_written_nothing_follows_its_volume_from_the_trash_of_another_node() {
    let (mut world, [one, two], name) = two_nodes();
    let deleted = DeletedVolume {
        name: name.clone(),
        is_anonymous: true,
        data: Some(DataId::mint(&mut IdGen::from_number(1))),
        ..DeletedVolume::default()
    };
    let request = OperationRequest::Undelete {
        node: two.clone(),
        volumes: vec![deleted],
    };
    install(&mut world, request, &two, &name);
    clear_copy(&mut world, &one);
    assert_eq!(nodes_of(&world, "db"), [Some(two)]);
}

#[test]
fn a_replica_follows_its_moved_volume() {
    let (mut world, [one, two], name) = two_nodes();
    report(&mut world, &one, &name, 1, Some(("db", 1)));
    let request = OperationRequest::Move {
        empties_node: false,
        names: names(&[&name]),
        from: None,
        to: Some("n2".to_owned()),
    };
    install(&mut world, request, &two, &name);
    clear_copy(&mut world, &one);
    assert_eq!(nodes_of(&world, "db"), [Some(two)]);
}
