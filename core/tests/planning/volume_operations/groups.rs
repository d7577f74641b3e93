//! Services that volumes, placement rules or shared namespaces tie together.

use super::*;
use crate::world;
use shoal_core::{
    data::volumes::replacement::{Action, Ending, Job, Replacement},
    request::Response,
    review::{
        Finding,
        data::{DataReview, Survey},
    },
};

/// Deploys the stack `s`. Each service is written as `NAME [KEY=VALUE]...`.
pub(super) fn deploy(world: &mut World, services: &[&str]) -> Result<Response, Rejection> {
    let services = services.iter().map(|line| {
        let words: Vec<_> = line.split(' ').collect();
        let mut spec = world::service(words[0], Mode::Replicated { replicas: 1 });
        for (key, value) in words[1..].iter().map(|word| word.split_once('=').unwrap()) {
            let container = &mut spec.task.container;
            match key {
                "volume" => container.mounts.push(Mount {
                    source: volume(value),
                    target: format!("/{value}"),
                    read_only: false,
                }),
                "joins" => {
                    (container.network, container.network_service) =
                        (NetworkMode::Service, Some(value.into()));
                }
                "image" => container.image = value.into(),
                "replicas" => {
                    spec.mode = Mode::Replicated {
                        replicas: value.parse().unwrap(),
                    }
                }
                "apart" => spec.automation.affinity.apart.push(value.into()),
                "near" => spec.automation.affinity.near.push(value.into()),
                "min" => {
                    container.network = NetworkMode::Networks;
                    spec.routing
                        .routes
                        .extend(syntax::route::parse_route("a.test:80"));
                    spec.automation.autoscale = Some(AutoscaleSpec {
                        min: value.parse().unwrap(),
                        max: 2,
                        requests: Some(1),
                        cpu: None,
                        down_after: Duration::from_secs(60),
                    });
                }
                _ => spec
                    .task
                    .placement
                    .constraints
                    .push(format!("node.hostname=={value}")),
            }
        }
        (words[0].to_owned(), spec)
    });
    let spec = StackSpec {
        name: "s".to_owned(),
        services: services.collect(),
        ..StackSpec::default()
    };
    let response = world.request(&Request::DeployStack { spec, prune: true })?;
    calm(world);
    Ok(response)
}

pub(super) fn calm(world: &mut World) {
    for _ in 0..4 {
        world.pass(Duration::from_secs(10));
        world.run_workers();
    }
}

/// Returns the host names of the service's running tasks.
pub(super) fn hosts(world: &World, name: &str) -> Vec<String> {
    let view = world.view();
    let tasks = view.tasks_of_service(&view.service_by_name(name).unwrap().id);
    let running =
        tasks.filter(|task| task.status.state == TaskState::Running && task.desired == DesiredState::Running);
    let hosts = running.map(|task| view.node(task.node.as_ref().unwrap()).unwrap().name().to_owned());
    BTreeSet::from_iter(hosts).into_iter().collect()
}

/// Starts the services on n1, and then adds n2.
pub(super) fn on_first_node(services: &[&str]) -> (World, NodeId, NodeId) {
    let mut world = World::new(1);
    let one = add_node(&mut world, "n1");
    deploy(&mut world, services).unwrap();
    let two = add_node(&mut world, "n2");
    (world, one, two)
}

fn move_to_n2(name: &str, empties_node: bool) -> OperationRequest {
    OperationRequest::Move {
        names: names(&[name]),
        from: None,
        to: Some("n2".to_owned()),
        empties_node,
    }
}

#[test]
fn a_service_returns_to_the_data_of_its_sidecar() {
    let (mut world, one, _) = on_first_node(&["vpn", "app joins=vpn volume=data"]);
    let Response::Stack { changes, .. } =
        deploy(&mut world, &["vpn image=b", "app joins=vpn volume=data"]).unwrap()
    else {
        panic!("expected a stack");
    };
    let app = changes.iter().find(|it| it.service == "s_app").unwrap();
    assert!(
        app.details.concat().contains("replaced with those of s_vpn"),
        "{app:?}"
    );
    assert_eq!(hosts(&world, "s_app"), ["n1"]);
    lose(&mut world, &one);
    calm(&mut world);
    assert_eq!(hosts(&world, "s_vpn"), ["n2"]);
    assert!(why(&world, "s_app").contains("data is on node n1, which is not reachable"));
    world.workers.get_mut(&one).unwrap().silent = false;
    world.report_volumes(&one);
    calm(&mut world);
    assert_eq!([hosts(&world, "s_vpn"), hosts(&world, "s_app")], [["n1"], ["n1"]]);
}

