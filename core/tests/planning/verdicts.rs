//! Tests of when a change is pending, done or failed, and of the problems and labels that follow from the same facts.

use super::data::{add_node, set_availability};
use super::shop::{Shop, app, assert_failure, depend, port, web};
use super::world::task_report;
use shoal_core::{
    model::{
        TaskState::{Complete, Failed},
        *,
    },
    report::verdict::{ChangeState, Goal},
    request::{Request, RoutingChange, RunOptions, RunSource, ServiceChange},
};
use std::time::Duration;

type Command = fn(&Shop) -> Request;

const ONE_JOB: Mode = Mode::ReplicatedJob {
    completions: 1,
    concurrent: 1,
};

fn with_canary() -> ServiceSpec {
    let mut spec = web();
    spec.routing.canary = Some(CanarySpec {
        replicas: 1,
        weight: None,
        promote_after: None,
        max_errors: None,
    });
    spec
}

fn scale(shop: &mut Shop, replicas: u32) -> &mut Shop {
    let scales = vec![("shop_web".to_owned(), replicas)];
    shop.request(&Request::ScaleServices { scales }).unwrap()
}

#[test]
fn a_change_is_done_after_the_monitor_period_and_at_once_if_that_is_over() {
    let mut shop = Shop::new([web()]);
    shop.edit("web").update.monitor = Duration::from_secs(20);
    shop.deploy().pass(19).waits("monitored");
    assert_eq!(shop.pass(2).verdict().state, ChangeState::Done);
    assert_eq!(shop.deploy().verdict().state, ChangeState::Done);
    assert_eq!(shop.label("web"), "Healthy");
}

#[test]
fn scaling_down_is_done_when_the_surplus_has_stopped() {
    let mut shop = Shop::running([web()]);
    scale(&mut shop, 3).succeeds();
    scale(&mut shop, 1).world.settle();
    shop.waits("shop_web");
    shop.succeeds();
    assert_eq!(shop.tasks("web").len(), 1);
}

#[test]
fn a_detached_start_is_done_although_the_container_exits() {
    let mut shop = Shop::new([app("tool")]);
    shop.edit("tool").task.restart.condition = RestartCondition::None;
    shop.deploy().wait_for(Goal::Started).waits("shop_tool");
    shop.pass(0).end("tool", "app:1", Failed);
    assert_eq!(shop.verdict().state, ChangeState::Done);
    shop.wait_for(Goal::Settled).fails("has exited with code 1");
}

#[test]
fn maintenance_a_waiting_canary_and_a_service_without_replicas_are_done() {
    let mut shop = Shop::running([web()]);
    let maintenance = RoutingChange::Maintain {
        reference: "shop".to_owned(),
        maintenance: Some(Maintenance {
            retry_after: Duration::from_secs(60),
            ..Maintenance::default()
        }),
    };
    shop.request(&Request::ChangeRouting(maintenance)).unwrap();
    shop.release("app:2").succeeds();
    scale(&mut shop, 0).succeeds();

    let mut shop = Shop::running([with_canary()]);
    shop.release("app:2").succeeds();
    assert_eq!(shop.images("web"), ["app:1", "app:2"]);

    let mut shop = Shop::new([web()]);
    shop.edit("web").mode = Mode::Replicated { replicas: 0 };
    shop.edit("web").automation.autoscale = Some(AutoscaleSpec {
        min: 0,
        max: 2,
        cpu: None,
        requests: Some(10),
        down_after: Duration::ZERO,
    });
    shop.deploy().succeeds();
    assert_eq!(shop.tasks("web").len(), 0);
}

#[test]
fn a_published_port_without_a_listener_is_a_warning() {
    let mut shop = Shop::new([app("db")]);
    shop.edit("db").ports.push(port(PortMode::Ingress));
    assert_eq!(shop.deploy().succeeds(), [""; 0]);
    let warnings = shop.release("app:2-deaf").succeeds();
    assert!(
        warnings.concat().contains("nothing listens on 0.0.0.0:80"),
        "{warnings:?}"
    );
}

#[test]
fn a_port_that_another_program_holds_fails_the_change_and_is_named() {
    let mut shop = Shop::new([app("db")]);
    shop.edit("db").ports.push(port(PortMode::Ingress));
    let node = shop.world.view().nodes().next().unwrap().clone();
    let mut description = node.description.clone().unwrap();
    description.problems = vec![NodeProblem::unpublished_port(
        None,
        8080,
        Protocol::Tcp,
        "8080/tcp is taken",
    )];
    shop.world.open_session(&node.id, description);
    shop.deploy().fails("on node n1, 8080/tcp is taken");
    assert_eq!(shop.label("db"), "Port taken");
}

