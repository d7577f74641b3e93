//! Finds resources that a host leaked. They are recognized by the host's namespaces, or by its node tag (the
//! ID in Shoal's cgroup names).
//!
//! `find` is the check after a passed test. `clear` cleans up after a failed one, so that later tests start
//! clean.

use crate::{WAIT_TIMEOUT, network::links_of, until};
use anyhow::{Context, Result, ensure};
use std::{
    collections::BTreeSet,
    fmt, fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Root of the cgroup hierarchies that contain Shoal's tagged cgroups.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

#[derive(Debug, Default)]
pub struct Leftovers {
    processes: Vec<(u32, String)>,
    cgroups: Vec<PathBuf>,
    mounts: Vec<String>,
    /// Interfaces, nftables entries, rules and routes in the host's namespace.
    network: Vec<String>,
}

/// Substring in the names of Shoal's interfaces, tables and rules.
const NAME_MARKER: &str = "shoal";

impl Leftovers {
    /// Finds the cgroups with the node tag stored in `state_dir`, and the processes, mounts and network
    /// objects in the namespaces of the process `holder`.
    pub fn find(state_dir: &Path, holder: u32) -> Result<Self> {
        let mut found = Self {
            processes: processes(holder)?,
            ..Self::default()
        };
        let inside = state_dir.strip_prefix("/").unwrap_or(state_dir);
        found.cgroups = cgroups(&Path::new(&format!("/proc/{holder}/root")).join(inside));
        let state = state_dir.display().to_string();
        for table in [
            "/proc/self/mountinfo".to_owned(),
            format!("/proc/{holder}/mountinfo"),
        ] {
            let text = fs::read_to_string(&table).with_context(|| table.clone())?;
            found.mounts.extend(
                text.lines()
                    .filter(|line| line.contains(&state) || line.contains("/run/shoal"))
                    .map(str::to_owned),
            );
        }
        found.network = network(holder)?;
        Ok(found)
    }

    pub fn is_empty(&self) -> bool {
        self.processes.is_empty()
            && self.cgroups.is_empty()
            && self.mounts.is_empty()
            && self.network.is_empty()
    }

    /// Kills leftover processes and removes leftover cgroups, on a best-effort basis.
    pub fn clear(state_dir: &Path, holder: u32) {
        let Ok(found) = Self::find(state_dir, holder) else {
            return;
        };
        kill_all(&found.processes);
        // Containers have their own mount namespaces, so they are found by cgroup.
        drop(remove_cgroups(&found.cgroups));
    }
}

/// Kills every process in the holder's namespaces, and no other.
pub(crate) fn kill_processes(holder: u32) -> Result<()> {
    kill_all(&processes(holder)?);
    Ok(())
}

fn kill_all(processes: &[(u32, String)]) {
    for (pid, _) in processes {
        if let Some(pid) = i32::try_from(*pid).ok().and_then(rustix::process::Pid::from_raw) {
            kill(pid);
        }
    }
}

/// Kills a process, ignoring one that has already exited.
fn kill(pid: rustix::process::Pid) {
    rustix::process::kill_process(pid, rustix::process::Signal::KILL).unwrap_or_default();
}

/// Kills the processes of these cgroups, and removes the cgroups once those have exited.
pub(crate) fn remove_cgroups(cgroups: &[PathBuf]) -> Result<()> {
    until("the host's cgroups to be removed", WAIT_TIMEOUT, || {
        cgroups.iter().for_each(|cgroup| remove_cgroup(cgroup));
        ensure!(!cgroups.iter().any(|cgroup| cgroup.exists()), "{cgroups:?}");
        Ok(())
    })
}

/// Kills the processes of a cgroup and its descendants, and removes the cgroups that are already empty.
fn remove_cgroup(cgroup: &Path) {
    for entry in fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_cgroup(&entry.path());
        }
    }
    let pids = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    for pid in pids
        .lines()
        .filter_map(|line| line.parse().ok())
        .filter_map(rustix::process::Pid::from_raw)
    {
        kill(pid);
    }
    drop(fs::remove_dir(cgroup));
}

