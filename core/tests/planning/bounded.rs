//! Tests that every kind of large request is planned in bounded turns, and that small requests proceed meanwhile.
//!
//! Most tests scale the problem down: the services are many times larger than the turn's budget.

use super::world::{self, World};
use shoal_core::{
    model::*,
    request::{Request, limits::MAX_REPLICAS, rejection::RejectionCode},
};
use std::collections::BTreeSet;

const BUDGET: usize = 30;
const REPLICAS: u32 = 450;

/// The turns within which a new service of one task must be placed.
const SMALL_TURNS: usize = 3;

fn cluster(nodes: u32) -> World {
    let mut world = World::new(5);
    world.checked = false;
    for number in 0..nodes {
        let (node, description) = world::node(&mut world.ids, &format!("n{number}"));
        world.add_node(node, description);
    }
    world.settle();
    world.budget = BUDGET;
    world
}

fn large(mode: Mode) -> ServiceSpec {
    let mut spec = world::service("large", mode);
    spec.update.parallelism = 0;
    spec.rollback.parallelism = 0;
    spec
}

fn replicated(replicas: u32) -> ServiceSpec {
    large(Mode::Replicated { replicas })
}

fn job(completions: u32) -> ServiceSpec {
    world::service(
        "large",
        Mode::ReplicatedJob {
            completions,
            concurrent: completions,
        },
    )
}

fn scale(replicas: u32) -> Request {
    Request::ScaleServices {
        scales: vec![("large".to_owned(), replicas)],
    }
}

