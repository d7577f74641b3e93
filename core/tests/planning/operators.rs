//! Tests that an operator reaches neither another stack nor a host, by any field and any request.

#[path = "operators/quotas.rs"]
mod quotas;
#[path = "operators/user_namespaces.rs"]
mod user_namespaces;

use super::world::{self, World};
use shoal_core::{
    model::*,
    request::{
        Request, Response, UserChange,
        confinement::{check_image, check_task_access},
        rejection::{Rejection, RejectionCode},
    },
};

type Edit<T> = fn(&mut T);

/// Edits that need an administrator, each with a part of its error.
const CONTAINER_EDITS: &[(&str, Edit<ContainerSpec>)] = &[
    ("privileged", |it| it.privileged = true),
    ("SYS_ADMIN", |it| it.cap_add.push("SYS_ADMIN".into())),
    ("ALL", |it| it.cap_add.push("ALL".into())),
    ("devices", |it| it.device_rules.push("b *:* rwm".into())),
    ("devices", |it| it.cdi.names.push("vendor.com/gpu=0".into())),
    ("PID", |it| it.host_pid = true),
    ("IPC", |it| it.ipc = IpcMode::Host),
    ("UTS", |it| it.sandbox.host_uts = true),
    ("cgroup", |it| it.sandbox.private_cgroup_namespace = Some(false)),
    ("masked", |it| it.sandbox.masked_paths = Some(Vec::new())),
    ("host's network", |it| it.network = NetworkMode::Host),
    ("seccomp", |it| it.seccomp_unconfined = true),
    ("systempaths", |it| it.system_paths_unconfined = true),
    ("AppArmor", |it| it.apparmor = Some("lax".into())),
    ("oom_score_adj", |it| it.oom_score_adj = -1),
    ("oom_kill_disable", |it| it.oom_kill_disable = true),
    ("annotations", |it| it.annotations = labels("a", "b")),
    ("rtprio", |it| {
        it.ulimits = [("rtprio".into(), Ulimit { soft: 9, hard: 9 })].into();
    }),
    ("hooks", |it| it.pre_stop.push(privileged_hook())),
    ("shoal.plugin", |it| it.labels = labels("shoal.plugin", "x")),
    (STACK_LABEL, |it| it.labels = labels(STACK_LABEL, "bank")),
    ("DNS", |it| it.dns.servers.push([127, 0, 0, 1].into())),
    ("bind mounts", |it| mount(it, MountSource::bind("/", false))),
    ("option bind", |it| {
        mount(it, MountSource::tmpfs_with_options("bind"));
    }),
    ("templates", |it| {
        mount(it, MountSource::tmpfs_with_options("uid={{.Task.Slot}}"));
    }),
    ("volume drivers", |it| mount(it, bound_volume("shop_root"))),
    ("volume bank_data", |it| mount(it, volume("bank_data"))),
    ("volume *", |it| mount(it, volume("{{printf \"bank_data\"}}"))),
];

const SERVICE_EDITS: &[(&str, Edit<ServiceSpec>)] = &[
    ("port 22", |it| it.ports.push(port(22, 0))),
    ("port 799", |it| it.ports.push(port(7990, 8010))),
    ("port", |it| it.ports.push(port(0, 0))),
    ("host evilshop.test", |it| {
        it.routing.routes.push(route("evilshop.test"));
    }),
    ("service bank_web", |it| {
        it.automation.affinity.prefer_apart.push("bank_web".into());
    }),
    ("network bank_net", |it| {
        it.task.networks.push(NetworkUse {
            network: "bank_net".into(),
            ..Default::default()
        });
    }),
    ("secret bank_key", |it| {
        let source = "bank_key".into();
        let target = "/key".into();
        it.task.container.payloads.push(PayloadUse {
            kind: PayloadKind::Secret,
            source,
            target,
            uid: 0,
            gid: 0,
            mode: 0o444,
        });
    }),
    ("secret bank_key", |it| {
        it.routing.routes.push(HttpRoute {
            tls: RouteTls::Secret("bank_key".into()),
            ..route("a.shop.test")
        });
    }),
    ("service bank_web", |it| {
        it.routing.routes.push(HttpRoute {
            forward_auth: Some("http://bank_web:80/".into()),
            ..route("a.shop.test")
        });
    }),
];