/// Returns the node tag stored in a state directory: the ID that Shoal puts in its cgroup and link names.
pub fn read_tag(state_dir: &Path) -> Option<String> {
    let content = fs::read_to_string(state_dir.join("tag")).ok()?;
    content.split_whitespace().next().map(str::to_owned)
}

/// Lists the processes in the holder's mount or network namespace, except the holder itself, and those in the user
/// namespace of a rootless cluster there.
pub(crate) fn processes(holder: u32) -> Result<Vec<(u32, String)>> {
    let namespace = |pid: u32, kind: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
    let mut shared = Vec::from_iter(
        ["mnt", "net"]
            .into_iter()
            .filter_map(|kind| Some((kind, namespace(holder, kind)?))),
    );
    let pids = fs::read_dir("/proc")?.flatten();
    let pids =
        Vec::from_iter(pids.filter_map(|entry| entry.file_name().to_string_lossy().parse::<u32>().ok()));
    let members = |shared: &[(&str, PathBuf)]| {
        let is_inside = |pid: &u32| {
            shared
                .iter()
                .any(|(kind, ours)| namespace(*pid, kind).as_ref() == Some(ours))
        };
        Vec::from_iter(
            pids.iter()
                .copied()
                .filter(|pid| *pid != holder && is_inside(pid)),
        )
    };
    let mut found = members(&shared);
    let machine = namespace(holder, "user");
    let users = found.iter().filter_map(|pid| namespace(*pid, "user"));
    let users = BTreeSet::from_iter(users.filter(|user| Some(user) != machine.as_ref()));
    if !users.is_empty() {
        shared.extend(users.into_iter().map(|user| ("user", user)));
        found = members(&shared);
    }
    let describe = |pid| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        (pid, String::from_utf8_lossy(&line).replace('\0', " "))
    };
    Ok(found.into_iter().map(describe).collect())
}

/// Lists Shoal's objects in the holder's network namespace.
fn network(holder: u32) -> Result<Vec<String>> {
    let links = links_of(holder)?.into_iter().map(|name| format!("link {name}"));
    let mut found: Vec<_> = links.filter(|link| link.contains(NAME_MARKER)).collect();
    for command_line in [
        "nft list ruleset",
        "ip -4 rule",
        "ip -6 rule",
        "ip -4 route show table all",
        "ip -6 route show table all",
    ] {
        let mut command = Command::new("nsenter");
        command.args(["--target", &holder.to_string(), "--net", "--"]);
        let output = command
            .args(command_line.split(' '))
            .output()
            .context("cannot run nsenter")?;
        ensure!(
            output.status.success(),
            "{command_line}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        let text = String::from_utf8(output.stdout)?;
        let ours = text.lines().filter(|line| line.contains(NAME_MARKER));
        found.extend(ours.map(|line| format!("{command_line}: {}", line.trim())));
    }
    Ok(found)
}

/// Returns the cgroups named after the node tag in this state directory. Returns none if it has no tag, which
/// means that no daemon has run there.
pub(crate) fn cgroups(state_dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    if let Some(tag) = read_tag(state_dir) {
        find_cgroups(Path::new(CGROUP_ROOT), &format!("shoal-{tag}"), 3, &mut found);
    }
    found
}

fn find_cgroups(dir: &Path, name: &str, depth: usize, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with(name) {
            found.push(path);
        } else if depth > 0 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            find_cgroups(&path, name, depth - 1, found);
        }
    }
}

impl fmt::Display for Leftovers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "processes {:?}", self.processes)?;
        writeln!(f, "cgroups {:?}", self.cgroups)?;
        writeln!(f, "mounts {:?}", self.mounts)?;
        write!(f, "network {:?}", self.network)
    }
}
