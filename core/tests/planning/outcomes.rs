//! Tests that a rollback's target depends on how a revision ran, and not on what happened to its tasks later.

use super::data::add_node;
use super::world::{World, service};
use shoal_core::{model::*, request::Request};
use std::time::Duration;

#[test]
fn failed_updates_by_hand_do_not_count_against_a_deploy() {
    // More updates than a service keeps revisions.
    for typos in [1, 8] {
        let mut world = with_releases(2);
        for typo in 0..typos {
            let current = web(&world);
            let mut spec = current.spec.clone();
            spec.task.container.image = format!("typo:{typo}");
            let update = Request::UpdateService {
                reference: "shop_web".into(),
                version: current.meta.version,
                spec,
                force: false,
            };
            world.request(&update).unwrap();
            crash(&mut world);
        }
        deploy(&mut world, 3);
        outlive_monitor(&mut world);
        assert_eq!(roll_back(&mut world), "shop:2", "{typos} typos");
    }
}

#[test]
fn a_failed_release_is_skipped_after_its_tasks_are_gone() {
    let mut world = with_releases(1);
    deploy(&mut world, 2);
    crash(&mut world);
    let scales = vec![("shop_web".to_owned(), 0)];
    world.request(&Request::ScaleServices { scales }).unwrap();
    outlive_monitor(&mut world);
    assert_eq!((world.view().task_count(), outcome(&world)), (0, Outcome::Failed));
    deploy(&mut world, 3);
    assert_eq!(web(&world).previous_revision, Some(1));
    assert_eq!(roll_back(&mut world), "shop:1");
}

#[test]
fn a_good_release_stays_good_in_a_later_crash_loop() {
    let mut world = with_releases(1);
    for _ in 0..8 {
        crash(&mut world);
        while running_task(&world).is_none() {
            world.pass(Duration::from_secs(1));
            world.run_workers();
        }
    }
    assert_eq!(outcome(&world), Outcome::Good);
    deploy(&mut world, 2);
    assert!(!world.view().stack_by_name("shop").unwrap().history[0].failed);
}

#[test]
fn a_release_that_fails_at_first_becomes_good_once_it_runs() {
    let mut world = with_releases(1);
    deploy(&mut world, 2);
    crash(&mut world);
    assert_eq!(outcome(&world), Outcome::Failed);
    outlive_monitor(&mut world);
    outlive_monitor(&mut world);
    assert_eq!(web(&world).update.unwrap().state, UpdateState::Paused);
    assert_eq!(outcome(&world), Outcome::Good);
}

#[test]
fn a_release_that_is_replaced_within_its_monitor_period_counts_once_it_has_started() {
    for (has_started, expected) in [(true, "shop:2"), (false, "shop:1")] {
        let mut world = with_releases(1);
        deploy(&mut world, 2);
        world.settle();
        if has_started {
            world.run_workers();
        }
        assert_eq!(outcome(&world), Outcome::Unproven);
        deploy(&mut world, 3);
        assert_eq!(roll_back(&mut world), expected);
    }
}

#[test]
fn a_store_without_outcomes_gets_them_from_its_tasks() {
    for (crashes, expected, target) in [
        (false, Outcome::Good, "shop:2"),
        (true, Outcome::Failed, "shop:1"),
    ] {
        let mut world = with_releases(1);
        deploy(&mut world, 2);
        if crashes {
            crash(&mut world);
        } else {
            outlive_monitor(&mut world);
        }
        let stack = Stack::clone(world.view().stack_by_name("shop").unwrap());
        let revision = Revision::clone(world.view().revision(&web(&world).revision_key()).unwrap());
        let without_outcome = Revision {
            outcome: Outcome::Unproven,
            ..revision
        };
        let without_revisions = Stack {
            deployed: Default::default(),
            deployed_at: Some(stack.deploy_time()),
            ..stack.clone()
        };
        world.apply(vec![without_outcome.into(), without_revisions.into()]);

        assert_eq!(world.migrate(), 2);
        assert_eq!(world.migrate(), 0);
        let migrated = world.view().stack_by_name("shop").unwrap();
        assert_eq!(migrated.deployed, stack.deployed);
        assert_eq!(migrated.deploy_time(), stack.deploy_time());
        assert_eq!(outcome(&world), expected);
        deploy(&mut world, 3);
        assert_eq!(roll_back(&mut world), target);
    }
}

/// Returns a cluster on which the releases from 1 to `count` have run.
fn with_releases(count: u32) -> World {
    let mut world = World::new(1);
    add_node(&mut world, "n1");
    for release in 1..=count {
        deploy(&mut world, release);
        outlive_monitor(&mut world);
    }
    world
}

fn deploy(world: &mut World, release: u32) {
    let mut web = service("web", Mode::Replicated { replicas: 1 });
    web.task.container.image = format!("shop:{release}");
    let spec = StackSpec {
        name: "shop".into(),
        services: [("web".to_owned(), web)].into(),
        ..StackSpec::default()
    };
    world
        .request(&Request::DeployStack { spec, prune: true })
        .unwrap();
}

/// Rolls the stack back, and returns the image that it then has.
fn roll_back(world: &mut World) -> String {
    let request = Request::RollbackStack {
        reference: "shop".into(),
        to: None,
        prune: true,
    };
    world.request(&request).unwrap();
    web(world).spec.task.container.image
}

fn outlive_monitor(world: &mut World) {
    world.run_workers();
    world.pass(Duration::from_secs(6));
    world.run_workers();
}

/// Lets the newest task start, and fail at once.
fn crash(world: &mut World) {
    world.run_workers();
    let task = running_task(world).unwrap();
    world.end(&task, TaskState::Failed);
    world.run_workers();
}

fn running_task(world: &World) -> Option<TaskId> {
    let mut tasks = world.view().tasks();
    let task = tasks.find(|task| task.status.state == TaskState::Running)?;
    Some(task.id.clone())
}

fn outcome(world: &World) -> Outcome {
    world.view().revision(&web(world).revision_key()).unwrap().outcome
}

fn web(world: &World) -> Service {
    Service::clone(world.view().service_by_name("shop_web").unwrap())
}
