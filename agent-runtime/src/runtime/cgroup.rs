//! The daemon's cgroup handling: probes the mounted hierarchies, and kills and removes containers' cgroups.
//!
//! `shoal-spawn` creates and joins the cgroups. This module only modifies cgroups below `/shoal-<tag>`, where
//! the tag identifies this daemon.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{major, minor};
use shoal_run_dir::pid::has_ended;
use shoal_run_dir::request::{Cgroup, Hierarchy};
use tokio::time::Instant;

use super::process::Process;
use super::{freezer, unblock};
use crate::host::{CgroupHierarchy, CgroupLayout, CgroupVersion};

/// How long to wait for processes to exit after SIGKILL. That takes milliseconds, unless they are blocked on
/// a disk or a network file system.
pub(super) const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long removing a cgroup is retried. It stays busy for a moment after its last process exits.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Maximum depth of nested cgroups to visit. Containers nest only a few levels, but the kernel limits only
/// the path length.
const MAX_DEPTH: usize = 32;

/// The PID of a process that survived SIGKILL.
#[derive(Debug)]
pub(super) struct StuckProcess(pub(super) u32);

/// Returns a container's cgroup.
pub(super) fn for_container(layout: &CgroupLayout, tag: &str, id: &str) -> Cgroup {
    let hierarchies = layout.hierarchies.iter();
    Cgroup {
        path: format!("/shoal-{tag}/{id}"),
        v2: layout.version == CgroupVersion::V2,
        hierarchies: hierarchies
            .map(|h| Hierarchy {
                mount_point: h.mount_point.clone(),
                controllers: h.controllers.clone(),
            })
            .collect(),
    }
}

/// Returns the file that counts OOM kills.
pub(super) fn oom_file(cgroup: &Cgroup) -> Option<PathBuf> {
    let name = if cgroup.v2 {
        "memory.events"
    } else {
        "memory.oom_control"
    };
    cgroup.directory("memory").map(|directory| directory.join(name))
}