#[test]
fn the_volumes_of_a_service_and_its_sidecar_move_together() {
    let (mut world, _, two) = on_first_node(&["app volume=data", "side joins=app volume=log"]);
    let id = start(&mut world, move_to_n2("data", false)).unwrap();
    let mut steps = Replacement::new(
        world.view().volume_operation(&id).unwrap().clone(),
        world.view().now(),
    );
    let mut jobs = Vec::new();
    loop {
        match steps.next(world.view(), world.view().now()) {
            Action::Record(step) => advance(&mut world, &id, OperationProgress::Step(step)),
            Action::Run(job) => {
                let is_stopped = hosts(&world, "s_app").is_empty() && hosts(&world, "s_side").is_empty();
                jobs.push((job, is_stopped));
                if job == Job::Install {
                    give_volume(&mut world, &two, "data");
                    give_volume(&mut world, &two, "log");
                }
            }
            other => break assert_eq!(other, Action::End(Ending::Complete)),
        }
        steps.advance(world.view().now());
    }
    let expected = [
        (Job::FetchImages, false),
        (Job::FirstPass, false),
        (Job::LastPass, true),
        (Job::Install, true),
    ];
    assert_eq!(jobs, expected);
    advance(&mut world, &id, complete(0));
    calm(&mut world);
    assert_eq!(
        [hosts(&world, "s_app"), hosts(&world, "s_side")],
        [["n2"], ["n2"]],
        "{}",
        why(&world, "s_side")
    );
}

#[test]
fn a_restore_in_place_outlasts_its_node_only_once_it_installs() {
    for (recorded, must_finish) in [(1, false), (2, true)] {
        let (mut world, one, _) = cluster();
        back_up(&mut world);
        let id = start(&mut world, restore(&["data", "log"])).unwrap();
        let now = world.view().now();
        let mut steps = Replacement::new(world.view().volume_operation(&id).unwrap().clone(), now);
        for _ in 0..recorded {
            while matches!(steps.next(world.view(), now), Action::Run(_)) {
                steps.advance(now);
            }
            let Action::Record(step) = steps.next(world.view(), now) else {
                panic!("expected a step to record");
            };
            advance(&mut world, &id, OperationProgress::Step(step));
            steps.advance(now);
        }
        lose(&mut world, &one);
        let ending = steps.interruption(world.view()).unwrap();
        assert_eq!(matches!(ending, Ending::Retry(_)), must_finish, "{ending:?}");
    }
}

#[test]
fn a_move_that_would_leave_a_service_without_a_node_is_refused() {
    for (services, empties_node, part) in [
        (
            ["vpn on=n1", "db joins=vpn volume=data"],
            false,
            "namespaces of s_vpn",
        ),
        (["web apart=db", "db volume=data on=n1"], true, "apart from s_web"),
    ] {
        let (mut world, ..) = on_first_node(&[]);
        deploy(&mut world, &services).unwrap();
        deploy(&mut world, &[services[0], services[1].trim_end_matches(" on=n1")]).unwrap();
        let rejection = start(&mut world, move_to_n2("data", empties_node)).unwrap_err();
        assert!(rejection.message.contains(part), "{rejection}");
    }
    let (mut world, ..) = on_first_node(&["db volume=data"]);
    for replicas in [1, 0] {
        let web = format!("web apart=db volume=pages replicas={replicas}");
        deploy(&mut world, &["db volume=data", &web]).unwrap();
    }
    let rejection = start(&mut world, move_to_n2("data", false)).unwrap_err();
    assert!(
        rejection.message.contains("apart from s_web, whose data"),
        "{rejection}"
    );
}

#[test]
fn an_added_service_gets_no_empty_copy_of_a_volume_on_another_node() {
    for added in ["dump volume=data volume=files", "dump volume=data joins=app"] {
        let (mut world, ..) = on_first_node(&["db volume=data"]);
        deploy(&mut world, &["db volume=data", "app volume=files"]).unwrap();
        assert_eq!(hosts(&world, "s_app"), ["n2"]);
        deploy(&mut world, &["db volume=data", "app volume=files", added]).unwrap();
        assert_eq!(hosts(&world, "s_dump"), [""; 0]);
        assert!(
            why(&world, "s_dump").contains(" move "),
            "{}",
            why(&world, "s_dump")
        );
        let view = world.view();
        let stack = world.view().stack_by_name("s").unwrap();
        let findings = DataReview::of_stack(view, view, &stack.id)
            .unwrap()
            .findings(&Survey::default());
        let warnings = Finding::messages(findings);
        let is_warned = warnings
            .iter()
            .any(|it| it.contains("until both are on one node"));
        assert_eq!(is_warned, added.contains("files"), "{warnings:?}");
    }
}

