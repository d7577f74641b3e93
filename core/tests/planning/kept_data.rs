//! Tests of the replicas that share a volume, of anonymous volumes that tie a replica, and of the rights to deleted volumes.

use super::{
    data::{add_node, create, nodes_of, service, volume, why},
    data_identity::{describe, report},
    world::World,
};
use shoal_core::{
    data::volumes::anonymous,
    model::*,
    plan::planner::PlannerInput,
    request::{
        OperationRequest, Request, RunOptions, RunSource, ServiceChange, UserChange, VolumeChange,
        rejection::RejectionCode,
    },
    review::{
        Finding, FindingCode,
        data::{DataReview, NodeSurvey, Survey},
    },
};
use std::collections::BTreeSet;

type Edit = fn(&mut ServiceSpec);

const HOST_PORT: PublishedPort = PublishedPort {
    target: 80,
    published: 8080,
    published_last: 0,
    protocol: Protocol::Tcp,
    mode: PortMode::Host,
    host_ip: None,
};

fn three_nodes() -> (World, [NodeId; 3]) {
    let mut world = World::new(1);
    let nodes = ["n1", "n2", "n3"].map(|name| add_node(&mut world, name));
    (world, nodes)
}

fn node_count(world: &World, name: &str) -> usize {
    BTreeSet::from_iter(nodes_of(world, name).into_iter().map(Option::unwrap)).len()
}

fn findings(world: &mut World, request: &Request) -> Vec<Finding> {
    let findings = world.findings(request);
    world.run_workers();
    findings
}

fn scale(world: &mut World, name: &str, replicas: u32) -> Vec<FindingCode> {
    let scales = vec![(name.to_owned(), replicas)];
    findings(world, &Request::ScaleServices { scales })
        .iter()
        .map(|finding| finding.code)
        .collect()
}

fn has_problem(world: &World, kind: &str) -> bool {
    world.problems().iter().any(|title| title.contains(kind))
}

fn deploy(name: &str, service: ServiceSpec, external: &[&str]) -> Request {
    let spec = StackSpec {
        name: name.to_owned(),
        services: [("db".to_owned(), service)].into(),
        external_volumes: external.iter().map(|name| (*name).to_owned()).collect(),
        ..StackSpec::default()
    };
    Request::DeployStack { spec, prune: true }
}

#[test]
fn replicas_share_their_volume_unless_the_spec_asks_for_copies() {
    fn driver(spec: &mut ServiceSpec) -> &mut VolumeDriver {
        match &mut spec.task.container.mounts[0].source {
            MountSource::Volume { driver, .. } => driver,
            other => panic!("{other:?}"),
        }
    }
    let cases: [(Edit, usize); 9] = [
        (|_| {}, 1),
        (
            |spec| spec.task.container.mounts[0].source = volume("data-{{.Task.Slot}}"),
            3,
        ),
        (|spec| spec.mode = Mode::Global, 3),
        (|spec| spec.task.placement.max_replicas_per_node = 1, 3),
        (
            |spec| spec.task.placement.preferences = vec![Preference::Spread("node.labels.zone".into())],
            3,
        ),
        (|spec| spec.automation.affinity.apart = vec!["web".into()], 3),
        (|spec| spec.ports = vec![HOST_PORT], 3),
        (
            |spec| {
                driver(spec).options =
                    [("type".into(), "nfs".into()), ("device".into(), ":/data".into())].into();
            },
            3,
        ),
        (|spec| driver(spec).name = "rclone".into(), 3),
    ];
    for (index, (edit, expected)) in cases.into_iter().enumerate() {
        let (mut world, nodes) = three_nodes();
        for node in &nodes {
            describe(&mut world, node, |description| {
                description.volume_drivers.extend(["rclone".to_owned()]);
            });
        }
        let mut spec = service("web", 3, volume("data"));
        edit(&mut spec);
        create(&mut world, spec);
        world.run_workers();
        assert_eq!(node_count(&world, "web"), expected, "{index}");
        assert!(!has_problem(&world, "data-split"), "{index}");
    }
}

#[test]
fn separate_copies_stay_so_for_new_replicas_and_are_reported() {
    let (mut world, [one, two, _]) = three_nodes();
    report(&mut world, &one, "data", 1, Some(("web", 1)));
    report(&mut world, &two, "data", 2, Some(("web", 2)));
    create(&mut world, service("web", 2, volume("data")));
    world.run_workers();
    assert!(has_problem(&world, "data-split"), "{:?}", world.problems());
    scale(&mut world, "web", 3);
    assert_eq!(node_count(&world, "web"), 3);
}

