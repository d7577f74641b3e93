//! Requests at and beyond the limits. The large ones would take minutes if their cost were quadratic.

use super::{World, web};
use crate::{
    model::*,
    request::{
        Request,
        limits::{MAX_ITEMS, MAX_PORTS, MAX_REPLICAS},
    },
    store::Change,
};

fn stack(count: u32, change: impl Fn(u32, &mut ServiceSpec)) -> Request {
    let service = |n| {
        let name = format!("s{n}");
        let mut spec = ServiceSpec {
            name: name.clone(),
            ..web()
        };
        change(n, &mut spec);
        (name, spec)
    };
    let spec = StackSpec {
        name: "app".to_owned(),
        services: (0..count).map(service).collect(),
        ..StackSpec::default()
    };
    Request::DeployStack { spec, prune: false }
}

fn scale(scales: &[(&str, u32)]) -> Request {
    let scales = scales
        .iter()
        .map(|(name, replicas)| ((*name).to_owned(), *replicas));
    Request::ScaleServices {
        scales: scales.collect(),
    }
}

fn port(target: u16, published: u16) -> PublishedPort {
    PublishedPort {
        target,
        published,
        published_last: 0,
        protocol: Protocol::Tcp,
        mode: PortMode::Host,
        host_ip: None,
    }
}

fn rejection(world: &mut World, request: &Request) -> String {
    world.plan(request).unwrap_err().to_string()
}

#[test]
fn list_limit_is_checked_before_items() {
    let ports = ServiceSpec {
        ports: vec![port(0, 80); 60_000],
        ..web()
    };
    let mut groups = web();
    groups.task.container.groups = vec![String::new(); MAX_ITEMS + 1];
    let job = ServiceSpec {
        mode: Mode::ReplicatedJob {
            completions: MAX_REPLICAS + 1,
            concurrent: 0,
        },
        ..web()
    };
    for (spec, expected) in [
        (ports, "ports: expected at most 1024, found 60000"),
        (groups, "task.container.groups: expected at most 4096, found 4097"),
        (
            job,
            "mode.replicated_job.completions: expected at most 100000, found 100001",
        ),
    ] {
        let container = Request::CreateContainer {
            spec: spec.clone(),
            any_node: true,
        };
        let in_stack = stack(1, |_, service| service.clone_from(&spec));
        let mut world = World::new();
        assert_eq!(rejection(&mut world, &container), expected);
        assert_eq!(
            rejection(&mut world, &in_stack),
            format!("services.s0.{expected}")
        );
        assert_eq!(rejection(&mut world, &Request::CreateService { spec }), expected);
    }
}

#[test]
fn replicas_are_summed_over_a_stack_and_over_a_request() {
    let mut world = World::new();
    let replicas = |replicas| stack(2, move |_, spec| spec.mode = Mode::Replicated { replicas });
    assert_eq!(
        rejection(&mut world, &replicas(60_000)),
        "services: expected at most 100000 replicas in a stack, found 120000"
    );
    world.execute(&replicas(50_000));
    assert_eq!(
        rejection(&mut world, &scale(&[("app_s0", 50_001)])),
        "expected at most 100000 replicas in a stack, found 100001"
    );
    world.execute(&scale(&[("app_s0", 0), ("app_s1", 10)]));
    world.execute(&Request::CreateService { spec: web() });
    assert_eq!(
        rejection(&mut world, &scale(&[("app_s0", 90_000), ("web", 20_001)])),
        "expected at most 100000 replicas added by one request, found 110000"
    );
}

#[test]
fn a_stored_service_above_the_limits_can_be_scaled_down() {
    let mut world = World::new();
    world.execute(&Request::CreateService { spec: web() });
    let mut stored = Service::clone(world.store.view().service_by_name("web").unwrap());
    stored.spec.mode = Mode::Replicated { replicas: 1_000_000 };
    stored.spec.task.container.groups = vec!["1".to_owned(); MAX_ITEMS + 1];
    world.apply(vec![Change::from(stored)]);
    world.execute(&scale(&[("web", 3)]));
    let mode = world.store.view().service_by_name("web").unwrap().spec.mode;
    assert_eq!(mode, Mode::Replicated { replicas: 3 });
}

#[test]
fn a_long_chain_of_dependencies_is_deployed_restarted_and_removed() {
    const COUNT: u32 = 1000;
    let chain = |image: &'static str| {
        stack(COUNT, move |n, spec| {
            spec.ports.push(port(80, 0));
            match n.checked_sub(1) {
                None => spec.task.container.image = image.to_owned(),
                Some(before) => spec.depends_on.push(Dependency {
                    service: format!("s{before}"),
                    condition: StartCondition::Started,
                    restart: true,
                }),
            }
        })
    };
    let mut world = World::new();
    world.execute(&chain("db:1"));
    world.execute(&chain("db:2"));
    let view = world.store.snapshot();
    assert!(view.services().all(|service| service.revision == 2));
    let mut ports: Vec<_> = view
        .services()
        .map(|service| service.endpoint.ports[0].published)
        .collect();
    ports.sort_unstable();
    assert_eq!(ports, Vec::from_iter(30_000..31_000));

    let reference = "app".to_owned();
    world.execute(&Request::RemoveStack { reference });
    let first = world
        .store
        .view()
        .service_by_name("app_s0")
        .unwrap()
        .removal
        .clone()
        .unwrap();
    assert_eq!(
        first.after,
        [view.service_by_name("app_s1").unwrap().id.clone()].into()
    );
    assert_eq!(
        first.until.since(Timestamp(1)).as_secs(),
        u64::from(COUNT - 1) * 20
    );
}

#[test]
fn update_keeps_allocated_ports() {
    let mut world = World::new();
    let ports = (1..).take(MAX_PORTS).map(|target| port(target, 0)).collect();
    world.execute(&Request::CreateService {
        spec: ServiceSpec { ports, ..web() },
    });
    let published = |world: &World| {
        world
            .store
            .view()
            .service_by_name("web")
            .unwrap()
            .endpoint
            .ports
            .clone()
    };
    let mut expected = published(&world);
    expected.reverse();
    let update = world.update(1, |spec| spec.ports.reverse(), false);
    world.execute(&update);
    assert_eq!(published(&world), expected);
}
