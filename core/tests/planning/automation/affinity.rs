//! Placement near and apart from other services.

use super::*;

/// Deploys the stack `s`. Each service is written as `NAME REPLICAS [RULE=SERVICE] [on=NODE] [by=LABEL]`.
fn stack(services: &[&str]) -> Request {
    let services = services.iter().map(|line| {
        let words: Vec<_> = line.split(' ').collect();
        let mut spec = replicated(words[0], words[1].parse().unwrap(), |spec| {
            spec.update.order = UpdateOrder::StartFirst;
        });
        for (key, value) in words[2..].iter().map(|word| word.split_once('=').unwrap()) {
            let rules = &mut spec.automation.affinity;
            match rules.lists().iter().position(|(name, _)| *name == key) {
                Some(index) => rules.lists_mut()[index].push(value.to_owned()),
                None if key == "by" => rules.by = Some(format!("node.labels.{value}")),
                None => spec
                    .task
                    .placement
                    .constraints
                    .push(format!("node.hostname=={value}")),
            }
        }
        (words[0].to_owned(), spec)
    });
    Request::DeployStack {
        spec: StackSpec {
            name: "s".to_owned(),
            services: services.collect(),
            ..StackSpec::default()
        },
        prune: true,
    }
}

#[test]
fn rules_filter_and_rank_nodes_and_zones_in_any_order_of_ids() {
    for (web, expected) in [
        ("web 6 near=db", [6, 0, 0, 0]),
        ("web 6 apart=db", [0, 2, 2, 2]),
        ("web 6 near=db by=zone", [3, 3, 0, 0]),
        ("web 6 apart=db by=zone", [0, 0, 3, 3]),
        ("web 6 prefer_near=db by=zone", [3, 3, 0, 0]),
        ("web 6 prefer_apart=db", [0, 2, 2, 2]),
        ("web 6 prefer_near=db on=n3", [0, 0, 0, 6]),
        ("web 6 apart=web", [1, 1, 1, 1]),
    ] {
        for seed in 2..6 {
            let mut world = cluster("aabb");
            world.ids = IdGen::from_number(seed);
            run(&mut world, &stack(&[web, "db 1 on=n0"]));
            assert_eq!(
                (spread(&world, "s_web"), spread(&world, "s_db")[0]),
                (expected.into(), 1),
                "{web}"
            );
        }
    }
}

#[test]
fn a_waiting_task_names_its_rule_and_starts_once_it_is_met_or_removed() {
    let mut world = cluster("aa");
    for db in ["db 0", "db 1"] {
        run(
            &mut world,
            &stack(&["web 2 apart=db apart=web", db, "side 1 near=db"]),
        );
    }
    assert_explains(&world, "s_db", "apart from s_web");
    assert_explains(&world, "s_side", "near s_db, which has no task");
    run(&mut world, &stack(&["web 2", "db 1", "side 1 near=db"]));
    assert_eq!(live(&world, "s_side")[0].status.state, TaskState::Running);
    run(&mut world, &stack(&["web 2 apart=db", "db 1"]));
    assert_eq!(spread(&world, "s_web"), [1, 1]);
    assert_explains(&world, "s_web", "(not apart from s_db)");
}

#[test]
fn updates_keep_neighbours_together_and_are_not_blocked_by_the_replaced_task() {
    let mut world = cluster("aabb");
    run(
        &mut world,
        &stack(&["cache 1", "web 1 near=cache", "db 2 apart=db by=zone"]),
    );
    for name in ["s_cache", "s_db"] {
        update(&mut world, name, |spec| spec.task.force_update += 1);
        assert!(
            live(&world, name)
                .iter()
                .all(|task| task.revision == 2 && task.status.state == TaskState::Running)
        );
    }
    let db = spread(&world, "s_db");
    assert_eq!(
        (spread(&world, "s_cache"), db[0] + db[1]),
        (spread(&world, "s_web"), 1)
    );
}

#[test]
fn impossible_rules_are_refused() {
    let mut world = cluster("aa");
    for (services, part) in [
        (&["a 1 near=x"][..], "no such service"),
        (&["a 1 near=a"], "itself"),
        (&["a 1 near=b apart=b", "b 1"], "both near and apart"),
        (&["a 1 near=b", "b 1 near=c", "c 1 near=a"], "cycle"),
        (
            &["a 1 near=b", "b 1 apart=a by=zone"],
            "s_b must be apart from s_a",
        ),
        (
            &["a 1 near=b near=c", "b 1 apart=c", "c 1"],
            "s_b must be apart from s_c",
        ),
    ] {
        assert_refused(&mut world, &stack(services), part);
    }
    run(&mut world, &stack(&["a 1 near=b by=zone", "b 1 apart=a on=n0"]));
    assert_eq!(spread(&world, "s_a"), [0, 1]);
}

#[test]
fn replicas_without_data_make_way_for_a_task_that_has_no_choice() {
    for (before, added, expected) in [
        (&["a 1"][..], "app 1 near=a on=n1", [0, 1]),
        // The whole chain moves, and so does another follower.
        (&["a 1 near=b", "b 1", "c 1 near=b"], "app 1 near=a on=n1", [0, 1]),
        (&["a 1"], "app 1 apart=a on=n0", [0, 1]),
        // No rule that holds is broken.
        (&["a 1", "b 1 near=a on=n0"], "app 1 near=a on=n1", [1, 0]),
    ] {
        let mut world = cluster("a");
        run(&mut world, &stack(before));
        join(&mut world, 'a');
        run(&mut world, &stack(&[before, &[added]].concat()));
        pass(&mut world, 5);
        for line in before {
            assert_eq!(
                spread(&world, &format!("s_{}", &line[..1])),
                expected,
                "{before:?} {added}"
            );
        }
        let running: usize = spread(&world, "s_app").iter().sum();
        assert_eq!(running, expected[1], "{before:?} {added}");
    }
}

#[test]
fn a_shared_volume_is_created_where_the_rules_of_its_users_allow() {
    for seed in 2..8 {
        let mut world = cluster("aaa");
        world.ids = IdGen::from_number(seed);
        let mut request = stack(&["cache 1 on=n2", "db 1 near=cache", "migrate 1"]);
        if let Request::DeployStack { spec, .. } = &mut request {
            for service in spec.services.values_mut().skip(1) {
                service.task.container.mounts.push(Mount {
                    source: MountSource::volume(Some("s_data".to_owned()), false),
                    target: "/data".to_owned(),
                    read_only: false,
                });
            }
        }
        run(&mut world, &request);
        assert_eq!(
            [spread(&world, "s_db"), spread(&world, "s_migrate")],
            [[0, 0, 1]; 2]
        );
    }
}
