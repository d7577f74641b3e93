//! Tests of routes and canaries in the planner.

use super::data::{add_node, create};
use super::world::{self, World};
use shoal_core::{
    model::{syntax::route::parse_route, *},
    plan::{canary, dispatcher::tables_for},
    request::{Request, Response, RoutingChange},
    routing::{certificates::OrderReport, routes::ProxyConfigs},
};
use std::{sync::Arc, time::Duration};

fn routed(name: &str, route: &str) -> ServiceSpec {
    let mut spec = world::service(name, Mode::Replicated { replicas: 2 });
    spec.task.container.network = NetworkMode::Networks;
    spec.routing.routes.push(parse_route(route).unwrap());
    spec
}

fn web(world: &World) -> Arc<Service> {
    Arc::clone(world.view().service_by_name("web").unwrap())
}

fn run(world: &mut World, request: &Request) {
    world.request(request).unwrap();
    world.settle();
    world.run_workers();
}

fn pass(world: &mut World, seconds: u64) {
    world.pass(Duration::from_secs(seconds));
    world.run_workers();
}

/// Updates `web`. A release gets a new image.
fn update(world: &mut World, is_release: bool, edit: impl FnOnce(&mut ServiceSpec)) {
    let version = web(world).meta.version;
    let mut spec = web(world).spec.clone();
    if is_release {
        spec.task.container.image = format!("web:{}", version.0);
    }
    edit(&mut spec);
    run(
        world,
        &Request::UpdateService {
            reference: "web".to_owned(),
            version,
            spec,
            force: false,
        },
    );
}

/// Returns the live replicas, and then the canaries.
fn tasks(world: &World) -> Vec<Arc<Task>> {
    let service = web(world);
    let tasks = world.view().tasks_of_service(&service.id);
    tasks
        .filter(|task| task.desired <= DesiredState::Running)
        .cloned()
        .collect()
}

fn revisions(world: &World) -> Vec<u64> {
    tasks(world).iter().map(|task| task.revision).collect()
}

fn crash(world: &mut World, index: usize) {
    world.end(&tasks(world)[index].id, TaskState::Failed);
    world.settle();
    pass(world, 10);
}

fn promotion() -> Request {
    Request::ChangeRouting(RoutingChange::Promote {
        reference: "web".to_owned(),
    })
}

/// Returns a cluster in which `web` has two replicas of revision 1 and a canary of revision 2.
fn with_canary(canary: CanarySpec, failure_action: FailureAction) -> World {
    let mut world = World::new(1);
    add_node(&mut world, "n1");
    let mut spec = routed("web", "a.test:80");
    (spec.routing.canary, spec.update.failure_action) = (Some(canary), failure_action);
    run(&mut world, &Request::CreateService { spec });
    update(&mut world, true, |_| ());
    pass(&mut world, 20);
    assert_eq!(revisions(&world), [1, 1, 2]);
    world
}

#[test]
fn no_unpromoted_revision_reaches_a_replica() {
    let mut world = with_canary(CanarySpec::default(), FailureAction::Pause);
    crash(&mut world, 0);
    update(&mut world, false, |spec| {
        spec.mode = Mode::Replicated { replicas: 3 }
    });
    world.take_over();
    update(&mut world, true, |_| ());
    crash(&mut world, 1);
    assert_eq!(revisions(&world), [1, 1, 1, 3]);
    update(&mut world, false, |spec| {
        spec.mode = Mode::Replicated { replicas: 1 }
    });
    assert_eq!(revisions(&world), [1, 3]);
    run(&mut world, &promotion());
    pass(&mut world, 10);
    assert_eq!(revisions(&world), [3]);
    assert!(!tasks(&world)[0].slot.is_canary());
    assert!(world.request(&promotion()).is_err());
}

#[test]
fn healthy_canaries_are_promoted_in_time() {
    let canary = CanarySpec {
        promote_after: Some(Duration::from_secs(25)),
        ..CanarySpec::default()
    };
    let mut world = with_canary(canary, FailureAction::Pause);
    world.take_over();
    pass(&mut world, 6);
    pass(&mut world, 6);
    assert_eq!(revisions(&world), [2, 2]);
}

