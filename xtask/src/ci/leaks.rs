//! Checks the machine for resources that host tests have left behind.
//!
//! Each test checks only for leaks of its own nodes. This check compares the mounts, cgroups, network links,
//! processes and system directories of the whole machine before and after the run.

use crate::failures;
use anyhow::{Context, Result, bail};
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

/// Runs `tests`, and fails if they leave anything behind.
pub(super) fn check(tests: impl FnOnce() -> Result<()>) -> Result<()> {
    let before = Inventory::take()?;
    let result = tests();
    failures::combine([result, await_cleanup(&before)])
}

fn await_cleanup(before: &Inventory) -> Result<()> {
    let deadline = Instant::now() + CLEANUP_TIMEOUT;
    loop {
        let left = Inventory::take()?.added_since(before);
        if left.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!("the host tests left something behind:\n{}", left.join("\n"));
        }
        std::thread::yield_now();
    }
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
        // The first `mount` after a boot creates this directory for its own records.
        resources.remove("file /run/mount");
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