/// Returns the IDs of all containers that have a cgroup in any hierarchy.
pub(super) fn list_containers(layout: &CgroupLayout, tag: &str) -> BTreeSet<String> {
    let parents = layout
        .hierarchies
        .iter()
        .map(|h| h.mount_point.join(format!("shoal-{tag}")));
    let entries = parents
        .filter_map(|parent| fs::read_dir(parent).ok())
        .flatten()
        .flatten();
    let groups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    groups
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

/// Kills every process in the cgroup and waits for them to exit.
pub(super) async fn kill_all(cgroup: &Cgroup) -> Result<(), StuckProcess> {
    let deadline = Instant::now() + KILL_TIMEOUT;
    loop {
        let members = members(cgroup);
        let Some(first) = members.first().copied() else {
            return Ok(());
        };
        if Instant::now() >= deadline {
            return Err(StuckProcess(first));
        }
        let mut processes = Vec::new();
        for pid in members {
            if let Ok(Some(process)) = Process::from_pid(pid) {
                // Fails only if the process has already exited.
                let _gone = process.signal(libc::SIGKILL);
                processes.push(process);
            }
        }
        // Frozen processes may not die until thawed. Ignore errors: the cgroup may have been removed.
        let _gone = freezer::thaw(cgroup);
        for process in processes {
            process
                .exits_within(deadline.saturating_duration_since(Instant::now()))
                .await;
        }
        // Pause before listing again: a killed process stays in the cgroup until it is reaped.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Removes the cgroup from every hierarchy, and its parent if that is now empty. Fails if it is in use.
pub(super) async fn try_remove(cgroup: &Cgroup) -> io::Result<()> {
    let directories: Vec<_> = cgroup.directories().collect();
    // Each `rmdir` waits for a lock that the whole machine shares.
    unblock(move || {
        for directory in directories {
            remove_tree(&directory, MAX_DEPTH)?;
            if let Some(parent) = directory.parent() {
                // Fails if other containers remain.
                let _not_empty = fs::remove_dir(parent);
            }
        }
        Ok(())
    })
    .await
}

/// Like [`try_remove`], but waits for the cgroup to become unused.
pub(super) async fn remove(cgroup: &Cgroup) -> io::Result<()> {
    let deadline = Instant::now() + REMOVE_TIMEOUT;
    loop {
        match try_remove(cgroup).await {
            Err(_busy) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Returns the sorted PIDs of the live processes in the cgroup and its descendants.
pub(super) fn members(cgroup: &Cgroup) -> Vec<u32> {
    let mut pids = BTreeSet::new();
    for directory in cgroup.directories() {
        collect_pids(&directory, &mut pids, MAX_DEPTH);
    }
    pids.into_iter().filter(|pid| !has_ended(*pid)).collect()
}

fn collect_pids(directory: &Path, pids: &mut BTreeSet<u32>, depth: usize) {
    let text = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    pids.extend(
        text.lines()
            .filter_map(|line| line.parse::<u32>().ok())
            .filter(|pid| *pid != 0),
    );
    if depth > 0 {
        for child in children(directory) {
            collect_pids(&child, pids, depth - 1);
        }
    }
}

fn children(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

fn remove_tree(directory: &Path, depth: usize) -> io::Result<()> {
    let remove = || match fs::remove_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    };
    // Few cgroups have children, and listing one is expensive.
    if remove().is_ok() {
        return Ok(());
    }
    if depth > 0 {
        for child in children(directory) {
            remove_tree(&child, depth - 1)?;
        }
    }
    remove()
}

/// Filters `/proc/self/mountinfo` to the cgroup mounts that are reachable by their path. A mount can be
/// listed but hidden, for example by a second `/sys` mounted on top.
pub(super) fn visible_mounts(mountinfo: &str) -> String {
    let is_visible = |line: &&str| {
        let mut fields = line.split(' ').skip(2);
        let (Some(device), Some(mount_point)) = (fields.next(), fields.nth(1)) else {
            return false;
        };
        let actual_device = fs::metadata(mount_point).map(|metadata| metadata.dev());
        actual_device
            .is_ok_and(|actual_device| format!("{}:{}", major(actual_device), minor(actual_device)) == device)
    };
    let groups = mountinfo.lines().filter(|line| line.contains(" - cgroup"));
    groups.filter(is_visible).collect::<Vec<_>>().join("\n")
}

/// Parses the cgroup layout from `/proc/self/mountinfo`.
pub(super) fn probe(mountinfo: &str, v2_controllers: impl Fn(&Path) -> Vec<String>) -> Option<CgroupLayout> {
    const ROOT: &str = "/sys/fs/cgroup";
    let mut v1: Vec<CgroupHierarchy> = Vec::new();
    let mut v2 = None;
    for line in mountinfo.lines() {
        let Some((before, after)) = line.split_once(" - ") else {
            continue;
        };
        let mount_point = PathBuf::from(before.split(' ').nth(4).unwrap_or_default());
        let mut fields = after.split(' ');
        let kind = fields.next().unwrap_or_default();
        let options = fields.nth(1).unwrap_or_default();
        if !mount_point.starts_with(ROOT) || v1.iter().any(|known| known.mount_point == mount_point) {
            continue;
        }
        match kind {
            "cgroup2" => v2 = Some(mount_point),
            "cgroup" => v1.push(CgroupHierarchy {
                mount_point,
                controllers: v1_controllers(options),
            }),
            _ => {}
        }
    }
    let has_v1 = v1.iter().any(|h| h.controllers.iter().any(|c| !c.contains('=')));
    match (has_v1, v2) {
        (true, v2) => {
            let version = if v2.is_some() {
                CgroupVersion::Hybrid
            } else {
                CgroupVersion::V1
            };
            Some(CgroupLayout {
                version,
                hierarchies: v1,
            })
        }
        (false, Some(mount_point)) => {
            let mut controllers = v2_controllers(&mount_point);
            // Cgroup v2 controls devices with a BPF program instead of a controller, so this is always
            // available.
            controllers.push("devices".to_owned());
            Some(CgroupLayout {
                version: CgroupVersion::V2,
                hierarchies: vec![CgroupHierarchy {
                    mount_point,
                    controllers,
                }],
            })
        }
        (false, None) => None,
    }
}

/// Extracts the controllers from a v1 mount's superblock options.
fn v1_controllers(options: &str) -> Vec<String> {
    const NON_CONTROLLERS: [&str; 7] = [
        "rw",
        "ro",
        "xattr",
        "noprefix",
        "clone_children",
        "cpuset_v2_mode",
        "favordynmods",
    ];
    let named = options.split(',').filter(|o| !NON_CONTROLLERS.contains(o));
    named
        .filter(|o| !o.contains('=') || o.starts_with("name="))
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{MetadataExt, major, minor, probe, visible_mounts};
    use crate::host::CgroupVersion;

    #[test]
    fn ignores_shadowed_cgroup_mounts() {
        let actual_device = std::fs::metadata("/proc").unwrap().dev();
        let line = |device: u64, path: &str| {
            let major = major(device);
            let minor = minor(device);
            format!("1 0 {major}:{minor} / {path} rw - cgroup cgroup rw,memory")
        };
        let seen = line(actual_device, "/proc");
        let table = [
            &seen,
            &line(actual_device + 1, "/proc"),
            &line(actual_device, "/no/such/place"),
        ];
        assert_eq!(visible_mounts(&table.map(String::as_str).join("\n")), seen);
    }

    #[test]
    fn detects_v1_hybrid_and_v2() {
        let v1 = "1 0 0:1 / /sys/fs/cgroup/cpu,cpuacct rw,nosuid - cgroup cgroup rw,cpu,cpuacct\n\
                  2 0 0:2 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,xattr,name=systemd\n";
        let unified = "3 0 0:3 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let v2 = "4 0 0:3 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate\n";
        let check = |text: &str, version: CgroupVersion, controllers: &[&str]| {
            let layout = probe(text, |_| vec!["memory".to_owned()]).unwrap();
            let all: Vec<&str> = layout
                .hierarchies
                .iter()
                .flat_map(|h| &h.controllers)
                .map(String::as_str)
                .collect();
            assert_eq!((layout.version, all.as_slice()), (version, controllers), "{text}");
        };
        check(v1, CgroupVersion::V1, &["cpu", "cpuacct", "name=systemd"]);
        check(
            &format!("{v1}{unified}"),
            CgroupVersion::Hybrid,
            &["cpu", "cpuacct", "name=systemd"],
        );
        check(v2, CgroupVersion::V2, &["memory", "devices"]);
        assert!(probe("5 0 0:5 / /proc rw - proc proc rw\n", |_| Vec::new()).is_none());
    }
}
