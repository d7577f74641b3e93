//! Tests that every kind of request is reviewed by its effects, and that a stack's name outlasts its removal.

use super::{
    data::{service, volume},
    deploys::{cluster, deploy},
    world::{self, World},
};
use shoal_core::{
    model::{syntax::route::parse_route, *},
    request::{
        AutomationChange, DeployOptions, DownOptions, JobAction, ProjectClaim, Request, RoutingChange,
        ServiceChange, StackAction, ordered, rejection::RejectionCode,
    },
    review::{FindingCode, Gate, Level},
    store::resolve,
};
use std::time::Duration;

type Edit = fn(&mut StackSpec);

/// Returns a stack in which `web` depends on `db`, `admin` serves a private path of its host, and `purge` has a schedule.
fn shop(edit: impl FnOnce(&mut StackSpec)) -> StackSpec {
    let routed = |name, route| {
        let mut spec = world::service(name, Mode::Replicated { replicas: 1 });
        spec.task.container.network = NetworkMode::Networks;
        spec.routing.routes.push(parse_route(route).unwrap());
        spec
    };
    let mut web = routed("web", "shop.test:80");
    web.depends_on.push(Dependency {
        service: "db".into(),
        condition: StartCondition::Started,
        restart: false,
    });
    let mut admin = routed("admin", "shop.test:80");
    admin.routing.routes[0].path = "/admin".into();
    admin.routing.routes[0].options.allow = vec!["192.0.2.0/24".parse().unwrap()];
    let mut db = service("db", 1, volume("shop_db"));
    db.task.container.network = NetworkMode::Networks;
    db.ports.push(PublishedPort {
        target: 5432,
        published: 5432,
        published_last: 0,
        protocol: Protocol::Tcp,
        mode: PortMode::Host,
        host_ip: Some([127, 0, 0, 1].into()),
    });
    let mut purge = world::service(
        "purge",
        Mode::ReplicatedJob {
            completions: 1,
            concurrent: 1,
        },
    );
    purge.task.restart.condition = RestartCondition::None;
    let cron = CronSchedule {
        expression: "0 3 1 6 *".into(),
        timezone: None,
    };
    purge.automation.schedule = Some(JobSchedule {
        cron,
        ..JobSchedule::default()
    });
    let services = [web, admin, db, purge]
        .map(|spec| (spec.name.clone(), spec))
        .into();
    let mut spec = StackSpec {
        name: "shop".into(),
        services,
        ..StackSpec::default()
    };
    edit(&mut spec);
    spec
}

fn part<'a>(spec: &'a mut StackSpec, name: &str) -> &'a mut ServiceSpec {
    spec.services.get_mut(name).unwrap()
}

fn deployed() -> World {
    let mut world = cluster(1);
    run(&mut world, &deploy(shop(|_| {})));
    world
}

/// Carries out a request, and returns the codes of its losses.
fn run(world: &mut World, request: &Request) -> Vec<FindingCode> {
    let findings = world.findings(request);
    world.run_workers();
    findings
        .iter()
        .filter(|finding| finding.level == Level::Loss)
        .map(|finding| finding.code)
        .collect()
}

fn down(services: Option<&str>) -> Request {
    let options = DownOptions {
        services: services.map(|name| [name.to_owned()].into()),
        ..DownOptions::default()
    };
    Request::TakeDown {
        stack: "shop".into(),
        options,
    }
}

fn change(names: &[&str], change: ServiceChange) -> Request {
    Request::ChangeServices {
        references: names.iter().map(|name| format!("shop_{name}")).collect(),
        change,
    }
}

fn stored<'a>(world: &'a World, name: &str) -> &'a Service {
    world.view().service_by_name(name).unwrap()
}

fn set_availability(world: &World, availability: Availability) -> Request {
    let node = resolve::node(world.view(), "n1").unwrap();
    Request::UpdateNode {
        reference: "n1".into(),
        version: node.meta.version,
        spec: NodeSpec {
            availability,
            ..node.spec.clone()
        },
    }
}

