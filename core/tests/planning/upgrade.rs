//! Tests of rolling manager upgrades: which releases may take part, and when an upgrade is finalised.

use super::world::{self, World};
use shoal_core::{
    model::*,
    plan::upgrade,
    report::explain,
    request::Request,
    review::Gate,
    store::{ENTRY_VERSION, format::PREVIOUS_RELEASE},
};

#[test]
fn encrypted_networks_need_a_key_on_the_nodes_that_run_their_tasks() {
    let mut world = World::new(1);
    for (name, key) in [("old", None), ("new", Some(PublicKey([7; 32])))] {
        let (node, mut description) = world::node(&mut world.ids, name);
        description.encryption = key.map(|key| NodeEncryption {
            key,
            next_key: None,
            userspace: false,
        });
        world.add_node(node, description);
    }
    let request = Request::CreateNetwork {
        spec: NetworkSpec {
            name: "back".to_owned(),
            options: [(ENCRYPTED.to_owned(), String::new())].into(),
            ..NetworkSpec::default()
        },
    };
    world.request(&request).unwrap();
    world.heartbeats();
    world.settle();
    for name in ["new", "old"] {
        let mut spec = world::service(name, Mode::Replicated { replicas: 1 });
        spec.task.placement.constraints = vec![format!("node.hostname=={name}")];
        spec.task.networks.push(NetworkUse {
            network: "back".to_owned(),
            ..NetworkUse::default()
        });
        world.request(&Request::CreateService { spec }).unwrap();
    }
    world.run_workers();
    let why = |name| {
        let view = world.view();
        let service = view.service_by_name(name).unwrap();
        let why = explain::service(view, service, world.now);
        let details = why.reasons.into_iter().map(|reason| reason.detail);
        (why.running, details.collect::<String>())
    };
    assert_eq!(why("new"), (1, String::new()));
    let (running, detail) = why("old");
    assert!(
        running == 0 && detail.contains("no key for encrypted networks (back)"),
        "{detail}"
    );
}

const PROFILE: &str = r#"{"defaultAction":"SCMP_ACT_LOG"}"#;

fn bind(recursive: BindRecursive, propagation: Propagation, read_only: bool) -> Mount {
    let source = MountSource::Bind {
        path: "/srv".to_owned(),
        create: false,
        propagation,
        recursive,
    };
    Mount {
        source,
        target: "/srv".to_owned(),
        read_only,
    }
}

#[test]
fn managers_check_seccomp_profiles_and_submount_choices() {
    let rejection = |change: fn(&mut ContainerSpec)| {
        let mut spec = world::service("web", Mode::Global);
        change(&mut spec.task.container);
        format!(
            "{:?}",
            World::new(1)
                .request(&Request::CreateService { spec })
                .unwrap_err()
        )
    };
    assert!(rejection(|it| it.seccomp_profile = Some("{}".to_owned())).contains("defaultAction"));
    let both = rejection(|it| (it.seccomp_profile, it.seccomp_unconfined) = (Some(PROFILE.to_owned()), true));
    assert!(both.contains("either a profile or"), "{both}");
    let writable =
        rejection(|it| it.mounts = vec![bind(BindRecursive::Readonly, Propagation::Private, false)]);
    let slave = rejection(|it| it.mounts = vec![bind(BindRecursive::Readonly, Propagation::Slave, true)]);
    for found in [writable, slave] {
        assert!(found.contains("needs a read-only bind"), "{found}");
    }
}

#[test]
fn the_week_until_finalization_is_kept_only_while_the_upgrade_is_pending() {
    let mut world = World::of_version(1, &AddressPools::default(), PREVIOUS_RELEASE);
    let (node, mut description) = world::node(&mut world.ids, "n1");
    // A node cannot choose its own start.
    description.upgraded_at = Some(Timestamp::ZERO);
    let id = node.id.clone();
    let start = world.now;
    world.add_node(node, description.clone());
    world.pass(std::time::Duration::from_secs(10));
    world.open_session(&id, description);
    world.settle();
    assert_eq!(
        upgrade::finalizes_at(world.view()),
        Some(start.after(upgrade::FINALIZE_AFTER))
    );

    world.version = ENTRY_VERSION;
    let spec = world::service("web", Mode::Replicated { replicas: 0 });
    world.request(&Request::CreateService { spec }).unwrap();
    world.pass(std::time::Duration::from_secs(2));
    let stored = world.view().node(&id).unwrap().description.as_ref().unwrap();
    assert_eq!(
        (upgrade::finalizes_at(world.view()), stored.upgraded_at),
        (None, None)
    );
}

