//! Tests of backups, restores and moves in the planner: which tasks stop, and where they start again.

#[path = "volume_operations/anonymous.rs"]
mod anonymous;
#[path = "volume_operations/groups.rs"]
mod groups;
#[path = "volume_operations/health.rs"]
mod health;
#[path = "volume_operations/histories.rs"]
mod histories;
#[path = "volume_operations/migrations.rs"]
mod migrations;

use super::data::{add_node, create, give_volume, nodes_of, service, volume, why};
use super::world::World;
use shoal_core::{
    data::volumes::{
        backups,
        chores::{self, Chore},
        holds,
    },
    model::*,
    request::{
        OperationProgress, OperationRequest, Request, RestoredVolume, StoreChange, VolumeChange,
        rejection::Rejection,
    },
};
use std::{collections::BTreeSet, time::Duration};

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn change(world: &mut World, change: VolumeChange) -> Result<(), Rejection> {
    world.request(&Request::ChangeVolumes(change))?;
    world.settle();
    Ok(())
}

fn start(world: &mut World, request: OperationRequest) -> Result<OperationId, Rejection> {
    let id = OperationId::mint(&mut world.ids);
    change(
        world,
        VolumeChange::Start {
            id: id.clone(),
            request,
        },
    )?;
    advance(world, &id, OperationProgress::Begin);
    Ok(id)
}

fn advance(world: &mut World, id: &OperationId, progress: OperationProgress) {
    let attempt = world.view().volume_operation(id).unwrap().attempts;
    change(
        world,
        VolumeChange::Advance {
            id: id.clone(),
            attempt,
            progress,
        },
    )
    .unwrap();
    world.run_workers();
}

fn complete(backups: usize) -> OperationProgress {
    OperationProgress::Complete {
        backups: vec![Backup::default(); backups],
        warning: String::new(),
    }
}

fn move_db(to: Option<&str>) -> OperationRequest {
    OperationRequest::Move {
        empties_node: false,
        names: names(&["data"]),
        from: None,
        to: to.map(str::to_owned),
    }
}

/// Returns a cluster with a store, in which `db` runs on the first node with the volumes `data` and `log`.
fn cluster() -> (World, NodeId, NodeId) {
    cluster_in(World::new(1))
}

fn cluster_in(mut world: World) -> (World, NodeId, NodeId) {
    let one = add_node(&mut world, "n1");
    let mut spec = service("db", 1, volume("data"));
    spec.task.container.mounts.push(Mount {
        source: volume("log"),
        target: "/log".to_owned(),
        read_only: false,
    });
    spec.task.restart.condition = RestartCondition::OnFailure;
    create(&mut world, spec);
    world.run_workers();
    let two = add_node(&mut world, "n2");
    add_store(&mut world);
    (world, one, two)
}

/// Gives `db` a second replica with volumes of its own.
fn add_separate_replica(world: &mut World) {
    let old = world.view().service_by_name("db").unwrap();
    let mut spec = old.spec.clone();
    spec.mode = Mode::Replicated { replicas: 2 };
    spec.automation.affinity.apart = vec!["db".to_owned()];
    let request = Request::UpdateService {
        reference: "db".to_owned(),
        version: old.meta.version,
        spec,
        force: false,
    };
    world.request(&request).unwrap();
    world.settle();
}

fn add_store(world: &mut World) {
    let store = BackupStore {
        name: "far".to_owned(),
        meta: Meta::default(),
        location: StoreLocation::Folder("/backups".to_owned()),
        password: SecretText("long enough".to_owned()),
        read_only: false,
    };
    world
        .request(&Request::ChangeBackupStore(StoreChange::Create(store)))
        .unwrap();
}

fn schedule(world: &mut World) {
    for name in ["data", "log"] {
        let policy = BackupPolicy {
            every: Some(Duration::from_secs(3600)),
            ..BackupPolicy::new("far".to_owned())
        };
        change(
            world,
            VolumeChange::Configure {
                name: name.to_owned(),
                policy: Some(policy),
                hooks: BackupHooks::default(),
            },
        )
        .unwrap();
    }
}

fn scheduled(world: &World) -> Vec<OperationRequest> {
    let due = chores::periodic(world.view(), world.wall()).into_iter();
    due.filter_map(|chore| {
        if let Chore::Start(request) = chore {
            Some(request)
        } else {
            None
        }
    })
    .collect()
}