#[test]
fn a_canary_that_fails_after_the_monitor_period_rolls_the_update_back() {
    let mut world = with_canary(CanarySpec::default(), FailureAction::Rollback);
    let before = tasks(&world);
    crash(&mut world, 2);
    assert_eq!(tasks(&world), before[..2]);
    assert_eq!(web(&world).revision, 1);
    let mut history = world.view().tasks().filter(|task| task.slot.is_canary());
    assert!(history.any(|task| task.status.state == TaskState::Failed));
}

#[test]
fn errors_pause_the_update_and_end_the_requests_to_its_canaries() {
    let mut world = with_canary(
        CanarySpec {
            max_errors: Some(5),
            ..CanarySpec::default()
        },
        FailureAction::Pause,
    );
    let service = web(&world);
    let node = tasks(&world)[0].node.clone().unwrap();
    let entry = |world: &World| {
        tables_for(world.view(), &node).services[&service.id]
            .canary
            .unwrap()
    };
    assert_eq!(
        (canary::judge(&service, 5, 5), canary::judge(&service, 200, 10)),
        (None, None)
    );
    let failure = Request::ChangeRouting(RoutingChange::FailCanary {
        service: service.id.clone(),
        since: entry(&world).since,
        reason: canary::judge(&service, 6, 6).unwrap(),
    });
    run(&mut world, &failure);
    assert_eq!(entry(&world).weight, Some(0));
    assert!(world.request(&promotion()).is_err());
    // The errors before a resume do not count against the canaries again.
    update(&mut world, false, |_| ());
    run(&mut world, &failure);
    assert_eq!((entry(&world).weight, revisions(&world)), (None, vec![1, 1, 2]));
}

#[test]
fn a_route_reaches_every_node_and_replaces_no_task() {
    let mut world = World::new(1);
    add_node(&mut world, "n1");
    run(
        &mut world,
        &Request::CreateService {
            spec: routed("web", "a.test:80"),
        },
    );
    let idle = add_node(&mut world, "n2");
    let before = tasks(&world);
    assert_eq!(tables_for(world.view(), &idle).endpoints.len(), 2);
    update(&mut world, false, |spec| spec.routing.routes.clear());
    assert!(tables_for(world.view(), &idle).endpoints.is_empty());
    assert_eq!(tasks(&world), before);
}

#[test]
fn conflicting_routes_are_refused() {
    let mut world = World::new(1);
    create(&mut world, routed("web", "a.test:80"));
    let mut foreign = routed("other_api", "a.test/api:80");
    foreign.labels.insert(STACK_LABEL.to_owned(), "other".to_owned());
    let mut publishing = routed("api", "b.test:80");
    publishing.ports.push(PublishedPort {
        target: 1,
        published: 443,
        published_last: 0,
        protocol: Protocol::Tcp,
        mode: PortMode::Host,
        host_ip: None,
    });
    for (spec, phrase) in [
        (foreign, "belongs to one stack"),
        (publishing, "routes need port 443"),
        (routed("api", "a.test:81"), "would lead to both"),
        (routed("api", "a.test/api:80,tls=off"), "the same tls"),
        (routed("api", "b.test:80,basic_auth=missing"), "does not exist"),
        (
            routed("api", "b.test:80,forward_auth=http://web:81/"),
            "no route leads",
        ),
    ] {
        let rejection = world.request(&Request::CreateService { spec }).unwrap_err();
        assert!(rejection.message.contains(phrase), "{rejection}");
    }
    create(
        &mut world,
        routed("api", "a.test/api:80,forward_auth=http://web/verify"),
    );
}

