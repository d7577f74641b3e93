//! Tests of rolling manager upgrades: a new feature is stored only once every manager supports it.

use super::world::{self, World};
use shoal_core::{
    model::*,
    plan::upgrade,
    report::explain,
    request::Request,
    store::{ENTRY_VERSION, format::PREVIOUS_RELEASE},
};

#[test]
fn volume_nodes_are_recorded_after_last_upgrade() {
    let mut world = World::of_version(1, &AddressPools::default(), 4);
    let (node, description) = world::node(&mut world.ids, "n1");
    let id = node.id.clone();
    world.add_node(node, description);
    let mut spec = world::service("db", Mode::Replicated { replicas: 1 });
    spec.task.container.mounts.push(Mount {
        source: MountSource::volume(Some("data".to_owned()), false),
        target: "/data".to_owned(),
        read_only: false,
    });
    world.request(&Request::CreateService { spec }).unwrap();
    world.run_workers();
    let found = |world: &World| {
        let view = world.view();
        let reported = view.node(&id).unwrap().description.clone().unwrap().volumes;
        let remembered = view.service_by_name("db").unwrap().volume_nodes.clone();
        (
            reported.len(),
            remembered.into_values().map(|at| at.node).collect::<Vec<_>>(),
        )
    };
    assert_eq!(found(&world), (0, Vec::new()));

    world.version = ENTRY_VERSION;
    let mut spec = world.view().node(&id).unwrap().spec.clone();
    spec.labels.insert("upgraded".to_owned(), String::new());
    let version = world.view().node(&id).unwrap().meta.version;
    let reference = id.to_string();
    let request = Request::UpdateNode {
        reference,
        version,
        spec,
    };
    world.request(&request).unwrap();
    world.heartbeats();
    world.settle();
    assert_eq!(found(&world), (1, vec![id.clone()]));
}

#[test]
fn newer_options_need_every_manager() {
    let options: [fn(&mut TaskSpec); 5] = [
        |task| {
            task.container.pre_stop.push(Hook {
                command: vec!["/bin/flush".to_owned()],
                ..Hook::default()
            });
        },
        |task| task.container.pid_service = Some("web".to_owned()),
        |task| task.container.block_io.weight = Some(100),
        |task| task.container.mac_address = "02:42:ac:11:00:02".parse().ok(),
        |task| {
            task.container.mounts.push(Mount {
                source: MountSource::Image {
                    image: "site:1".to_owned(),
                    digest: None,
                    subpath: None,
                },
                target: "/srv".to_owned(),
                read_only: true,
            });
        },
    ];
    for option in options {
        let mut world = World::of_version(1, &AddressPools::default(), 5);
        let web = world::service("web", Mode::Replicated { replicas: 1 });
        world.request(&Request::CreateService { spec: web }).unwrap();
        let mut spec = world::service("app", Mode::Replicated { replicas: 1 });
        option(&mut spec.task);
        let request = Request::CreateService { spec };
        let rejection = world.request(&request).unwrap_err();
        assert_eq!(rejection.hint.as_deref(), Some("upgrade all managers first"));
        world.version = ENTRY_VERSION;
        world.request(&request).unwrap();
    }
}

#[test]
fn sctp_ports_need_every_manager() {
    let mut world = World::of_version(1, &AddressPools::default(), 9);
    let mut spec = world::service("hss", Mode::Replicated { replicas: 1 });
    spec.ports.push(PublishedPort {
        target: 3868,
        published: 3868,
        published_last: 0,
        protocol: Protocol::Sctp,
        mode: PortMode::Ingress,
        host_ip: None,
    });
    let request = Request::CreateService { spec };
    let rejection = world.request(&request).unwrap_err();
    assert_eq!(rejection.hint.as_deref(), Some("upgrade all managers first"));
    world.version = ENTRY_VERSION;
    world.request(&request).unwrap();
}

#[test]
fn per_node_network_options_need_every_manager() {
    let mut world = World::of_version(1, &AddressPools::default(), 9);
    let (node, description) = world::node(&mut world.ids, "n1");
    let options = [("parent".to_owned(), "eth0".to_owned())].into();
    let spec = NetworkSpec {
        name: "back".to_owned(),
        node_options: [(node.id.to_string(), options)].into(),
        ..NetworkSpec::default()
    };
    world.add_node(node, description);
    let request = Request::CreateNetwork { spec };
    let rejection = world.request(&request).unwrap_err();
    assert_eq!(rejection.hint.as_deref(), Some("upgrade all managers first"));
    world.version = 10;
    world.request(&request).unwrap();
}

