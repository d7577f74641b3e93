//! Tests that the store keeps the identities of data, and that tasks follow them.

use super::{
    data::{add_node, create, nodes_of, service, volume, why},
    world::World,
};
use shoal_core::{data::volumes::identity, model::*, plan::planner::PlannerInput, request::Request};

fn id(number: u64) -> DataId {
    DataId::mint(&mut IdGen::from_number(number))
}

pub(super) fn describe(world: &mut World, node: &NodeId, change: impl FnOnce(&mut NodeDescription)) {
    let mut description = world.view().node(node).unwrap().description.clone().unwrap();
    change(&mut description);
    let names = description.data.keys().filter(|name| !name.starts_with('/'));
    world.workers.get_mut(node).unwrap().volumes = names.cloned().collect();
    world.open_session(node, description);
    world.settle();
}

/// Reports data with the identity `number`. It is empty unless it has a writer.
pub(super) fn report(world: &mut World, node: &NodeId, name: &str, number: u64, writer: Option<(&str, u32)>) {
    let record = DataRecord {
        id: id(number),
        missing: false,
        filled: writer.is_some(),
        writers: writer
            .into_iter()
            .map(|(name, slot)| (name.to_owned(), slot))
            .collect(),
        database: None,
        owner: None,
    };
    describe(world, node, |it| drop(it.data.insert(name.to_owned(), record)));
}

fn stop(world: &mut World, node: &NodeId) {
    world.workers.get_mut(node).unwrap().silent = true;
    let view = world.store.snapshot();
    let node = node.clone();
    world
        .planner
        .handle(&view, PlannerInput::Goodbye { node }, world.now)
        .unwrap();
    world.settle();
}

fn three_nodes() -> (World, [NodeId; 3]) {
    let mut world = World::new(1);
    let nodes = ["n1", "n2", "n3"].map(|name| add_node(&mut world, name));
    (world, nodes)
}

#[test]
fn a_record_ends_only_when_its_node_releases_it() {
    let (mut world, [_, two, _]) = three_nodes();
    let state = |world: &World| {
        let record = identity::record(world.view().node(&two).unwrap(), "data");
        record.map(|record| (record.id.clone(), record.missing))
    };
    report(&mut world, &two, "data", 1, None);
    describe(&mut world, &two, |it| it.data.clear());
    assert_eq!(state(&world), Some((id(1), true)));
    create(&mut world, service("db", 1, volume("data")));
    let assignments = world.sessions.open(&world.store.snapshot(), &two).full();
    assert_eq!(assignments.tasks[0].data, [("data".to_owned(), id(1))].into());

    report(&mut world, &two, "data", 2, None);
    assert_eq!(state(&world), Some((id(1), true)));
    describe(&mut world, &two, |it| {
        (it.data, it.released_data) = ([].into(), [id(1)].into());
    });
    assert_eq!(state(&world), None);
}

#[test]
fn a_copy_that_has_moved_while_its_stack_was_down_still_holds_back_an_empty_one() {
    let (mut world, [one, two, _]) = three_nodes();
    report(&mut world, &one, "shop_data", 1, Some(("shop_db", 1)));
    report(&mut world, &two, "shop_data", 1, None);
    describe(&mut world, &one, |it| {
        (it.data, it.released_data) = ([].into(), [id(1)].into());
    });
    report(&mut world, &two, "shop_data", 1, None);
    let mut renamed = service("shop_main", 1, volume("shop_data"));
    renamed.task.placement.constraints = vec!["node.hostname==n1".to_owned()];
    create(&mut world, renamed);
    assert_eq!(nodes_of(&world, "shop_main"), [None]);
    let reason = why(&world, "shop_main");
    assert!(reason.contains("n2"), "{reason}");
}

#[test]
fn recreated_replicas_find_their_own_copies() {
    for (name, source) in [
        ("data", volume("data")),
        ("/srv/db", MountSource::bind("/srv/db", true)),
    ] {
        for first in 0..3 {
            let (mut world, mut nodes) = three_nodes();
            nodes.rotate_left(first);
            report(&mut world, &nodes[0], name, 1, Some(("db", 1)));
            report(&mut world, &nodes[1], name, 2, Some(("db", 2)));
            report(&mut world, &nodes[2], name, 3, None);
            create(&mut world, service("db", 2, source.clone()));
            let placed = &world.view().service_by_name("db").unwrap().volume_nodes;
            assert_eq!([&placed[&1].node, &placed[&2].node], [&nodes[0], &nodes[1]]);
        }
    }
}

