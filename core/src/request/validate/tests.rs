//! Tests of which fields validation rejects. The wording of messages is covered by the scenario scripts.

mod networks;

use super::*;
use crate::model::*;

fn spec() -> ServiceSpec {
    let mut task = TaskSpec::default();
    task.container.image = "nginx:1.27".to_owned();
    ServiceSpec {
        name: "web".to_owned(),
        labels: Labels::new(),
        mode: Mode::Replicated { replicas: 1 },
        task,
        ports: Vec::new(),
        ..ServiceSpec::default()
    }
}

fn port(target: u16, published: u16, mode: PortMode) -> PublishedPort {
    PublishedPort {
        published_last: 0,
        target,
        published,
        protocol: Protocol::Tcp,
        mode,
        host_ip: None,
    }
}

fn named(name: &str) -> NetworkSpec {
    NetworkSpec {
        name: name.to_owned(),
        ..NetworkSpec::default()
    }
}

fn joined(network: &str, aliases: &[&str]) -> NetworkUse {
    NetworkUse {
        network: network.to_owned(),
        aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
        ..NetworkUse::default()
    }
}

fn check(change: impl FnOnce(&mut ServiceSpec), fields: &[&str]) {
    let mut spec = spec();
    change(&mut spec);
    let found: Vec<_> = service(&spec).into_iter().map(|error| error.field).collect();
    assert_eq!(found, fields, "{spec:?}");
}

#[test]
fn a_plain_service_is_accepted() {
    check(|_| {}, &[]);
}

#[test]
fn capability_names_are_validated() {
    check(
        |s| {
            let names = ["all", "cap_net_admin", "SYS_TIME", "WARP"];
            s.task.container.cap_add = names.map(str::to_owned).to_vec();
            s.task.container.cap_drop = vec!["CAP_".to_owned()];
        },
        &["task.container.cap_add", "task.container.cap_drop"],
    );
}

#[test]
fn every_error_names_its_field() {
    check(|s| s.name = "a b".to_owned(), &["name"]);
    check(|s| s.task.container.image.clear(), &["task.container.image"]);
    check(
        |s| s.task.container.image_digest = Some("sha256:12".to_owned()),
        &["task.container.image_digest"],
    );
    check(
        |s| {
            s.task.container.env.insert("A=B".to_owned(), "x".to_owned());
        },
        &["task.container.env"],
    );
    check(
        |s| s.task.container.args = Some(vec!["ok".to_owned(), "a\0b".to_owned()]),
        &["task.container.args[1]"],
    );
    check(
        |s| s.task.container.workdir = Some("srv".to_owned()),
        &["task.container.workdir"],
    );
    check(
        |s| s.task.container.user = Some("a:b:c".to_owned()),
        &["task.container.user"],
    );
    check(
        |s| s.task.container.stop_signal = Some("SIGNOTHING".to_owned()),
        &["task.container.stop_signal"],
    );
    check(
        |s| s.task.container.oom_score_adj = 1001,
        &["task.container.oom_score_adj"],
    );
    check(
        |s| {
            s.task
                .container
                .extra_hosts
                .push(("db".to_owned(), "here".to_owned()));
        },
        &["task.container.extra_hosts[0]"],
    );
    check(
        |s| {
            s.task.container.limits.memory = Some(Bytes(1 << 20));
            s.task.reservations.cpu = CpuNanos(999_999);
        },
        &["task.reservations.cpu", "task.container.limits.memory"],
    );
    check(
        |s| {
            s.task.container.limits.cpu = Some(CpuNanos(500_000_000));
            s.task.reservations.cpu = CpuNanos(600_000_000);
        },
        &["task.reservations.cpu"],
    );
    check(
        |s| s.task.placement.constraints = vec!["node.role==manager".to_owned(), "zone==a".to_owned()],
        &["task.placement.constraints[1]"],
    );
    check(
        |s| {
            s.task.container.health = Some(HealthCheck {
                test: Some(HealthTest::Cmd(Vec::new())),
                timeout: Some(Duration::from_nanos(1)),
                ..HealthCheck::default()
            });
        },
        &["task.container.health.timeout", "task.container.health.test"],
    );
}

