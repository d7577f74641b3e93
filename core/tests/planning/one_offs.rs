//! Tests of the order in which a stack starts, and of when deploys and rollbacks run its migration.

use super::data::add_node;
use super::world::{World, service};
use shoal_core::{
    model::*,
    report::explain,
    request::{Request, Response},
};
use std::time::Duration;

pub(super) const ONE: Mode = Mode::Replicated { replicas: 1 };
const JOB: Mode = Mode::ReplicatedJob {
    completions: 1,
    concurrent: 1,
};

#[test]
fn started_waits_for_the_process_and_healthy_for_its_check() {
    for (condition, expected) in [
        (StartCondition::Started, DesiredState::Running),
        (StartCondition::Healthy, DesiredState::Ready),
    ] {
        let mut world = cluster();
        let spec = shop(1, ONE, condition);
        world
            .request(&Request::DeployStack { spec, prune: true })
            .unwrap();
        world.settle();
        while !newest(&world, "migrate").awaits_health() {
            assert_eq!(newest(&world, "web").desired, DesiredState::Ready);
            assert!(world.step_workers());
            world.settle();
        }
        assert_eq!(newest(&world, "web").desired, expected, "{condition:?}");
    }
}

#[test]
fn next_deploy_retries_only_a_failed_migration() {
    for mode in [ONE, JOB] {
        let mut world = cluster();
        deploy(&mut world, 1, mode);
        end_migration(&mut world, TaskState::Failed);
        assert_eq!((completed(&world), running(&world, "web")), (0, None));

        let details = deploy(&mut world, 1, mode);
        assert_eq!(details, ["runs again, since its last task did not succeed"]);
        end_migration(&mut world, TaskState::Complete);
        assert_eq!((completed(&world), running(&world, "web")), (1, Some(1)));

        assert_eq!(deploy(&mut world, 1, mode), [""; 0]);
        assert_eq!(running(&world, "migrate"), None);
    }
}

#[test]
fn a_task_that_waited_on_a_lost_node_is_replaced_without_a_restart_policy() {
    let mut world = cluster();
    add_node(&mut world, "n2");
    add_node(&mut world, "n3");
    let mut spec = shop(1, ONE, StartCondition::Completed);
    spec.services.get_mut("web").unwrap().task.restart.condition = RestartCondition::None;
    apply(&mut world, &Request::DeployStack { spec, prune: true });
    let held = newest(&world, "web");
    assert_eq!(held.desired, DesiredState::Ready);
    let node = held.node.unwrap();
    world.workers.get_mut(&node).unwrap().silent = true;
    world.pass(Duration::from_secs(60));
    let next = newest(&world, "web");
    assert_eq!((next.id == held.id, next.desired), (false, DesiredState::Ready));
}

#[test]
fn rollback_never_runs_the_earlier_migration() {
    for (mode, outcome) in [ONE, JOB]
        .into_iter()
        .flat_map(|mode| [TaskState::Complete, TaskState::Failed].map(|outcome| (mode, outcome)))
    {
        let mut world = cluster();
        deploy(&mut world, 1, mode);
        end_migration(&mut world, TaskState::Complete);
        deploy(&mut world, 2, mode);
        end_migration(&mut world, outcome);

        let rollback = Request::RollbackStack {
            reference: "shop".into(),
            to: None,
            prune: true,
        };
        let details = apply(&mut world, &rollback);
        assert!(
            details[0].contains("a rollback does not run it again"),
            "{details:?}"
        );
        let state = (running(&world, "migrate"), running(&world, "web"));
        assert_eq!(state, (None, Some(1)), "{mode:?} {outcome:?}");
        assert!(
            !world
                .view()
                .service_by_name("shop_web")
                .unwrap()
                .awaits_dependencies
        );

        deploy(&mut world, 3, mode);
        assert_eq!(
            (running(&world, "migrate"), running(&world, "web")),
            (Some(3), Some(1))
        );
    }
}

#[test]
fn update_of_a_migration_allows_its_retries_and_never_rolls_back() {
    for (last, web, state) in [
        (TaskState::Complete, 2, UpdateState::Completed),
        (TaskState::Failed, 1, UpdateState::Paused),
    ] {
        let mut world = cluster();
        deploy(&mut world, 1, ONE);
        end_migration(&mut world, TaskState::Complete);
        let mut spec = shop(2, ONE, StartCondition::Completed);
        let migrate = spec.services.get_mut("migrate").unwrap();
        migrate.update.failure_action = FailureAction::Rollback;
        migrate.update.monitor = Duration::from_secs(20);
        migrate.task.restart.condition = RestartCondition::OnFailure;
        migrate.task.restart.max_attempts = Some(1);
        apply(&mut world, &Request::DeployStack { spec, prune: true });
        end_migration(&mut world, TaskState::Failed);
        assert_eq!(
            (running(&world, "migrate"), running(&world, "web")),
            (Some(2), Some(1))
        );
        end_migration(&mut world, last);
        run(&mut world);
        assert_eq!(
            (running(&world, "migrate"), running(&world, "web")),
            (None, Some(web))
        );
        let update = &world.view().service_by_name("shop_migrate").unwrap().update;
        assert_eq!(update.as_ref().unwrap().state, state);
    }
}

