//! Tests of how a replica's record follows its data's identity, its restores and the problems of its store.

use super::*;

fn replica(world: &World) -> VolumeReplica {
    world.view().cluster_volume("data").unwrap().replicas[&1].clone()
}

/// Makes the node report a new identity for `data`, and lets the leader record it.
fn report_identity(world: &mut World, node: &NodeId, missing: bool) -> DataId {
    let id = DataId::mint(&mut world.ids);
    let mut description = world.view().node(node).unwrap().description.clone().unwrap();
    let record = DataRecord {
        id: id.clone(),
        missing,
        filled: true,
        writers: [].into(),
        database: None,
        owner: None,
    };
    let old = description.data.insert("data".to_owned(), record);
    description.released_data.extend(old.map(|old| old.id));
    world.open_session(node, description);
    world.settle();
    for chore in chores::urgent(world.view()) {
        if let Chore::Propose(proposed) = chore {
            change(world, proposed).unwrap();
        }
    }
    id
}

fn restore_of(id: &str, path: &str, to: Option<&str>) -> OperationRequest {
    let OperationRequest::Restore { mut volumes, .. } = restore(&["data", "log"]) else {
        unreachable!()
    };
    id.clone_into(&mut volumes[0].backup.as_mut().unwrap().2.id);
    path.clone_into(&mut volumes[0].path);
    OperationRequest::Restore {
        volumes,
        to: to.map(str::to_owned),
    }
}

#[test]
fn the_first_identity_adopts_the_backups_and_the_next_begins_a_history() {
    let (mut world, one, _) = cluster();
    back_up(&mut world);
    for adopts in [true, false] {
        let id = report_identity(&mut world, &one, false);
        let VolumeReplica { data, backup, .. } = replica(&world);
        assert_eq!(
            (data, backup.adopted, backup.last.is_some()),
            (Some(id), adopts, adopts)
        );
    }
}

#[test]
fn missing_data_is_not_backed_up_and_is_restored_only_as_a_whole() {
    let (mut world, one, _) = cluster();
    schedule(&mut world);
    let of_both = scheduled(&world).pop().unwrap();
    let data = report_identity(&mut world, &one, true);
    assert!(
        matches!(&scheduled(&world)[..], [OperationRequest::Backup { names: due, .. }] if *due == names(&["log"]))
    );
    for (request, error) in [
        (of_both, "is missing"),
        (restore_of("a", "file", None), "is missing"),
        (restore_of("a", "file", Some("n2")), "the rest of"),
    ] {
        let message = start(&mut world, request).unwrap_err().message;
        assert!(message.contains(error), "{message}");
    }
    let id = start(&mut world, restore_of("a", "", None)).unwrap();
    assert_eq!(
        world.view().volume_operation(&id).unwrap().volumes[0].data,
        Some(data)
    );
}

#[test]
fn a_move_waits_until_its_target_reports_the_replicas_identity() {
    let (mut world, one, two) = cluster();
    report_identity(&mut world, &one, false);
    let id = start(&mut world, move_db(None)).unwrap();
    give_volume(&mut world, &two, "data");
    give_volume(&mut world, &two, "log");
    let reported = report_identity(&mut world, &two, false);
    let mut operation = VolumeOperation::clone(world.view().volume_operation(&id).unwrap());
    assert!(!backups::is_installed(world.view(), &operation));
    operation.volumes[0].data = Some(reported);
    assert!(backups::is_installed(world.view(), &operation));
}

#[test]
fn a_backup_follows_a_restore_but_yields_to_the_next_one() {
    let (mut world, one, _) = cluster();
    back_up(&mut world);
    assert_eq!(scheduled(&world), []);
    let id = start(&mut world, restore_of("older", "", None)).unwrap();
    install(&mut world, &id, &one);
    assert_eq!(replica(&world).backup.restored.unwrap().backup, "older");
    let request = scheduled(&world).pop().unwrap();
    let backup = start(&mut world, request).unwrap();
    start(&mut world, restore_of("oldest", "", None)).unwrap();
    assert!(world.view().volume_operation(&backup).unwrap().is_finished());
    assert!(!replica(&world).backup.has_problem());
}

#[test]
fn a_backup_that_finds_damage_makes_a_check_due() {
    let (mut world, ..) = cluster();
    world.wall_offset = 1_700_000_000_000_000_000;
    schedule(&mut world);
    let request = scheduled(&world).pop().unwrap();
    let id = start(&mut world, request).unwrap();
    advance(&mut world, &id, OperationProgress::FoundDamage);
    advance(&mut world, &id, complete(2));
    assert!(matches!(scheduled(&world)[..], [OperationRequest::Check { .. }]));
}

#[test]
fn stalls_and_failed_retention_are_recorded() {
    let (mut world, ..) = cluster_in(World::new(1));
    schedule(&mut world);
    let request = scheduled(&world).pop().unwrap();
    let id = start(&mut world, request).unwrap();
    advance(&mut world, &id, OperationProgress::Stalled(true));
    assert!(replica(&world).backup.stalled);
    let name = "data".to_owned();
    let error = "denied".to_owned();
    advance(
        &mut world,
        &id,
        OperationProgress::Retention {
            name,
            replica: 1,
            error,
        },
    );
    advance(&mut world, &id, complete(2));
    let status = replica(&world).backup;
    assert_eq!((status.stalled, status.has_problem()), (false, true));
}

#[test]
fn a_restored_path_stays_inside_the_volume() {
    assert_eq!(backups::parse_restored_path("/a/./b//").unwrap(), "a/b");
    for bad in ["", "/", ".", "a/../b", "a\0"] {
        assert!(backups::parse_restored_path(bad).is_err(), "{bad:?}");
    }
}
