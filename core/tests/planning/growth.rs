//! Tests of networks that get further subnets when they are full.

use super::{
    node_scope::{container, create, network_use},
    world::{self, World},
};
use shoal_core::{
    model::*,
    report::{
        events::{self, NodeChange, RemovedOwners},
        explain,
    },
    request::{Request, limits::MAX_NODE_NETWORKS, rejection::RejectionCode},
    store::{Event, EventKind, check},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Longer than the interval at which a blocked network tries to grow again.
const RETRY: Duration = Duration::from_secs(6);

/// Creates a cluster of one worker whose subnets have six addresses. `ingress` prefers an eighth of the pool.
fn small(pool: &str) -> (World, NodeId) {
    let pools = AddressPools {
        v4: vec![pool.parse().unwrap()],
        v4_subnet_length: 29,
        v6: "fd00::/48".parse().ok(),
    };
    let mut world = World::with_pools(1, &pools);
    let node = add_node(&mut world, "one", |_| {});
    (world, node)
}

fn add_node(world: &mut World, name: &str, change: impl Fn(&mut NodeDescription)) -> NodeId {
    let (node, mut description) = world::node(&mut world.ids, name);
    change(&mut description);
    let id = node.id.clone();
    world.add_node(node, description);
    world.settle();
    id
}

fn network(name: &str, subnets: &[&str]) -> NetworkSpec {
    NetworkSpec {
        name: name.to_owned(),
        ipv6: true,
        subnets: subnets.iter().map(|subnet| subnet.parse().unwrap()).collect(),
        ..NetworkSpec::default()
    }
}

fn add_network(world: &mut World, name: &str, subnets: &[&str]) {
    let spec = network(name, subnets);
    world.request(&Request::CreateNetwork { spec }).unwrap();
}

fn service(name: &str, replicas: u32, networks: &[&str]) -> ServiceSpec {
    let mut spec = world::service(name, Mode::Replicated { replicas });
    spec.task.networks = networks.iter().copied().map(network_use).collect();
    spec
}

fn run(world: &mut World, spec: ServiceSpec) {
    world.request(&Request::CreateService { spec }).unwrap();
    world.run_workers();
}

fn update(world: &mut World, spec: ServiceSpec, force: bool) {
    let request = Request::UpdateService {
        reference: spec.name.clone(),
        version: stored(world, &spec.name).meta.version,
        spec,
        force,
    };
    world.request(&request).unwrap();
}

fn stored(world: &World, name: &str) -> Arc<Service> {
    let mut services = world.view().services();
    services
        .find(|service| service.spec.name == name)
        .unwrap()
        .clone()
}

fn named(world: &World, name: &str) -> Arc<Network> {
    let mut networks = world.view().networks();
    networks
        .find(|network| network.spec.name == name)
        .unwrap()
        .clone()
}

/// Returns the network's IPv4 subnets.
fn subnets(world: &World, name: &str) -> Vec<String> {
    let network = named(world, name);
    let v4 = network.status.ranges().filter(|subnet| subnet.addr().is_ipv4());
    v4.map(|subnet| subnet.to_string()).collect()
}

fn running(world: &World) -> usize {
    let tasks = world.view().tasks();
    tasks
        .filter(|task| task.status.state == TaskState::Running)
        .count()
}

fn why(world: &World, name: &str) -> String {
    let mut explanation = explain::service(world.view(), &stored(world, name), world.now);
    explanation.reasons.remove(0).detail
}

#[test]
fn full_network_doubles_around_other_networks_and_routes() {
    let (mut world, node) = small("10.0.0.0/22");
    add_network(&mut world, "app", &[]);
    add_network(&mut world, "other", &[]);
    add_node(&mut world, "two", |two| {
        two.routes = vec!["10.0.0.160/28".parse().unwrap()];
    });
    run(&mut world, service("web", 20, &["app"]));
    assert_eq!(running(&world), 20);
    assert_eq!(
        subnets(&world, "app"),
        ["10.0.0.128/29", "10.0.0.144/29", "10.0.0.176/28"]
    );
    assert!(!world.waits_seen.contains(&WaitCode::NoAddress));

    let app = named(&world, "app");
    assert!(app.spec.subnets.is_empty());
    assert_eq!(
        world.workers[&node].tables.networks[&app.id].more,
        app.status.more
    );
    let held = world.view().tasks().flat_map(|task| &task.attachments);
    let last = held.max_by_key(|attachment| attachment.number).unwrap();
    let addresses: Vec<String> = last.addresses.iter().map(|address| address.to_string()).collect();
    assert_eq!(addresses, ["10.0.0.185", "fd00:0:0:2::15"]);
}

#[test]
fn networks_that_grow_in_one_plan_get_distinct_subnets() {
    let (mut world, _) = small("10.0.0.0/22");
    add_network(&mut world, "a", &[]);
    add_network(&mut world, "b", &[]);
    run(&mut world, service("web", 8, &["a", "b"]));
    assert_eq!(subnets(&world, "a"), ["10.0.0.128/29", "10.0.0.144/29"]);
    assert_eq!(subnets(&world, "b"), ["10.0.0.136/29", "10.0.0.152/29"]);
}

#[test]
fn ingress_grows_until_the_pools_are_exhausted() {
    let (mut world, _) = small("10.0.0.0/27");
    add_network(&mut world, "unused", &[]);
    run(&mut world, service("web", 22, &[]));
    assert_eq!(running(&world), 18);
    let reason = why(&world, "web");
    assert!(
        reason.contains("(18 in total); it cannot grow because the address pools have no free /29 subnet"),
        "{reason}"
    );
    let reference = "unused".to_owned();
    world.request(&Request::RemoveNetwork { reference }).unwrap();
    world.pass(RETRY);
    world.run_workers();
    assert_eq!(running(&world), 22);
}

#[test]
fn chosen_subnets_bound_the_network() {
    let (mut world, _) = small("10.0.0.0/22");
    add_network(&mut world, "four", &["10.9.0.0/29"]);
    run(&mut world, service("a", 8, &["four"]));
    assert_eq!(subnets(&world, "four"), ["10.9.0.0/29"]);
    assert!(why(&world, "a").contains("has no free address (6 in total); none was released"));

    let mut spec = network("six", &["fd09::/112"]);
    spec.ip_ranges = vec!["fd09::/125".parse().unwrap()];
    world.request(&Request::CreateNetwork { spec }).unwrap();
    run(&mut world, service("b", 8, &["six"]));
    assert_eq!(subnets(&world, "six").len(), 2);
    assert!(why(&world, "b").contains("(7 in total); it cannot grow beyond the size of its IPv6"));
}

#[test]
fn a_network_does_not_grow_for_a_task_that_another_one_blocks() {
    let (mut world, _) = small("10.128.0.0/24");
    add_network(&mut world, "automatic", &[]);
    add_network(&mut world, "chosen", &["192.168.7.0/29"]);
    let before = subnets(&world, "automatic");
    run(&mut world, service("web", 10, &["automatic", "chosen"]));
    assert_eq!((running(&world), subnets(&world, "automatic")), (5, before));
}

#[test]
fn quarantine_alone_does_not_grow_a_network() {
    let (mut world, _) = small("10.0.0.0/22");
    add_network(&mut world, "app", &[]);
    run(&mut world, service("web", 11, &["app"]));
    update(&mut world, service("web", 0, &["app"]), false);
    world.run_workers();
    update(&mut world, service("web", 3, &["app"]), false);
    world.run_workers();
    assert_eq!(running(&world), 0);
    world.pass(Duration::from_secs(12));
    world.run_workers();
    assert_eq!((running(&world), subnets(&world, "app").len()), (3, 2));
}

#[test]
fn vips_grow_a_stack_network_and_a_redeploy_keeps_it() {
    let (mut world, _) = small("10.0.0.0/22");
    let services = (0..8).map(|n| (format!("s{n}"), service(&format!("s{n}"), 0, &["back"])));
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: services.collect(),
        networks: [("back".to_owned(), StackNetwork::Own(network("shop_back", &[])))].into(),
        ..StackSpec::default()
    };
    let deploy = Request::DeployStack { spec, prune: true };
    world.request(&deploy).unwrap();
    world.run_workers();
    assert_eq!(subnets(&world, "shop_back").len(), 2);
    let before = named(&world, "shop_back");
    world.request(&deploy).unwrap();
    world.run_workers();
    assert_eq!(named(&world, "shop_back"), before);
}