#[test]
fn why_names_a_node_that_cannot_bind_an_ingress_port() {
    let mut world = cluster();
    let mut spec = service("web", ONE);
    spec.ports.push(PublishedPort {
        target: 80,
        published: 80,
        published_last: 0,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        host_ip: None,
    });
    let stack = StackSpec {
        name: "shop".into(),
        services: [("web".to_owned(), spec)].into(),
        ..StackSpec::default()
    };
    world
        .request(&Request::DeployStack {
            spec: stack,
            prune: true,
        })
        .unwrap();
    world.run_workers();
    let node = add_node(&mut world, "old");
    let mut description = world.view().node(&node).unwrap().description.clone().unwrap();
    let taken = [
        (80, Protocol::Udp, "80/udp is taken"),
        (8080, Protocol::Tcp, "8080/tcp is taken"),
        (80, Protocol::Tcp, "80/tcp is taken by nginx"),
    ];
    description.problems = taken
        .map(|(port, protocol, reason)| NodeProblem::unpublished_port(None, port, protocol, reason))
        .into();
    world.open_session(&node, description);
    world.settle();
    let view = world.view();
    let why = explain::service(view, view.service_by_name("shop_web").unwrap(), view.now());
    assert_eq!(why.reasons.len(), 1, "{why:?}");
    assert!(
        why.summary
            .starts_with("port-taken: on node old, 80/tcp is taken by nginx"),
        "{why:?}"
    );
}

pub(super) fn cluster() -> World {
    let mut world = World::new(1);
    add_node(&mut world, "n1");
    world
}

/// Returns a stack whose services `migrate` and `web` run release `version`.
pub(super) fn shop(version: u32, mode: Mode, condition: StartCondition) -> StackSpec {
    let mut migrate = service("migrate", mode);
    let mut web = service("web", ONE);
    migrate.task.restart.condition = RestartCondition::None;
    web.depends_on.push(Dependency {
        service: "migrate".into(),
        condition,
        restart: false,
    });
    let services = [migrate, web].map(|mut spec| {
        spec.task.container.image = format!("shop:{version}");
        (spec.name.clone(), spec)
    });
    StackSpec {
        name: "shop".into(),
        services: services.into(),
        ..StackSpec::default()
    }
}

pub(super) fn deploy(world: &mut World, version: u32, mode: Mode) -> Vec<String> {
    let spec = shop(version, mode, StartCondition::Completed);
    apply(world, &Request::DeployStack { spec, prune: true })
}

/// Carries out a request, and returns what it reports about the migration.
fn apply(world: &mut World, request: &Request) -> Vec<String> {
    let Response::Stack { mut changes, .. } = world.request(request).unwrap() else {
        panic!("expected a stack");
    };
    run(world);
    changes.remove(0).details
}

pub(super) fn run(world: &mut World) {
    world.run_workers();
    world.pass(Duration::from_secs(6));
    world.run_workers();
}

pub(super) fn end_migration(world: &mut World, state: TaskState) {
    let task = newest(world, "migrate").id;
    world.end(&task, state);
    run(world);
}

pub(super) fn newest(world: &World, name: &str) -> Task {
    let service = world.view().service_by_name(&format!("shop_{name}")).unwrap();
    let tasks = world.view().tasks_of_service(&service.id);
    Task::clone(tasks.max_by_key(|task| task.sequence).unwrap())
}

/// Returns the release that the service runs.
pub(super) fn running(world: &World, name: &str) -> Option<u32> {
    let view = world.view();
    let mut tasks = view.tasks_of_service(&view.service_by_name(&format!("shop_{name}"))?.id);
    let task = tasks.find(|task| task.status.state == TaskState::Running)?;
    let image = &view.revision(&task.revision_key())?.task.container.image;
    image.strip_prefix("shop:")?.parse().ok()
}

fn completed(world: &World) -> u32 {
    explain::completed(
        world.view(),
        world.view().service_by_name("shop_migrate").unwrap(),
    )
}