#[test]
fn a_second_writer_is_a_warning_and_for_a_database_a_loss_and_a_problem() {
    let (mut world, _) = three_nodes();
    let first = findings(
        &mut world,
        &deploy("shop", service("db", 3, volume("shop_data")), &[]),
    );
    assert!(
        first
            .iter()
            .any(|finding| finding.code == FindingCode::SecondWriter
                && finding.message.contains("{{.Task.Slot}}")),
        "{first:?}"
    );
    let home = nodes_of(&world, "shop_db").remove(0).unwrap();
    report(&mut world, &home, "shop_data", 1, Some(("shop_db", 1)));
    assert!(!has_problem(&world, "database-shared"));
    assert_eq!(scale(&mut world, "shop_db", 1), []);
    assert_eq!(scale(&mut world, "shop_db", 2), [FindingCode::SecondWriter]);

    describe(&mut world, &home, |description| {
        description.data.get_mut("shop_data").unwrap().database = Some(String::new());
    });
    assert!(has_problem(&world, "database-shared"));
    assert_eq!(scale(&mut world, "shop_db", 1), []);
    assert!(!has_problem(&world, "database-shared"));
    assert_eq!(scale(&mut world, "shop_db", 2), [FindingCode::DatabaseShared]);
}

#[test]
fn a_run_is_a_second_writer_of_a_database_only_if_it_starts_a_server() {
    let run = |world: &mut World, args: &[&str]| {
        let options = RunOptions {
            args: args.iter().map(|word| (*word).to_owned()).collect(),
            ..RunOptions::default()
        };
        let source = RunSource::Deployed("shop_db".to_owned());
        let found = findings(world, &Request::RunService { source, options });
        Vec::from_iter(found.into_iter().map(|finding| finding.code))
    };
    let change = |world: &mut World, change| {
        let references = vec!["shop_db".to_owned()];
        let found = findings(world, &Request::ChangeServices { references, change });
        Vec::from_iter(found.into_iter().map(|finding| finding.code))
    };
    let commands: [(&[&str], bool); 5] = [
        (&[], true),
        (&["-c", "fsync=off"], true),
        (&["/usr/bin/postgres", "--single"], true),
        (&["psql", "-h", "db"], false),
        (&["ls"], false),
    ];
    for (args, is_server) in commands {
        for is_stopped in [false, true] {
            let (mut world, _) = three_nodes();
            findings(
                &mut world,
                &deploy("shop", service("db", 1, volume("shop_data")), &[]),
            );
            let home = nodes_of(&world, "shop_db").remove(0).unwrap();
            report(&mut world, &home, "shop_data", 1, Some(("shop_db", 1)));
            describe(&mut world, &home, |description| {
                description.data.get_mut("shop_data").unwrap().database = Some(String::new());
            });
            let expected = Vec::from_iter(is_server.then_some(FindingCode::DatabaseShared));
            if is_stopped {
                assert_eq!(
                    change(&mut world, ServiceChange::Stop(StopOptions::default())),
                    []
                );
                assert_eq!(run(&mut world, args), [], "{args:?}");
                assert_eq!(change(&mut world, ServiceChange::Start), expected, "{args:?}");
            } else {
                assert_eq!(run(&mut world, args), expected, "{args:?}");
            }
        }
    }
}

#[test]
fn a_cache_waits_for_its_dump_until_that_is_ephemeral() {
    let (mut world, _) = three_nodes();
    create(&mut world, service("cache", 1, MountSource::volume(None, false)));
    world.run_workers();
    let home = nodes_of(&world, "cache").remove(0).unwrap();
    let name = VolumeSlot::new("cache", &Slot::Replica(1)).volume("/data");
    report(&mut world, &home, &name, 1, Some(("cache", 1)));
    world.workers.get_mut(&home).unwrap().silent = true;
    let goodbye = PlannerInput::Goodbye { node: home.clone() };
    world
        .planner
        .handle(&world.store.snapshot(), goodbye, world.now)
        .unwrap();
    world.run_workers();
    assert!(
        nodes_of(&world, "cache")
            .iter()
            .flatten()
            .all(|node| *node == home)
    );
    assert!(
        why(&world, "cache").contains("x-shoal.ephemeral"),
        "{}",
        why(&world, "cache")
    );

    let old = world.view().service_by_name("cache").unwrap();
    let mut spec = old.spec.clone();
    spec.task.container.lifecycle.ephemeral.insert("/data".to_owned());
    let update = Request::UpdateService {
        reference: "cache".to_owned(),
        version: old.meta.version,
        spec,
        force: false,
    };
    findings(&mut world, &update);
    assert!(matches!(&nodes_of(&world, "cache")[..], [Some(node)] if *node != home));
}

#[test]
fn a_copy_that_was_set_aside_is_not_the_data_of_its_replica() {
    let (mut world, _) = three_nodes();
    create(&mut world, service("cache", 1, MountSource::volume(None, false)));
    world.run_workers();
    let home = nodes_of(&world, "cache").remove(0).unwrap();
    let name = VolumeSlot::new("cache", &Slot::Replica(1)).volume("/data");
    report(&mut world, &home, &name, 1, Some(("cache", 1)));
    report(
        &mut world,
        &home,
        &format!("{name}.moved-20270109-120000"),
        2,
        None,
    );
    let service = world.view().service_by_name("cache").unwrap();
    assert_eq!(anonymous::of_service(world.view(), service), [name].into());
}

