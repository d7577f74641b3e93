//! Tests of user requests: their changes and their rejections. The planner's reactions are covered by the
//! scenario scripts.

mod encryption;
mod jobs;
mod labels;
mod limits;
mod nodes;
mod previous_spec;
mod rollbacks;
mod sharing;
mod stack_label;
mod versions;

use super::*;
use crate::{
    model::*,
    store::{ApplyOutcome, ENTRY_VERSION, Entry, Object, ObjectKey, Store},
};

struct World {
    store: Store,
    ids: IdGen,
    index: u64,
    /// The newest Raft log entry format that every manager supports.
    version: u32,
}

impl World {
    fn new() -> Self {
        Self {
            store: Store::new(),
            ids: IdGen::from_number(1),
            index: 0,
            version: ENTRY_VERSION,
        }
    }

    fn plan(&mut self, request: &Request) -> Result<(Vec<Change>, Response), Rejection> {
        let mut ctx = RequestContext {
            ids: &mut self.ids,
            now: Timestamp(1),
            table_progress: TableProgress::default(),
            wall: WallTime(1),
            version: self.version,
        };
        plan(self.store.view(), request, &mut ctx)
    }

    fn execute(&mut self, request: &Request) -> Response {
        let (changes, response) = self.plan(request).unwrap();
        self.apply(changes);
        response
    }

    fn apply(&mut self, changes: Vec<Change>) {
        self.index += 1;
        let entry = Entry {
            min_version: 1,
            term: 1,
            planned_after: self.store.view().last_effective_index(),
            changes,
            ..Entry::default()
        };
        assert!(matches!(
            self.store.apply(self.index, 1, entry),
            ApplyOutcome::Applied(_)
        ));
    }

    fn update(&mut self, version: u64, change: impl FnOnce(&mut ServiceSpec), force: bool) -> Request {
        let mut spec = self.store.view().service_by_name("web").unwrap().spec.clone();
        change(&mut spec);
        Request::UpdateService {
            reference: "web".to_owned(),
            version: Version(version),
            spec,
            force,
        }
    }
}

fn web() -> ServiceSpec {
    let mut task = TaskSpec::default();
    task.container.image = "web:1".to_owned();
    ServiceSpec {
        name: "web".to_owned(),
        labels: Labels::new(),
        mode: Mode::Replicated { replicas: 1 },
        task,
        ports: Vec::new(),
        ..ServiceSpec::default()
    }
}

fn kinds(changes: &[Change]) -> Vec<crate::store::ObjectKind> {
    changes.iter().map(|change| change.key().kind()).collect()
}

#[test]
fn only_task_changes_create_revision() {
    use crate::store::ObjectKind::{Revision, Service};
    let mut world = World::new();
    let request = Box::new(Request::CreateService { spec: web() });
    let created = world.execute(&Request::Gated {
        gate: Gate::default(),
        request,
    });
    let findings = created.into_parts().1.findings;
    assert_eq!(findings.len(), 1, "not pinned: {findings:?}");
    for (expect, force, change) in [
        (vec![], false, (|_| {}) as fn(&mut ServiceSpec)),
        (vec![Service], false, |s| {
            s.mode = Mode::Replicated { replicas: 4 }
        }),
        (vec![Service], false, |s| {
            s.labels.insert("a".to_owned(), "b".to_owned());
        }),
        (vec![Revision, Service], false, |s| {
            s.task.container.image = "web:2".to_owned();
        }),
        (vec![Revision, Service], true, |_| {}),
    ] {
        let request = world.update(1, change, force);
        let (changes, _) = world.plan(&request).unwrap();
        assert_eq!(kinds(&changes), expect);
    }
}

#[test]
fn rejects_stale_update() {
    let mut world = World::new();
    world.execute(&Request::CreateService { spec: web() });
    let first = world.update(1, |s| s.task.container.image = "web:2".to_owned(), false);
    world.execute(&first);
    let rejection = world.plan(&first).unwrap_err();
    assert_eq!(
        (rejection.code, rejection.field.as_deref()),
        (RejectionCode::Stale, Some("version"))
    );
    assert!(rejection.hint.is_some());
}

