//! Tests of the OCI spec builder: parity with Docker, validation errors, and that no library defaults leak
//! in. Docker's values were taken from the config of its running containers.

mod exec;
mod files;
mod privileges;
mod validation;

use std::collections::BTreeMap;
use std::path::PathBuf;

use proptest::prelude::*;
use shoal_run_dir::process::Rlimit;

use super::*;
use crate::container::limits::Ulimit;
use crate::container::mount::{Mount, MountKind};
use crate::container::spec::{Network, PinnedImage};
use crate::host::{CgroupHierarchy, CgroupLayout, CgroupVersion};

const ID: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

struct Fixture {
    spec: ContainerSpec,
    image: ImageConfig,
    user: ResolvedUser,
    host: HostFacts,
    kernel: KernelFacts,
    places: SpecPaths,
    devices: Vec<HostDevice>,
}

impl Fixture {
    fn new() -> Self {
        let image = PinnedImage {
            reference: "app:1".to_owned(),
            digest: format!("sha256:{ID}"),
        };
        let mut spec = ContainerSpec::new(ID.parse().unwrap(), image, Network::Host);
        spec.command = Some(words("sleep 600"));
        Self {
            spec,
            image: ImageConfig::default(),
            user: ResolvedUser {
                uid: 0,
                gid: 0,
                groups: vec![0],
                home: "/root".to_owned(),
            },
            host: HostFacts {
                cpus: 2,
                memory: 8 << 30,
                os: "linux".to_owned(),
                architecture: "amd64".to_owned(),
                kernel: "6.1.0".to_owned(),
                hostname: "box".to_owned(),
                cgroups: CgroupLayout {
                    version: CgroupVersion::V2,
                    hierarchies: vec![CgroupHierarchy {
                        mount_point: "/sys/fs/cgroup".into(),
                        controllers: words("cpu memory pids"),
                    }],
                },
                apparmor: false,
                rootless: false,
            },
            kernel: KernelFacts {
                capabilities: CapabilitySet::from_bits(0x1ff_feff_ffff),
                swap_limit: true,
            },
            places: SpecPaths {
                user_namespace: None,
                root: "/run/c/rootfs".into(),
                cgroup: format!("/shoal-01234567/{ID}").into(),
                hostname: "/run/c/hostname".into(),
                network_namespace: None,
                pid_namespace: None,
                ipc_namespace: None,
                shm_namespace: None,
                hosts: "/run/c/hosts".into(),
                resolv_conf: "/run/c/resolv.conf".into(),
                cgroup_stage: "/run/c/cgroup".into(),
                volumes: BTreeMap::from([("data".to_owned(), PathBuf::from("/v/data/_data"))]),
                images: BTreeMap::new(),
                block_devices: BTreeMap::new(),
            },
            devices: Vec::new(),
        }
    }

    fn with(change: impl FnOnce(&mut Self)) -> Self {
        let mut fixture = Self::new();
        change(&mut fixture);
        fixture
    }

    fn build(&self) -> Result<BuiltSpec, SpecError> {
        build(&Inputs {
            spec: &self.spec,
            image: &self.image,
            user: &self.user,
            host: &self.host,
            kernel: self.kernel,
            paths: &self.places,
            devices: &self.devices,
        })
    }