#[test]
fn a_rollback_restores_the_port_of_a_route() {
    let mut world = World::new(1);
    add_node(&mut world, "n1");
    let mut spec = routed("web", "a.test:80");
    spec.update.failure_action = FailureAction::Rollback;
    run(&mut world, &Request::CreateService { spec });
    pass(&mut world, 20);
    let port = |world: &World| web(world).spec.routing.routes[0].port;
    update(&mut world, true, |spec| spec.routing.routes[0].port = 81);
    crash(&mut world, 0);
    assert_eq!((web(&world).revision, port(&world)), (1, 80));
    update(&mut world, true, |spec| spec.routing.routes[0].port = 82);
    for expected in [80, 82] {
        let reference = "web".to_owned();
        let version = web(&world).meta.version;
        run(
            &mut world,
            &Request::RollbackService {
                reference,
                version,
                to: None,
            },
        );
        assert_eq!(port(&world), expected);
    }
}

#[test]
fn a_stack_starts_no_canaries_for_a_new_port_or_a_rollback() {
    let deploy = |image: &str, route| {
        let mut web = routed("web", route);
        (web.task.container.image, web.routing.canary) = (image.to_owned(), Some(CanarySpec::default()));
        let spec = StackSpec {
            name: "app".to_owned(),
            services: [("web".to_owned(), web)].into(),
            ..StackSpec::default()
        };
        Request::DeployStack { spec, prune: false }
    };
    let has_canary = |world: &World| {
        world
            .view()
            .service_by_name("app_web")
            .unwrap()
            .unpromoted_canary()
            .is_some()
    };
    let mut world = World::new(1);
    add_node(&mut world, "n1");
    run(&mut world, &deploy("web:1", "a.test:80"));
    let rejection = world.request(&deploy("web:2", "a.test:81")).unwrap_err();
    assert!(rejection.message.contains("changes its port"), "{rejection}");
    run(&mut world, &deploy("web:2", "b.test:80"));
    assert!(has_canary(&world));
    let rollback = Request::RollbackStack {
        reference: "app".to_owned(),
        to: None,
        prune: false,
    };
    let Ok(Response::Stack { changes, .. }) = world.request(&rollback) else {
        panic!("the rollback was refused")
    };
    assert!(!has_canary(&world));
    assert_eq!(
        changes[0].details[1..],
        ["routes: a.test added", "routes: b.test removed"]
    );
}

fn set_dashboard_host(world: &mut World, host: &str) -> bool {
    let cluster = world.view().cluster().unwrap();
    let version = cluster.meta.version;
    let mut spec = cluster.spec.clone();
    host.clone_into(&mut spec.dashboard_host);
    world.request(&Request::UpdateCluster { version, spec }).is_ok()
}

#[test]
fn the_dashboards_key_is_new_and_reaches_only_managers() {
    let mut world = World::new(1);
    let worker = add_node(&mut world, "n1");
    let (mut manager, description) = world::node(&mut world.ids, "m1");
    manager.spec.role = Role::Manager;
    world.add_node(manager.clone(), description);
    let keys = |world: &World| {
        let configs = ProxyConfigs::of(world.view(), &ProxyConfigs::default());
        [&manager.id, &worker].map(|node| configs.get(node).unwrap().credentials.len())
    };
    let issue = Request::ChangeRouting(RoutingChange::Order {
        host: "ops.test".to_owned(),
        directory: String::new(),
        report: OrderReport::Issued(IssuedCertificate::default()),
    });
    for invalid in [
        "*.test",
        "Ops.test",
        "192.0.2.1",
        "a.localhost",
        "https://ops.test",
    ] {
        assert!(!set_dashboard_host(&mut world, invalid), "{invalid}");
    }
    run(&mut world, &issue);
    assert!(set_dashboard_host(&mut world, "ops.test"));
    assert_eq!(keys(&world), [0, 0]);
    run(&mut world, &issue);
    assert_eq!(keys(&world), [1, 0]);
}