#[test]
fn a_new_leader_begins_the_week_of_a_node_that_an_older_one_has_recorded() {
    let mut world = World::of_version(1, &AddressPools::default(), PREVIOUS_RELEASE);
    let id = super::data::add_node(&mut world, "n1");
    let mut node = world.view().node(&id).unwrap().as_ref().clone();
    node.description.as_mut().unwrap().upgraded_at = None;
    world.apply(vec![node.into()]);
    assert_eq!(upgrade::finalizes_at(world.view()), None);
    world.planner.lead(&world.store.snapshot(), world.now);
    world.heartbeats();
    world.settle();
    assert!(upgrade::finalizes_at(world.view()).is_some());
}

#[test]
fn an_old_node_becomes_a_manager_only_until_the_upgrade_is_finalized() {
    for (version, is_accepted) in [(PREVIOUS_RELEASE, true), (ENTRY_VERSION, false)] {
        let mut world = World::of_version(1, &AddressPools::default(), version);
        let [worker, joining] = [("worker", Role::Worker), ("joining", Role::Manager)].map(|(name, role)| {
            let (mut node, mut description) = world::node(&mut world.ids, name);
            (node.spec.role, description.model_version) = (role, PREVIOUS_RELEASE);
            let id = node.id.clone();
            world.add_node(node, description);
            world.settle();
            world.view().node(&id).unwrap().clone()
        });
        let promote = Request::UpdateNode {
            reference: worker.id.to_string(),
            version: worker.meta.version,
            spec: NodeSpec {
                role: Role::Manager,
                ..worker.spec.clone()
            },
        };
        let announce = Request::Announce {
            node: joining.id.clone(),
            manager: ManagerStatus {
                raft_id: 7,
                address: "10.0.0.7:2377".to_owned(),
                entry_version: PREVIOUS_RELEASE,
            },
            key_digest: [0; 32],
        };
        for request in [promote, announce] {
            let hint = world.request(&request).err().and_then(|it| it.hint);
            assert_eq!(hint.as_deref(), (!is_accepted).then_some("upgrade it first"));
        }
    }
}

#[test]
fn a_node_before_the_previous_release_never_becomes_a_manager() {
    let mut world = World::of_version(1, &AddressPools::default(), PREVIOUS_RELEASE);
    let (mut node, description) = world::node(&mut world.ids, "old");
    node.spec.role = Role::Manager;
    let id = node.id.clone();
    world.add_node(node, description);
    let announce = Request::Announce {
        node: id,
        manager: ManagerStatus {
            raft_id: 7,
            address: "10.0.0.7:2377".to_owned(),
            entry_version: PREVIOUS_RELEASE - 1,
        },
        key_digest: [0; 32],
    };
    let message = world.request(&announce).unwrap_err().message;
    assert!(message.contains("upgrade every node to 0.4 first"), "{message}");
}

#[test]
fn a_write_is_refused_if_it_drops_a_setting_that_its_client_cannot_know() {
    let mut world = World::new(1);
    let plain = world::service("web", Mode::Replicated { replicas: 0 });
    let mut private = plain.clone();
    private.task.container.user_namespace = Some(UserNamespace::Private);
    let deploy = |spec: &ServiceSpec| Request::DeployStack {
        spec: StackSpec {
            name: "shop".to_owned(),
            services: [("web".to_owned(), spec.clone())].into(),
            ..StackSpec::default()
        },
        prune: true,
    };
    let by_client = |format, request| Request::Gated {
        gate: Gate::of_client(format),
        request: Box::new(request),
    };
    world.request(&deploy(&private)).unwrap();
    let stored = Service::clone(world.view().service_by_name("shop_web").unwrap());
    let mut echoed = stored.spec.clone();
    echoed.task.container.user_namespace = None;
    let update = Request::UpdateService {
        reference: "shop_web".to_owned(),
        version: stored.meta.version,
        spec: echoed,
        force: false,
    };
    for request in [update, deploy(&plain)] {
        let rejection = world.request(&by_client(0, request)).unwrap_err();
        assert_eq!(rejection.hint.as_deref(), Some("upgrade the client"));
        assert!(rejection.message.contains("userns_mode"), "{rejection}");
    }

    private.task.container.image = "next".to_owned();
    world.request(&by_client(0, deploy(&private))).unwrap();
    world
        .request(&by_client(PREVIOUS_RELEASE, deploy(&plain)))
        .unwrap();
    let service = world.view().service_by_name("shop_web").unwrap();
    assert_eq!(service.spec.task.container.user_namespace, None);
}
