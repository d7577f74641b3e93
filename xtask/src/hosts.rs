//! `cargo xtask hosts`: runs the tests on real hosts and checks the machine for leaks.
//!
//! Each test checks only for leaks of its own nodes. This check compares the mounts, cgroups, network links,
//! processes and system directories of the whole machine before and after the run.

use crate::{
    clients,
    command::{cargo_for_tests, root, run as run_command, run_with_background},
    firewalls,
};
use anyhow::{Context, Result, bail};
use clap::Args;
use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    process::Command,
    thread::available_parallelism,
    time::{Duration, Instant},
};

/// The kernel removes cgroups, namespaces and links some time after their last user has exited.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Shoal creates no cgroup below this depth.
const CGROUP_DEPTH: usize = 6;

/// Number of tests that run at a time for each core. They mostly wait for timeouts and for other processes.
const TESTS_PER_CORE: usize = 2;

/// Tests of the regular program that only `--all` runs, because they share its helpers. These are name filters.
const SLOW_TESTS: [&str; 2] = ["browser_and_grpc::", "overlay::firewalls::"];

/// Tests of the regular program that flood a host or check a short time limit. They run last, one for each core.
const TIMED_TESTS: [&str; 5] = [
    "network::absence::",
    "network::bad::conntrack_flood",
    "network::heal::",
    "network::lifecycle::",
    "network::names::",
];

/// The module of the slow program that only `--release` runs.
const RELEASE_TESTS: &str = "release::";

/// The module of the slow program that has the random operator. It also runs without `--all`.
pub(crate) const EXPLORE_TESTS: &str = "soak::explore::";

#[derive(Args, Default)]
pub(crate) struct HostsArgs {
    /// Also run the slow tests and the soak.
    #[arg(long)]
    pub(crate) all: bool,
    /// Run only the tests of the packages and of `cargo install`.
    #[arg(long, conflicts_with = "all")]
    pub(crate) release: bool,
}

pub(crate) fn run(args: &HostsArgs) -> Result<()> {
    run_beside(args, || Ok(()))
}

/// Runs the host tests, with `background` alongside at low priority to use the CPU while the tests wait.
pub(crate) fn run_beside(args: &HostsArgs, background: fn() -> Result<()>) -> Result<()> {
    clients::run(&clients::ClientsArgs { all: args.all })?;
    firewalls::run()?;
    let before = Inventory::take()?;
    let mut passes = passes(args)?.into_iter();
    // A failed pass does not stop the others, so that one run reports all failures.
    let mut results = Vec::from_iter(passes.next().map(|first| run_with_background(first, background)));
    results.extend(passes.map(run_command));
    results.into_iter().collect::<Result<()>>()?;
    let deadline = Instant::now() + CLEANUP_TIMEOUT;
    loop {
        let left = Inventory::take()?.added_since(&before);
        if left.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!("the host tests left something behind:\n{}", left.join("\n"));
        }
        std::thread::yield_now();
    }
}

/// Returns the command that runs the test program `regular` or `slow`. Further arguments go to that program.
pub(crate) fn tests(program: &str) -> Command {
    let mut command = cargo_for_tests("test");
    command.args(["--test", program, "--"]);
    command.env("SHOAL_DIST", root().join("target/dist"));
    command
}

/// Returns the commands that together run the selected tests.
fn passes(args: &HostsArgs) -> Result<Vec<Command>> {
    let pass = |program, only: &[&str], except: &[&str]| {
        let mut command = tests(program);
        command
            .args(only)
            .args(except.iter().flat_map(|name| ["--skip", name]));
        command
    };
    if args.release {
        // One test's emulated machines keep all cores busy.
        return Ok(vec![pass("slow", &[RELEASE_TESTS, "--test-threads=1"], &[])]);
    }
    let mut crowded = pass("regular", &[], &[&TIMED_TESTS[..], &SLOW_TESTS].concat());
    crowded.arg(format!(
        "--test-threads={}",
        available_parallelism()?.get() * TESTS_PER_CORE
    ));
    let mut passes = vec![crowded, pass("regular", &TIMED_TESTS, &[])];
    if args.all {
        passes.extend([
            pass("regular", &SLOW_TESTS, &[]),
            pass("slow", &[], &[RELEASE_TESTS]),
        ]);
    } else {
        passes.push(pass("slow", &[EXPLORE_TESTS], &[]));
    }
    Ok(passes)
}

/// The resources of this machine that a test could leak.
struct Inventory {
    resources: BTreeSet<String>,
}

impl Inventory {
    fn take() -> Result<Self> {
        let mut resources = BTreeSet::new();
        mounts(&mut resources)?;
        links(&mut resources)?;
        processes(&mut resources)?;
        cgroups(Path::new("/sys/fs/cgroup"), CGROUP_DEPTH, &mut resources);
        for dir in ["/run", "/run/netns", "/var/lib", "/etc", "/var/tmp"] {
            entries(Path::new(dir), &mut resources);
        }
        Ok(Self { resources })
    }

    fn added_since(&self, before: &Self) -> Vec<String> {
        self.resources.difference(&before.resources).cloned().collect()
    }
}

fn mounts(resources: &mut BTreeSet<String>) -> Result<()> {
    let text = fs::read_to_string("/proc/self/mountinfo").context("cannot read the mount table")?;
    // Fields 5 and on: mount point, options and file system. The ids before them may change.
    resources.extend(text.lines().map(|line| {
        let fields: Vec<_> = line.split(' ').skip(4).collect();
        format!("mount {}", fields.join(" "))
    }));
    Ok(())
}

fn links(resources: &mut BTreeSet<String>) -> Result<()> {
    for entry in fs::read_dir("/sys/class/net").context("cannot list the network links")? {
        resources.insert(format!("link {}", entry?.file_name().to_string_lossy()));
    }
    Ok(())
}

/// Lists only the programs that tests start, since the machine's other processes come and go.
fn processes(resources: &mut BTreeSet<String>) -> Result<()> {
    let output = Command::new("ps")
        .args(["-eo", "pid=,comm=,args="])
        .output()
        .context("cannot run ps")?;
    let ours = [
        "shoald",
        "shoal-shim",
        "shoal-spawn",
        "shoal-net",
        "shoal-net-old",
        "shoal-docker",
        "shoal-data",
        "shoal-http",
        "shoal",
        "hello",
        "busybox",
        "weed",
    ];
    resources.extend(
        String::from_utf8_lossy(&output.stdout)
            .lines()
            .filter(|line| {
                line.split_whitespace()
                    .nth(1)
                    .is_some_and(|name| ours.contains(&name))
            })
            .map(|line| format!("process {}", line.trim())),
    );
    Ok(())
}

fn cgroups(path: &Path, depth: usize, resources: &mut BTreeSet<String>) {
    // A cgroup that disappears during the listing is no leak.
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            resources.insert(format!("cgroup {}", entry.path().display()));
            if depth > 0 {
                cgroups(&entry.path(), depth - 1, resources);
            }
        }
    }
}

fn entries(path: &Path, resources: &mut BTreeSet<String>) {
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        resources.insert(format!("file {}", entry.path().display()));
    }
}