#[test]
fn references_are_ids_names_and_prefixes() {
    let mut world = World::new();
    let Response::Service { id, .. } = world.execute(&Request::CreateService { spec: web() }) else {
        panic!("no service");
    };
    for reference in [id.as_str(), "web", &id.as_str()[..5]] {
        let remove = Request::RemoveService {
            reference: reference.to_owned(),
        };
        let (changes, _) = world.plan(&remove).unwrap();
        assert_eq!(changes, vec![Change::Delete(ObjectKey::Service(id.clone()))]);
    }
    for reference in ["", "we", "webb"] {
        let remove = Request::RemoveService {
            reference: reference.to_owned(),
        };
        assert_eq!(
            world.plan(&remove).unwrap_err().code,
            RejectionCode::NotFound,
            "{reference:?}"
        );
    }
}

#[test]
fn rejects_oversized_transaction() {
    let mut world = World::new();
    let services = (0..MAX_CHANGES / 4).map(|n| (format!("s{n}"), web()));
    let config = StackPayload::Own {
        spec: PayloadSpec {
            kind: PayloadKind::Config,
            name: String::new(),
            labels: Labels::new(),
            template: false,
        },
        content: Some(PayloadContent::default()),
    };
    let spec = StackSpec {
        name: "app".to_owned(),
        services: services
            .map(|(name, service)| (name.clone(), ServiceSpec { name, ..service }))
            .collect(),
        configs: (0..MAX_CHANGES / 4)
            .map(|n| (format!("c{n}"), config.clone()))
            .collect(),
        ..StackSpec::default()
    };
    let rejection = world
        .plan(&Request::DeployStack { spec, prune: false })
        .unwrap_err();
    assert_eq!(rejection.code, RejectionCode::TooLarge);
}

#[test]
fn deploy_reports_changed_keys() {
    let mut world = World::new();
    let deploy = |service: ServiceSpec| {
        let service = ServiceSpec {
            name: "web".to_owned(),
            ..service
        };
        let spec = StackSpec {
            name: "app".to_owned(),
            services: [("web".to_owned(), service)].into(),
            networks: Default::default(),
            ..StackSpec::default()
        };
        Request::DeployStack { spec, prune: false }
    };
    world.execute(&deploy(web()));
    let mut changed = web();
    let container = &mut changed.task.container;
    container.extra_hosts = vec![("db".to_owned(), "10.0.0.1".to_owned())];
    container.dns.servers = vec!["10.0.0.2".parse().unwrap()];
    let (_, response) = world.plan(&deploy(changed)).unwrap();
    let Response::Stack { changes, .. } = response else {
        panic!("{response:?}");
    };
    assert_eq!(changes[0].details, ["extra_hosts", "dns"]);
}

#[test]
fn revision_numbers_are_never_used_twice() {
    let mut world = World::new();
    world.execute(&Request::CreateService { spec: web() });
    for n in 2..5 {
        let version = world.store.view().service_by_name("web").unwrap().meta.version.0;
        let request = world.update(version, |s| s.task.container.image = format!("web:{n}"), false);
        let (changes, _) = world.plan(&request).unwrap();
        let Change::Put(Object::Revision(revision)) = &changes[0] else {
            panic!("{changes:?}");
        };
        assert_eq!(revision.key.number, n);
        world.execute(&request);
    }
}

fn bootstrap_request() -> Request {
    let mut ids = IdGen::from_number(7);
    let pools = AddressPools {
        v6: Some("fd12:3456:789a::/48".parse().unwrap()),
        ..AddressPools::default()
    };
    let cluster = Cluster {
        id: ClusterId::mint(&mut ids),
        meta: Meta::default(),
        spec: ClusterSpec {
            pools,
            ..ClusterSpec::default()
        },
        status: ClusterStatus::default(),
    };
    let node = Node {
        id: NodeId::mint(&mut ids),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: Role::Manager,
            availability: Availability::Active,
        },
        description: None,
        status: NodeStatus {
            state: NodeState::Ready,
            message: String::new(),
            since: WallTime(0),
            at: Timestamp::ZERO,
            avoided: false,
            awaits_managers: false,
        },
        manager: None,
        key_digest: None,
        root_step: 0,
    };
    Request::Bootstrap {
        cluster: Box::new(cluster),
        node: Box::new(node),
    }
}

#[test]
fn bootstrap_creates_ingress() {
    let mut world = World::new();
    world.execute(&bootstrap_request());
    let view = world.store.view();
    let ingress = view.network_by_name("ingress").unwrap();
    assert!(ingress.spec.ingress);
    assert_eq!(ingress.status.v4, Some("10.128.0.0/15".parse().unwrap()));
    assert_eq!(ingress.status.v6, Some("fd12:3456:789a:1::/64".parse().unwrap()));
    world.execute(&Request::CreateService { spec: web() });
    let view = world.store.view();
    let service = view.service_by_name("web").unwrap();
    assert_eq!(
        service.endpoint.networks[0].network,
        view.network_by_name("ingress").unwrap().id
    );
    assert_eq!(
        service.endpoint.vips,
        [],
        "a service without published ports needs no VIP in ingress"
    );
}