#[test]
fn every_request_that_opens_a_path_is_a_loss_that_a_gate_refuses() {
    let requests = [
        down(Some("shop_admin")),
        Request::RemoveService {
            reference: "shop_admin".into(),
        },
        deploy(shop(|spec| drop(spec.services.remove("admin")))),
        deploy(shop(|spec| {
            part(spec, "admin").routing.routes[0].options.allow = vec!["192.0.0.0/8".parse().unwrap()];
        })),
    ];
    for request in requests {
        let mut world = deployed();
        let gate = Gate {
            refuses: Some(Level::Loss),
            ..Gate::default()
        };
        let refusal = world
            .request(&Request::Gated {
                gate,
                request: Box::new(request.clone()),
            })
            .unwrap_err();
        assert_eq!(refusal.code, RejectionCode::Unconfirmed, "{request:?}");
        assert!(
            run(&mut world, &request).contains(&FindingCode::RouteUnprotected),
            "{request:?}"
        );
    }
    assert_eq!(
        run(&mut deployed(), &down(None)),
        [],
        "a command needs no confirmation for what it names"
    );
}

#[test]
fn a_first_deploy_that_leaves_out_a_private_paths_service_is_a_loss() {
    for (skipped, expected) in [
        ("admin", vec![FindingCode::RouteUnprotected]),
        ("web", vec![]),
        ("purge", vec![]),
    ] {
        let request = Request::DeployProject {
            spec: shop(|_| {}),
            options: DeployOptions {
                skipped: [skipped.to_owned()].into(),
                ..DeployOptions::default()
            },
        };
        let mut world = cluster(1);
        assert_eq!(run(&mut world, &request), expected, "{skipped}");
        assert_eq!(run(&mut world, &request), [], "{skipped}, again");
    }
}

#[test]
fn a_volume_that_no_node_has_is_among_the_changes() {
    let (_, review) = cluster(1).reviewed(&deploy(shop(|_| {})));
    let volumes = review.effects.iter().filter(|effect| effect.kind == "volume");
    let found = Vec::from_iter(volumes.map(|effect| (effect.name.as_str(), effect.action)));
    assert_eq!(found, [("shop_db", StackAction::Create)]);
}

#[test]
fn a_port_is_a_loss_only_if_more_clients_can_reach_it() {
    let cases: [(Edit, bool); 3] = [
        (|spec| part(spec, "db").ports[0].host_ip = None, true),
        (|spec| part(spec, "db").ports[0].published = 6543, false),
        (|spec| part(spec, "db").ports.clear(), false),
    ];
    for (index, (edit, is_loss)) in cases.into_iter().enumerate() {
        let losses = run(&mut deployed(), &deploy(shop(edit)));
        assert_eq!(losses.contains(&FindingCode::PortOpened), is_loss, "case {index}");
    }
}

#[test]
fn removing_a_schedule_runs_nothing_also_after_down() {
    let mut world = deployed();
    for is_down in [false, true] {
        if is_down {
            run(&mut world, &down(None));
        }
        assert_eq!(
            run(
                &mut world,
                &deploy(shop(|spec| part(spec, "purge").automation.schedule = None))
            ),
            []
        );
        world.pass(Duration::from_secs(60));
        assert_eq!(
            world
                .view()
                .tasks_of_service(&stored(&world, "shop_purge").id)
                .count(),
            0
        );
    }
}

#[test]
fn maintenance_and_a_suspension_outlast_down() {
    let mut world = deployed();
    let maintenance = Some(Maintenance {
        retry_after: Duration::from_secs(60),
        ..Maintenance::default()
    });
    run(
        &mut world,
        &Request::ChangeRouting(RoutingChange::Maintain {
            reference: "shop".into(),
            maintenance,
        }),
    );
    run(
        &mut world,
        &Request::ChangeAutomation(AutomationChange::Job {
            reference: "shop_purge".into(),
            action: JobAction::Suspend,
        }),
    );
    run(&mut world, &down(None));
    let findings = world.findings(&deploy(shop(|_| {})));
    assert_eq!(
        findings
            .iter()
            .filter(|finding| finding.code == FindingCode::Remembered)
            .count(),
        2
    );
    assert!(world.view().stack_by_name("shop").unwrap().maintenance.is_some());
    assert!(stored(&world, "shop_purge").automation.job.suspended);
}

