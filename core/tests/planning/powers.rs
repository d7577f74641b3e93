//! Tests that `allow-privileged=false` rejects each host privilege.
//!
//! Each is tried in a new service and in an update, and must be accepted when the setting is true.

use super::world::{self, World};
use shoal_core::{
    model::*,
    request::{Request, VolumeChange},
};

type SpecChange = fn(&mut ContainerSpec);

/// Each host privilege, with the field that its rejection names.
const PRIVILEGES: &[(&str, SpecChange)] = &[
    ("privileged", |spec| spec.privileged = true),
    ("devices", |spec| spec.devices.push(fuse())),
    ("device_rules", |spec| {
        spec.device_rules.push("c 42:* rmw".to_owned());
    }),
    ("host_pid", |spec| spec.host_pid = true),
    ("ipc", |spec| spec.ipc = IpcMode::Host),
    ("seccomp_unconfined", |spec| spec.seccomp_unconfined = true),
    ("apparmor", |spec| spec.apparmor = Some("unconfined".to_owned())),
    ("system_paths_unconfined", |spec| {
        spec.system_paths_unconfined = true;
    }),
    ("cap_add", |spec| spec.cap_add.push("SYS_ADMIN".to_owned())),
    ("cap_add", |spec| spec.cap_add.push("ALL".to_owned())),
    ("cap_add", |spec| {
        spec.cap_add = vec!["CHOWN".to_owned(), "cap_net_admin".to_owned()];
    }),
    ("post_start", |spec| {
        spec.post_start = vec![hook(false), hook(true)];
    }),
    ("pre_stop", |spec| spec.pre_stop.push(hook(true))),
];

fn fuse() -> Device {
    Device {
        host_path: "/dev/fuse".to_owned(),
        path: "/dev/fuse".to_owned(),
        permissions: "rwm".to_owned(),
    }
}

fn hook(privileged: bool) -> Hook {
    Hook {
        command: vec!["true".to_owned()],
        privileged,
        ..Hook::default()
    }
}

fn cluster(allow_privileged: bool) -> World {
    let mut world = World::new(1);
    let cluster = world.view().cluster().unwrap();
    let request = Request::UpdateCluster {
        version: cluster.meta.version,
        spec: ClusterSpec {
            allow_privileged,
            ..cluster.spec.clone()
        },
    };
    world.request(&request).unwrap();
    world
}

fn service(name: &str, change: SpecChange) -> ServiceSpec {
    let mut spec = world::service(name, Mode::Replicated { replicas: 1 });
    change(&mut spec.task.container);
    spec
}

/// Returns the rejections for creating a service with the change, and for updating one to it.
fn rejections(allow_privileged: bool, change: SpecChange) -> [Option<String>; 2] {
    let mut world = cluster(allow_privileged);
    let spec = service("old", |_| {});
    world.request(&Request::CreateService { spec }).unwrap();
    let update = Request::UpdateService {
        reference: "old".to_owned(),
        version: world.view().service_by_name("old").unwrap().meta.version,
        spec: service("old", change),
        force: false,
    };
    let spec = service("new", change);
    [Request::CreateService { spec }, update].map(|request| {
        world
            .request(&request)
            .err()
            .map(|rejection| rejection.to_string())
    })
}

#[test]
fn privileges_are_rejected_only_when_forbidden() {
    for (field, change) in PRIVILEGES {
        assert_eq!(rejections(true, *change), [None, None], "{field}");
        for rejection in rejections(false, *change) {
            let rejection = rejection.expect(field);
            assert!(
                rejection.starts_with(&format!("task.container.{field}: ")),
                "{rejection}"
            );
            assert!(rejection.contains("allow-privileged is false"), "{rejection}");
        }
    }
}

#[test]
fn privileged_backup_hooks_are_rejected_only_when_forbidden() {
    for (is_allowed, privileged) in [(true, true), (false, false), (false, true)] {
        let hooks = BackupHooks {
            pre: Vec::new(),
            post: vec![hook(privileged)],
        };
        let mut spec = StackSpec {
            name: "shop".into(),
            services: [("web".into(), service("web", |_| {}))].into(),
            ..StackSpec::default()
        };
        spec.backups.hooks.insert("web".into(), hooks.clone());
        let volume = VolumeChange::Configure {
            name: "data".into(),
            policy: None,
            hooks,
        };
        for request in [
            Request::DeployStack { spec, prune: true },
            Request::ChangeVolumes(volume),
        ] {
            let rejection = cluster(is_allowed).request(&request).err();
            assert_eq!(rejection.is_some(), privileged && !is_allowed, "{rejection:?}");
        }
    }
}

#[test]
fn default_capabilities_and_plain_hooks_are_allowed() {
    let harmless: SpecChange = |spec| {
        spec.cap_add = vec!["CHOWN".to_owned(), "cap_net_bind_service".to_owned()];
        spec.cap_drop = vec!["ALL".to_owned()];
        spec.post_start = vec![hook(false)];
        spec.no_new_privileges = true;
    };
    assert_eq!(rejections(false, harmless), [None, None]);
}
