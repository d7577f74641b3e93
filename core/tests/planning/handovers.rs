//! Tests of when an old task stops for its successor, and of the changes that replace no task.

use super::data::{self, add_node, set_availability};
use super::shop::{Shop, app, port, web};
use shoal_core::{model::*, request::Request};
use std::time::Duration;

type Edit = fn(&mut ServiceSpec);

/// Settings with which two tasks of the service fit on a node, and settings with which they do not.
const NEEDS: [Edit; 5] = [
    |_| {},
    |spec| {
        spec.task.container.mounts = data::service("db", 1, data::volume("tables"))
            .task
            .container
            .mounts;
    },
    |spec| spec.ports.push(port(PortMode::Host)),
    |spec| spec.task.reservations.memory = Bytes(6 << 30),
    |spec| spec.task.placement.max_replicas_per_node = 1,
];

fn each_setting(test: impl Fn(Shop)) {
    for needs in NEEDS {
        for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
            let mut spec = app("db");
            spec.update.order = order;
            needs(&mut spec);
            test(Shop::running([spec]));
        }
    }
}

#[test]
fn a_task_runs_until_its_successors_node_has_the_image() {
    each_setting(|mut shop| {
        let before = shop.task_ids("db");
        shop.set_downloading(true);
        shop.release("app:2-slow").pass(120).waits("shop_db");
        assert_eq!(shop.task_ids("db"), before);
        shop.set_downloading(false);
        shop.succeeds();
        assert_eq!(shop.images("db"), ["app:2-slow"]);
    });
}

#[test]
fn a_failed_download_leaves_the_old_task_serving() {
    each_setting(|mut shop| {
        let before = shop.task_ids("db");
        shop.release("app:2-missing").fails("shop_db");
        assert_eq!(shop.pass(70).task_ids("db"), before);
        shop.roll_back("db").unwrap().succeeds();
        assert_eq!(shop.task_ids("db"), before);
    });
}

#[test]
fn stop_first_never_runs_two_tasks_of_a_slot() {
    let mut shop = Shop::running([app("db")]);
    shop.release("app:2").world.settle();
    while shop.world.step_workers() {
        let states = shop
            .world
            .workers
            .values()
            .flat_map(|worker| worker.states.values());
        let processes = states.filter(|state| matches!(state, TaskState::Starting | TaskState::Running));
        assert!(processes.count() <= 1);
        shop.world.settle();
    }
    assert_eq!(shop.images("db"), ["app:2"]);
}

#[test]
fn a_start_first_task_serves_until_its_successor_listens() {
    let mut shop = Shop::new([web()]);
    shop.edit("web").update.order = UpdateOrder::StartFirst;
    shop.deploy().succeeds();
    shop.release("app:2-deaf").fails("accepts no connections");
    assert_eq!(shop.pass(120).images("web"), ["app:1", "app:2-deaf"]);
    shop.release("app:3").succeeds();
    assert_eq!(shop.images("web"), ["app:3"]);
}

#[test]
fn a_drain_and_a_removal_wait_for_no_image() {
    for is_drain in [true, false] {
        let mut shop = Shop::running([app("db")]);
        let home = shop.tasks("db")[0].node.clone().unwrap();
        add_node(&mut shop.world, "n2");
        shop.set_downloading(true);
        shop.release("app:2-slow").pass(1);
        if is_drain {
            set_availability(&mut shop.world, &home, Availability::Drain);
        } else {
            let reference = "shop_db".to_owned();
            shop.request(&Request::RemoveService { reference }).unwrap();
        }
        let mut tasks = shop.pass(1).world.view().tasks();
        assert!(
            tasks.all(|task| task.status.state != TaskState::Running),
            "drain: {is_drain}"
        );
    }
}

#[test]
fn a_change_without_effect_on_a_container_replaces_none() {
    let edits: [Edit; 4] = [
        |spec| {
            spec.task.restart.delay = Some(Duration::from_secs(5));
            spec.task.restart.max_attempts = Some(0);
            spec.task.container.stop_grace = Some(Duration::from_secs(10));
        },
        |spec| spec.task.restart.condition = RestartCondition::OnFailure,
        |spec| spec.task.container.stop_signal = Some("SIGINT".to_owned()),
        |spec| {
            spec.task
                .placement
                .constraints
                .push("node.hostname==n1".to_owned());
        },
    ];
    let mut shop = Shop::running([web()]);
    let before = shop.task_ids("web");
    for edit in edits {
        shop.update("web", false, edit).succeeds();
        assert_eq!(shop.task_ids("web"), before);
        assert_eq!(shop.tasks("web")[0].revision, shop.service("web").revision);
    }
    shop.update("web", true, |_| {}).succeeds();
    assert_ne!(shop.task_ids("web"), before);
}

#[test]
fn a_new_constraint_moves_only_the_tasks_that_break_it() {
    let mut shop = Shop::new([web()]);
    let kept = add_node(&mut shop.world, "n2");
    shop.edit("web").mode = Mode::Replicated { replicas: 2 };
    shop.deploy().succeeds();
    let before = shop.tasks("web");
    shop.edit("web")
        .task
        .placement
        .constraints
        .push("node.hostname==n2".to_owned());
    shop.deploy().succeeds();
    for task in before {
        assert_eq!(
            shop.task_ids("web").contains(&task.id),
            task.node.as_ref() == Some(&kept)
        );
    }
}

#[test]
fn replacing_all_replicas_at_once_keeps_them_spread() {
    let mut shop = Shop::new([web()]);
    add_node(&mut shop.world, "n2");
    shop.edit("web").mode = Mode::Replicated { replicas: 4 };
    shop.edit("web").update.parallelism = 0;
    for release in 1..8 {
        shop.release(&format!("app:{release}")).succeeds();
        let tasks = shop.tasks("web");
        assert_eq!(tasks.iter().filter(|task| task.node == tasks[0].node).count(), 2);
    }
}