/// Returns a stack whose `web` has canaries and a secret, and restarts with `db`.
fn shop(password: &str, db_image: &str) -> Request {
    let mut db = world::service("db", Mode::Replicated { replicas: 1 });
    let mut web = routed("web", "a.test:80");
    db_image.clone_into(&mut db.task.container.image);
    web.routing.canary = Some(CanarySpec::default());
    web.depends_on.push(Dependency {
        service: "db".to_owned(),
        condition: StartCondition::Started,
        restart: true,
    });
    web.task.container.payloads.push(PayloadUse {
        kind: PayloadKind::Secret,
        source: "key".to_owned(),
        target: "/key".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o444,
    });
    let secret = StackPayload::Own {
        spec: PayloadSpec {
            kind: PayloadKind::Secret,
            name: String::new(),
            labels: Labels::new(),
            template: false,
        },
        content: Some(password.as_bytes().to_vec().into()),
    };
    let spec = StackSpec {
        name: "s".to_owned(),
        services: [("db".to_owned(), db), ("web".to_owned(), web)].into(),
        secrets: [("key".to_owned(), secret)].into(),
        ..StackSpec::default()
    };
    Request::DeployStack { spec, prune: true }
}

#[test]
fn a_rejected_secret_keeps_the_replicas_and_a_restart_replaces_them() {
    let mut world = World::new(1);
    add_node(&mut world, "n1");
    let mut revisions_after = |request: Request| {
        run(&mut world, &request);
        (0..6).for_each(|_| pass(&mut world, 10));
        let tasks = world
            .view()
            .tasks_of_service(&world.view().service_by_name("s_web").unwrap().id);
        Vec::from_iter(
            tasks
                .filter(|it| it.desired <= DesiredState::Running)
                .map(|it| it.revision),
        )
    };
    assert_eq!(revisions_after(shop("old", "a")), [1, 1]);
    assert_eq!(revisions_after(shop("new", "a")), [1, 1, 2]);
    let rollback = Request::RollbackStack {
        reference: "s".to_owned(),
        to: None,
        prune: false,
    };
    assert_eq!(revisions_after(rollback), [1, 1]);
    assert_eq!(revisions_after(shop("old", "a")), [1, 1]);
    assert_eq!(revisions_after(shop("old", "b")), [3, 3]);
}

#[test]
fn canaries_without_a_node_are_announced() {
    let mut world = World::new(1);
    add_node(&mut world, "n1");
    for (limit, is_warned) in [(2, true), (3, false)] {
        let mut spec = routed(&format!("web{limit}"), &format!("a{limit}.test:80"));
        (spec.routing.canary, spec.task.placement.max_replicas_per_node) =
            (Some(CanarySpec::default()), limit);
        let findings = world.findings(&Request::CreateService { spec });
        let warnings = shoal_core::review::Finding::messages(findings);
        assert_eq!(warnings.concat().contains("no node for its canaries"), is_warned);
    }
}

#[test]
fn dockers_rollback_never_leads_to_an_unpromoted_revision() {
    let mut world = with_canary(CanarySpec::default(), FailureAction::Pause);
    for image in ["web:2", "web:3"] {
        update(&mut world, false, |spec| {
            image.clone_into(&mut spec.task.container.image);
        });
    }
    for _ in 0..2 {
        let reference = "web".to_owned();
        let version = web(&world).meta.version;
        run(&mut world, &Request::RestorePreviousSpec { reference, version });
        (0..6).for_each(|_| pass(&mut world, 10));
        assert_eq!(revisions(&world), [1, 1]);
    }
}

#[test]
fn a_deploy_warns_of_services_that_canaries_leave_out() {
    let Request::DeployStack { mut spec, prune } = shop("old", "a") else {
        panic!("expected a deploy")
    };
    let mut side = world::service("side", Mode::Global);
    let mut client = world::service("client", Mode::Global);
    (side.task.container.network, side.task.container.network_service) =
        (NetworkMode::Service, Some("web".to_owned()));
    client.depends_on.push(Dependency {
        service: "web".to_owned(),
        condition: StartCondition::Started,
        restart: true,
    });
    spec.services
        .extend([side, client].map(|it| (it.name.clone(), it)));
    let request = Request::DeployStack { spec, prune };
    let findings = |seed| format!("{:?}", World::new(seed).findings(&request));
    // The services get other ids with each seed, as they do in a dry run.
    let response = findings(1);
    (2..10).for_each(|seed| assert_eq!(findings(seed), response));
    for warning in [
        "no sidecar s_side",
        "s_client restarts when",
        "has no task of s_web",
    ] {
        assert!(response.contains(warning), "{response}");
    }
}
