//! Tests that a migration counts as completed only for the data on which it ran.

use super::{add_store, advance, complete, restore, start};
use crate::{
    data::{add_node, service, volume},
    data_identity::{describe, report},
    world::{self, World},
};
use shoal_core::{
    data::volumes::identity,
    model::*,
    request::{OperationProgress, Request, Response},
};
use std::time::Duration;

const RUNS_AGAIN: &str = "runs again, since it has not run on the present volume data";

#[test]
fn a_migration_runs_once_more_after_a_restore_of_its_database() {
    for names_database in [true, false] {
        let mut spec = shop("data");
        spec.services
            .get_mut("migrate")
            .unwrap()
            .depends_on
            .retain(|_| names_database);
        let (mut world, _) = migrated(&spec);
        assert_eq!(deploy(&mut world, &spec), [""; 0]);
        assert!(!is_outdated(&world));
        assert!(restore_data(&mut world).contains("may lack the changes of shop_migrate"));
        assert!(is_outdated(&world));
        assert_eq!(deploy(&mut world, &spec), [RUNS_AGAIN]);
        complete_migration(&mut world);
        assert!(!is_outdated(&world));
        assert_eq!(deploy(&mut world, &spec), [""; 0]);
    }
}

#[test]
fn a_migration_runs_again_on_a_new_volume_of_the_same_name() {
    let spec = shop("data");
    let (mut world, node) = migrated(&spec);
    replace_data(&mut world, &node);
    assert!(is_outdated(&world));
    assert_eq!(deploy(&mut world, &spec), [RUNS_AGAIN]);
}

#[test]
fn data_that_is_reported_after_the_migration_is_not_confused_with_a_later_volume() {
    let spec = shop("data");
    let mut world = World::new(1);
    let node = add_node(&mut world, "n1");
    deploy(&mut world, &spec);
    complete_migration(&mut world);
    report(&mut world, &node, "data", 1, Some(("shop_db", 1)));
    assert_eq!(deploy(&mut world, &spec), [""; 0]);
    replace_data(&mut world, &node);
    assert_eq!(deploy(&mut world, &spec), [RUNS_AGAIN]);
}

#[test]
fn a_migration_runs_again_if_its_database_gets_another_volume() {
    let (mut world, _) = migrated(&shop("old"));
    assert_eq!(deploy(&mut world, &shop("old")), [""; 0]);
    assert_eq!(deploy(&mut world, &shop("data")), [RUNS_AGAIN]);
}

#[test]
fn a_job_that_nothing_awaits_is_named_and_does_not_overwrite_a_restore() {
    let mut spec = shop("data");
    spec.services.remove("web");
    let (mut world, _) = migrated(&spec);
    assert_eq!(restore_data(&mut world), "");
    assert_eq!(
        deploy(&mut world, &spec),
        ["it has not run on the present volume data; `shoal job run shop_migrate` runs it again"]
    );
    assert_eq!(world.view().service_by_name("shop_migrate").unwrap().revision, 1);
}

/// Returns a stack whose migration reaches the database on the volume `name` through the network.
fn shop(name: &str) -> StackSpec {
    let after = |service: &str, condition| {
        vec![Dependency {
            service: service.to_owned(),
            condition,
            restart: false,
        }]
    };
    let job = Mode::ReplicatedJob {
        completions: 1,
        concurrent: 1,
    };
    let migrate = ServiceSpec {
        depends_on: after("db", StartCondition::Healthy),
        ..world::service("migrate", job)
    };
    let web = ServiceSpec {
        depends_on: after("migrate", StartCondition::Completed),
        ..world::service("web", Mode::default())
    };
    let services = [service("db", 1, volume(name)), migrate, web];
    StackSpec {
        name: "shop".into(),
        services: services.map(|spec| (spec.name.clone(), spec)).into(),
        ..StackSpec::default()
    }
}

fn migrated(spec: &StackSpec) -> (World, NodeId) {
    let mut world = World::with_pools(1, &AddressPools::default());
    let node = add_node(&mut world, "n1");
    add_store(&mut world);
    report(&mut world, &node, "data", 1, Some(("shop_db", 1)));
    deploy(&mut world, spec);
    complete_migration(&mut world);
    (world, node)
}

/// Deploys the stack, and returns the details of the change to its migration.
fn deploy(world: &mut World, spec: &StackSpec) -> Vec<String> {
    let request = Request::DeployStack {
        spec: spec.clone(),
        prune: true,
    };
    let Response::Stack { mut changes, .. } = world.request(&request).unwrap() else {
        panic!("expected a stack");
    };
    world.run_workers();
    changes.remove(1).details
}

fn complete_migration(world: &mut World) {
    let service = world.view().service_by_name("shop_migrate").unwrap();
    let mut tasks = world.view().tasks_of_service(&service.id);
    let task = tasks
        .find(|task| task.status.state == TaskState::Running)
        .unwrap()
        .id
        .clone();
    drop(tasks);
    world.end(&task, TaskState::Complete);
    world.pass(Duration::from_secs(6));
    world.run_workers();
}

/// Restores the volume, and returns the warning.
fn restore_data(world: &mut World) -> String {
    let id = start(world, restore(&["data"])).unwrap();
    for step in [OperationStep::Stopping, OperationStep::Installing] {
        advance(world, &id, OperationProgress::Step(step));
    }
    advance(world, &id, complete(0));
    world.view().volume_operation(&id).unwrap().error.clone()
}

/// Reports that the volume was removed and created again.
fn replace_data(world: &mut World, node: &NodeId) {
    let old = identity::of(world.view().node(node).unwrap(), "data").cloned();
    describe(world, node, |description| {
        (description.data, description.released_data) = ([].into(), old.into_iter().collect());
    });
    report(world, node, "data", 2, Some(("shop_db", 1)));
}

fn is_outdated(world: &World) -> bool {
    let problems = world.problems();
    problems
        .iter()
        .any(|problem| problem == "service shop_migrate: migration-outdated")
}