#[test]
fn block_io_and_mac_address_are_validated() {
    let device = |path: &str, io: DeviceIo| BlockIo {
        devices: [(path.to_owned(), io)].into(),
        ..BlockIo::default()
    };
    let limited = DeviceIo {
        weight: Some(10),
        read_bps: Some(1),
        ..DeviceIo::default()
    };
    check(|s| s.task.container.block_io = device("/dev/sda", limited), &[]);
    check(
        |s| s.task.container.block_io.weight = Some(9),
        &["task.container.block_io.weight"],
    );
    let nothing = DeviceIo {
        weight: Some(1001),
        write_iops: Some(0),
        ..limited
    };
    check(
        |s| s.task.container.block_io = device("sda", nothing),
        &[
            "task.container.block_io.devices[sda]",
            "task.container.block_io.devices[sda].weight",
            "task.container.block_io.devices[sda]",
        ],
    );
    let address = "02:42:ac:11:00:02".parse().ok();
    check(|s| s.task.container.mac_address = address, &[]);
    check(
        |s| {
            s.task.container.mac_address = address;
            s.task.container.network = NetworkMode::None;
        },
        &["task.container.mac_address"],
    );
}

#[test]
fn images_are_mounted_read_only() {
    let mount = |image: &str, subpath: Option<&str>, read_only| Mount {
        source: MountSource::Image {
            image: image.to_owned(),
            digest: None,
            subpath: subpath.map(str::to_owned),
        },
        target: format!("/{image}"),
        read_only,
    };
    check(
        |s| {
            s.task.container.mounts = vec![
                mount("site:1", Some("srv/html"), true),
                mount("a b", None, true),
                mount("c", Some("/srv"), true),
                mount("d", None, false),
            ];
        },
        &[
            "task.container.mounts[1].source",
            "task.container.mounts[2].subpath",
            "task.container.mounts[3].read_only",
        ],
    );
}

#[test]
fn mounts_are_absolute_and_do_not_collide() {
    let mount = |source, target: &str| Mount {
        source,
        target: target.to_owned(),
        read_only: false,
    };
    let volume = |name: &str| MountSource::volume(Some(name.to_owned()), false);
    let bind = |path: &str| MountSource::bind(path, false);
    check(
        |s| {
            s.task.container.mounts = vec![
                mount(volume("data"), "/data"),
                mount(volume("../data"), "/data/"),
                mount(bind("data"), "srv"),
                mount(bind("/a/../b"), "/"),
            ];
        },
        &[
            "task.container.mounts[1].target",
            "task.container.mounts[1].source",
            "task.container.mounts[2].target",
            "task.container.mounts[2].source",
            "task.container.mounts[3].target",
            "task.container.mounts[3].source",
        ],
    );
}

#[test]
fn update_options_are_bounded() {
    let longer = Duration::from_secs(8 * 24 * 3600);
    let options = |config: &mut UpdateConfig| {
        *config = UpdateConfig {
            parallelism: 0,
            delay: Duration::from_secs(1),
            max_failure_ratio_permille: 1000,
            failure_action: FailureAction::Continue,
            order: UpdateOrder::StartFirst,
            ..UpdateConfig::default()
        };
    };
    check(
        |s| {
            options(&mut s.update);
            options(&mut s.rollback);
            s.update.failure_action = FailureAction::Rollback;
        },
        &[],
    );
    check(|s| s.update.delay = longer, &["update.delay"]);
    check(|s| s.rollback.monitor = longer, &["rollback.monitor"]);
    check(
        |s| s.update.max_failure_ratio_permille = 1001,
        &["update.max_failure_ratio"],
    );
    check(
        |s| s.rollback.failure_action = FailureAction::Rollback,
        &["rollback.failure_action"],
    );
}