#[test]
fn every_request_rejects_every_reserved_field() {
    for (error, edit) in CONTAINER_EDITS {
        check_all_requests(error, |spec| edit(&mut spec.task.container));
    }
    for (error, edit) in SERVICE_EDITS {
        check_all_requests(error, edit);
    }
}

fn check_all_requests(error: &str, edit: impl Fn(&mut ServiceSpec)) {
    let mut world = fixture();
    let plain = deploy(shop(|_| {}));
    let edited = deploy(shop(&edit));
    as_operator(&mut world, plain.clone()).unwrap();
    let mut spec = web(&world).spec;
    let update = update(&world, &edit);
    edit(&mut spec);
    (spec.name, spec.labels) = ("shop_other".into(), labels(STACK_LABEL, "shop"));
    for request in [Request::CreateService { spec }, update, edited.clone()] {
        assert_forbidden(as_operator(&mut world, request), error);
    }

    // Once an administrator has deployed it, the operator can only scale the service.
    world.request(&edited).expect(error);
    world.run_workers();
    let service = web(&world);
    let view = world.view();
    for task in view.tasks_of_service(&service.id) {
        assert_forbidden(check_task_access(view, &rights(), task), error);
    }
    let other_image = self::update(&world, |spec| spec.task.container.image = "other".into());
    assert_forbidden(as_operator(&mut world, other_image), error);
    as_operator(
        &mut world,
        Request::ScaleServices {
            scales: vec![("shop_web".into(), 2)],
        },
    )
    .unwrap();

    world.request(&plain).unwrap();
    let rollback = Request::RollbackStack {
        reference: "shop".into(),
        to: Some(2),
        prune: false,
    };
    assert_forbidden(as_operator(&mut world, rollback), error);
    if web(&world).revision != service.revision {
        let reference = "shop_web".into();
        let version = web(&world).meta.version;
        let rollback = Request::RollbackService {
            reference,
            version,
            to: Some(service.revision),
        };
        assert_forbidden(as_operator(&mut world, rollback), error);
    }
}

#[test]
fn granted_and_shared_objects_can_be_used() {
    let mut world = fixture();
    let names = ["bank_net", "bank_data", "bank_key", "none", "bank_web"];
    let shared = SharedKind::ALL
        .into_iter()
        .zip(names)
        .map(|(kind, name)| SharedObject {
            kind,
            name: name.into(),
        });
    set_rights(
        &mut world,
        UserRights {
            shared: shared.collect(),
            ..rights()
        },
    );
    let stack = shop(|spec| {
        SERVICE_EDITS[4..8].iter().for_each(|(_, edit)| edit(spec));
        spec.ports.push(port(8080, 8099));
        for source in [
            volume("bank_data"),
            volume("{{.Service.Name}}-{{.Task.Slot}}"),
            MountSource::tmpfs_with_options("uid=5"),
        ] {
            mount(&mut spec.task.container, source);
        }
    });
    as_operator(&mut world, deploy(stack)).unwrap();
    world.run_workers();
    let task = world
        .view()
        .tasks_of_service(&web(&world).id)
        .next()
        .unwrap()
        .clone();
    check_task_access(world.view(), &rights(), &task).unwrap_err();
    check_task_access(world.view(), &world.view().user("dev").unwrap().rights, &task).unwrap();
    as_operator(&mut world, remove("shop")).unwrap();
}

#[test]
fn a_volume_keeps_its_owner_after_its_stack_is_removed() {
    let mut world = fixture();
    let with = |name, source: MountSource| {
        deploy(stack(name, |spec| {
            mount(&mut spec.task.container, source.clone());
        }))
    };
    for (name, source) in [
        ("shop_eu", volume("shop_eu_db")),
        ("shop", bound_volume("shop_root")),
    ] {
        world.request(&with(name, source)).unwrap();
        world.request(&remove(name)).unwrap();
    }
    for name in ["shop_eu_db", "shop_{{printf \"eu\"}}_db", "shop_root"] {
        assert_forbidden(
            as_operator(&mut world, with("shop", volume(name))),
            "does not belong",
        );
    }
    for _ in 0..2 {
        as_operator(&mut world, with("shop", volume("shop_us_db"))).unwrap();
        world.run_workers();
        as_operator(&mut world, remove("shop")).unwrap();
    }
    let collision = world.request(&with("shop_us", volume("shop_us_db"))).unwrap_err();
    assert_eq!(collision.message, "volume shop_us_db belongs to stack shop");
}

