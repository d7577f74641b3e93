//! Tests of what a worker may read and write with its node certificate.

use super::world::{self, World};
use shoal_core::{
    model::{
        containers::{ContainerPhase, state},
        *,
    },
    request::{
        ContainerChange as Change, Request, Response,
        limits::{MAX_NODE_NETWORKS, MAX_PORTS},
        rejection::{Rejection, RejectionCode},
    },
    store::{node_scope, resolve::ContainerScope},
};

pub(super) const START: Change = Change::Start { awaits_client: false };

/// A cluster with two nodes, a service in a private network, an attachable network and a secret.
pub(super) struct Fixture {
    pub(super) world: World,
    pub(super) own: NodeId,
    pub(super) other: NodeId,
}

impl Fixture {
    pub(super) fn new() -> Self {
        let mut world = World::new(7);
        let [own, other] = ["own", "other"].map(|name| {
            let (node, description) = world::node(&mut world.ids, name);
            let id = node.id.clone();
            world.add_node(node, description);
            id
        });
        for (name, attachable) in [("private", false), ("open", true)] {
            let spec = NetworkSpec {
                name: name.to_owned(),
                attachable,
                ..NetworkSpec::default()
            };
            world.request(&Request::CreateNetwork { spec }).unwrap();
        }
        let spec = PayloadSpec {
            kind: PayloadKind::Secret,
            name: "key".to_owned(),
            labels: Labels::new(),
            template: false,
        };
        let content = b"secret".to_vec().into();
        world.request(&Request::CreatePayload { spec, content }).unwrap();
        let mut spec = world::service("db", Mode::Replicated { replicas: 1 });
        spec.task.placement.constraints = vec!["node.hostname==other".to_owned()];
        spec.task.networks = vec![network_use("private"), network_use("open")];
        world.request(&Request::CreateService { spec }).unwrap();
        world.run_workers();
        Self { world, own, other }
    }

    pub(super) fn as_node(&mut self, request: Request) -> Result<Response, Rejection> {
        let node = self.own.clone();
        let request = Box::new(request);
        self.world.request(&Request::AsNode { node, request })
    }

