//! Tests of schedules, autoscaling, rebalancing and affinity, and their shared helpers.

#[path = "automation/affinity.rs"]
mod affinity;
#[path = "automation/autoscaling.rs"]
mod autoscaling;
#[path = "automation/rebalancing.rs"]
mod rebalancing;
#[path = "automation/schedules.rs"]
mod schedules;

use super::world::{self, World};
use shoal_core::{model::*, report::explain, request::Request};
use std::{sync::Arc, time::Duration};

/// Returns a cluster with one node for each letter, which is its zone.
fn cluster(zones: &str) -> World {
    let mut world = World::new(1);
    zones.chars().for_each(|zone| join(&mut world, zone));
    pass(&mut world, 10);
    world
}

/// Adds the next of the nodes n0, n1 and so on.
fn join(world: &mut World, zone: char) {
    let name = format!("n{}", world.workers.len());
    let (mut node, description) = world::node(&mut world.ids, &name);
    node.spec.labels.insert("zone".to_owned(), zone.into());
    world.add_node(node, description);
    world.run_workers();
}

fn replicated(name: &str, replicas: u32, edit: impl FnOnce(&mut ServiceSpec)) -> ServiceSpec {
    let mut spec = world::service(name, Mode::Replicated { replicas });
    edit(&mut spec);
    spec
}

fn run(world: &mut World, request: &Request) {
    world.request(request).unwrap();
    world.run_workers();
}

fn create(world: &mut World, name: &str, replicas: u32, edit: impl FnOnce(&mut ServiceSpec)) {
    run(
        world,
        &Request::CreateService {
            spec: replicated(name, replicas, edit),
        },
    );
}

fn update(world: &mut World, name: &str, edit: impl FnOnce(&mut ServiceSpec)) {
    let version = service(world, name).meta.version;
    let mut spec = service(world, name).spec.clone();
    edit(&mut spec);
    run(
        world,
        &Request::UpdateService {
            reference: name.to_owned(),
            version,
            spec,
            force: false,
        },
    );
}

fn pass(world: &mut World, seconds: u64) {
    for _ in 0..seconds {
        world.pass(Duration::from_secs(1));
        world.run_workers();
    }
}

fn service(world: &World, name: &str) -> Arc<Service> {
    Arc::clone(world.view().service_by_name(name).unwrap())
}

fn live(world: &World, name: &str) -> Vec<Arc<Task>> {
    let service = service(world, name);
    let tasks = world.view().tasks_of_service(&service.id);
    tasks
        .filter(|task| task.desired <= DesiredState::Running)
        .cloned()
        .collect()
}

/// Returns the number of the service's running tasks on each node.
fn spread(world: &World, name: &str) -> Vec<usize> {
    let mut counts = vec![0; world.workers.len()];
    for task in live(world, name)
        .iter()
        .filter(|task| task.status.state == TaskState::Running)
    {
        let node = world.view().node(task.node.as_ref().unwrap()).unwrap();
        counts[node.name()[1..].parse::<usize>().unwrap()] += 1;
    }
    counts
}

#[track_caller]
fn assert_explains(world: &World, name: &str, part: &str) {
    let view = world.view();
    let service = service(world, name);
    let mut lines = explain::automation(view, &service, None, world.now, world.wall());
    lines.extend(
        explain::service(view, &service, world.now)
            .reasons
            .into_iter()
            .map(|reason| reason.detail),
    );
    assert!(lines.concat().contains(part), "{lines:#?}");
}

#[track_caller]
fn assert_refused(world: &mut World, request: &Request, part: &str) {
    let error = world.request(request).unwrap_err().to_string();
    assert!(error.contains(part), "{error}");
}

#[test]
fn likely_mistakes_cause_warnings() {
    let mut world = cluster("a");
    let mut job = world::service("job", Mode::GlobalJob);
    job.automation.schedule.get_or_insert_default().cron.expression = "@daily".to_owned();
    create(&mut world, "db", 1, |_| ());
    create(&mut world, "web", 1, |_| ());
    let mut spec = replicated("web", 1, |spec| {
        spec.automation.affinity.apart.push("db".to_owned());
    });
    spec.automation.affinity.by = Some("node.labels.zoen".to_owned());
    spec.automation.autoscale = Some(AutoscaleSpec {
        max: 2,
        cpu: Some(CpuNanos(70_000_000_000)),
        ..AutoscaleSpec::default()
    });
    let dependency = Dependency {
        service: "job".to_owned(),
        condition: StartCondition::Completed,
        restart: false,
    };
    let version = service(&world, "web").meta.version;
    for (request, parts) in [
        (Request::CreateService { spec: job }, &["without end"][..]),
        (
            Request::CreateService {
                spec: replicated("next", 1, |spec| spec.depends_on.push(dependency)),
            },
            &["job run job"],
        ),
        (
            Request::UpdateService {
                reference: "web".to_owned(),
                version,
                spec,
                force: false,
            },
            &["at most 4", "no node has", "is not apart from db"],
        ),
    ] {
        let findings = world.findings(&request);
        let warnings = shoal_core::review::Finding::messages(findings);
        assert!(
            parts.iter().all(|part| warnings.concat().contains(part)),
            "{warnings:?}"
        );
    }
}
