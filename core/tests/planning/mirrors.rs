//! Tests the refusals of mirrors, and that tasks follow only a standby that is in sync.

use super::{
    data::{add_node, create, give_volume, nodes_of, service, volume, why},
    world::World,
};
use shoal_core::{
    data::mirror::{self, placement::Probe, record::Proposal},
    model::*,
    request::{MirrorChange, MirrorSync, Request},
};
use std::time::Duration;

const GIB: u64 = 1 << 30;

fn change(world: &mut World, change: MirrorChange, obstacle: &str) -> Result<(), String> {
    let probe = Probe {
        obstacle: obstacle.to_owned(),
        free: 10 * GIB,
        used: [("data".to_owned(), GIB)].into(),
    };
    let probes = world
        .workers
        .keys()
        .map(|it| (it.clone(), probe.clone()))
        .collect();
    world
        .request(&Request::ChangeMirror {
            name: "data".to_owned(),
            change,
            probes,
        })
        .map_err(|it| it.to_string())?;
    world.run_workers();
    Ok(())
}

fn propose(world: &mut World, node: &NodeId, proposal: Proposal) -> Result<(), String> {
    let record = mirror::of(world.view(), "data").unwrap();
    let report = CopyReport {
        state: CopyState::Current,
        is_serving: record.primary.node == *node,
        used_percent: 80,
        ..CopyReport::default()
    };
    let message = MirrorSync {
        node: node.clone(),
        known: None,
        report: Some(report),
        proposal: Some((record.generation, proposal)),
    };
    change(world, MirrorChange::Sync(Box::new(message)), "")
}

fn with_database() -> (World, NodeId) {
    let mut world = World::new(1);
    let one = add_node(&mut world, "n1");
    create(&mut world, service("db", 1, volume("data")));
    world.run_workers();
    (world, one)
}

#[test]
fn bad_input_is_refused_before_anything_stops() {
    let (mut world, one) = with_database();
    for (size, obstacle, reason) in [
        (2 * GIB, "it lacks drbdadm", "node n1: it lacks drbdadm"),
        (20 * GIB, "", "free some space"),
        (GIB, "", "choose a larger size"),
        (2 * GIB, "", "no other node"),
        (1, "", "expected a size"),
    ] {
        let error = change(&mut world, MirrorChange::Size(size), obstacle).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    add_node(&mut world, "n2");
    change(&mut world, MirrorChange::Size(3 * GIB), "").unwrap();
    assert!(
        change(&mut world, MirrorChange::Size(2 * GIB), "")
            .unwrap_err()
            .contains("cannot shrink")
    );
    for removal in [MirrorChange::Delete, MirrorChange::UnmirrorUnused] {
        assert!(
            change(&mut world, removal, "")
                .unwrap_err()
                .contains("in use by db")
        );
    }
    assert_eq!(nodes_of(&world, "db"), [Some(one)]);
}

#[test]
fn firewalls_are_blamed_only_once_the_standby_has_its_files() {
    let (mut world, _) = with_database();
    add_node(&mut world, "n2");
    change(&mut world, MirrorChange::Size(2 * GIB), "").unwrap();
    let mut record = Mirror::clone(mirror::of(world.view(), "data").unwrap());
    assert_eq!(mirror::status::trouble(world.view(), &record), None);
    record.standby.as_mut().unwrap().report.size = record.size;
    assert!(mirror::status::describe(world.view(), &record).contains("firewalls"));
}

#[test]
fn a_stale_standby_takes_over_only_with_consent() {
    for last in [Proposal::Add, Proposal::Drop] {
        let (mut world, one) = with_database();
        let two = add_node(&mut world, "n2");
        change(&mut world, MirrorChange::Size(2 * GIB), "").unwrap();
        propose(&mut world, &two, Proposal::Restart).unwrap();
        for proposal in [Proposal::Advance, Proposal::Advance, Proposal::Add, last] {
            propose(&mut world, &one, proposal).unwrap();
        }
        assert!(world.problems().concat().contains("mirror-full"));
        world.workers.get_mut(&one).unwrap().silent = true;
        world.pass(Duration::from_secs(120));
        change(&mut world, MirrorChange::Steer, "").unwrap();
        assert_eq!(
            propose(&mut world, &two, Proposal::Promote).is_ok(),
            last == Proposal::Add
        );
        if last == Proposal::Drop {
            assert!(
                why(&world, "db").contains("the standby cannot take over"),
                "{}",
                why(&world, "db")
            );
            let give_up = |consents| MirrorChange::GiveUp {
                node: one.clone(),
                consents,
            };
            assert!(
                change(&mut world, give_up(false), "")
                    .unwrap_err()
                    .contains("lacks the writes since")
            );
            change(&mut world, give_up(true), "").unwrap();
        }
        assert!(propose(&mut world, &one, Proposal::Drop).is_err());
        give_volume(&mut world, &two, "data");
        propose(&mut world, &two, Proposal::Drop).unwrap();
        world.pass(Duration::from_secs(10));
        assert_eq!(nodes_of(&world, "db"), [Some(two)]);
    }
}

#[test]
fn a_recovery_names_a_copy_whose_node_is_down() {
    let (mut world, one) = with_database();
    let two = add_node(&mut world, "n2");
    change(&mut world, MirrorChange::Size(2 * GIB), "").unwrap();
    propose(&mut world, &one, Proposal::Advance).unwrap();
    world.workers.values_mut().for_each(|it| it.silent = true);
    world.pass(Duration::from_secs(120));
    let error = change(
        &mut world,
        MirrorChange::GiveUp {
            node: two,
            consents: true,
        },
        "",
    )
    .unwrap_err();
    assert!(error.contains("node n1 has a copy"), "{error}");
}