fn deploy(services: impl IntoIterator<Item = (&'static str, u32)>) -> Request {
    let service = |(name, replicas): (&str, u32)| {
        (
            name.to_owned(),
            world::service(name, Mode::Replicated { replicas }),
        )
    };
    let spec = StackSpec {
        name: "app".to_owned(),
        services: services.into_iter().map(service).collect(),
        ..StackSpec::default()
    };
    Request::DeployStack { spec, prune: false }
}

/// Runs one turn, checks its size, and returns whether work remains. Replacing a task takes two changes.
fn bounded_turn(world: &mut World) -> bool {
    let before = world.changes;
    let more = world.turn();
    assert!(
        world.changes - before <= 2 * world.budget,
        "{} changes",
        world.changes - before
    );
    more
}

/// Makes a request that changes few objects itself, and plans it to the end while the workers follow.
fn run(world: &mut World, request: &Request) {
    start(world, request);
    finish(world);
}

fn start(world: &mut World, request: &Request) {
    let before = world.changes;
    world.request(request).unwrap();
    assert!(world.changes - before < 10);
    assert!(bounded_turn(world), "the request is not large");
}

fn finish(world: &mut World) {
    while bounded_turn(world) || world.step_workers() {}
}

/// Like `run`, but checks that a small service overtakes the request.
fn run_with_small_request(world: &mut World, request: &Request) {
    start(world, request);
    check_small_request(world);
    finish(world);
}

fn check_small_request(world: &mut World) {
    let name = format!("small{}", world.changes);
    let spec = world::service(&name, Mode::Replicated { replicas: 1 });
    world.request(&Request::CreateService { spec }).unwrap();
    for _ in 0..SMALL_TURNS {
        assert!(bounded_turn(world), "the large request has finished already");
    }
    assert_eq!(count(world, &name, |task| task.node.is_some()), 1);
}

fn count(world: &World, service: &str, is_counted: impl Fn(&Task) -> bool) -> u32 {
    let id = &world.view().service_by_name(service).unwrap().id;
    let tasks = world.view().tasks_of_service(id).filter(|task| is_counted(task));
    tasks.count().try_into().unwrap()
}

fn is_running(task: &Task) -> bool {
    task.status.state == TaskState::Running
}

fn version(world: &World) -> Version {
    world.view().service_by_name("large").unwrap().meta.version
}

#[test]
fn create_scale_and_remove() {
    let mut world = cluster(10);
    run_with_small_request(
        &mut world,
        &Request::CreateService {
            spec: replicated(REPLICAS),
        },
    );
    assert_eq!(count(&world, "large", is_running), REPLICAS);
    for replicas in [10, REPLICAS] {
        run_with_small_request(&mut world, &scale(replicas));
        assert_eq!(count(&world, "large", |_| true), replicas);
    }
    run_with_small_request(
        &mut world,
        &Request::RemoveService {
            reference: "large".to_owned(),
        },
    );
    assert_eq!(world.view().task_count(), world.view().service_count());
}

#[test]
fn update_and_rollback_of_all_replicas_at_once() {
    let mut world = cluster(10);
    run(
        &mut world,
        &Request::CreateService {
            spec: replicated(REPLICAS),
        },
    );
    let runs = |revision| move |task: &Task| is_running(task) && task.revision == revision;
    let reference = "large".to_owned();
    let mut spec = replicated(REPLICAS);
    spec.task.container.image = "web:2".to_owned();
    let update = Request::UpdateService {
        reference,
        version: version(&world),
        spec,
        force: false,
    };
    run_with_small_request(&mut world, &update);
    assert_eq!(count(&world, "large", runs(2)), REPLICAS);
    let rollback = Request::RollbackService {
        reference: "large".to_owned(),
        version: version(&world),
        to: None,
    };
    run_with_small_request(&mut world, &rollback);
    assert_eq!(count(&world, "large", runs(2)), 0);
    assert_eq!(count(&world, "large", is_running), REPLICAS);
}

#[test]
fn stack_deploy_and_removal() {
    let mut world = cluster(10);
    run_with_small_request(&mut world, &deploy([("large", REPLICAS)]));
    assert_eq!(count(&world, "app_large", is_running), REPLICAS);
    run_with_small_request(
        &mut world,
        &Request::RemoveStack {
            reference: "app".to_owned(),
        },
    );
    assert_eq!(world.view().task_count(), world.view().service_count());
}

#[test]
fn drain_of_a_full_node() {
    let mut world = cluster(2);
    run(
        &mut world,
        &Request::CreateService {
            spec: replicated(REPLICAS),
        },
    );
    let node = world.view().nodes().next().unwrap().clone();
    let drain = Request::UpdateNode {
        reference: node.id.to_string(),
        version: node.meta.version,
        spec: NodeSpec {
            availability: Availability::Drain,
            ..node.spec.clone()
        },
    };
    start(&mut world, &drain);
    // The planner examines a changed node's tasks before all other work.
    while count(&world, "large", |_| true) == REPLICAS {
        assert!(bounded_turn(&mut world));
    }
    check_small_request(&mut world);
    finish(&mut world);
    let has_moved = |task: &Task| is_running(task) && task.node.as_ref() != Some(&node.id);
    assert_eq!(count(&world, "large", has_moved), REPLICAS);
}

#[test]
fn global_service() {
    let mut world = cluster(200);
    run_with_small_request(
        &mut world,
        &Request::CreateService {
            spec: large(Mode::Global),
        },
    );
    assert_eq!(count(&world, "large", is_running), 200);
}

#[test]
fn job_and_its_smaller_rerun() {
    let mut world = cluster(10);
    run_with_small_request(&mut world, &Request::CreateService { spec: job(REPLICAS) });
    assert_eq!(count(&world, "large", is_running), REPLICAS);
    run_with_small_request(&mut world, &scale(10));
    assert_eq!(count(&world, "large", is_running), 10);
}

#[test]
fn one_more_replica_takes_one_turn() {
    let mut world = cluster(10);
    run(
        &mut world,
        &Request::CreateService {
            spec: replicated(REPLICAS),
        },
    );
    world.request(&scale(REPLICAS + 1)).unwrap();
    assert!(!world.turn());
    assert_eq!(count(&world, "large", |task| task.node.is_some()), REPLICAS + 1);
}

#[test]
fn the_limit_is_accepted_and_more_is_refused_at_once() {
    let requests: [fn(u32) -> Request; 4] = [
        |replicas| Request::CreateService {
            spec: replicated(replicas),
        },
        |completions| Request::CreateService {
            spec: job(completions),
        },
        |replicas| deploy([("one", replicas - 1), ("two", 1)]),
        scale,
    ];
    for request in requests {
        let mut world = cluster(10);
        if matches!(request(1), Request::ScaleServices { .. }) {
            world
                .request(&Request::CreateService { spec: replicated(0) })
                .unwrap();
        }
        let before = world.changes;
        let refusal = world.request(&request(MAX_REPLICAS + 1)).unwrap_err();
        assert!(matches!(
            refusal.code,
            RejectionCode::Invalid | RejectionCode::TooLarge
        ));
        assert!(refusal.to_string().contains("at most 100000"), "{refusal}");
        assert_eq!(world.changes, before);
        start(&mut world, &request(MAX_REPLICAS));
        check_small_request(&mut world);
    }
}

/// Returns a cluster with a large service of which only ten tasks fit.
fn cluster_with_unplaced_tasks() -> World {
    let mut world = cluster(10);
    let mut spec = replicated(REPLICAS);
    spec.task.placement.max_replicas_per_node = 1;
    run(&mut world, &Request::CreateService { spec });
    assert_eq!(count(&world, "large", is_running), 10);
    world
}

#[test]
fn filling_one_free_place_takes_one_turn_however_many_tasks_wait() {
    let mut world = cluster_with_unplaced_tasks();
    let (node, description) = world::node(&mut world.ids, "new");
    world.add_node(node, description);
    assert!(!world.turn());
    assert_eq!(count(&world, "large", |task| task.node.is_some()), 11);
}

#[test]
fn unplaced_tasks_do_not_start_while_they_are_being_removed() {
    let reference = "large".to_owned();
    for request in [Request::RemoveService { reference }, scale(0)] {
        let mut world = cluster_with_unplaced_tasks();
        let placed = |world: &World| -> BTreeSet<TaskId> {
            let tasks = world.view().tasks().filter(|task| task.node.is_some());
            tasks.map(|task| task.id.clone()).collect()
        };
        let before = placed(&world);
        start(&mut world, &request);
        while world.step_workers() | bounded_turn(&mut world) {
            assert!(placed(&world).is_subset(&before), "{request:?}");
        }
        assert_eq!(world.view().task_count(), 0);
    }
}

#[test]
fn small_services_are_placed_while_many_waiting_tasks_get_a_node() {
    let mut world = cluster(0);
    let spec = replicated(REPLICAS);
    run(&mut world, &Request::CreateService { spec });
    let (node, description) = world::node(&mut world.ids, "new");
    world.add_node(node, description);
    // Service ids are random, so these are scheduled both before and after the large one.
    for _ in 0..4 {
        check_small_request(&mut world);
    }
    finish(&mut world);
    assert_eq!(count(&world, "large", is_running), REPLICAS);
}