#[test]
fn encrypted_networks_need_every_manager_and_the_nodes_that_run_their_tasks() {
    let mut world = World::of_version(1, &AddressPools::default(), 8);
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
    let rejection = world.request(&request).unwrap_err();
    assert_eq!(rejection.hint.as_deref(), Some("upgrade all managers first"));

    world.version = ENTRY_VERSION;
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
fn seccomp_profiles_and_submount_choices_need_every_manager_and_an_upgraded_worker() {
    let changes: [fn(&mut ContainerSpec); 2] = [
        |container| container.seccomp_profile = Some(PROFILE.to_owned()),
        |container| container.mounts = vec![bind(BindRecursive::Disabled, Propagation::Private, false)],
    ];
    for change in changes {
        for mode in [Mode::Replicated { replicas: 1 }, Mode::Global] {
            let mut world = World::of_version(1, &AddressPools::default(), 10);
            for (name, model_version) in [("old", 0), ("new", ENTRY_VERSION)] {
                let (node, description) = world::node(&mut world.ids, name);
                world.add_node(
                    node,
                    NodeDescription {
                        model_version,
                        ..description
                    },
                );
            }
            world.settle();
            let stored = world.view().nodes().filter_map(|node| node.description.as_ref());
            assert_eq!(
                stored.map(|it| it.model_version).max(),
                Some(0),
                "older managers would drop it"
            );
            let create = |name: &str| {
                let mut spec = world::service(name, mode);
                spec.task.placement.constraints = vec![format!("node.hostname=={name}")];
                change(&mut spec.task.container);
                Request::CreateService { spec }
            };
            let rejection = world.request(&create("new")).unwrap_err();
            assert_eq!(rejection.hint.as_deref(), Some("upgrade all managers first"));

            world.version = ENTRY_VERSION;
            world.request(&create("new")).unwrap();
            world.request(&create("old")).unwrap();
            world.heartbeats();
            world.settle();
            world.run_workers();
            let view = world.view();
            let why = |name| explain::service(view, view.service_by_name(name).unwrap(), world.now);
            assert_eq!((why("new").running, why("old").running), (1, 0), "{mode:?}");
            let detail: String = why("old")
                .reasons
                .into_iter()
                .map(|reason| reason.detail)
                .collect();
            assert!(detail.contains("Shoal must be upgraded"), "{mode:?}: {detail}");
        }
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
fn volume_drivers_are_stored_from_format_14() {
    for (version, expected) in [(13, 0), (14, 1)] {
        let mut world = World::of_version(1, &AddressPools::default(), version);
        let (node, mut description) = world::node(&mut world.ids, "n1");
        description.volume_drivers.insert("rclone".to_owned());
        let id = node.id.clone();
        world.add_node(node, description);
        world.settle();
        let stored = world.view().node(&id).unwrap().description.as_ref().unwrap();
        assert_eq!(stored.volume_drivers.len(), expected);
    }
}

#[test]
fn the_week_until_finalization_is_kept_only_while_the_upgrade_is_pending() {
    let mut world = World::of_version(1, &AddressPools::default(), PREVIOUS_RELEASE);
    let (node, mut description) = world::node(&mut world.ids, "n1");
    // A node cannot choose its own start.
    description
        .engine_labels
        .insert("shoal.upgraded-at".to_owned(), "0".to_owned());
    let (id, start) = (node.id.clone(), world.now);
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
        (upgrade::finalizes_at(world.view()), stored.engine_labels.len()),
        (None, 0)
    );
}

#[test]
fn a_new_leader_begins_the_week_of_a_node_that_an_older_one_has_recorded() {
    let mut world = World::of_version(1, &AddressPools::default(), PREVIOUS_RELEASE);
    let id = super::data::add_node(&mut world, "n1");
    let mut node = world.view().node(&id).unwrap().as_ref().clone();
    node.description.as_mut().unwrap().engine_labels.clear();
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