#[test]
fn only_another_repository_or_a_stranger_is_another_project() {
    let request = |folder: &str, root: Option<&str>, service: &str| {
        let origin = ProjectOrigin {
            folder: folder.into(),
            roots: root.map(str::to_owned).into_iter().collect(),
            services: [service.to_owned()].into(),
            ..ProjectOrigin::default()
        };
        let project = Some(ProjectClaim {
            origin,
            is_named: false,
        });
        Request::DeployProject {
            spec: shop(|_| {}),
            options: DeployOptions {
                project,
                ..DeployOptions::default()
            },
        }
    };
    for (root, service, is_other) in [
        (Some("a"), "web", false),
        (None, "web", false),
        (Some("b"), "web", true),
        (None, "blog", true),
    ] {
        for is_down in [false, true] {
            let mut world = cluster(1);
            run(&mut world, &request("/one", Some("a"), "web"));
            if is_down {
                run(&mut world, &down(None));
            }
            let losses = run(&mut world, &request("/two", root, service));
            assert_eq!(
                losses.contains(&FindingCode::OtherProject),
                is_other,
                "{root:?} {service} {is_down}"
            );
        }
    }
}

#[test]
fn the_leader_stops_a_dependency_after_its_dependents_unless_a_start_comes_first() {
    for is_started in [false, true] {
        let mut world = deployed();
        world
            .request(&change(
                &["db", "web"],
                ServiceChange::StopInOrder(StopOptions::default()),
            ))
            .unwrap();
        world.settle();
        assert!(stored(&world, "shop_web").is_stopped() && !ordered::is_due(world.view()));
        if is_started {
            world
                .request(&change(&["db", "web"], ServiceChange::Start))
                .unwrap();
        }
        world.take_over();
        world.run_workers();
        assert!(!stored(&world, "shop_db").is_stopped());
        assert_eq!(ordered::is_due(world.view()), !is_started);
        world.request(&Request::ContinueChanges).unwrap();
        assert_eq!(stored(&world, "shop_db").is_stopped(), !is_started);
    }
}

#[test]
fn a_restart_keeps_its_order_across_a_migration_that_it_leaves_alone() {
    let mut world = cluster(1);
    let spec = shop(|spec| {
        let mut migrate = part(spec, "purge").clone();
        migrate.name = "migrate".into();
        migrate.automation.schedule = None;
        migrate.depends_on = part(spec, "web").depends_on.clone();
        part(spec, "web").depends_on[0].service = "migrate".into();
        spec.services.insert(migrate.name.clone(), migrate);
    });
    run(&mut world, &deploy(spec));
    let migration = stored(&world, "shop_migrate").clone();
    let restart = ServiceChange::RestartInOrder {
        options: StopOptions::default(),
        is_rolling: false,
    };
    world.request(&change(&["db", "web"], restart)).unwrap();
    let waiting = stored(&world, "shop_web").pending.as_ref().unwrap();
    assert_eq!(waiting.after, [stored(&world, "shop_db").id.clone()].into());
    assert_eq!(*stored(&world, "shop_migrate"), migration);
}

#[test]
fn a_drain_names_the_services_that_stop_and_its_end_those_that_go_on() {
    let mut world = deployed();
    let findings = world.findings(&set_availability(&world, Availability::Drain));
    let stopping = findings
        .iter()
        .filter(|finding| finding.code == FindingCode::ServiceStops);
    assert_eq!(stopping.count(), 3, "{findings:?}");
    assert!(
        findings
            .iter()
            .all(|finding| !finding.message.contains("volume move")),
        "no node can take the volume: {findings:?}"
    );
    world.run_workers();
    world.pass(Duration::from_secs(600));
    world.run_workers();
    let (_, review) = world.reviewed(&set_availability(&world, Availability::Active));
    let names = Vec::from_iter(review.effects.iter().map(|effect| effect.name.as_str()));
    assert_eq!(names, ["n1", "shop_admin", "shop_db", "shop_web"]);
}