#[test]
fn a_route_that_accepts_no_connection_fails_the_change_and_is_a_problem() {
    let mut shop = Shop::new([web()]);
    shop.release("app:1-deaf").pass(30).waits("listens on 0.0.0.0:80");
    assert_ne!(shop.label("web"), "Healthy");
    shop.fails("accepts no connections");
    assert_eq!(shop.label("web"), "Route failing");
    assert_eq!(shop.world.problems(), ["service shop_web: route-failing"]);
    shop.release("app:2").succeeds();
    assert_eq!(shop.world.problems(), [""; 0]);
}

#[test]
fn a_canary_that_accepts_no_connection_fails_and_is_never_promoted() {
    let mut shop = Shop::new([with_canary()]);
    shop.edit("web").routing.canary.as_mut().unwrap().promote_after = Some(Duration::from_secs(1));
    shop.edit("web").update.failure_action = FailureAction::Rollback;
    shop.deploy().succeeds();
    let before = shop.task_ids("web");
    shop.release("app:2-deaf").fails("accepts no connections");
    assert_eq!(shop.task_ids("web"), before);
}

#[test]
fn a_service_with_a_route_or_a_port_cannot_finish() {
    let mut published = app("web");
    published.ports.push(port(PortMode::Ingress));
    for spec in [web(), published] {
        let mut shop = Shop::new([spec]);
        shop.edit("web").task.restart.condition = RestartCondition::OnFailure;
        shop.deploy()
            .fails_by(("web", "app:1", Complete), "exited with code 0");
        assert_eq!(shop.label("web"), "Down");
    }
    let mut shop = Shop::new([app("tool")]);
    shop.edit("tool").task.restart.condition = RestartCondition::OnFailure;
    let verdict = shop.deploy().decide(|shop| shop.end("tool", "app:1", Complete));
    assert_eq!(
        (verdict.state, shop.label("tool")),
        (ChangeState::Done, "Completed")
    );
}

#[test]
fn a_run_with_ports_ends_with_its_command() {
    let mut shop = Shop::new([web()]);
    shop.edit("web").ports.push(port(PortMode::Ingress));
    shop.deploy().succeeds();
    shop.change("web", ServiceChange::Stop(StopOptions::default()))
        .unwrap()
        .succeeds();
    let run = Request::RunService {
        source: RunSource::Deployed("shop_web".to_owned()),
        options: RunOptions::default(),
    };
    shop.request(&run).unwrap().pass(1);
    let running = |shop: &Shop| {
        let mut tasks = shop.world.view().tasks();
        tasks
            .find(|task| task.status.state == TaskState::Running)
            .map(|task| task.id.clone())
    };
    let task = running(&shop).unwrap();
    shop.world.end(&task, Complete);
    shop.succeeds();
    assert_eq!(running(shop.pass(20)), None);
}

#[test]
fn repeated_failures_fail_the_change_and_a_few_do_not() {
    Shop::new([web()])
        .deploy()
        .fails_by(("web", "app:1", Failed), "keeps failing");
    Shop::new([app("web")])
        .deploy()
        .fails_by(("web", "app:1", Complete), "keeps exiting with code 0");
    Shop::new([web()])
        .release("app:1-missing")
        .fails("keeps failing: rejected");

    let mut shop = Shop::new([web()]);
    shop.deploy();
    for _ in 0..2 {
        shop.pass(3).end("web", "app:1", Failed);
    }
    shop.succeeds();
}

#[test]
fn a_reason_never_comes_from_an_earlier_revision() {
    let mut shop = Shop::new([web()]);
    shop.release("app:1-missing").fails("rejected");
    let verdict = shop.release("app:2").decide(|shop| {
        let text = format!("{:?}", shop.verdict());
        assert!(!text.contains("rejected"), "{text}");
    });
    assert_eq!(verdict.state, ChangeState::Done);
}

#[test]
fn failures_from_before_the_wait_do_not_end_it() {
    let mut shop = Shop::new([web()]);
    shop.deploy().fails_by(("web", "app:1", Failed), "keeps failing");
    shop.deploy().succeeds();
}

#[test]
fn a_wait_for_the_user_fails_the_change_after_a_while() {
    for mode in [Mode::Replicated { replicas: 1 }, Mode::Global] {
        let mut shop = Shop::new([web()]);
        shop.edit("web").mode = mode;
        shop.edit("web")
            .task
            .placement
            .constraints
            .push("node.hostname==n9".to_owned());
        shop.deploy().pass(5).waits("node");
        shop.fails("constraint");
    }
}