    /// Creates a container as an administrator.
    pub(super) fn create(&mut self, spec: ServiceSpec) -> ServiceId {
        match self.world.request(&create(spec)) {
            Ok(Response::Container { id, .. }) => id,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn phase(&self, name: &str) -> ContainerPhase {
        let view = self.world.view();
        state(view, view.container_by_name(&self.own, name).unwrap()).phase
    }
}

pub(super) fn container(name: &str, node: &NodeId, replicas: u32) -> ServiceSpec {
    let mut spec = world::service(name, Mode::Replicated { replicas });
    spec.endpoint_mode = EndpointMode::DnsRoundRobin;
    spec.task.restart.condition = RestartCondition::None;
    spec.own = Some(StandaloneSpec {
        node: node.clone(),
        listed: false,
        unless_stopped: false,
        earlier_tasks: 0,
        awaits_client: false,
        created_with: String::new(),
        node_scoped: false,
    });
    spec
}

pub(super) fn create(spec: ServiceSpec) -> Request {
    Request::CreateContainer {
        spec,
        any_node: false,
    }
}

pub(super) fn change(reference: &str, change: Change) -> Request {
    Request::ChangeContainer {
        of: ContainerScope::Cluster,
        reference: reference.to_owned(),
        change,
    }
}

pub(super) fn network_use(network: &str) -> NetworkUse {
    NetworkUse {
        network: network.to_owned(),
        ..NetworkUse::default()
    }
}

pub(super) fn bridge(name: &str, node: &NodeId) -> NetworkSpec {
    NetworkSpec {
        name: name.to_owned(),
        driver: NetworkDriver::Bridge,
        node: Some(node.clone()),
        ..NetworkSpec::default()
    }
}

pub(super) fn secret() -> PayloadUse {
    PayloadUse {
        kind: PayloadKind::Secret,
        source: "key".to_owned(),
        target: "/run/secrets/key".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o444,
    }
}

pub(super) fn port(published: u16, mode: PortMode) -> PublishedPort {
    PublishedPort {
        target: published,
        published,
        published_last: 0,
        protocol: Protocol::Tcp,
        mode,
        host_ip: None,
    }
}

#[test]
fn worker_runs_its_own_containers_in_bridge_and_attachable_networks() {
    let mut f = Fixture::new();
    let spec = bridge("mine", &f.own);
    f.as_node(Request::CreateNetwork { spec }).unwrap();
    let mut spec = container("app", &f.own, 1);
    spec.task.networks = vec![network_use("mine")];
    spec.ports = vec![port(80, PortMode::Host)];
    f.as_node(create(spec)).unwrap();
    f.as_node(change("app", Change::Connect(Box::new(network_use("open")))))
        .unwrap();
    f.world.run_workers();
    assert_eq!(f.phase("app"), ContainerPhase::Running);

    let spec = bridge("theirs", &f.other);
    f.world.request(&Request::CreateNetwork { spec }).unwrap();
    f.create(container("foreign", &f.other, 1));
    f.world.run_workers();
    let full = f.world.view();
    let view = node_scope::view(full, &f.own);
    let mut networks: Vec<_> = view
        .networks()
        .map(|network| network.spec.name.as_str())
        .collect();
    networks.sort_unstable();
    assert_eq!(networks, ["ingress", "mine", "open"]);
    let counts = (view.node_count(), view.service_count(), view.task_count());
    assert_eq!(counts, (1, 1, 1));
    assert!(view.tasks().all(|task| node_scope::is_node_scoped(full, task)));
    for object in full.objects() {
        let is_in_view = view.get(&object.key()).is_some();
        assert_eq!(
            node_scope::contains(full, &f.own, &object),
            is_in_view,
            "{object:?}"
        );
    }
    assert!(view.cluster().is_none() && view.payloads().next().is_none());
}

#[test]
fn worker_reads_the_network_of_its_task_but_cannot_join_it() {
    let mut f = Fixture::new();
    std::mem::swap(&mut f.own, &mut f.other);
    let view = node_scope::view(f.world.view(), &f.own);
    assert!(view.network_by_name("private").is_some());
    assert_eq!((view.service_count(), view.task_count()), (0, 0));
    let mut spec = container("app", &f.own, 1);
    spec.task.networks = vec![network_use("private")];
    f.as_node(create(spec)).unwrap_err();
}

#[test]
fn a_wildcard_port_keeps_its_family() {
    let host_ip = Some(std::net::Ipv4Addr::UNSPECIFIED.into());
    let mut f = Fixture::new();
    let mut spec = container("app", &f.own, 0);
    spec.ports = vec![PublishedPort {
        host_ip,
        ..port(80, PortMode::Host)
    }];
    let id = f.create(spec);
    assert_eq!(
        f.world.view().service(&id).unwrap().spec.ports[0].host_ip,
        host_ip
    );
}

#[test]
fn worker_cannot_use_options_that_reach_beyond_its_node() {
    let mut f = Fixture::new();
    let own = f.own.clone();
    let other = f.other.clone();
    let seed = format!("{PROJECT_REPOSITORY}@sha256:{}", "0".repeat(64));
    type Edit<'a> = &'a dyn Fn(&mut ServiceSpec);
    let cases: [(Edit<'_>, &str); 12] = [
        (&|spec| *spec = container("app", &other, 1), "use another node"),
        (&|spec| spec.own = None, "create a service"),
        (&|spec| spec.own.as_mut().unwrap().listed = true, "as a service"),
        (
            &|spec| spec.labels = [(STACK_LABEL.to_owned(), "s".to_owned())].into(),
            "stack",
        ),
        (
            &|spec| spec.ports = vec![port(80, PortMode::Ingress)],
            "on all nodes",
        ),
        (&|spec| spec.endpoint_mode = EndpointMode::Vip, "VIP"),
        (
            &|spec| spec.task.placement.constraints = vec!["node.role==manager".to_owned()],
            "choose a node",
        ),
        (
            &|spec| spec.task.networks = vec![network_use("private")],
            "network private not found",
        ),
        (&|spec| spec.task.container.payloads = vec![secret()], "secrets"),
        (
            &|spec| spec.task.container.pid_service = Some("db".to_owned()),
            "share namespaces",
        ),
        (
            &|spec| spec.task.container.ipc_service = Some("db".to_owned()),
            "share namespaces",
        ),
        (
            &|spec| spec.task.container.image.clone_from(&seed),
            "project files",
        ),
    ];
    for (edit, expect) in cases {
        let mut spec = container("app", &own, 1);
        edit(&mut spec);
        let message = f.as_node(create(spec)).unwrap_err().message;
        assert!(message.contains(expect), "expected {expect:?}, found {message:?}");
    }
    let vip = f.world.view().service_by_name("db").unwrap().endpoint.vips[1]
        .addresses
        .v4;
    let mut spec = container("app", &own, 1);
    spec.task.networks = vec![network_use("open")];
    spec.task.networks[0].addresses.v4 = vip;
    assert_eq!(f.as_node(create(spec)).unwrap_err().code, RejectionCode::Conflict);

    let cluster = f.world.view().cluster().unwrap().clone();
    let mut spec = cluster.spec.clone();
    spec.allow_privileged = false;
    let update = Request::UpdateCluster {
        version: cluster.meta.version,
        spec,
    };
    assert!(
        f.as_node(update.clone())
            .unwrap_err()
            .message
            .contains("a worker cannot")
    );
    f.world.request(&update).unwrap();
    let mut spec = container("app", &own, 1);
    spec.task.container.privileged = true;
    assert!(f.as_node(create(spec)).unwrap_err().message.contains("forbids"));
}

#[test]
fn worker_can_only_stop_and_remove_a_container_that_an_administrator_gave_more() {
    let mut f = Fixture::new();
    let foreign = f.create(container("foreign", &f.other.clone(), 0));
    for reference in ["foreign".to_owned(), container_id(&foreign), "db".to_owned()] {
        let rejection = f
            .as_node(change(&reference, Change::Remove { force: true }))
            .unwrap_err();
        assert_eq!(rejection.code, RejectionCode::NotFound);
    }
    let mut specs = [0, 1, 2].map(|n| container(&format!("c{n}"), &f.own, 0));
    specs[0].task.container.payloads = vec![secret()];
    specs[1].task.networks = vec![network_use("private")];
    specs[2].task.container.pid_service = Some("db".to_owned());
    for spec in specs {
        let name = spec.name.clone();
        f.create(spec);
        let stop = StopOptions::default;
        for denied in [START, Change::Restart(stop()), Change::Rename("db".to_owned())] {
            f.as_node(change(&name, denied)).unwrap_err();
        }
        f.as_node(change(&name, Change::Stop(stop()))).unwrap();
        f.as_node(change(&name, Change::Remove { force: false })).unwrap();
    }
    // A start by the node entitles it to neither the image nor its registry's login.
    let plain = f.create(container("plain", &f.own.clone(), 0));
    f.as_node(change("plain", START)).unwrap();
    f.world.run_workers();
    let view = f.world.view();
    assert!(node_scope::is_node_scoped(
        view,
        view.tasks_of_service(&plain).next().unwrap()
    ));
}

#[test]
fn a_workers_container_does_not_follow_a_service_that_takes_the_shared_name() {
    let mut f = Fixture::new();
    f.as_node(create(container("db", &f.own, 0))).unwrap();
    let mut spec = container("sidecar", &f.own, 1);
    spec.task.container.pid_service = Some("db".to_owned());
    f.as_node(create(spec)).unwrap();
    f.as_node(change("db", Change::Rename("gone".to_owned())))
        .unwrap();
    f.world.run_workers();
    f.world.take_over();
    f.world.run_workers();
    assert_eq!(
        f.world.view().tasks_on_node(&f.other).count(),
        1,
        "only the service's task"
    );
    assert_eq!(f.phase("sidecar"), ContainerPhase::Created);
}

#[test]
fn worker_manages_only_its_own_networks_within_limits() {
    let mut f = Fixture::new();
    let own = bridge("mine", &f.own);
    let subnets = vec!["10.136.0.0/13".parse().unwrap()];
    for spec in [
        bridge("mine", &f.other),
        NetworkSpec {
            node: None,
            ..own.clone()
        },
        NetworkSpec {
            driver: NetworkDriver::Overlay,
            ..own.clone()
        },
        NetworkSpec {
            ingress: true,
            ..own.clone()
        },
        NetworkSpec {
            subnets,
            ..own.clone()
        },
    ] {
        let message = f.as_node(Request::CreateNetwork { spec }).unwrap_err().message;
        assert!(message.contains("a worker"), "{message}");
    }
    let spec = bridge("theirs", &f.other);
    let Ok(Response::Network { id, .. }) = f.world.request(&Request::CreateNetwork { spec }) else {
        panic!("refused")
    };
    use RejectionCode::{Invalid, NotFound, TooLarge};
    for (reference, code) in [(id.as_str(), NotFound), ("private", NotFound), ("open", Invalid)] {
        let reference = reference.to_owned();
        assert_eq!(
            f.as_node(Request::RemoveNetwork { reference }).unwrap_err().code,
            code
        );
    }
    for n in 0..=MAX_NODE_NETWORKS {
        let spec = bridge(&format!("n{n}"), &f.own);
        let code = f
            .as_node(Request::CreateNetwork { spec })
            .err()
            .map(|rejection| rejection.code);
        assert_eq!(code, (n == MAX_NODE_NETWORKS).then_some(TooLarge));
    }
    let reference = "n0".to_owned();
    f.as_node(Request::RemoveNetwork { reference }).unwrap();
    for n in 0..3 {
        let mut spec = container(&format!("c{n}"), &f.own, 0);
        spec.ports = (1..)
            .take(MAX_PORTS)
            .map(|number| port(number, PortMode::Host))
            .collect();
        let code = f.as_node(create(spec)).err().map(|rejection| rejection.code);
        assert_eq!(code, (n == 2).then_some(TooLarge));
    }
}