#[test]
fn pools_are_immutable() {
    let mut world = World::new();
    world.execute(&bootstrap_request());
    let cluster = world.store.view().cluster().unwrap().clone();
    let mut spec = cluster.spec.clone();
    spec.pools.v4_subnet_length = 24;
    let rejection = world
        .plan(&Request::UpdateCluster {
            version: cluster.meta.version,
            spec,
        })
        .unwrap_err();
    assert_eq!(rejection.field.as_deref(), Some("pools"));
}

/// Returns a node whose description lists these routes.
fn node_with(routes: &[&str]) -> Node {
    let Request::Bootstrap { mut node, .. } = bootstrap_request() else {
        panic!("expected a bootstrap request");
    };
    node.description = Some(NodeDescription {
        hostname: "laptop".to_owned(),
        routes: routes.iter().map(|route| route.parse().unwrap()).collect(),
        ..NodeDescription::default()
    });
    *node
}

#[test]
fn exhaustion_error_names_conflicting_route() {
    for (routes, named) in [
        (vec![], None),
        (vec!["0.0.0.0/1", "128.0.0.0/1", "fc00::/7", "10.0.0.0/8"], None),
        (vec!["10.128.0.0/12", "10.129.0.0/16"], Some("10.128.0.0/12")),
    ] {
        let mut world = World::new();
        world.execute(&bootstrap_request());
        world.apply(vec![node_with(&routes).into()]);
        let request = Request::CreateNetwork {
            spec: NetworkSpec {
                name: "front".to_owned(),
                ipv6: true,
                ..NetworkSpec::default()
            },
        };
        let rejection = world.plan(&request).err();
        let expect = named.map(|route| {
            (
                RejectionCode::Exhausted,
                format!("node \"laptop\" (25) has the route {route}"),
            )
        });
        let found = rejection.map(|rejection| {
            let id = node_with(&[]).id.to_string();
            let (_, location) = rejection.message.split_once("10.128.0.0/12, where ").unwrap();
            assert!(rejection.hint.unwrap().contains("perhaps a VPN"));
            (rejection.code, location.replace(&id, "25"))
        });
        assert_eq!(found, expect, "{routes:?}");
    }
}

#[test]
fn subnet_of_removed_network_is_inherited_or_awaited() {
    let mut world = World::new();
    world.execute(&bootstrap_request());
    let network = |name: &str, subnet: &str| Request::CreateNetwork {
        spec: NetworkSpec {
            name: name.to_owned(),
            subnets: vec![subnet.parse().unwrap()],
            ..NetworkSpec::default()
        },
    };
    world.execute(&network("front", "10.9.0.0/29"));
    let mut service = web();
    service.task.networks = vec![NetworkUse {
        network: "front".to_owned(),
        aliases: Vec::new(),
        ..NetworkUse::default()
    }];
    world.execute(&Request::CreateService { spec: service });
    for reference in ["web", "front"] {
        let reference = reference.to_owned();
        world.execute(&match reference.as_str() {
            "web" => Request::RemoveService { reference },
            _ => Request::RemoveNetwork { reference },
        });
    }
    let rejection = world.plan(&network("back", "10.9.0.0/28")).unwrap_err();
    assert_eq!(
        (rejection.code, rejection.hint.as_deref()),
        (
            RejectionCode::Conflict,
            Some("try again in 10 s, or use another subnet, or omit it to get a free one")
        )
    );
    let (changes, _) = world.plan(&network("back", "10.9.0.0/29")).unwrap();
    let [Change::Delete(_), Change::Put(Object::Network(successor))] = changes.as_slice() else {
        panic!("{changes:?}");
    };
    assert_eq!((successor.status.last, successor.status.resting.len()), (1, 1));
}

