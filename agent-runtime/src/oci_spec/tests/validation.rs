//! Tests of spec validation. Each case changes a valid spec and checks the field and message of the error.

use super::*;

#[test]
fn invalid_spec_errors_name_the_field() {
    check_rejected(
        |fixture| fixture.spec.cap_add = words("WARP"),
        "cap_add, cap_drop",
        "WARP",
    );
    check_rejected(
        |fixture| fixture.spec.cap_add = words("SYS_RESOURCE"),
        "cap_add, cap_drop",
        "not available",
    );
    check_rejected(
        |fixture| fixture.spec.workdir = Some("srv".into()),
        "workdir",
        "absolute",
    );
    check_rejected(
        |fixture| fixture.spec.hostname = Some("a b".into()),
        "hostname",
        "not a host name",
    );
    check_rejected(
        |fixture| fixture.spec.hostname = Some("x\ny".into()),
        "hostname",
        "not a host name",
    );
    check_rejected(
        |fixture| fixture.spec.oom_score_adj = Some(1001),
        "oom_score_adj",
        "-1000",
    );
    check_rejected(
        |fixture| fixture.spec.command = Some(vec!["a\0".into()]),
        "command",
        "NUL",
    );
    check_rejected(
        |fixture| fixture.spec.env = vec![("A=B".into(), "c".into())],
        "env[0]",
        "'='",
    );
    check_rejected(
        |fixture| fixture.spec.env = vec![("A".into(), "\0".into())],
        "env[0]",
        "NUL",
    );
    check_rejected(
        |fixture| fixture.places.cgroup = PathBuf::new(),
        "cgroup",
        "control group",
    );
    check_rejected(
        |fixture| fixture.places.cgroup = "/".into(),
        "cgroup",
        "control group",
    );
    check_rejected(
        |fixture| fixture.places.cgroup = "/shoal".into(),
        "cgroup",
        "control group",
    );
}

#[test]
fn invalid_limits_are_rejected() {
    check_rejected(
        |fixture| fixture.spec.limits.memory = Some(1 << 20),
        "limits.memory",
        "6 MiB",
    );
    check_rejected(
        |fixture| fixture.spec.limits.memory_swap = Some(1 << 30),
        "limits.memory_swap",
        "limits.memory too",
    );
    let swap = |wanted: i64| {
        move |fixture: &mut Fixture| {
            fixture.spec.limits.memory = Some(64 << 20);
            fixture.spec.limits.memory_swap = Some(wanted);
        }
    };
    check_rejected(swap(1 << 20), "limits.memory_swap", "together");
    check_rejected(swap(-2), "limits.memory_swap", "-1");
    check_rejected(
        |fixture| fixture.spec.limits.cpu_nanos = Some(1),
        "limits.cpu_nanos",
        "2 cpus",
    );
    check_rejected(
        |fixture| fixture.spec.limits.cpu_nanos = Some(3_000_000_000),
        "limits.cpu_nanos",
        "2 cpus",
    );
    check_rejected(
        |fixture| fixture.spec.limits.pids = Some(u64::MAX),
        "limits.pids",
        "too large",
    );
    let ulimits = |list: &'static [(&'static str, u64, u64)]| {
        move |fixture: &mut Fixture| {
            let one = |(name, soft, hard): &(&str, u64, u64)| Ulimit {
                name: (*name).to_owned(),
                soft: *soft,
                hard: *hard,
            };
            fixture.spec.limits.ulimits = list.iter().map(one).collect();
        }
    };
    check_rejected(ulimits(&[("files", 1, 1)]), "limits.ulimits[0]", "nofile");
    check_rejected(ulimits(&[("nofile", 2, 1)]), "limits.ulimits[0]", "above");
    check_rejected(
        ulimits(&[("core", 0, 0), ("core", 1, 1)]),
        "limits.ulimits[1]",
        "twice",
    );
}

#[test]
fn invalid_mounts_are_rejected() {
    let one = |mount: Mount| move |fixture: &mut Fixture| fixture.spec.mounts = vec![mount];
    let bind =
        |source: &str, target: &str, options: &str| mount(MountKind::Bind, source, target, false, options);
    check_rejected(one(bind("a", "/a", "")), "mounts[0].source", "absolute");
    check_rejected(one(bind("/a", "b", "")), "mounts[0].target", "absolute");
    check_rejected(one(bind("/a", "/", "")), "mounts[0].target", "root");
    check_rejected(one(bind("/a", "/x/../proc", "")), "mounts[0].target", "'..'");
    check_rejected(one(bind("/a", "/proc/sys", "")), "mounts[0].target", "/proc");
    check_rejected(
        one(bind("/a", "/b", "unbindable")),
        "mounts[0].options[0]",
        "unbindable",
    );
    check_rejected(one(bind("/a", "/b", "size=1m")), "mounts[0].options[0]", "size");
    check_rejected(
        one(mount(MountKind::Volume, "nope", "/v", false, "")),
        "mounts[0].source",
        "nope",
    );
    check_rejected(
        one(mount(MountKind::Tmpfs, "", "/t", false, "size=1,evil")),
        "mounts[0].options[0]",
        "size",
    );
    check_rejected(
        |fixture| fixture.spec.mounts = vec![bind("/a", "/m", ""), bind("/b", "/m/", "")],
        "mounts[1].target",
        "twice",
    );
    assert!(
        Fixture::with(one(bind("/a", "/proc/meminfo", "")))
            .build()
            .is_ok()
    );
}

#[test]
fn invalid_sysctls_are_rejected() {
    let setting = |name: &'static str, value: &'static str| {
        move |fixture: &mut Fixture| {
            fixture.spec.sysctls = BTreeMap::from([(name.to_owned(), value.to_owned())]);
        }
    };
    check_rejected(
        setting("net.core.somaxconn", "1"),
        "sysctls[net.core.somaxconn]",
        "host's network",
    );
    check_rejected(
        setting("vm.swappiness", "1"),
        "sysctls[vm.swappiness]",
        "whole host",
    );
    check_rejected(setting("kernel.sem", "1\n2"), "sysctls[kernel.sem]", "one line");
    check_rejected(
        setting("net../../vm", "1"),
        "sysctls[net../../vm]",
        "not a valid sysctl name",
    );
    let private = |name: &'static str| {
        let set = setting(name, "1");
        move |fixture: &mut Fixture| {
            set(fixture);
            fixture.spec.network = Network::Private;
        }
    };
    for (name, field) in [
        (
            "net.ipv4.conf.eth0.forwarding",
            "sysctls[net.ipv4.conf.eth0.forwarding]",
        ),
        ("net.ipv6/neigh/x/delay", "sysctls[net.ipv6/neigh/x/delay]"),
    ] {
        check_rejected(private(name), field, "default");
    }
    let mut fixture = Fixture::with(private("net.ipv4.conf.default.forwarding"));
    assert!(fixture.build().is_ok());
    private("net.ipv6.conf.lo.disable_ipv6")(&mut fixture);
    assert!(fixture.build().is_ok());
    assert!(Fixture::with(setting("kernel.shmmax", "1")).build().is_ok());
}
