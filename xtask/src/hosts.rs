//! `cargo xtask hosts`: runs the tests on real hosts and checks the machine for leaks.
//!
//! Each test checks only for leaks of its own nodes. This check compares the mounts, cgroups, network links,
//! processes and system directories of the whole machine before and after the run.

use crate::{
    clients,
    command::{cargo_for_tests, root, run_with_background},
    firewalls,
};
use anyhow::{Context, Result, bail};
use clap::Args;
use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

/// The kernel removes cgroups, namespaces and links some time after their last user has exited.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Shoal creates no cgroup below this depth.
const CGROUP_DEPTH: usize = 6;

/// Test programs that only `--all` runs.
const SLOW_PROGRAMS: [&str; 8] = [
    "backup_faults",
    "churn",
    "clients",
    "crash",
    "install",
    "package",
    "plugin_faults",
    "soak",
];

/// Individual tests, outside `SLOW_PROGRAMS`, that only `--all` runs. Each is passed to `--skip`.
const SLOW_TESTS: &[&str] = &["browser_and_grpc::", "overlay::firewalls::"];

#[derive(Args)]
pub(crate) struct HostsArgs {
    /// Also run the slow tests, packages and the soak.
    #[arg(long)]
    pub(crate) all: bool,
}

pub(crate) fn run(args: &HostsArgs) -> Result<()> {
    run_beside(args, || Ok(()))
}

/// Runs the host tests, with `background` alongside at low priority to use the CPU while the tests wait.
pub(crate) fn run_beside(args: &HostsArgs, background: fn() -> Result<()>) -> Result<()> {
    clients::run(&clients::ClientsArgs { all: args.all })?;
    firewalls::run()?;
    let mut programs = names()?;
    programs.retain(|name| args.all || !SLOW_PROGRAMS.contains(&name.as_str()));
    let mut command = tests(&programs);
    if !args.all {
        command
            .arg("--")
            .args(SLOW_TESTS.iter().flat_map(|name| ["--skip", name]));
    }
    let before = Inventory::take()?;
    run_with_background(command, background)?;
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

/// Returns the command that runs these test programs of `tests/tests`.
pub(crate) fn tests(names: &[String]) -> Command {
    let mut command = cargo_for_tests("test");
    command.arg("--no-fail-fast");
    for name in names {
        command.args(["--test", name]);
    }
    command.env("SHOAL_DIST", root().join("target/dist"));
    command
}

/// Returns the names of all test programs.
fn names() -> Result<Vec<String>> {
    let dir = root().join("tests/tests");
    let mut names = Vec::new();
    for entry in fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))? {
        let path = entry?.path();
        names.extend(path.file_stem().map(|name| name.to_string_lossy().into_owned()));
    }
    names.sort();
    Ok(names)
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
