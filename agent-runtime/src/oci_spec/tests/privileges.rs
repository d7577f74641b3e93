//! Tests of options that reduce confinement: privileged mode, devices, host PID and IPC, and mount
//! propagation.

use std::path::Path;

use shoal_run_dir::request::{Bind, Propagation};

use super::*;
use crate::container::device::Device;

fn device(path: &str, is_block: bool, access: &str) -> HostDevice {
    HostDevice {
        host_path: "/dev/disk".into(),
        path: path.into(),
        is_block,
        major: 7,
        minor: 1,
        mode: 0o660,
        uid: 0,
        gid: 6,
        access: access.to_owned(),
    }
}

/// Returns the device cgroup's allow rules in the kernel's syntax.
fn rules(built: &BuiltSpec) -> Vec<String> {
    let linux = built.config.linux().as_ref().unwrap();
    let rules = linux.resources().as_ref().unwrap().devices().as_ref().unwrap();
    let allowed = rules.iter().filter(|rule| rule.allow());
    allowed.map(ToString::to_string).collect()
}

fn namespaces(built: &BuiltSpec) -> String {
    let linux = built.config.linux().as_ref().unwrap();
    let all = linux.namespaces().as_ref().unwrap().iter();
    all.map(|one| one.typ().to_string()).collect::<Vec<_>>().join(" ")
}

#[test]
fn privileged_container_is_unconfined() {
    for version in [CgroupVersion::V1, CgroupVersion::V2] {
        let built = Fixture::with(|fixture| {
            fixture.host.cgroups.version = version;
            fixture.spec.privileged = true;
            fixture.spec.cap_drop = words("ALL");
            fixture.devices = vec![device("/dev/loop1", true, "rwm")];
        })
        .built();
        let linux = built.config.linux().as_ref().unwrap();
        assert_eq!((linux.masked_paths(), linux.readonly_paths()), (&None, &None));
        assert_eq!(built.process.capabilities.effective, 0x1ff_feff_ffff);
        assert!(!built.process.seccomp);
        assert_eq!(rules(&built), ["a *:* rwm"]);
        assert_eq!(linux.devices().as_ref().unwrap().len(), 1);
        let options = |target: &str| {
            let all = mounts(&built);
            all.into_iter()
                .find(|(mount_point, ..)| mount_point == target)
                .unwrap()
                .2
        };
        assert_eq!(options("/sys"), "nosuid,noexec,nodev");
        if version == CgroupVersion::V2 {
            assert_eq!(options("/sys/fs/cgroup"), "rw,nosuid,noexec,nodev");
        }
    }
}

#[test]
fn devices_are_created_and_allowed() {
    let built = Fixture::with(|fixture| {
        fixture.spec.device_rules = vec!["c 42:* rmw".to_owned(), "b *:3 r".to_owned()];
        fixture.devices = vec![device("/dev/mine", true, "r"), device("/srv/mine", false, "rw")];
    })
    .built();
    let own = rules(&built).split_off(7);
    assert_eq!(own, ["b 7:1 r", "c 7:1 rw", "c 42:* rmw", "b *:3 r"]);
    let files = built.config.linux().as_ref().unwrap().devices().as_ref().unwrap();
    assert_eq!(
        (files.len(), files[0].file_mode(), files[0].gid()),
        (1, Some(0o660), Some(6))
    );
    let mounted = |(target, kind, _): &(String, String, String)| target == "/srv/mine" && kind == "bind";
    assert!(mounts(&built).iter().any(mounted));
    for rule in ["x 1:2 r", "c 1 r", "c 1:2 q", "c 1:2", "c 1:2 r more"] {
        let change = |fixture: &mut Fixture| fixture.spec.device_rules = vec![rule.to_owned()];
        check_rejected(change, "device_rules[0]", "such as");
    }
}

#[test]
fn host_devices_are_resolved_like_docker() {
    let spec = |host_path: &str| {
        let mut spec = Fixture::new().spec;
        spec.devices = vec![Device {
            host_path: host_path.into(),
            path: "/dev/given".into(),
            permissions: "r".to_owned(),
        }];
        spec
    };
    let found = host_devices(&spec("/dev/null")).unwrap();
    assert_eq!(
        (found[0].major, found[0].minor, found[0].access.as_str()),
        (1, 3, "r")
    );
    let dir = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink("/dev/zero", dir.path().join("link")).unwrap();
    let link = dir.path().join("link").display().to_string();
    assert_eq!(host_devices(&spec(&link)).unwrap()[0].minor, 5);
    let in_dir = host_devices(&spec("/dev")).unwrap();
    assert!(
        in_dir
            .iter()
            .any(|device| device.path == Path::new("/dev/given/null"))
    );
    for (path, reason) in [
        ("/dev/none-such", "must be there on every node"),
        ("/etc/passwd", "neither a device"),
        (dir.path().to_str().unwrap(), "neither a device"),
    ] {
        let error = host_devices(&spec(path)).unwrap_err();
        assert_eq!(error.field, "devices[0]");
        assert!(error.message.contains(reason), "{error}");
    }
    let mut privileged = spec("/dev/null");
    privileged.privileged = true;
    let all = host_devices(&privileged).unwrap();
    let has = |path: &str| all.iter().any(|device| device.path == Path::new(path));
    assert!(has("/dev/null") && has("/dev/given") && !has("/dev/console"));
    assert!(!all.iter().any(|device| device.path.starts_with("/dev/pts")));
}