#[test]
fn network_changes_create_revision_only_if_tasks_differ() {
    use crate::store::ObjectKind::{Network, Revision, Service};
    let mut world = World::new();
    world.execute(&bootstrap_request());
    for name in ["front", "back"] {
        world.execute(&Request::CreateNetwork {
            spec: NetworkSpec {
                name: name.to_owned(),
                ..NetworkSpec::default()
            },
        });
    }
    let joined = |network: &str, alias: &str| NetworkUse {
        network: network.to_owned(),
        aliases: vec![alias.to_owned()],
        ..NetworkUse::default()
    };
    let mut spec = web();
    spec.task.networks = vec![joined("front", "www")];
    let published = PublishedPort {
        published_last: 0,
        target: 80,
        published: 0,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        host_ip: None,
    };
    spec.ports = vec![published];
    world.execute(&Request::CreateService { spec });
    let version = world.store.view().service_by_name("web").unwrap().meta.version.0;
    let id = world.store.view().network_by_name("front").unwrap().id.clone();
    type ChangeOf = Box<dyn Fn(&mut ServiceSpec)>;
    let cases: Vec<(Vec<crate::store::ObjectKind>, ChangeOf)> = vec![
        (vec![], Box::new(|_| {})),
        // Specifying the port that was allocated needs no new revision.
        (vec![Service], Box::new(|s| s.ports[0].published = 30_000)),
        (
            vec![Revision, Service],
            Box::new(|s| s.ports[0].published = 30_001),
        ),
        (
            vec![Service, Network],
            Box::new(|s| s.endpoint_mode = EndpointMode::DnsRoundRobin),
        ),
        (
            vec![Revision, Service],
            Box::new(move |s| s.task.networks = vec![joined(id.as_str(), "www")]),
        ),
        (
            vec![Revision, Service, Network],
            Box::new(move |s| s.task.networks.push(joined("back", "www"))),
        ),
        (
            vec![Revision, Service],
            Box::new(|s| s.task.container.dns.search = vec!["example.org".to_owned()]),
        ),
    ];
    for (n, (expect, change)) in cases.into_iter().enumerate() {
        let request = world.update(version, |spec| change(spec), false);
        let (changes, _) = world.plan(&request).unwrap();
        assert_eq!(kinds(&changes), expect, "case {n}");
    }
}

#[test]
fn stack_addresses_are_allocated_in_one_transaction() {
    let mut world = World::new();
    world.execute(&bootstrap_request());
    let services = (0..20).map(|n| {
        let mut service = web();
        service.task.networks = vec![NetworkUse {
            network: "in".to_owned(),
            aliases: Vec::new(),
            ..NetworkUse::default()
        }];
        (format!("s{n}"), service)
    });
    let spec = StackSpec {
        name: "app".to_owned(),
        services: services
            .map(|(name, service)| (name.clone(), ServiceSpec { name, ..service }))
            .collect(),
        networks: [("in".to_owned(), StackNetwork::Own(NetworkSpec::default()))].into(),
        ..StackSpec::default()
    };
    world.execute(&Request::DeployStack { spec, prune: false });
    assert_eq!(
        crate::store::check::addresses(world.store.view()),
        Vec::<String>::new()
    );
    let network = world.store.view().network_by_name("app_in").unwrap().clone();
    assert_eq!((network.status.last, network.meta.version.0), (20, world.index));
    world.execute(&Request::RemoveStack {
        reference: "app".to_owned(),
    });
    let network = world.store.view().network(&network.id).unwrap();
    assert!(network.status.removed, "its addresses are quarantined");
    assert_eq!(network.status.resting.len(), 1);
}

#[test]
fn redeploy_keeps_ipv6_names_unless_changed() {
    let deploy = |world: &mut World, ipv6_names: Option<bool>| {
        let mut service = web();
        service.task.networks = vec![NetworkUse {
            network: "in".to_owned(),
            aliases: Vec::new(),
            ..NetworkUse::default()
        }];
        let network = NetworkSpec {
            ipv6_names,
            ..NetworkSpec::default()
        };
        let spec = StackSpec {
            name: "app".to_owned(),
            services: [("web".to_owned(), service)].into(),
            networks: [("in".to_owned(), StackNetwork::Own(network))].into(),
            ..StackSpec::default()
        };
        world.execute(&Request::DeployStack { spec, prune: false });
        let network = world.store.view().network_by_name("app_in").unwrap();
        network.spec.ipv6_names
    };
    for (created, deployed, expect) in [
        // The network was created by a version without `ipv6_names`.
        (None, Some(false), None),
        (None, Some(true), Some(true)),
        (Some(true), Some(false), Some(false)),
        (Some(false), Some(true), Some(true)),
        // The redeploy comes from an older client, which omits `ipv6_names`.
        (Some(false), None, Some(false)),
    ] {
        let mut world = World::new();
        world.execute(&bootstrap_request());
        assert_eq!(deploy(&mut world, created), created);
        assert_eq!(
            deploy(&mut world, deployed),
            expect,
            "{created:?}, then {deployed:?}"
        );
    }
}