fn back_up(world: &mut World) {
    schedule(world);
    let request = scheduled(world).pop().unwrap();
    let id = start(world, request).unwrap();
    advance(world, &id, complete(2));
}

fn lose(world: &mut World, node: &NodeId) {
    world.workers.get_mut(node).unwrap().silent = true;
    world.pass(Duration::from_secs(120));
}

fn restore(volumes: &[&str]) -> OperationRequest {
    let volumes = volumes.iter().map(|name| RestoredVolume {
        name: (*name).to_owned(),
        replica: Some(1),
        path: String::new(),
        supersedes: 0,
        source: None,
        backup: Some((
            "far".to_owned(),
            backups::repository_path(name, 1),
            Backup::default(),
        )),
    });
    OperationRequest::Restore {
        volumes: volumes.collect(),
        to: None,
    }
}

/// Takes an operation through its remaining steps, as the leader and the target do.
fn install(world: &mut World, id: &OperationId, target: &NodeId) {
    advance(world, id, OperationProgress::Step(OperationStep::Stopping));
    assert!(holds::is_quiet(
        world.view(),
        world.view().volume_operation(id).unwrap()
    ));
    advance(world, id, OperationProgress::Step(OperationStep::Installing));
    give_volume(world, target, "data");
    give_volume(world, target, "log");
    assert_eq!(nodes_of(world, "db"), [None]);
    advance(world, id, complete(0));
}

fn set_aside(world: &World) -> Vec<(String, NodeId, StaleReason)> {
    let chores = chores::urgent(world.view()).into_iter();
    chores
        .filter_map(|chore| {
            if let Chore::SetAside { name, node, reason } = chore {
                Some((name, node, reason))
            } else {
                None
            }
        })
        .collect()
}

#[test]
fn a_move_takes_all_volumes_of_a_task_and_stops_it_only_for_the_last_pass() {
    let (mut world, one, two) = cluster();
    let id = start(&mut world, move_db(None)).unwrap();
    assert_eq!(world.view().volume_operation(&id).unwrap().volumes.len(), 2);
    assert_eq!(nodes_of(&world, "db"), [Some(one.clone())]);
    assert!(!holds::is_quiet(
        world.view(),
        world.view().volume_operation(&id).unwrap()
    ));
    install(&mut world, &id, &two);
    assert_eq!(nodes_of(&world, "db"), [Some(two)]);
    assert_eq!(
        set_aside(&world),
        ["data", "log"].map(|name| (name.to_owned(), one.clone(), StaleReason::Moved))
    );

    // A second replica must not start on the old copy.
    add_separate_replica(&mut world);
    assert!(
        why(&world, "db").contains("on node n1 is being set aside"),
        "{}",
        why(&world, "db")
    );
}

#[test]
fn a_task_starts_where_it_was_if_its_move_ends_early() {
    let failures = [
        OperationProgress::Fail {
            error: "disk\nfull".to_owned(),
        },
        OperationProgress::Begin,
    ];
    for interruption in failures {
        let (mut world, one, _) = cluster();
        let id = start(&mut world, move_db(Some("n2"))).unwrap();
        advance(&mut world, &id, OperationProgress::Step(OperationStep::Stopping));
        world.take_over();
        world.settle();
        assert!(why(&world, "db").contains("a move of volume data is in progress"));
        advance(&mut world, &id, interruption);
        assert_eq!(nodes_of(&world, "db"), [Some(one)]);
        let late = VolumeChange::Advance {
            id,
            attempt: 1,
            progress: complete(0),
        };
        assert!(change(&mut world, late).is_err());
    }
}

#[test]
fn the_copy_of_a_move_that_failed_while_installing_is_set_aside() {
    let (mut world, one, two) = cluster();
    let id = start(&mut world, move_db(None)).unwrap();
    advance(
        &mut world,
        &id,
        OperationProgress::Step(OperationStep::Installing),
    );
    assert!(
        change(
            &mut world,
            VolumeChange::Cancel {
                name: "data".to_owned()
            }
        )
        .is_err()
    );
    give_volume(&mut world, &two, "data");
    advance(
        &mut world,
        &id,
        OperationProgress::Fail {
            error: "lost".to_owned(),
        },
    );
    assert_eq!(nodes_of(&world, "db"), [Some(one)]);
    assert_eq!(
        set_aside(&world),
        [("data".to_owned(), two, StaleReason::Diverged)]
    );
}