#[test]
fn system_paths_can_be_unconfined() {
    let built = Fixture::with(|fixture| fixture.spec.system_paths_unconfined = true).built();
    let linux = built.config.linux().as_ref().unwrap();
    assert_eq!((linux.masked_paths(), linux.readonly_paths()), (&None, &None));
    assert!(built.process.seccomp, "seccomp must stay enabled");
}

#[test]
fn host_pid_and_ipc_omit_namespaces() {
    let built = Fixture::with(|fixture| {
        fixture.spec.host_pid = true;
        fixture.spec.host_ipc = true;
        fixture.spec.seccomp_unconfined = true;
    })
    .built();
    assert_eq!(namespaces(&built), "mnt uts cgroup");
    assert!(!built.process.seccomp);
    let shm = mounts(&built)
        .into_iter()
        .find(|(target, ..)| target == "/dev/shm");
    assert_eq!(shm.unwrap().1, "bind");
    let change = |fixture: &mut Fixture| {
        fixture.spec.host_ipc = true;
        fixture.spec.sysctls = BTreeMap::from([("kernel.shmmax".to_owned(), "1".to_owned())]);
    };
    check_rejected(change, "sysctls[kernel.shmmax]", "the host's IPC");
}

#[test]
fn lists_binds_that_libcontainer_cannot_handle() {
    let check = |kind, source: &str, target: &str, options: &str, expect: Option<(Option<&str>, _)>| {
        let fixture =
            Fixture::with(|fixture| fixture.spec.mounts = vec![mount(kind, source, target, true, options)]);
        let bind = expect.map(|(subpath, propagation)| Bind {
            target: target.into(),
            subpath: subpath.map(PathBuf::from),
            propagation,
            namespace: None,
            layers: Vec::new(),
        });
        assert_eq!(
            fixture.built().binds,
            Vec::from_iter(bind),
            "{source} {target} {options}"
        );
    };
    let bind = MountKind::Bind;
    check(bind, "/srv", "/srv", "", None);
    check(bind, "/srv", "/srv", "rprivate", None);
    check(
        bind,
        "/srv",
        "/srv",
        "rslave",
        Some((None, Some(Propagation::Slave))),
    );
    check(
        bind,
        "/srv",
        "/srv",
        "shared",
        Some((None, Some(Propagation::Shared))),
    );
    // These binds must be attached after `libcontainer` has run: the host's cgroups are hidden from it, and
    // it would create device nodes in the host's `/dev`.
    check(bind, "/", "/host", "", Some((None, Some(Propagation::Private))));
    check(bind, "/sys", "/sys", "", Some((None, Some(Propagation::Private))));
    check(bind, "/dev", "/dev", "", Some((None, Some(Propagation::Private))));
    let volume = MountKind::Volume;
    check(
        volume,
        "data",
        "/srv",
        "volume-subpath=a/b",
        Some((Some("a/b"), None)),
    );
    check(volume, "data", "/srv", "nocopy", None);
    let change =
        |fixture: &mut Fixture| fixture.spec.mounts = vec![mount(volume, "data", "/srv", false, "rslave")];
    check_rejected(change, "mounts[0].options[0]", "not an option");
}

#[test]
fn cpuset_and_shares_become_cgroup_limits() {
    let with = |cpuset: Option<&str>, shares: Option<u64>| {
        Fixture::with(|fixture| {
            fixture.host.cgroups.hierarchies[0].controllers = words("cpu cpuset memory pids");
            fixture.spec.limits.cpuset = cpuset.map(str::to_owned);
            fixture.spec.limits.cpu_shares = shares;
        })
    };
    let cpu = |fixture: Fixture| {
        let built = fixture.built();
        let linux = built.config.linux().as_ref().unwrap();
        linux.resources().as_ref().unwrap().cpu().clone()
    };
    assert_eq!(cpu(with(None, Some(0))), None);
    let found = cpu(with(Some("0-1,3"), Some(1))).unwrap();
    assert_eq!(
        (found.cpus().as_deref(), found.shares()),
        (Some("0-1,3"), Some(2))
    );
    for bad in ["x", "1-", "3-1", "1,,2"] {
        let error = with(Some(bad), None).build().unwrap_err();
        assert_eq!(error.field, "limits.cpuset", "{bad}");
    }
}