#[test]
fn jobs_reject_update_options() {
    let job = |s: &mut ServiceSpec| {
        s.mode = Mode::ReplicatedJob {
            completions: 2,
            concurrent: 1,
        };
        s.task.restart.condition = RestartCondition::OnFailure;
    };
    check(job, &[]);
    check(
        |s| {
            job(s);
            s.task.restart.condition = RestartCondition::Any;
            s.update.parallelism = 2;
            s.rollback.order = UpdateOrder::StartFirst;
        },
        &["update", "rollback"],
    );
    for (completions, concurrent, field) in [(1_000_001, 1, "completions"), (1, 0, "concurrent")] {
        let field = format!("mode.replicated_job.{field}");
        check(
            |s| {
                job(s);
                s.mode = Mode::ReplicatedJob {
                    completions,
                    concurrent,
                };
            },
            &[&field],
        );
    }
}

#[test]
fn rejects_self_and_duplicate_dependencies() {
    let on = |names: &[&str]| -> Vec<Dependency> {
        let dependency = |name: &&str| Dependency {
            service: (*name).to_owned(),
            condition: StartCondition::Healthy,
            restart: false,
        };
        names.iter().map(dependency).collect()
    };
    check(|s| s.depends_on = on(&["db", "cache"]), &[]);
    check(
        |s| s.depends_on = on(&["db", &s.name.clone(), "db"]),
        &["depends_on[1].service", "depends_on[2].service"],
    );
}

#[test]
fn stack_errors_name_service_and_field() {
    let mut bad = spec();
    bad.name = "api".to_owned();
    bad.update.max_failure_ratio_permille = 1001;
    bad.task.networks = vec![joined("front", &[]), joined("middle", &[])];
    let stack_spec = StackSpec {
        name: "app".to_owned(),
        services: [("web".to_owned(), spec()), ("api".to_owned(), bad)].into(),
        networks: [
            ("front".to_owned(), StackNetwork::Own(NetworkSpec::default())),
            ("back".to_owned(), StackNetwork::External("host".to_owned())),
            ("bad".to_owned(), StackNetwork::Own(named("a b"))),
        ]
        .into(),
        ..StackSpec::default()
    };
    let fields: Vec<_> = stack(&stack_spec).into_iter().map(|error| error.field).collect();
    assert_eq!(
        fields,
        [
            "services.api.update.max_failure_ratio",
            "services.api.task.networks[1].network",
            "networks.bad.name"
        ]
    );
}

#[test]
fn cluster_settings_have_bounds() {
    assert_eq!(cluster(&ClusterSpec::default()), Vec::new());
    let wild = ClusterSpec {
        name: "-".to_owned(),
        task_history_limit: 51,
        heartbeat_period: Duration::ZERO,
        certificate_life: Duration::ZERO,
        data_path_port: 1023,
        snapshot_interval: 0,
        max_snapshots: 1001,
        labels: Labels::from([(String::new(), "x".to_owned())]),
        ..ClusterSpec::default()
    };
    let fields: Vec<_> = cluster(&wild).into_iter().map(|error| error.field).collect();
    assert_eq!(
        fields,
        [
            "name",
            "labels",
            "task_history_limit",
            "heartbeat_period",
            "certificate_life",
            "data_path_port",
            "snapshot_interval",
            "max_snapshots"
        ]
    );
}

#[test]
fn node_description_strings_are_bounded() {
    let plain = NodeDescription {
        hostname: "one.example".to_owned(),
        ..NodeDescription::default()
    };
    assert_eq!(description(&plain), []);
    let fields = |described: NodeDescription| -> Vec<String> {
        description(&described)
            .into_iter()
            .map(|error| error.field)
            .collect()
    };
    let long = NodeDescription {
        address: "x".repeat(256),
        engine_version: "a\nb".to_owned(),
        ..plain.clone()
    };
    assert_eq!(fields(long), ["engine_version", "address"]);
    let labelled = NodeDescription {
        engine_labels: Labels::from([("k".to_owned(), "v".repeat(MAX_TEXT_BYTES))]),
        ..plain
    };
    assert_eq!(fields(labelled), ["engine_labels"]);
}