#[test]
fn impossible_moves_are_rejected_before_any_task_stops() {
    let (mut world, _, two) = cluster();
    let message = |world: &mut World, to| start(world, move_db(to)).unwrap_err().message;
    assert_eq!(
        message(&mut world, Some("n1")),
        "node n1 already has volumes data, log"
    );
    give_volume(&mut world, &two, "log");
    assert_eq!(
        message(&mut world, Some("n2")),
        "node n2 has another volume named log"
    );
    assert!(message(&mut world, None).starts_with("no node can take"));
    add_node(&mut world, "n3");
    let mut pinned = service("reader", 1, volume("data"));
    pinned.task.placement.constraints = vec!["node.hostname==n1".to_owned()];
    create(&mut world, pinned);
    assert!(message(&mut world, Some("n3")).contains("service reader cannot run"));
    assert_eq!(world.view().volume_operations().count(), 0);
}

#[test]
fn the_volumes_of_a_task_are_backed_up_together_and_one_operation_at_a_time() {
    let (mut world, one, _) = cluster();
    assert_eq!(scheduled(&world), []);
    schedule(&mut world);
    let both = OperationRequest::Backup {
        names: names(&["data", "log"]),
        node: Some(one.to_string()),
        store: None,
        consistency: None,
        is_scheduled: true,
    };
    assert_eq!(scheduled(&world), std::slice::from_ref(&both));
    let id = start(&mut world, both.clone()).unwrap();
    assert_eq!(scheduled(&world), []);
    assert_eq!(
        start(&mut world, move_db(None)).unwrap_err().message,
        "a backup of volume data is in progress"
    );
    let mut copy = restore(&["data"]);
    if let OperationRequest::Restore { volumes, .. } = &mut copy {
        (volumes[0].name, volumes[0].replica) = ("copy".to_owned(), None);
    }
    assert_eq!(
        start(&mut world, copy).unwrap_err().message,
        "a backup of volume data is in progress"
    );
    advance(&mut world, &id, complete(2));
    world.pass(Duration::from_secs(3590));
    assert_eq!(scheduled(&world), []);
    world.pass(Duration::from_secs(10));
    assert_eq!(scheduled(&world), [both]);
    let removal = Request::ChangeBackupStore(StoreChange::Remove {
        name: "far".to_owned(),
    });
    assert!(
        world
            .request(&removal)
            .unwrap_err()
            .message
            .contains("the backups of volume data")
    );
}

#[test]
fn the_backup_of_a_lost_node_becomes_late() {
    let (mut world, one, _) = cluster();
    back_up(&mut world);
    lose(&mut world, &one);
    let late = Chore::Propose(VolumeChange::MarkLate {
        name: "data".to_owned(),
        replica: 1,
        late: true,
    });
    let after =
        |hours: i64| chores::periodic(world.view(), WallTime(world.wall().0 + hours * 3_600_000_000_000));
    assert!(!after(1).contains(&late) && after(2).contains(&late));
}

#[test]
fn a_returning_node_does_not_get_its_task_back() {
    let (mut world, one, two) = cluster();
    back_up(&mut world);
    lose(&mut world, &one);
    assert!(why(&world, "db").contains("shoal volume recover n1"));
    let groups = backups::lost_groups(world.view(), Some("n1")).unwrap();
    assert_eq!(
        groups.iter().map(|group| group.volumes.len()).collect::<Vec<_>>(),
        [2]
    );
    assert!(
        start(&mut world, restore(&["data"]))
            .unwrap_err()
            .message
            .ends_with("also need volume log")
    );
    let id = start(&mut world, restore(&["data", "log"])).unwrap();
    install(&mut world, &id, &two);
    assert_eq!(
        (nodes_of(&world, "db"), set_aside(&world)),
        (vec![Some(two.clone())], vec![])
    );

    let description = world.view().node(&one).unwrap().description.clone().unwrap();
    world.open_session(&one, description);
    world.run_workers();
    assert_eq!(set_aside(&world).len(), 2);
    lose(&mut world, &two);
    assert_eq!(nodes_of(&world, "db"), [None]);
}

