//! Requested and automatic rebalancing.

use super::*;
use proptest::prelude::*;
use shoal_core::{plan::rebalancer, request::AutomationChange};

fn rebalance() -> Request {
    Request::ChangeAutomation(AutomationChange::Rebalance {
        reference: "web".to_owned(),
    })
}

fn planned(world: &World) -> usize {
    rebalancer::plan(world.view(), &service(world, "web"), world.now)
        .unwrap()
        .len()
}

#[test]
fn three_of_twelve_replicas_move_to_a_fourth_node_in_the_update_order() {
    for (order, lowest) in [(UpdateOrder::StartFirst, 12), (UpdateOrder::StopFirst, 11)] {
        let mut world = cluster("aaa");
        create(&mut world, "web", 12, |spec| spec.update.order = order);
        join(&mut world, 'a');
        assert_eq!(planned(&world), 3);
        world.request(&rebalance()).unwrap();
        let running = (0..50).map(|second| {
            if second == 14 {
                world.take_over();
            }
            world.step_workers();
            world.pass(Duration::from_secs(1));
            spread(&world, "web").iter().sum::<usize>()
        });
        assert_eq!(running.min(), Some(lowest));
        assert_eq!(
            (spread(&world, "web"), world.view().tasks().count()),
            (vec![3; 4], 15)
        );
        assert_explains(&world, "web", "completed, 3 moved");
    }
}

#[test]
fn an_automatic_rebalance_waits_five_minutes_and_stops_at_a_failure() {
    let mut world = cluster("a");
    create(&mut world, "web", 4, |spec| {
        (spec.automation.rebalance, spec.update.order) = (true, UpdateOrder::StartFirst);
    });
    let before = live(&world, "web");
    join(&mut world, 'a');
    pass(&mut world, 299);
    assert_eq!(live(&world, "web"), before);
    world.pass(Duration::from_secs(31));
    let (task, _) = service(&world, "web").active_rebalance().unwrap().moving[0].clone();
    world.end(&task, TaskState::Rejected);
    pass(&mut world, 100);
    assert_eq!(live(&world, "web"), before);
    assert_explains(&world, "web", "does not run on n1: it went wrong");
    run(&mut world, &rebalance());
    pass(&mut world, 20);
    assert_eq!(spread(&world, "web"), [2, 2]);
}

#[test]
fn a_rebalance_waits_for_an_update_and_survives_scaling() {
    let mut world = cluster("a");
    create(&mut world, "web", 6, |_| ());
    join(&mut world, 'a');
    run(&mut world, &rebalance());
    update(&mut world, "web", |spec| spec.task.force_update += 1);
    assert_explains(&world, "web", "waiting for the update");
    join(&mut world, 'a');
    pass(&mut world, 6);
    update(&mut world, "web", |spec| {
        spec.mode = Mode::Replicated { replicas: 0 }
    });
    assert_explains(&world, "web", "Rebalance: completed");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_rebalance_makes_the_planned_moves_and_leaves_none(
        old in "[ab]{1,3}", new in "[abcx]{1,4}", replicas in 1..16_u32, parallelism in 0..3_u32, by_zone: bool,
    ) {
        let mut world = cluster(&old);
        create(&mut world, "web", replicas, |spec| {
            (spec.update.parallelism, spec.update.monitor) = (parallelism, Duration::ZERO);
            let placement = &mut spec.task.placement;
            placement.constraints.push("node.labels.zone not in (x)".to_owned());
            placement.preferences.extend(by_zone.then(|| Preference::Spread("node.labels.zone".to_owned())));
        });
        new.chars().for_each(|zone| join(&mut world, zone));
        let before = spread(&world, "web");
        let moves = planned(&world);
        run(&mut world, &rebalance());
        assert_explains(&world, "web", &format!("completed, {moves} moved"));
        let after = spread(&world, "web");
        let gained: usize = after.iter().zip(before).map(|(is, was)| is.saturating_sub(was)).sum();
        prop_assert_eq!((planned(&world), gained), (0, moves));
        let zones = old.chars().chain(new.chars());
        let counts: Vec<_> = zones.zip(after).filter(|(zone, _)| *zone != 'x').map(|(_, count)| count).collect();
        prop_assert_eq!(counts.iter().sum::<usize>(), usize::try_from(replicas).unwrap());
        prop_assert!(by_zone || counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1);
    }
}