#[test]
fn static_ipv6_address_keeps_its_ipv4_address() {
    let (mut world, _) = small("10.0.0.0/22");
    add_network(&mut world, "app", &["fd09::/64"]);
    let mut db = service("db", 1, &["app"]);
    db.task.networks[0].addresses.v6 = "fd09::9".parse().ok();
    run(&mut world, db.clone());
    let before = stored(&world, "db").endpoint.clone();
    run(&mut world, service("web", 12, &["app"]));
    assert_eq!(running(&world), 13);
    update(&mut world, db, true);
    world.run_workers();
    assert_eq!(stored(&world, "db").endpoint, before);
}

#[test]
fn successor_inherits_the_added_subnets_with_their_quarantine() {
    let (mut world, _) = small("10.0.0.0/22");
    add_network(&mut world, "old", &["fd09::/64"]);
    run(&mut world, service("web", 8, &["old"]));
    let before = subnets(&world, "old");
    let web = "web".to_owned();
    let old = "old".to_owned();
    world.request(&Request::RemoveService { reference: web }).unwrap();
    world.run_workers();
    world.request(&Request::RemoveNetwork { reference: old }).unwrap();
    add_network(&mut world, "new", &["fd09::/64"]);
    assert_eq!(subnets(&world, "new"), before);
}

