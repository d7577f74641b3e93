//! The table of all test parts, by the `make` target that runs them.

use anyhow::{Result, ensure};

/// A `make` target that runs tests.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) name: &'static str,
    /// The Debian packages that its parts need, besides those of `make setup`.
    pub(super) packages: &'static [&'static str],
    pub(super) parts: &'static [Part],
}

/// Checks that run, pass and are skipped together.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) name: &'static str,
    pub(super) work: Work,
    /// The variable from which its tests read their first seed, if they get new seeds each day.
    pub(super) seed_variable: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    /// The conventions of `cargo xtask tidy`, formatting, and the lints of scripts.
    Tidy,
    Clippy,
    /// The unit and integration tests of the crates below these folders.
    Unit(&'static [&'static str]),
    Simulation(Seeds),
    /// The host tests whose names, as in `regular::cli::NAME`, have one of these prefixes. The longest prefix in the
    /// table decides, except for the tests of promises; see `assignment`.
    Hosts(Needs, Pace, &'static [&'static str]),
    /// The arguments of a call of `make`.
    Make(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Seeds {
    Fixed,
    Daily,
    PlantedBugs,
}

/// The tools that host tests need besides the development programs and the example images.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Needs {
    /// Docker's CLI and the storage tools, for which apt is enough.
    Basics,
    /// Also Docker's other clients, Playwright and the firewalls.
    Clients,
    /// Also third-party libraries and the images of real applications.
    Applications,
    /// The basics, and the optimised package for amd64.
    Package,
}

/// The number of host tests that run at a time.
#[derive(Clone, Copy, Debug)]
pub(super) enum Pace {
    /// Two for each core, since they mostly wait for timeouts and for other processes.
    Crowded,
    /// One for each core, for tests that flood a host or check a short time limit.
    PerCore,
    /// One, for tests whose emulated machines or builds keep all cores busy.
    Alone,
}

/// The parts that take the tests of `docs/promises.md`: the crowded ones, and the others.
pub(super) const PROMISES: &str = "promises";
pub(super) const SLOW_PROMISES: &str = "promises-slow";

const TEST_PACKAGES: &str = "python3 vde-wirefilter vdeplug golang-cfssl strace pebble knot";
const CLIENT_PACKAGES: &str = "python3-pip chromium";

#[rustfmt::skip]
pub(super) const TARGETS: &[Target] = {
    use self::{Needs::{Applications, Basics, Clients, Package}, Pace::{Alone, Crowded, PerCore}};
    use Work::{Clippy, Hosts, Make, Simulation, Tidy, Unit};
    &[
        Target { name: "lint", packages: &["python3-pip"], parts: &[
            part("tidy", Tidy),
            part("clippy", Clippy),
        ]},
        Target { name: "test", packages: &[TEST_PACKAGES], parts: &[
            part("unit-core", Unit(&["core", "api"])),
            part("unit-cli", Unit(&["cli", "node"])),
            part("unit-manager", Unit(&["manager"])),
            part("unit-worker", Unit(&["worker"])),
            part("unit-runtime", Unit(&["agent-runtime"])),
            part("unit-network", Unit(&["overlay-net"])),
            part("unit-tools", Unit(&["compose-examples", "tests", "xtask"])),
            part("simulation", Simulation(Seeds::Fixed)),
            part(PROMISES, Hosts(Basics, Crowded, &["regular::readme::", "regular::tutorial::"])),
            part(SLOW_PROMISES, Hosts(Basics, PerCore, &["slow::soak::", "slow::compose_peer::a_few"])),
        ]},
        Target { name: "test-hosts", packages: &[TEST_PACKAGES, CLIENT_PACKAGES], parts: &[
            part("hosts-cluster", Hosts(Clients, Crowded, &["regular::cluster::"])),
            part("hosts-network", Hosts(Clients, Crowded, &["regular::network::", "regular::routes::"])),
            part("hosts-docker", Hosts(Clients, Crowded, &["regular::docker::"])),
            part("hosts-other", Hosts(Clients, Crowded, &["regular::"])),
            part("hosts-timed", Hosts(Clients, PerCore, &[
                "regular::network::absence::",
                "regular::network::bad::conntrack_flood",
                "regular::network::heal::",
                "regular::network::lifecycle::",
                "regular::network::names::",
                "regular::reserve::",
            ])),
        ]},
        Target { name: "test-slow", packages: &[TEST_PACKAGES, CLIENT_PACKAGES, "websocketd openssh-server sudo rsyslog"], parts: &[
            part("licences", Make("deny")),
            part("slow-applications", Hosts(Applications, PerCore, &["slow::applications::"])),
            part("slow-backups", Hosts(Clients, PerCore, &["slow::backup_faults::"])),
            seeded_part("slow-changes", "SHOAL_EXPLORE_SEED", Hosts(Basics, PerCore, &[
                "slow::soak::explore::changes::every_step",
                "slow::soak::explore::random::rounds_of_changes",
            ])),
            part("slow-clients", Hosts(Applications, PerCore, &["slow::clients::", "regular::routes::browser_and_grpc::"])),
            part("slow-compose", Hosts(Clients, Alone, &["slow::compose_peer::"])),
            seeded_part("slow-compose-live", "SHOAL_COMPOSE_SEED", Hosts(Clients, Alone, &["slow::compose_peer::new_projects"])),
            part("slow-crashes", Hosts(Clients, PerCore, &["slow::crash::"])),
            seeded_part("slow-deletions", "SHOAL_EXPLORE_SEED", Hosts(Basics, PerCore, &["slow::soak::explore::random::rounds_of_deletions"])),
            seeded_part("slow-explore", "SHOAL_EXPLORE_SEED", Hosts(Basics, PerCore, &["slow::soak::explore::random::"])),
            part("slow-firewalls", Hosts(Clients, PerCore, &["regular::cluster::encrypted::overlay::firewalls::"])),
            part("slow-plugins", Hosts(Clients, PerCore, &["slow::plugin_faults::"])),
            part("slow-refactoring", Hosts(Basics, PerCore, &["slow::soak::explore::refactoring::"])),
            part("slow-other", Hosts(Applications, PerCore, &["slow::"])),
            part("simulation-long", Simulation(Seeds::Daily)),
            part("planted-bugs", Simulation(Seeds::PlantedBugs)),
        ]},
        Target { name: "test-release", packages: &[TEST_PACKAGES, "systemd qemu-system-x86 mmdebstrap openssh-client"], parts: &[
            part("package", Hosts(Package, Alone, &["slow::release::"])),
            part("cargo-install", Hosts(Package, Alone, &["slow::release::install::"])),
            part("drbd-model", Hosts(Package, Alone, &["slow::release::drbd_model::"])),
            part("mirror-failovers", Hosts(Package, Alone, &["slow::release::mirrors::"])),
            part("mirror-blackout", Hosts(Package, Alone, &["slow::release::mirrors::a_blackout", "slow::release::mirrors::a_deleted"])),
            part("mirror-changes", Hosts(Package, Alone, &["slow::release::mirrors::a_mirror_is_converted"])),
            part("mirror-maintenance", Hosts(Package, Alone, &["slow::release::mirrors::a_mirror_survives"])),
            part("server-faults", Hosts(Package, Alone, &["slow::release::servers::"])),
            part("server-setup", Hosts(Package, Alone, &["slow::release::servers::two_commands"])),
            part("debian-13", Hosts(Package, Alone, &["slow::release::servers::the_deb_and_the_tarball"])),
            part("rootless", Hosts(Package, Alone, &["slow::release::rootless::"])),
            part("rootless-examples", Hosts(Package, Alone, &["slow::release::rootless::the_examples"])),
            part("vm", Make("test-vm")),
            part("other-arch-package", Make("package KIND=dev ARCH=$(OTHER_ARCH)")),
            part("other-arch-vm", Make("test-vm ARCH=$(OTHER_ARCH)")),
            part("client-platforms", Make("check-clients")),
            part("upgrade-three-managers", Make("test-upgrade MANAGERS=3")),
            part("upgrade-one-manager", Make("test-upgrade MANAGERS=1")),
        ]},
    ]
};