    fn built(&self) -> BuiltSpec {
        self.build().unwrap()
    }
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn mount(kind: MountKind, source: &str, target: &str, read_only: bool, options: &str) -> Mount {
    Mount {
        kind,
        source: source.to_owned(),
        target: target.into(),
        read_only,
        options: words(options),
    }
}

/// Returns the (target, type, options) of every mount.
fn mounts(built: &BuiltSpec) -> Vec<(String, String, String)> {
    let all = built.config.mounts().as_ref().unwrap();
    all.iter()
        .map(|mount| {
            (
                mount.destination().display().to_string(),
                mount.typ().clone().unwrap(),
                mount.options().clone().unwrap().join(","),
            )
        })
        .collect()
}

fn check_rejected(change: impl FnOnce(&mut Fixture), field: &str, reason: &str) {
    let error = Fixture::with(change).build().unwrap_err();
    assert_eq!(error.field, field, "{error}");
    assert!(error.message.contains(reason), "{error}");
}

#[test]
fn default_container_matches_docker() {
    let built = Fixture::new().built();
    let linux = built.config.linux().as_ref().unwrap();
    let namespaces: Vec<_> = linux
        .namespaces()
        .as_ref()
        .unwrap()
        .iter()
        .map(|one| one.typ().to_string())
        .collect();
    assert_eq!(namespaces, ["mnt", "uts", "pid", "ipc", "cgroup"]);
    assert_eq!(linux.seccomp(), &None);
    assert_eq!(linux.devices(), &None);
    assert_eq!(linux.rootfs_propagation().as_deref(), Some("private"));
    assert_eq!(linux.sysctl().as_ref().unwrap().len(), 0);
    let masked = linux.masked_paths().as_ref().unwrap();
    assert_eq!(masked.len(), 12 + thermal::counter_paths().count());
    assert!(masked.iter().any(|path| path == "/proc/interrupts"));
    assert_eq!(linux.readonly_paths().as_ref().unwrap().len(), 5);
    assert_eq!(built.config.hostname().as_deref(), Some("box"));
    let resources = linux.resources().as_ref().unwrap();
    assert_eq!(
        (resources.memory(), resources.cpu(), resources.pids()),
        (&None, &None, &None)
    );
    let process = &built.process;
    assert_eq!(process.args, words("sleep 600"));
    assert_eq!(
        process.env,
        [
            "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOSTNAME=box",
            "HOME=/root"
        ]
    );
    assert_eq!((process.cwd.as_str(), process.umask), ("/", 0o022));
    assert_eq!(process.capabilities.effective, 0xa804_25fb);
    assert_eq!(process.capabilities.inheritable, 0);
    assert!(process.seccomp && !process.no_new_privileges && process.rlimits.is_empty());
    assert_eq!(process.oom_score_adj, 0);
}

#[test]
fn setup_process_has_no_library_defaults() {
    let built = Fixture::new().built();
    let json = serde_json::to_value(built.config.process()).unwrap();
    let mut keys: Vec<_> = json.as_object().unwrap().keys().cloned().collect();
    keys.sort();
    assert_eq!(keys, ["args", "capabilities", "cwd", "env", "terminal", "user"]);
    assert_eq!(json["capabilities"]["bounding"].as_array().unwrap().len(), 40);
    let top = serde_json::to_value(&built.config).unwrap();
    let mut keys: Vec<_> = top.as_object().unwrap().keys().cloned().collect();
    keys.sort();
    assert_eq!(
        keys,
        ["hostname", "linux", "mounts", "ociVersion", "process", "root"]
    );
}

#[test]
fn default_mounts_match_docker() {
    let expect = |cgroup: (&str, &str)| {
        [
            ("/proc", "proc", "nosuid,noexec,nodev"),
            ("/dev", "tmpfs", "nosuid,strictatime,mode=755,size=65536k"),
            (
                "/dev/pts",
                "devpts",
                "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5",
            ),
            ("/sys", "sysfs", "nosuid,noexec,nodev,ro"),
            ("/sys/fs/cgroup", cgroup.0, cgroup.1),
            ("/dev/mqueue", "mqueue", "nosuid,noexec,nodev"),
            ("/dev/shm", "tmpfs", "nosuid,noexec,nodev,mode=1777,size=67108864"),
            ("/etc/resolv.conf", "bind", "rbind"),
            ("/etc/hostname", "bind", "rbind"),
            ("/etc/hosts", "bind", "rbind"),
        ]
        .map(|(target, kind, options)| (target.to_owned(), kind.to_owned(), options.to_owned()))
        .to_vec()
    };
    assert_eq!(
        mounts(&Fixture::new().built()),
        expect(("cgroup2", "ro,nosuid,noexec,nodev"))
    );
    let old = Fixture::with(|fixture| fixture.host.cgroups.version = CgroupVersion::V1).built();
    assert_eq!(mounts(&old), expect(("bind", "rbind,rro,nosuid,noexec,nodev")));
    let namespaces = old
        .config
        .linux()
        .as_ref()
        .unwrap()
        .namespaces()
        .as_ref()
        .unwrap();
    assert_eq!(namespaces.len(), 4);
}

#[test]
fn user_mounts_are_sorted_by_depth_and_replace_defaults() {
    let built = Fixture::with(|fixture| {
        fixture.spec.read_only_root = true;
        fixture.spec.mounts = vec![
            mount(MountKind::Bind, "/srv/www/", "/a/b/c", true, "z rprivate"),
            mount(MountKind::Tmpfs, "", "/t", false, "size=1m mode=1777 exec"),
            mount(MountKind::Volume, "data", "/var//lib/", false, "nosuid"),
            mount(MountKind::Bind, "/h", "/etc/hosts", false, "ro"),
            mount(MountKind::Tmpfs, "", "/dev/shm", true, ""),
        ];
    })
    .built();
    let all = mounts(&built);
    let own: Vec<_> = all[6..]
        .iter()
        .map(|(target, kind, options)| (target.as_str(), kind.as_str(), options.as_str()))
        .collect();
    assert_eq!(
        own,
        [
            ("/t", "tmpfs", "nosuid,nodev,size=1m,mode=1777,exec"),
            ("/var/lib", "bind", "rbind,nosuid"),
            ("/etc/hosts", "bind", "rbind,rro"),
            ("/dev/shm", "tmpfs", "noexec,nosuid,nodev,ro"),
            ("/a/b/c", "bind", "rbind,rro"),
            ("/etc/resolv.conf", "bind", "rbind,rro"),
            ("/etc/hostname", "bind", "rbind,rro"),
        ]
    );
    let sources: Vec<_> = built
        .config
        .mounts()
        .as_ref()
        .unwrap()
        .iter()
        .filter_map(|mount| mount.source().clone())
        .collect();
    assert!(
        sources.contains(&PathBuf::from("/srv/www")) && sources.contains(&PathBuf::from("/v/data/_data"))
    );
    let dev = Fixture::with(|fixture| {
        fixture.spec.mounts = vec![mount(MountKind::Bind, "/dev", "/dev", false, "")];
    });
    assert!(
        !mounts(&dev.built())
            .iter()
            .any(|(target, ..)| target.starts_with("/dev/"))
    );
}

#[test]
fn entrypoint_and_command_combine_like_docker() {
    let check =
        |image: (&[&str], &[&str]), entrypoint: Option<&[&str]>, command: Option<&[&str]>, expect: &str| {
            let list = |list: &[&str]| list.iter().map(|one| (*one).to_owned()).collect::<Vec<_>>();
            let fixture = Fixture::with(|fixture| {
                fixture.image.entrypoint = Some(list(image.0)).filter(|list| !list.is_empty());
                fixture.image.cmd = Some(list(image.1)).filter(|list| !list.is_empty());
                fixture.spec.entrypoint = entrypoint.map(list);
                fixture.spec.command = command.map(list);
            });
            match fixture.build() {
                Ok(built) => assert_eq!(built.process.args.join(" "), expect),
                Err(error) => assert_eq!(error.field, expect),
            }
        };
    let image: (&[&str], &[&str]) = (&["/entry"], &["serve"]);
    check(image, None, None, "/entry serve");
    check(image, None, Some(&["x", "y"]), "/entry x y");
    check(image, Some(&["/other"]), None, "/other");
    check(image, Some(&["/other"]), Some(&["z"]), "/other z");
    check(image, Some(&[]), None, "serve");
    check(image, Some(&[""]), Some(&["sh"]), "sh");
    check(image, Some(&[""]), None, "command");
    check(image, None, Some(&[]), "/entry serve");
    check((&[], &[]), None, None, "command");
    check((&[], &["sh"]), None, None, "sh");
}

#[test]
fn merges_environment_and_derives_home_last() {
    let built = Fixture::with(|fixture| {
        fixture.spec.tty = true;
        fixture.image.env = words("PATH=/bin A=1 B=2 NOVALUE HOME=");
        fixture.spec.env = vec![("B".into(), "two=2".into()), ("C".into(), String::new())];
    })
    .built();
    assert_eq!(
        built.process.env,
        words("PATH=/bin HOSTNAME=box TERM=xterm A=1 B=two=2 HOME=/root C=")
    );
    let explicit = Fixture::with(|fixture| fixture.spec.env = vec![("HOME".into(), "/here".into())]).built();
    assert!(explicit.process.env.contains(&"HOME=/here".to_owned()));
}

#[test]
fn users_other_than_root_hold_no_capabilities() {
    let built = Fixture::with(|fixture| {
        fixture.user = ResolvedUser {
            uid: 1000,
            gid: 7,
            groups: vec![7, 8],
            home: "/home/app".into(),
        };
        fixture.spec.cap_add = words("NET_ADMIN");
        fixture.spec.no_new_privileges = true;
    })
    .built();
    let process = built.process;
    assert_eq!(
        (process.uid, process.gid, process.groups.as_slice()),
        (1000, 7, [7, 8].as_slice())
    );
    assert_eq!(process.capabilities.bounding, 0xa804_35fb);
    assert_eq!(
        (process.capabilities.effective, process.capabilities.permitted),
        (0, 0)
    );
    assert!(process.no_new_privileges);
}

#[test]
fn hostname_depends_on_network() {
    let name = |change: fn(&mut Fixture)| Fixture::with(change).built().config.hostname().clone().unwrap();
    assert_eq!(name(|_| ()), "box");
    assert_eq!(
        name(|fixture| fixture.spec.network = Network::None),
        "0123456789ab"
    );
    assert_eq!(name(|fixture| fixture.spec.hostname = Some("me".into())), "me");
    assert_eq!(
        name(|fixture| fixture.spec.network = Network::Private),
        "0123456789ab"
    );
    for network in [Network::None, Network::Private] {
        check_isolated_network(network);
    }
}

fn check_isolated_network(network: Network) {
    let none = Fixture::with(|fixture| {
        fixture.spec.network = network;
        fixture.spec.sysctls = BTreeMap::from([("net.ipv4.ping_group_range".to_owned(), "1 0".to_owned())]);
    })
    .built();
    let linux = none.config.linux().as_ref().unwrap();
    let sysctls = linux.sysctl().as_ref().unwrap();
    assert_eq!(sysctls["net.ipv4.ip_unprivileged_port_start"], "0");
    assert_eq!(sysctls["net.ipv4.ping_group_range"], "1 0");
    assert!(
        linux
            .namespaces()
            .as_ref()
            .unwrap()
            .iter()
            .any(|one| one.typ().to_string() == "net")
    );
}

#[test]
fn limits_become_resources() {
    let built = Fixture::with(|fixture| {
        fixture.spec.limits.memory = Some(64 << 20);
        fixture.spec.limits.cpu_nanos = Some(500_000_000);
        fixture.spec.limits.pids = Some(50);
        fixture.spec.limits.ulimits = vec![Ulimit {
            name: "nofile".into(),
            soft: 1000,
            hard: 2000,
        }];
        fixture.spec.oom_score_adj = Some(-5);
    })
    .built();
    let resources = built
        .config
        .linux()
        .as_ref()
        .unwrap()
        .resources()
        .clone()
        .unwrap();
    let memory = resources.memory().unwrap();
    assert_eq!((memory.limit(), memory.swap()), (Some(64 << 20), Some(128 << 20)));
    let cpu = resources.cpu().clone().unwrap();
    assert_eq!(
        (cpu.quota(), cpu.period(), cpu.shares()),
        (Some(50_000), Some(100_000), None)
    );
    assert_eq!(resources.pids().unwrap().limit(), 50);
    assert_eq!(
        built.process.rlimits,
        [Rlimit {
            resource: 7,
            soft: 1000,
            hard: 2000
        }]
    );
    assert_eq!(built.process.oom_score_adj, -5);
    let swap = |requested: Option<i64>, has_swap_limit: bool| {
        let built = Fixture::with(|fixture| {
            fixture.spec.limits.memory = Some(64 << 20);
            fixture.spec.limits.memory_swap = requested;
            fixture.kernel.swap_limit = has_swap_limit;
        })
        .built();
        let resources = built
            .config
            .linux()
            .as_ref()
            .unwrap()
            .resources()
            .clone()
            .unwrap();
        resources.memory().unwrap().swap()
    };
    assert_eq!(swap(Some(-1), true), Some(-1));
    assert_eq!(swap(Some(-1), false), None);
    assert_eq!(swap(None, false), None);
    assert_eq!(swap(Some(64 << 20), true), Some(64 << 20));
    assert_eq!(swap(Some(64 << 20), false), None);
}

#[test]
fn swappiness_and_oom_kill_disable_need_cgroup_v1() {
    let memory = |version: CgroupVersion| {
        let built = Fixture::with(|fixture| {
            fixture.host.cgroups.version = version;
            fixture.spec.limits.memory_swappiness = Some(0);
            fixture.spec.limits.oom_kill_disable = true;
        })
        .built();
        let linux = built.config.linux().clone().unwrap();
        let memory = *linux.resources().clone().unwrap().memory();
        memory.map(|memory| (memory.swappiness(), memory.disable_oom_killer()))
    };
    assert_eq!(memory(CgroupVersion::V1), Some((Some(0), Some(true))));
    assert_eq!(memory(CgroupVersion::V2), None);
}

#[test]
fn bind_sources_must_exist() {
    let fixture = Fixture::with(|fixture| {
        fixture.spec.mounts = vec![
            mount(MountKind::Bind, "/", "/host", true, ""),
            mount(MountKind::Bind, "/no/such/place", "/x", true, ""),
        ];
    });
    let error = check_bind_sources(&fixture.spec).unwrap_err();
    assert_eq!(error.field, "mounts[1].source");
    assert!(error.message.contains("/no/such/place"), "{error}");
}

proptest! {
    #[test]
    fn any_text_anywhere_is_built_or_refused(
        text in ".{0,24}",
        path in "[/a-z.]{0,16}",
        option in "[a-z=0-9,%]{0,10}",
        number in any::<u64>(),
        kind in prop::sample::select(vec![MountKind::Bind, MountKind::Tmpfs]),
    ) {
        let fixture = Fixture::with(|fixture| {
            fixture.spec.mounts = vec![mount(kind, &path, &path, false, &option)];
            fixture.spec.env = vec![(text.clone(), text.clone())];
            fixture.spec.workdir = Some(path.clone());
            fixture.spec.limits.memory = Some(number);
            fixture.spec.sysctls = BTreeMap::from([(format!("fs.mqueue.{path}"), text.clone())]);
        });
        if let Ok(built) = fixture.build() {
            for (target, _, options) in mounts(&built) {
                prop_assert!(target.starts_with('/') && !target.contains("..") && target != "/");
                prop_assert!(!options.contains('\0'));
            }
            prop_assert!(built.process.cwd.starts_with('/'));
            prop_assert!(built.process.env.iter().all(|entry| !entry.contains('\0')));
        }
        let files = HostFiles { hosts: text.clone(), resolv_conf: text };
        prop_assert!(network_files(&fixture.spec, &fixture.host, &files).is_ok());
    }
}