#[test]
fn routes_and_problems_of_a_node_are_bounded() {
    let fields = |described: NodeDescription| -> Vec<String> {
        description(&described)
            .into_iter()
            .map(|error| error.field)
            .collect()
    };
    let problem = |what: &str| NodeProblem {
        what: what.to_owned(),
        remedy: String::new(),
        kind: None,
        ..NodeProblem::default()
    };
    let fitting = NodeDescription {
        routes: vec!["10.0.0.0/8".parse().unwrap(); MAX_ROUTES],
        problems: vec![problem("a firewall drops what is forwarded"); MAX_PROBLEMS],
        ..NodeDescription::default()
    };
    assert_eq!(fields(fitting.clone()), Vec::<String>::new());
    let wild = NodeDescription {
        routes: vec!["10.0.0.0/8".parse().unwrap(); MAX_ROUTES + 1],
        problems: vec![problem("two\nlines"), problem(&"x".repeat(1025))],
        ..fitting
    };
    assert_eq!(fields(wild), ["routes", "problems[0].what", "problems[1].what"]);
}

#[test]
fn named_devices_and_generic_resources_are_checked() {
    let gpus = |vendor: &str, choice| GpuRequest {
        vendor: vendor.to_owned(),
        choice,
    };
    check(
        |s| {
            let container = &mut s.task.container;
            container.cdi.names = vec!["nvidia.com/gpu=all".to_owned(), "/dev/sda".to_owned()];
            container.cdi.gpus = vec![
                gpus("nvidia", GpuChoice::Count(2)),
                gpus("a b", GpuChoice::All),
                gpus("", GpuChoice::Ids(vec![String::new()])),
            ];
            container.apparmor = Some("two words".to_owned());
            s.task.generic_reservations = [("gpu".to_owned(), 1), ("a=b".to_owned(), 1)].into();
        },
        &[
            "task.container.cdi.names[1]",
            "task.container.cdi.gpus[1].vendor",
            "task.container.cdi.gpus[2].ids",
            "task.container.apparmor",
            "task.generic_reservations",
        ],
    );
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
    let mut described = NodeDescription {
        devices: names(&["nvidia.com/gpu=0"]),
        generic: [("gpu".to_owned(), GenericAmount::Names(names(&["a", "b"])))].into(),
        ..NodeDescription::default()
    };
    assert_eq!(description(&described), Vec::new());
    described.devices = vec!["gpu".to_owned(); MAX_DEVICES + 1];
    described.generic = [("gpu".to_owned(), GenericAmount::Names(names(&["a,b"])))].into();
    let fields: Vec<_> = description(&described)
        .into_iter()
        .map(|error| error.field)
        .collect();
    assert_eq!(fields, ["devices", "devices", "generic"]);
}

#[test]
fn hooks_are_validated() {
    let hook = |command: &[&str]| Hook {
        command: command.iter().map(|word| (*word).to_owned()).collect(),
        ..Hook::default()
    };
    check(
        |s| s.task.container.post_start = vec![hook(&["sh", "-c", ""])],
        &[],
    );
    check(
        |s| {
            let container = &mut s.task.container;
            container.post_start = vec![
                hook(&[]),
                Hook {
                    user: Some("a b".to_owned()),
                    workdir: Some("srv".to_owned()),
                    env: [("A=".to_owned(), String::new())].into(),
                    ..hook(&["a\0"])
                },
            ];
            container.pre_stop = vec![hook(&["a"]); 33];
        },
        &[
            "task.container.post_start[0].command",
            "task.container.post_start[1].command[0]",
            "task.container.post_start[1].user",
            "task.container.post_start[1].workdir",
            "task.container.post_start[1].env",
            "task.container.pre_stop",
        ],
    );
}