const fn part(name: &'static str, work: Work) -> Part {
    Part {
        name,
        work,
        seed_variable: None,
    }
}

const fn seeded_part(name: &'static str, variable: &'static str, work: Work) -> Part {
    Part {
        name,
        work,
        seed_variable: Some(variable),
    }
}

/// Returns every part with its target.
pub(super) fn all() -> impl Iterator<Item = (&'static Target, &'static Part)> {
    TARGETS
        .iter()
        .flat_map(|target| target.parts.iter().map(move |part| (target, part)))
}

/// Returns the parts that have one of these names, or whose target has, in the table's order.
pub(super) fn select(names: &[String]) -> Result<Vec<(&'static Target, &'static Part)>> {
    let is_named = |(target, part): (&Target, &Part), name: &str| name == target.name || name == part.name;
    for name in names {
        ensure!(
            all().any(|row| is_named(row, name)),
            "expected a target or a part, found {name:?}; choose from these:\n{}",
            listing()
        );
    }
    Ok(all()
        .filter(|row| names.iter().any(|name| is_named(*row, name)))
        .collect())
}

/// Lists each target with its parts, and the checks that they run.
pub(super) fn listing() -> String {
    let row = |part: &Part| format!("  {:24}{}\n", part.name, describe(part));
    let section = |target: &Target| {
        let rows = String::from_iter(target.parts.iter().map(row));
        format!("{}:\n{rows}", target.name)
    };
    TARGETS.iter().map(section).collect()
}

fn describe(part: &Part) -> String {
    match part.work {
        Work::Tidy => "conventions, formatting and the lints of scripts".to_owned(),
        Work::Clippy => "Clippy".to_owned(),
        Work::Unit(folders) => format!("the crates in {}/", folders.join("/, ")),
        Work::Simulation(Seeds::Fixed) => "the simulator, with fixed seeds".to_owned(),
        Work::Simulation(Seeds::Daily) => "the simulator, with the day's seeds".to_owned(),
        Work::Simulation(Seeds::PlantedBugs) => "the simulator, which must find each planted bug".to_owned(),
        Work::Hosts(_, _, prefixes) if [PROMISES, SLOW_PROMISES].contains(&part.name) => {
            format!("{}* and tests of docs/promises.md", prefixes.join("*, "))
        }
        Work::Hosts(_, _, prefixes) if part.seed_variable.is_some() => {
            format!("{}*, with the day's seeds", prefixes.join("*, "))
        }
        Work::Hosts(_, _, prefixes) => format!("{}*", prefixes.join("*, ")),
        Work::Make(args) => format!("make {args}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_selects_exactly_its_part() {
        for (_, part) in all() {
            assert_eq!(select(&[part.name.to_owned()]).unwrap().len(), 1, "{}", part.name);
        }
    }

    #[test]
    fn a_target_selects_its_parts_once_and_an_unknown_name_is_refused() {
        let selected = select(&["clippy".to_owned(), "lint".to_owned()]).unwrap();
        assert!(selected.iter().map(|(_, part)| part.name).eq(["tidy", "clippy"]));
        let error = select(&["lint".to_owned(), "unit".to_owned()]).unwrap_err();
        let is_listed = |line: &str| line.contains("unit-core") && line.ends_with("core/, api/");
        assert!(error.to_string().lines().any(is_listed), "{error}");
    }
}