#[test]
fn shared_namespaces_pass_on_no_privileges() {
    let mut world = fixture();
    let mut both = shop(|_| {});
    let mut agent = both.services["web"].clone();
    agent.name = "agent".into();
    agent.task.container.privileged = true;
    both.services.insert("agent".into(), agent);
    world.request(&deploy(both.clone())).unwrap();
    for (target, error) in [("bank_web", "namespaces"), ("shop_agent", "privileged")] {
        let request = update(&world, |spec| {
            spec.task.container.pid_service = Some(target.into());
        });
        assert_forbidden(as_operator(&mut world, request), error);
    }
    both.services.get_mut("agent").unwrap().task.container.pid_service = Some("web".into());
    world.request(&deploy(both)).unwrap();
    let request = update(&world, |spec| spec.task.container.image = "other".into());
    assert_forbidden(as_operator(&mut world, request), "privileged");
}

#[test]
fn ports_networks_names_and_backup_hooks_are_confined() {
    let mut world = fixture();
    let beyond_grant = deploy(shop(|spec| spec.ports.push(port(8080, 8200))));
    assert_forbidden(as_operator(&mut world, beyond_grant), "port 8080-8200");
    let edits: [(&str, Edit<NetworkSpec>); 2] = [
        ("subnets", |it| it.subnets.push("192.0.2.0/24".parse().unwrap())),
        ("starts with shop_", |it| it.name = "proxy".into()),
    ];
    for (error, edit) in edits {
        let mut stack = shop(|_| {});
        let mut network = NetworkSpec::default();
        edit(&mut network);
        stack.networks.insert("extra".into(), StackNetwork::Own(network));
        assert_forbidden(as_operator(&mut world, deploy(stack)), error);
    }
    let mut stack = shop(|_| {});
    stack
        .backups
        .hooks
        .entry("web".into())
        .or_default()
        .pre
        .push(privileged_hook());
    assert_forbidden(as_operator(&mut world, deploy(stack)), "privileged backup hooks");
    let spec = ServiceSpec {
        labels: labels(STACK_LABEL, "shop"),
        ..world::service("stray", Mode::Global)
    };
    assert_forbidden(
        as_operator(&mut world, Request::CreateService { spec }),
        "outside your stacks",
    );
    assert_forbidden(
        as_operator(&mut world, Request::RotateUnlockKey),
        "only administrators",
    );
}

#[test]
fn an_external_secret_outlives_its_stack() {
    let mut world = fixture();
    let kind = PayloadKind::Secret;
    let name = "shop_key".to_owned();
    let spec = PayloadSpec {
        kind,
        name: name.clone(),
        labels: labels(STACK_LABEL, "shop"),
        template: false,
    };
    as_operator(
        &mut world,
        Request::CreatePayload {
            spec,
            content: vec![1].into(),
        },
    )
    .unwrap();
    let mut unused = shop(|_| {});
    let mut used = shop(SERVICE_EDITS[6].1);
    for stack in [&mut unused, &mut used] {
        stack
            .secrets
            .insert("bank_key".into(), StackPayload::External(name.clone()));
    }
    for request in [
        deploy(unused),
        remove("shop"),
        deploy(used),
        remove("shop"),
        Request::RemovePayload {
            kind,
            reference: name,
        },
    ] {
        as_operator(&mut world, request).unwrap();
    }
}

#[test]
fn images_reach_neither_loopback_nor_foreign_files() {
    let mut world = fixture();
    let registry = stack("registry", |spec| {
        spec.task.container.image = "localhost:4000/registry".into();
        spec.ports.push(port(5000, 0));
    });
    world.request(&deploy(registry)).unwrap();
    for image in ["a", "registry.test/a", "127.0.0.1:5000/a", "localhost:4000/a"] {
        check_image(world.view(), &rights(), image).unwrap();
    }
    for image in ["localhost/a", "127.0.0.2:9000/a", "[::1]:9000/a", "[::1]/a"] {
        assert_forbidden(check_image(world.view(), &rights(), image), "loopback");
    }
    for (tag, is_own) in [("0-shop", true), ("0-bank", false), ("0", false)] {
        assert_eq!(
            check_image(world.view(), &rights(), &format!("{PROJECT_REPOSITORY}:{tag}")).is_ok(),
            is_own
        );
    }
}