#[test]
fn each_sidecar_joins_another_replica() {
    let (mut world, ..) = on_first_node(&[]);
    for image in ["a", "b"] {
        let web = format!("web replicas=2 image={image}");
        deploy(&mut world, &[&web, "side replicas=2 joins=web"]).unwrap();
        assert_eq!(hosts(&world, "s_side"), ["n1", "n2"]);
    }
}

/// Returns the number of different containers that the running tasks of `s_side` have joined.
fn joined(world: &World) -> usize {
    let view = world.view();
    let tasks = view.tasks_of_service(&view.service_by_name("s_side").unwrap().id);
    let running =
        tasks.filter(|it| (it.desired, it.status.state) == (DesiredState::Running, TaskState::Running));
    BTreeSet::from_iter(running.map(|it| &it.network_container)).len()
}

#[test]
fn sidecars_spread_over_later_replicas_and_pace_their_update() {
    let (mut world, ..) = on_first_node(&["web", "side replicas=3 joins=web"]);
    assert_eq!(joined(&world), 1);
    deploy(&mut world, &["web replicas=3", "side replicas=3 joins=web"]).unwrap();
    assert_eq!(joined(&world), 3);

    let web = world.view().service_by_name("s_web").unwrap().clone();
    let update = Request::UpdateService {
        reference: "s_web".to_owned(),
        version: web.meta.version,
        spec: web.spec.clone(),
        force: true,
    };
    world.request(&update).unwrap();
    for _ in 0..100 {
        world.step_workers();
        world.pass(Duration::from_secs(1));
        assert!(joined(&world) >= 2);
    }
    let web = world.view().service(&web.id).unwrap();
    assert_eq!(
        (joined(&world), web.update.as_ref().unwrap().state),
        (3, UpdateState::Completed)
    );
}

#[test]
fn near_a_service_that_scales_to_zero_is_refused() {
    let (mut world, ..) = on_first_node(&["web min=1", "cache near=web"]);
    let rejection = deploy(&mut world, &["web min=0", "cache near=web"]).unwrap_err();
    assert!(rejection.message.contains("scales to zero"), "{rejection}");
}

#[test]
fn a_sidecar_waits_while_its_volume_is_held() {
    let (mut world, ..) = on_first_node(&["app", "side joins=app volume=data"]);
    let id = start(&mut world, move_to_n2("data", false)).unwrap();
    advance(&mut world, &id, OperationProgress::Step(OperationStep::Stopping));
    calm(&mut world);
    assert!(holds::is_quiet(
        world.view(),
        world.view().volume_operation(&id).unwrap()
    ));
    assert!(why(&world, "s_side").contains("a move of volume data is in progress"));
    change(
        &mut world,
        VolumeChange::Cancel {
            name: "data".to_owned(),
        },
    )
    .unwrap();
    calm(&mut world);
    assert_eq!(hosts(&world, "s_side"), ["n1"]);
}

#[test]
fn a_restore_on_another_node_leaves_no_tied_volume_behind() {
    for (tie, is_lost) in [("near", false), ("joins", false), ("near", true)] {
        let (mut world, one, _) =
            on_first_node(&["cache volume=log", &format!("db volume=data {tie}=cache")]);
        add_store(&mut world);
        world.workers.get_mut(&one).unwrap().silent = is_lost;
        calm(&mut world);
        let mut restore_on_n2 = |names| {
            let OperationRequest::Restore { volumes, .. } = restore(names) else {
                panic!("expected a restore")
            };
            start(
                &mut world,
                OperationRequest::Restore {
                    volumes,
                    to: Some("n2".to_owned()),
                },
            )
        };
        let rejection = restore_on_n2(&["data"]).unwrap_err();
        assert!(rejection.message.contains("also need volume log"), "{rejection}");
        restore_on_n2(&["data", "log"]).unwrap();
    }
}

#[test]
fn a_sleeping_sidecar_keeps_its_volume_and_wakes_for_its_update() {
    let (mut world, one, _) = on_first_node(&["web min=0", "side joins=web volume=data"]);
    let service = world.view().service_by_name("s_web").unwrap().id.clone();
    let sleep = shoal_core::request::AutomationChange::Scale {
        service,
        from: 1,
        to: 0,
        reason: String::new(),
    };
    world.request(&Request::ChangeAutomation(sleep)).unwrap();
    calm(&mut world);
    assert!(hosts(&world, "s_side").is_empty());
    let needs = shoal_core::data::needs::of(world.view())
        .volumes_on(world.view().node(&one).unwrap(), &["data".to_owned()].into());
    assert!(needs["data"].blocks_removal);
    deploy(&mut world, &["web min=0", "side joins=web volume=data image=b"]).unwrap();
    assert_eq!(hosts(&world, "s_side"), ["n1"]);
}