#[test]
fn a_job_is_done_when_it_completes_and_fails_with_its_last_attempt() {
    let mut shop = Shop::new([app("job")]);
    shop.edit("job").mode = ONE_JOB;
    shop.edit("job").task.restart.condition = RestartCondition::None;
    shop.deploy().pass(30).waits("0 of 1 completed");
    shop.end("job", "app:1", Complete);
    shop.succeeds();
    shop.release("app:2")
        .fails_by(("job", "app:2", Failed), "is not restarted");
}

#[test]
fn a_failed_dependency_fails_the_change_of_its_dependent() {
    let mut shop = Shop::new([app("migrate"), web()]);
    shop.edit("migrate").task.restart.condition = RestartCondition::None;
    depend(shop.edit("web"), "migrate", StartCondition::Completed);
    let verdict = shop
        .deploy()
        .fails_by(("migrate", "app:1", Failed), "shop_migrate");
    let ChangeState::Failed(failure) = verdict.state else {
        panic!("{verdict:?}")
    };
    assert_eq!(failure.culprit.unwrap().name, "shop_migrate.1");
}

#[test]
fn a_paused_or_unhealthy_container_is_not_ready() {
    for (reason, expected, label) in [
        (TaskReason::Paused, "is paused", "Paused"),
        (TaskReason::CheckFailing, "is unhealthy", "Unhealthy"),
    ] {
        let mut shop = Shop::running([web()]);
        let task = shop.tasks("web").remove(0);
        let mut report = task_report(task.id.clone(), TaskState::Running);
        report.status.reason = Some(reason);
        shop.world.send(task.node.as_ref().unwrap(), vec![report]);
        shop.deploy().fails(expected);
        assert_eq!((shop.label("web"), shop.world.problems().len()), (label, 1));
    }
}

#[test]
fn a_global_service_waits_for_no_node_that_is_lost_or_drained() {
    let mut shop = Shop::new([web()]);
    let [lost, drained] = ["n2", "n3"].map(|name| add_node(&mut shop.world, name));
    shop.edit("web").mode = Mode::Global;
    shop.deploy().succeeds();
    shop.world.workers.get_mut(&lost).unwrap().silent = true;
    set_availability(&mut shop.world, &drained, Availability::Drain);
    shop.pass(60).release("app:2").succeeds();
    assert_eq!(shop.images("web").last().unwrap(), "app:2");
}

#[test]
fn a_service_whose_only_node_is_lost_is_not_ready() {
    let mut shop = Shop::running([web()]);
    shop.world
        .workers
        .values_mut()
        .for_each(|worker| worker.silent = true);
    assert_ne!(shop.pass(60).deploy().pass(5).verdict().state, ChangeState::Done);
    assert_eq!(shop.label("web"), "Down");
}

#[test]
fn a_rolled_back_change_fails_once_the_earlier_revision_runs_again() {
    let mut shop = Shop::new([web()]);
    shop.edit("web").update.failure_action = FailureAction::Rollback;
    shop.deploy().succeeds();
    for (goal, image) in [(Goal::Ready, "app:2"), (Goal::Settled, "app:3")] {
        shop.release(image)
            .wait_for(goal)
            .fails_by(("web", image, Failed), "runs its earlier revision again");
        assert_eq!(shop.images("web"), ["app:1"]);
    }
}

#[test]
fn another_command_that_replaces_stops_or_removes_the_service_fails_the_change() {
    let update = |shop: &Shop| {
        let Service { mut spec, meta, .. } = shop.service("web");
        spec.task.container.image = "app:3".to_owned();
        Request::UpdateService {
            reference: spec.name.clone(),
            version: meta.version,
            spec,
            force: false,
        }
    };
    let stop = |_: &Shop| Request::ChangeServices {
        references: vec!["shop_web".to_owned()],
        change: ServiceChange::Stop(StopOptions::default()),
    };
    let remove = |_: &Shop| Request::RemoveService {
        reference: "shop_web".to_owned(),
    };
    let others: [(Command, &str); 3] = [
        (update, "another command changed"),
        (stop, "has stopped it"),
        (remove, "was removed"),
    ];
    for (other, expected) in others {
        let mut shop = Shop::running([web()]);
        shop.release("app:2").pass(1);
        shop.world.request(&other(&shop)).unwrap();
        assert_failure(&shop.decide(|_| {}), expected);
    }
}

#[test]
fn a_stopped_service_counts_as_resumed_and_stays_stopped() {
    let mut shop = Shop::running([web()]);
    shop.change("web", ServiceChange::Stop(StopOptions::default()))
        .unwrap();
    shop.wait_for(Goal::Stopped).waits("is stopping");
    shop.succeeds();
    shop.pass(1).wait_for(Goal::Resumed).succeeds();
    assert_eq!(shop.label("web"), "Stopped");
}