#[test]
fn a_machine_that_joins_again_has_its_old_copy_set_aside() {
    let (mut world, one, two) = cluster();
    back_up(&mut world);
    lose(&mut world, &one);
    world
        .request(&Request::RemoveNode {
            reference: one.to_string(),
            force: true,
        })
        .unwrap();
    let id = start(&mut world, restore(&["data", "log"])).unwrap();
    install(&mut world, &id, &two);
    assert_eq!(nodes_of(&world, "db"), [Some(two)]);
    let again = add_node(&mut world, "n1");
    give_volume(&mut world, &again, "data");
    assert_eq!(
        set_aside(&world),
        [("data".to_owned(), again, StaleReason::Diverged)]
    );
}

#[test]
fn no_task_starts_empty_until_a_volume_with_backups_is_forgotten() {
    let (mut world, one, two) = cluster();
    back_up(&mut world);
    let forget = |world: &mut World, name: &str| {
        change(
            world,
            VolumeChange::Forget {
                name: name.to_owned(),
            },
        )
    };
    assert_eq!(
        forget(&mut world, "data").unwrap_err().message,
        "volume data is still on node n1"
    );
    lose(&mut world, &one);
    world
        .request(&Request::RemoveNode {
            reference: one.to_string(),
            force: true,
        })
        .unwrap();
    world.settle();
    for name in ["data", "log"] {
        assert!(why(&world, "db").contains(&format!("shoal volume forget {name}")));
        forget(&mut world, name).unwrap();
    }
    assert_eq!(nodes_of(&world, "db"), [Some(two)]);
}

#[test]
fn a_global_task_stops_for_a_restore_and_returns() {
    let (mut world, one, _) = cluster();
    back_up(&mut world);
    let mut agent = service("agent", 1, volume("data"));
    agent.mode = Mode::Global;
    create(&mut world, agent);
    world.run_workers();
    let id = start(&mut world, restore(&["data"])).unwrap();
    advance(
        &mut world,
        &id,
        OperationProgress::Step(OperationStep::Installing),
    );
    assert_eq!(nodes_of(&world, "agent").len(), 1);
    assert!(!nodes_of(&world, "agent").contains(&Some(one.clone())));
    advance(&mut world, &id, complete(0));
    assert_eq!(
        (nodes_of(&world, "agent").len(), nodes_of(&world, "db")),
        (2, vec![Some(one)])
    );
}

#[test]
fn a_replica_of_a_volume_has_the_number_of_its_task() {
    let (mut world, _, two) = cluster();
    add_separate_replica(&mut world);
    world.run_workers();
    schedule(&mut world);
    let backup = OperationRequest::Backup {
        names: names(&["data"]),
        node: Some("n2".to_owned()),
        store: None,
        consistency: None,
        is_scheduled: true,
    };
    let id = start(&mut world, backup).unwrap();
    assert_eq!(
        world.view().volume_operation(&id).unwrap().volumes[0].repository,
        "volumes/data/2"
    );
    lose(&mut world, &two);
    let groups = backups::lost_groups(world.view(), None).unwrap();
    assert_eq!(
        groups[0].volumes,
        [("data".to_owned(), Some(2)), ("log".to_owned(), Some(2))].into()
    );
}

#[test]
fn a_restore_prefers_the_node_with_the_lost_host_name() {
    let (mut world, one, _) = cluster();
    back_up(&mut world);
    lose(&mut world, &one);
    let [_, namesake, _] = ["n3", "n1", "n4"].map(|name| add_node(&mut world, name));
    let id = start(&mut world, restore(&["data", "log"])).unwrap();
    assert_eq!(world.view().volume_operation(&id).unwrap().node, namesake);
}

#[test]
fn neighbours_follow_a_moved_volume_and_a_job_is_not_repeated() {
    let (mut world, one, two) = cluster();
    let mut job = service("job", 1, volume("data"));
    job.task.restart.condition = RestartCondition::None;
    job.mode = Mode::ReplicatedJob {
        completions: 1,
        concurrent: 1,
    };
    for mut spec in [
        job,
        super::world::service("web", Mode::Replicated { replicas: 1 }),
    ] {
        spec.automation.affinity.near.push("db".to_owned());
        create(&mut world, spec);
        world.run_workers();
    }
    assert_eq!(nodes_of(&world, "job"), [Some(one)]);
    let id = start(&mut world, move_db(None)).unwrap();
    install(&mut world, &id, &two);
    assert_eq!(nodes_of(&world, "web"), [Some(two)]);
    assert_eq!(nodes_of(&world, "job"), []);
}