#[test]
fn before_an_upgrade_is_finalised_a_replaced_anonymous_volume_is_a_loss() {
    for (version, expected) in [(19, true), (20, false)] {
        let mut world = World::of_version(1, &AddressPools::default(), version);
        add_node(&mut world, "n1");
        let mut spec = service("db", 1, MountSource::volume(None, false));
        findings(&mut world, &deploy("shop", spec.clone(), &[]));
        let before = world.view().clone();
        spec.task.force_update += 1;
        world.request(&deploy("shop", spec, &[])).unwrap();
        let after = world.view();
        let review = DataReview::of_stack(&before, after, &after.stack_by_name("shop").unwrap().id).unwrap();
        let mut survey = Survey::default();
        for (node, containers) in review.queries().containers {
            let written = containers.into_iter().map(|id| (id, "/data/orders".to_owned()));
            let answer = NodeSurvey {
                anonymous_files: written.collect(),
                ..NodeSurvey::default()
            };
            survey.nodes.insert(node, answer);
        }
        let found = review.findings(&survey);
        let is_lost = found
            .iter()
            .any(|finding| finding.code == FindingCode::DataDiscarded);
        assert_eq!(is_lost, expected, "{version}: {found:?}");
    }
}

#[test]
fn no_task_creates_an_external_volume_or_a_substitute_for_a_remote_one() {
    for external in [&["orders"][..], &[]] {
        let (mut world, [_, _, three]) = three_nodes();
        let give = |world: &mut World| {
            describe(world, &three, |description| {
                description.remote_volumes.extend(["orders".to_owned()]);
            });
        };
        if external.is_empty() {
            give(&mut world);
        }
        findings(
            &mut world,
            &deploy("shop", service("db", 1, volume("orders")), external),
        );
        if !external.is_empty() {
            assert!(why(&world, "shop_db").contains("no node has the external volume orders"));
            give(&mut world);
        }
        assert_eq!(nodes_of(&world, "shop_db"), [Some(three)]);
    }
}

#[test]
fn a_volume_in_use_that_its_node_cannot_report_is_a_problem() {
    let mut world = World::new(1);
    let one = add_node(&mut world, "n1");
    create(&mut world, service("db", 1, volume("data")));
    world.run_workers();
    let mut description = world.view().node(&one).unwrap().description.clone().unwrap();
    world.workers.get_mut(&one).unwrap().volumes =
        (0..MAX_NODE_VOLUMES).map(|number| format!("a{number}")).collect();
    description
        .unlisted_volumes
        .insert(NodeDescription::hash_volume("data"));
    world.open_session(&one, description);
    world.settle();
    assert!(has_problem(&world, "volume-limit"), "{:?}", world.problems());
}

fn add_user(world: &mut World, name: &str, role: UserRole, stack: &str) {
    let rights = UserRights {
        role,
        stacks: vec![stack.to_owned()],
        ..UserRights::default()
    };
    let change = UserChange::Set {
        name: name.to_owned(),
        rights,
        version: None,
    };
    world.request(&Request::ChangeUser(change)).unwrap();
}

#[test]
fn a_deleted_volume_keeps_its_stack_when_another_takes_its_name() {
    let (mut world, _) = three_nodes();
    findings(
        &mut world,
        &deploy("shop", service("db", 1, volume("shop_data")), &[]),
    );
    let one = nodes_of(&world, "shop_db").remove(0).unwrap();
    add_user(&mut world, "first", UserRole::Operator, "shop");
    add_user(&mut world, "second", UserRole::Operator, "shop_eu");
    let undelete = |world: &mut World, user: &str, name: &str| {
        let deleted = DeletedVolume {
            name: name.to_owned(),
            stack: "shop".to_owned(),
            ..DeletedVolume::default()
        };
        let rights = &world.view().user(user).unwrap().rights;
        assert_eq!(deleted.is_visible_to(rights), user == "first");
        let change = VolumeChange::Start {
            id: OperationId::mint(&mut world.ids),
            request: OperationRequest::Undelete {
                node: one.clone(),
                volumes: vec![deleted],
            },
        };
        let request = Request::AsUser {
            name: user.to_owned(),
            request: Box::new(Request::ChangeVolumes(change)),
        };
        world
            .request(&request)
            .map(drop)
            .map_err(|rejection| rejection.code)
    };
    findings(
        &mut world,
        &deploy("shop_eu", service("db", 1, volume("shop_eu_data")), &[]),
    );
    assert_eq!(
        undelete(&mut world, "second", "shop_eu_data"),
        Err(RejectionCode::Forbidden)
    );
    assert_eq!(
        undelete(&mut world, "first", "shop_eu_data"),
        Err(RejectionCode::Forbidden)
    );
    assert_eq!(undelete(&mut world, "first", "shop_data"), Ok(()));
}
