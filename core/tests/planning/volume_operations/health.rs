//! Node conditions, the tasks that they move or leave with their data, and the problems that result.

use super::groups::{calm, deploy, hosts, on_first_node};
use super::*;
use shoal_core::model::NodeCondition;

fn report(world: &mut World, node: &NodeId, condition: Option<NodeCondition>) {
    let mut description = world.view().node(node).unwrap().description.clone().unwrap();
    (description.conditions, description.problems) = (condition.into_iter().collect(), Vec::new());
    world.open_session(node, description);
    world.settle();
}

fn crash(world: &mut World, name: &str) {
    let view = world.view().clone();
    let mut tasks = view.tasks_of_service(&view.service_by_name(name).unwrap().id);
    world.end(
        &tasks.find(|it| it.status.state == TaskState::Running).unwrap().id,
        TaskState::Failed,
    );
    calm(world);
}

#[test]
fn only_tasks_that_can_run_elsewhere_leave_an_unhealthy_node() {
    for condition in NodeCondition::ALL {
        let (mut world, one, _) = on_first_node(&[
            "web replicas=2",
            "db volume=a",
            "fixed on=n1",
            "vpn",
            "side joins=vpn volume=b",
        ]);
        assert_eq!(world.problems(), [""; 0]);
        report(&mut world, &one, Some(condition));
        calm(&mut world);
        assert_eq!(hosts(&world, "s_web"), ["n2"]);
        for name in ["s_db", "s_fixed", "s_vpn", "s_side"] {
            assert_eq!(hosts(&world, name), ["n1"], "{name}");
        }
        crash(&mut world, "s_db");
        assert_eq!(
            world.problems(),
            [
                &format!("node n1: {}", condition.name()),
                "service s_db: replicas-missing"
            ]
        );
        report(&mut world, &one, None);
        world.take_over();
        calm(&mut world);
        assert_eq!(
            [hosts(&world, "s_web"), hosts(&world, "s_db"), world.problems()].concat(),
            ["n2", "n1"]
        );
    }
}

#[test]
fn a_condition_on_all_nodes_evicts_nothing_until_one_recovers() {
    let (mut world, one, two) = on_first_node(&["web"]);
    for node in [&one, &two] {
        report(&mut world, node, Some(NodeCondition::DataPathDead));
    }
    calm(&mut world);
    assert!(world.view().nodes().all(|it| it.is_active()) && world.view().tasks().count() == 1);
    report(&mut world, &two, None);
    calm(&mut world);
    assert_eq!(hosts(&world, "s_web"), ["n2"]);
}

#[test]
fn a_flapping_node_loses_its_tasks_once_and_then_stays_avoided() {
    let (mut world, one, _) = on_first_node(&["web"]);
    let mut flap = |seconds| {
        for condition in [Some(NodeCondition::DiskFull), None] {
            report(&mut world, &one, condition);
            world.pass(Duration::from_secs(seconds));
            world.run_workers();
        }
        (
            world.view().tasks().count(),
            world.view().node(&one).unwrap().is_active(),
        )
    };
    assert_eq!(
        [5, 5, 30, 30, 30].map(&mut flap),
        [(1, true), (1, true), (2, true), (2, false), (2, false)]
    );
}

#[test]
fn a_service_that_keeps_crashing_is_a_problem_until_it_is_corrected() {
    let (mut world, ..) = on_first_node(&["web"]);
    for _ in 0..3 {
        assert_eq!(world.problems(), [""; 0]);
        crash(&mut world, "s_web");
    }
    assert_eq!(world.problems(), ["service s_web: crash-loop"]);
    deploy(&mut world, &["web image=web:2"]).unwrap();
    assert_eq!(world.problems(), [""; 0]);
}

#[test]
fn a_global_service_without_a_node_is_a_problem_and_a_periodic_one_only_if_it_fails() {
    let (mut world, ..) = on_first_node(&["web"]);
    let mut periodic = service("tick", 1, volume("a"));
    periodic.task.restart.delay = Some(Duration::from_secs(3600));
    create(&mut world, periodic.clone());
    let id = world.view().service_by_name("tick").unwrap().id.clone();
    let task = world.view().tasks_of_service(&id).next().unwrap().id.clone();
    world.end(&task, TaskState::Complete);
    calm(&mut world);
    assert_eq!(world.problems(), [""; 0]);
    periodic.name = "tock".to_owned();
    create(&mut world, periodic.clone());
    world.run_workers();
    crash(&mut world, "tock");
    (periodic.name, periodic.mode) = ("agent".to_owned(), Mode::Global);
    periodic.task.placement.constraints = vec!["node.hostname==n9".to_owned()];
    create(&mut world, periodic);
    assert_eq!(
        world.problems(),
        ["service agent: replicas-missing", "service tock: crash-loop"]
    );
}