#[test]
fn bridge_network_grows_within_the_limit_of_its_worker() {
    let (mut world, node) = small("10.0.0.0/16");
    let create_bridge = |number: usize| {
        let spec = NetworkSpec {
            driver: NetworkDriver::Bridge,
            node: Some(node.clone()),
            host_gateways: true,
            ..network(&format!("n{number}"), &[])
        };
        Request::AsNode {
            node: node.clone(),
            request: Box::new(Request::CreateNetwork { spec }),
        }
    };
    for number in 1..MAX_NODE_NETWORKS {
        world.request(&create_bridge(number)).unwrap();
    }
    for number in 0..11 {
        let mut spec = container(&format!("c{number}"), &node, 1);
        spec.task.networks = vec![network_use("n1")];
        world.request(&create(spec)).unwrap();
        world.run_workers();
    }
    // Each of the two subnets has a gateway and five containers.
    assert_eq!((running(&world), subnets(&world, "n1").len()), (10, 2));
    let wait = world.view().tasks().find_map(|task| task.wait.clone()).unwrap();
    assert!(
        wait.detail.contains("a worker's networks may take at most"),
        "{wait:?}"
    );
    let rejection = world.request(&create_bridge(0)).unwrap_err();
    assert_eq!(rejection.code, RejectionCode::TooLarge);
}

#[test]
fn growth_is_an_event() {
    let (mut world, node) = small("10.0.0.0/22");
    let spec = NetworkSpec {
        driver: NetworkDriver::Bridge,
        node: Some(node.clone()),
        ..network("app", &[])
    };
    world.request(&Request::CreateNetwork { spec }).unwrap();
    let old = named(&world, "app");
    for number in 0..7 {
        let mut spec = container(&format!("c{number}"), &node, 1);
        spec.task.networks = vec![network_use("app")];
        world.request(&create(spec)).unwrap();
    }
    world.run_workers();
    let changes = [Event {
        index: 1,
        wall: world.wall(),
        kind: EventKind::Updated,
        object: Network::clone(&named(&world, "app")).into(),
        old: Some(Network::clone(&old).into()),
    }];
    let expected = "10.0.0.128/29,fd00:0:0:2::/64,10.0.0.136/29";
    let view = world.view();
    let cluster = events::from_changes(&changes, view, view, &mut RemovedOwners::default());
    assert_eq!(cluster[0].display_attributes()["subnets.new"], expected);
    let [NodeChange::Object(local)] = &events::changes_for_node(&changes, view, &node)[..] else {
        panic!("no event on the node");
    };
    assert_eq!(
        (local.action, local.attributes["subnets.new"].as_str()),
        ("update", expected)
    );
}

/// Plans and reports every task in its desired state until nothing changes. No time passes, so no quarantine
/// ends.
fn converge(world: &mut World) {
    loop {
        while world.turn() {}
        let mut reports = BTreeMap::<NodeId, Vec<_>>::new();
        for task in world.view().tasks().filter(|task| task.node.is_some()) {
            let state = match task.desired {
                DesiredState::Ready => TaskState::Ready,
                DesiredState::Running => TaskState::Running,
                DesiredState::Shutdown | DesiredState::Remove => TaskState::Shutdown,
            };
            if task.status.state < state {
                let of_node = reports.entry(task.node.clone().unwrap()).or_default();
                of_node.push((task.id.clone(), state));
            }
        }
        if reports.is_empty() {
            return;
        }
        for (node, reports) in reports {
            world.report(&node, reports);
        }
    }
}

/// `SHOAL_REPLICAS=100000` runs it with the largest service.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test reads its size")]
fn large_service_scales_and_updates_on_a_default_network() {
    let replicas = std::env::var("SHOAL_REPLICAS").map_or(3000, |count| count.parse().unwrap());
    let mut world = World::new(1);
    world.checked = false;
    for number in 0..50 {
        let (mut node, description) = world::node(&mut world.ids, &format!("n{number}"));
        node.description = Some(description);
        node.status.state = NodeState::Ready;
        world.request(&world::add_node_request(node)).unwrap();
    }
    add_network(&mut world, "app", &[]);
    let mut spec = service("web", replicas, &["app"]);
    spec.update.parallelism = 0;
    world
        .request(&Request::CreateService { spec: spec.clone() })
        .unwrap();
    converge(&mut world);
    assert_eq!(running(&world), usize::try_from(replicas).unwrap());
    update(&mut world, spec, true);
    converge(&mut world);
    let is_updated = |task: &&Arc<Task>| (task.revision, task.status.state) == (2, TaskState::Running);
    assert_eq!(
        world.view().tasks().filter(is_updated).count(),
        usize::try_from(replicas).unwrap()
    );
    assert_eq!(check::addresses(world.view()), Vec::<String>::new());
    // The first subnet has 1,024 addresses, and each further one doubles the network.
    let doublings = (2 * replicas).div_ceil(1024).next_power_of_two().ilog2();
    assert_eq!(
        subnets(&world, "app").len(),
        usize::try_from(1 + doublings).unwrap()
    );
}