/// Returns a cluster with the stack `bank`, and an operator of `shop`.
fn fixture() -> World {
    let mut world = World::new(7);
    let (node, description) = world::node(&mut world.ids, "one");
    world.add_node(node, description);
    let mut bank = stack("bank", |spec| {
        mount(&mut spec.task.container, volume("bank_data"));
        spec.routing.routes.push(route("bank.test"));
    });
    bank.networks
        .insert("net".into(), StackNetwork::Own(NetworkSpec::default()));
    let spec = PayloadSpec {
        kind: PayloadKind::Secret,
        name: String::new(),
        labels: Labels::new(),
        template: false,
    };
    let content = Some(b"-----BEGIN CERTIFICATE----- PRIVATE KEY-----".to_vec().into());
    bank.secrets
        .insert("key".into(), StackPayload::Own { spec, content });
    world.request(&deploy(bank)).unwrap();
    set_rights(&mut world, rights());
    world
}

fn rights() -> UserRights {
    UserRights {
        role: UserRole::Operator,
        stacks: vec!["shop".into()],
        hosts: vec!["*.shop.test".into()],
        ports: vec![PortGrant {
            first: 8000,
            last: 8099,
        }],
        shared: Vec::new(),
    }
}

fn set_rights(world: &mut World, rights: UserRights) {
    let version = world.view().user("dev").map(|user| user.meta.version);
    world
        .request(&Request::ChangeUser(UserChange::Set {
            name: "dev".into(),
            rights,
            version,
        }))
        .unwrap();
}

fn as_operator(world: &mut World, request: Request) -> Result<Response, Rejection> {
    world.request(&Request::AsUser {
        name: "dev".into(),
        request: Box::new(request),
    })
}

#[track_caller]
fn assert_forbidden<T: std::fmt::Debug>(result: Result<T, Rejection>, error: &str) {
    let rejection = result.expect_err(error);
    assert!(
        rejection.code == RejectionCode::Forbidden && rejection.message.contains(error),
        "{error}: {rejection:?}"
    );
}

fn stack(name: &str, edit: impl Fn(&mut ServiceSpec)) -> StackSpec {
    let mut spec = world::service("web", Mode::Replicated { replicas: 1 });
    edit(&mut spec);
    StackSpec {
        name: name.into(),
        services: [("web".into(), spec)].into(),
        ..Default::default()
    }
}

fn shop(edit: impl Fn(&mut ServiceSpec)) -> StackSpec {
    StackSpec {
        networks: [("bank_net".into(), StackNetwork::External("bank_net".into()))].into(),
        secrets: [("bank_key".into(), StackPayload::External("bank_key".into()))].into(),
        ..stack("shop", edit)
    }
}

fn web(world: &World) -> Service {
    Service::clone(world.view().service_by_name("shop_web").unwrap())
}

fn deploy(spec: StackSpec) -> Request {
    Request::DeployStack { spec, prune: true }
}

fn remove(name: &str) -> Request {
    Request::RemoveStack {
        reference: name.into(),
    }
}

fn update(world: &World, edit: impl Fn(&mut ServiceSpec)) -> Request {
    let Service { mut spec, meta, .. } = web(world);
    edit(&mut spec);
    Request::UpdateService {
        reference: spec.name.clone(),
        version: meta.version,
        spec,
        force: false,
    }
}

fn labels(key: &str, value: &str) -> Labels {
    [(key.into(), value.into())].into()
}

fn mount(container: &mut ContainerSpec, source: MountSource) {
    container.mounts.push(Mount {
        source,
        target: format!("/{}", container.mounts.len()),
        read_only: false,
    });
}

fn volume(name: &str) -> MountSource {
    MountSource::volume(Some(name.into()), false)
}

fn bound_volume(name: &str) -> MountSource {
    let mut source = volume(name);
    if let MountSource::Volume { driver, .. } = &mut source {
        driver.options.extend(
            [labels("type", "none"), labels("o", "bind"), labels("device", "/")]
                .into_iter()
                .flatten(),
        );
    }
    source
}

fn privileged_hook() -> Hook {
    Hook {
        command: vec!["id".into()],
        privileged: true,
        user: None,
        workdir: None,
        env: Labels::new(),
    }
}

fn port(published: u16, published_last: u16) -> PublishedPort {
    PublishedPort {
        target: 80,
        published,
        published_last,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        host_ip: None,
    }
}

fn route(host: &str) -> HttpRoute {
    HttpRoute {
        host: host.into(),
        port: 80,
        ..Default::default()
    }
}
