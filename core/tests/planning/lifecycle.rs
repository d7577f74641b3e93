//! Tests of stopping and starting services, and of deploys that select services or generate secrets.

use super::one_offs::{ONE, cluster, deploy, end_migration, newest, run, running, shop};
use super::world::World;
use shoal_core::{
    model::*,
    request::{DeployOptions, Request, ServiceChange},
};
use std::time::Duration;

/// Returns a cluster on which release 1 has migrated and runs.
fn started() -> World {
    let mut world = cluster();
    deploy(&mut world, 1, ONE);
    end_migration(&mut world, TaskState::Complete);
    assert_eq!(running(&world, "web"), Some(1));
    world
}

fn change(world: &mut World, names: &[&str], change: ServiceChange) {
    let references = names.iter().map(|name| format!("shop_{name}")).collect();
    world
        .request(&Request::ChangeServices { references, change })
        .unwrap();
    run(world);
}

fn stop(world: &mut World, names: &[&str]) {
    change(world, names, ServiceChange::Stop(StopOptions::default()));
}

fn deploy_with(world: &mut World, version: u32, options: DeployOptions) {
    let spec = shop(version, ONE, StartCondition::Completed);
    world.request(&Request::DeployProject { spec, options }).unwrap();
    run(world);
}

fn skipping(name: &str) -> DeployOptions {
    DeployOptions {
        skipped: [name.to_owned()].into(),
        ..DeployOptions::pruning(true)
    }
}

#[test]
fn a_stopped_service_stays_stopped_without_a_problem_and_starts_with_its_revision() {
    let mut world = started();
    let before = newest(&world, "web");
    stop(&mut world, &["web"]);
    world.take_over();
    world.pass(Duration::from_secs(600));
    run(&mut world);
    assert_eq!((running(&world, "web"), world.problems()), (None, Vec::new()));
    assert_eq!(newest(&world, "web").id, before.id);

    change(&mut world, &["web"], ServiceChange::Start);
    let after = newest(&world, "web");
    assert_eq!(
        (running(&world, "web"), after.revision, &after.slot),
        (Some(1), before.revision, &before.slot)
    );
    assert_eq!(after.restarts.count, 0);
}

#[test]
fn a_stopped_replica_is_removed_if_its_service_starts_with_fewer() {
    let mut world = started();
    let scale = |world: &mut World, replicas: u32| {
        let scales = vec![("shop_web".to_owned(), replicas)];
        world.request(&Request::ScaleServices { scales }).unwrap();
        run(world);
    };
    scale(&mut world, 2);
    stop(&mut world, &["web"]);
    scale(&mut world, 1);
    let service = newest(&world, "web").service;
    let mut tasks = world.view().tasks_of_service(&service);
    assert!(tasks.all(|task| task.slot == Slot::Replica(1)));
    assert_eq!(running(&world, "web"), Some(1));
}

#[test]
fn a_restart_replaces_the_task_and_a_start_does_not() {
    let mut world = started();
    let before = newest(&world, "web");
    change(&mut world, &["web"], ServiceChange::Start);
    assert_eq!(newest(&world, "web").id, before.id);
    change(
        &mut world,
        &["web"],
        ServiceChange::Restart(StopOptions::default()),
    );
    let after = newest(&world, "web");
    assert_eq!(
        (after.status.state, after.revision),
        (TaskState::Running, before.revision)
    );
    assert_ne!(after.id, before.id);
}

#[test]
fn scaling_ends_a_stop() {
    let mut world = started();
    stop(&mut world, &["web"]);
    world
        .request(&Request::ScaleServices {
            scales: vec![("shop_web".into(), 1)],
        })
        .unwrap();
    run(&mut world);
    assert_eq!(running(&world, "web"), Some(1));
    assert!(!world.view().service_by_name("shop_web").unwrap().is_stopped());
}

#[test]
fn a_deploy_starts_a_stopped_service_unless_it_skips_it() {
    let mut world = started();
    stop(&mut world, &["web", "migrate"]);
    deploy_with(&mut world, 1, skipping("web"));
    assert_eq!((running(&world, "migrate"), running(&world, "web")), (None, None));
    deploy(&mut world, 1, ONE);
    assert_eq!(
        (running(&world, "migrate"), running(&world, "web")),
        (None, Some(1))
    );
}

#[test]
fn an_ended_dependency_runs_again_before_its_stopped_dependent() {
    for (outcome, web) in [(TaskState::Complete, Some(1)), (TaskState::Failed, None)] {
        let mut world = started();
        stop(&mut world, &["web"]);
        deploy_with(
            &mut world,
            1,
            DeployOptions {
                starts_ended: true,
                ..DeployOptions::default()
            },
        );
        assert_eq!(
            (running(&world, "migrate"), running(&world, "web")),
            (Some(1), None)
        );
        end_migration(&mut world, outcome);
        assert_eq!(running(&world, "web"), web);
    }
}

#[test]
fn a_skipped_service_is_neither_updated_nor_pruned() {
    let mut world = started();
    let migration = newest(&world, "migrate").id;
    deploy_with(
        &mut world,
        2,
        DeployOptions {
            ignores_dependencies: true,
            ..skipping("migrate")
        },
    );
    assert_eq!(
        (newest(&world, "migrate").id, running(&world, "web")),
        (migration, Some(2))
    );
    deploy_with(&mut world, 3, skipping("web"));
    assert_eq!(
        (running(&world, "migrate"), running(&world, "web")),
        (Some(3), Some(2))
    );
}

#[test]
fn a_secret_is_generated_once_and_outlives_its_stack() {
    let mut world = cluster();
    let generate = |world: &mut World, content: &str| {
        let generated = [("shop_key".to_owned(), content.as_bytes().to_vec().into())].into();
        deploy_with(
            world,
            1,
            DeployOptions {
                generated,
                ..DeployOptions::pruning(true)
            },
        );
        world
            .view()
            .payload_by_name(PayloadKind::Secret, "shop_key")
            .cloned()
            .unwrap()
    };
    let first = generate(&mut world, "first");
    assert_eq!(generate(&mut world, "second"), first);
    world
        .request(&Request::RemoveStack {
            reference: "shop".into(),
        })
        .unwrap();
    run(&mut world);
    assert!(world.view().service_by_name("shop_web").is_none());
    let third = generate(&mut world, "third");
    assert_eq!((&third.id, third.version), (&first.id, first.version));
}