#[test]
fn a_new_sharer_does_not_draw_a_recreated_service_away_from_its_data() {
    // The tasks are placed in the order of their services' ids.
    for seed in 0..8 {
        let mut world = World::new(seed);
        let [_, two] = ["n1", "n2"].map(|name| add_node(&mut world, name));
        report(&mut world, &two, "data", 1, Some(("shop_db", 1)));
        let mut pinned = service("dump", 1, volume("data"));
        pinned.task.placement.constraints = vec!["node.hostname==n1".to_owned()];
        let spec = StackSpec {
            name: "shop".to_owned(),
            services: [
                ("db".to_owned(), service("db", 1, volume("data"))),
                ("dump".to_owned(), pinned),
            ]
            .into(),
            ..StackSpec::default()
        };
        world
            .request(&Request::DeployStack { spec, prune: false })
            .unwrap();
        world.run_workers();
        assert_eq!(nodes_of(&world, "shop_db"), [Some(two)]);
        assert!(why(&world, "shop_dump").contains("shared with shop_db on node n2"));
    }
}

#[test]
fn a_copy_that_a_replica_has_left_behind_is_a_problem() {
    let (mut world, [one, two, _]) = three_nodes();
    report(&mut world, &one, "data", 1, Some(("db", 1)));
    create(&mut world, service("db", 1, volume("data")));
    assert_eq!(world.problems(), [""; 0]);
    report(&mut world, &two, "data", 2, Some(("db", 1)));
    assert_eq!(world.problems(), ["volume data: data-split"]);
}

#[test]
fn two_copies_that_could_be_the_data_need_a_choice() {
    for writer in ["db", "removed"] {
        let (mut world, [one, two, _]) = three_nodes();
        report(&mut world, &one, "data", 1, Some((writer, 1)));
        report(&mut world, &two, "data", 2, Some((writer, 1)));
        create(&mut world, service("db", 1, volume("data")));
        assert!(why(&world, "db").contains("each have a different volume data"));
        describe(&mut world, &one, |it| {
            (it.data, it.released_data) = ([].into(), [id(1)].into());
        });
        assert_eq!(nodes_of(&world, "db"), [Some(two)]);
    }
}

#[test]
fn a_deploy_warns_that_its_task_will_wait_for_a_choice_between_copies() {
    let (mut world, [one, two, _]) = three_nodes();
    report(&mut world, &one, "data", 1, Some(("shop_db", 1)));
    report(&mut world, &two, "data", 2, Some(("shop_db", 1)));
    let spec = StackSpec {
        name: "shop".into(),
        services: [("db".to_owned(), service("db", 1, volume("data")))].into(),
        ..StackSpec::default()
    };
    let text = super::deploys::review(&mut world, spec);
    assert!(
        text.contains("the task of shop_db waits, because nodes"),
        "{text}"
    );
}

#[test]
fn a_task_waits_if_its_data_is_split_or_excluded() {
    let (mut world, [one, two, _]) = three_nodes();
    report(&mut world, &one, "data", 1, Some(("db", 1)));
    report(&mut world, &two, "log", 2, Some(("db", 1)));
    let mut spec = service("db", 1, volume("data"));
    spec.task.container.mounts.push(Mount {
        source: volume("log"),
        target: "/log".to_owned(),
        read_only: false,
    });
    create(&mut world, spec);
    assert!(why(&world, "db").contains("the task's other data is on node"));

    report(&mut world, &one, "files", 3, Some(("web", 1)));
    let mut spec = service("web", 1, volume("files"));
    spec.task.placement.constraints = vec!["node.hostname==n2".to_owned()];
    create(&mut world, spec);
    assert!(why(&world, "web").contains("volume files is on node n1, which is not eligible"));
}

#[test]
fn a_machine_that_joins_again_must_have_the_same_data() {
    for (mode, slot) in [(Mode::Replicated { replicas: 1 }, 1), (Mode::Global, 0)] {
        let mut world = World::new(1);
        let old = add_node(&mut world, "n1");
        report(&mut world, &old, "data", 1, Some(("db", slot)));
        create(
            &mut world,
            ServiceSpec {
                mode,
                ..service("db", 1, volume("data"))
            },
        );
        world.run_workers();
        stop(&mut world, &old);
        let new = add_node(&mut world, "n1");
        report(&mut world, &new, "data", 2, None);
        world.run_workers();
        assert!(why(&world, "db").contains("volume data is on node n1, which is not reachable"));
        describe(&mut world, &new, |it| {
            (it.data, it.released_data) = ([].into(), [id(2)].into());
        });
        report(&mut world, &new, "data", 1, Some(("db", slot)));
        assert!(
            world
                .view()
                .tasks_on_node(&new)
                .any(|task| task.status.state >= TaskState::Assigned)
        );
    }
}
