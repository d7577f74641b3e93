//! Reads a container's CPU time, memory, process count and OOM kills from cgroup v1 or v2.
//!
//! A value that the host's controllers do not provide is `None`, never a guess.

pub(crate) mod detailed;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

use crate::host::{CgroupLayout, CgroupVersion};

/// Maximum bytes read from a cgroup file. The longest, `memory.stat`, is about 2 kB.
const MAX_FILE_BYTES: u64 = 64 * 1024;
/// Cgroup v1 reports "unlimited" as the largest page-aligned value, which is at least this.
const V1_UNLIMITED: u64 = 0x7fff_ffff_ffff_0000;

/// A container's current resource usage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// Total CPU time, including processes that have exited.
    pub cpu: Option<Duration>,
    /// Bytes in use, excluding inactive file pages, as `docker stats` shows it.
    pub memory: Option<u64>,
    /// Memory limit in bytes. `None` if unlimited.
    pub memory_limit: Option<u64>,
    /// Number of processes and threads.
    pub pids: Option<u64>,
    /// Number of processes killed by the OOM killer.
    pub oom_kills: Option<u64>,
}

/// Error from reading a container's stats.
#[derive(Debug, Error)]
pub enum StatsError {
    /// The container has no cgroup, so it is not running.
    #[error("no control group {}: the container is not running", group.display())]
    NotRunning {
        /// The cgroup's path within its hierarchies.
        group: PathBuf,
    },
    /// A file could not be read.
    #[error("reading {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
}

/// Reads the stats of `group`, an absolute path within each hierarchy. Blocks for less than a millisecond.
pub fn read(layout: &CgroupLayout, group: &Path) -> Result<Stats, StatsError> {
    let dirs = CgroupDirs { layout, group };
    if !dirs.any_exists() {
        return Err(StatsError::NotRunning {
            group: group.to_owned(),
        });
    }
    match layout.version {
        CgroupVersion::V2 => read_v2(&dirs),
        CgroupVersion::V1 | CgroupVersion::Hybrid => read_v1(&dirs),
    }
}

/// Returns the cgroup's OOM kill count, or `None` without a memory controller. Call it after the main process
/// has exited and before the cgroup is removed.
pub fn oom_kills(layout: &CgroupLayout, group: &Path) -> Result<Option<u64>, StatsError> {
    Ok(read(layout, group)?.oom_kills)
}

fn read_v1(dirs: &CgroupDirs<'_>) -> Result<Stats, StatsError> {
    let memory_stat = dirs.read_file("memory", "memory.stat")?;
    let used = dirs.read_number("memory", "memory.usage_in_bytes")?;
    let inactive = memory_stat
        .as_deref()
        .and_then(|text| keyed_value(text, "total_inactive_file"));
    let limit = dirs.read_number("memory", "memory.limit_in_bytes")?;
    let out_of_memory = dirs.read_file("memory", "memory.oom_control")?;
    Ok(Stats {
        cpu: dirs
            .read_number("cpuacct", "cpuacct.usage")?
            .map(Duration::from_nanos),
        memory: working_set(used, inactive),
        memory_limit: limit.filter(|limit| *limit < V1_UNLIMITED),
        pids: dirs.read_number("pids", "pids.current")?,
        oom_kills: out_of_memory
            .as_deref()
            .and_then(|text| keyed_value(text, "oom_kill")),
    })
}

fn read_v2(dirs: &CgroupDirs<'_>) -> Result<Stats, StatsError> {
    let cpu_stat = dirs.read_file("cpu", "cpu.stat")?;
    let memory_stat = dirs.read_file("memory", "memory.stat")?;
    let used = dirs.read_number("memory", "memory.current")?;
    let inactive = memory_stat
        .as_deref()
        .and_then(|text| keyed_value(text, "inactive_file"));
    let events = dirs.read_file("memory", "memory.events")?;
    Ok(Stats {
        cpu: cpu_stat
            .as_deref()
            .and_then(|text| keyed_value(text, "usage_usec"))
            .map(Duration::from_micros),
        memory: working_set(used, inactive),
        // Contains `max`, which parses as `None`, if there is no limit.
        memory_limit: dirs.read_number("memory", "memory.max")?,
        pids: dirs.read_number("pids", "pids.current")?,
        oom_kills: events.as_deref().and_then(|text| keyed_value(text, "oom_kill")),
    })
}

fn working_set(used: Option<u64>, inactive: Option<u64>) -> Option<u64> {
    used.map(|used| used.saturating_sub(inactive.unwrap_or(0)))
}

/// Returns the value of the `key VALUE` line in `text`.
pub(crate) fn keyed_value(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let (name, value) = line.split_once(' ')?;
        (name == key).then(|| value.trim().parse().ok()).flatten()
    })
}

/// A container's directory in each hierarchy.
struct CgroupDirs<'a> {
    layout: &'a CgroupLayout,
    group: &'a Path,
}

impl CgroupDirs<'_> {
    fn directories(&self) -> impl Iterator<Item = (&[String], PathBuf)> {
        let relative = self.group.strip_prefix("/").unwrap_or(self.group);
        let hierarchies = self.layout.hierarchies.iter();
        hierarchies.map(move |one| (one.controllers.as_slice(), one.mount_point.join(relative)))
    }

    fn any_exists(&self) -> bool {
        // A rootless daemon without cgroups has no figures for its running containers.
        self.layout.hierarchies.is_empty() || self.directories().any(|(_, directory)| directory.is_dir())
    }

    /// Reads a controller's file. Returns `None` if the host or the cgroup lacks it.
    fn read_file(&self, controller: &str, name: &str) -> Result<Option<String>, StatsError> {
        let matching = self
            .directories()
            .find(|(controllers, _)| controllers.iter().any(|known| known == controller));
        // With v2, fall back to the only hierarchy: `cpu.stat` exists even if the controller is disabled.
        let first = || {
            if self.layout.version == CgroupVersion::V2 {
                self.directories().next()
            } else {
                None
            }
        };
        let Some((_, directory)) = matching.or_else(first) else {
            return Ok(None);
        };
        let path = directory.join(name);
        let mut text = String::new();
        let read = File::open(&path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_string(&mut text));
        match read {
            Ok(_) => Ok(Some(text)),
            // The file never existed, or the container was just removed.
            Err(error) if is_absent(&error) => Ok(None),
            Err(source) => Err(StatsError::Read { path, source }),
        }
    }

    fn read_number(&self, controller: &str, name: &str) -> Result<Option<u64>, StatsError> {
        let text = self.read_file(controller, name)?;
        Ok(text.and_then(|text| text.trim().parse().ok()))
    }
}

fn is_absent(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::NotFound || error.raw_os_error() == Some(libc::ENODEV)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::CgroupHierarchy;
    use proptest::prelude::*;

    pub(super) struct Host {
        root: tempfile::TempDir,
        pub(super) layout: CgroupLayout,
    }

    /// Creates fake hierarchies with `files` in the cgroup `/g`.
    pub(super) fn host(version: CgroupVersion, hierarchies: &[&str], files: &[(&str, &str)]) -> Host {
        let root = tempfile::tempdir().unwrap();
        let layout = CgroupLayout {
            version,
            hierarchies: hierarchies
                .iter()
                .map(|names| CgroupHierarchy {
                    mount_point: root.path().join(names),
                    controllers: names.split(',').map(str::to_owned).collect(),
                })
                .collect(),
        };
        for names in hierarchies {
            std::fs::create_dir_all(root.path().join(names).join("g")).unwrap();
        }
        for (file, text) in files {
            let (hierarchy, name) = file.split_once('/').unwrap();
            std::fs::write(root.path().join(hierarchy).join("g").join(name), text).unwrap();
        }
        Host { root, layout }
    }

    #[test]
    fn reads_v1() {
        let files = [
            ("cpu,cpuacct/cpuacct.usage", "1500000000\n"),
            ("memory/memory.usage_in_bytes", "1000\n"),
            ("memory/memory.limit_in_bytes", "67108864\n"),
            ("memory/memory.stat", "inactive_file 1\ntotal_inactive_file 300\n"),
            (
                "memory/memory.oom_control",
                "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n",
            ),
        ];
        let host = host(CgroupVersion::Hybrid, &["cpu,cpuacct", "memory", "pids"], &files);
        let stats = read(&host.layout, Path::new("/g")).unwrap();
        let expect = Stats {
            cpu: Some(Duration::from_millis(1500)),
            memory: Some(700),
            memory_limit: Some(67_108_864),
            pids: None,
            oom_kills: Some(2),
        };
        assert_eq!(stats, expect);
        let unlimited = host.root.path().join("memory/g/memory.limit_in_bytes");
        std::fs::write(unlimited, "9223372036854771712\n").unwrap();
        assert_eq!(read(&host.layout, Path::new("/g")).unwrap().memory_limit, None);
    }

    #[test]
    fn reads_v2() {
        let files = [
            ("cpu,memory,pids/cpu.stat", "usage_usec 2500000\nuser_usec 1\n"),
            ("cpu,memory,pids/memory.current", "1000\n"),
            ("cpu,memory,pids/memory.max", "max\n"),
            ("cpu,memory,pids/memory.stat", "anon 1\ninactive_file 2000\n"),
            (
                "cpu,memory,pids/memory.events",
                "low 0\noom 3\noom_kill 1\noom_group_kill 0\n",
            ),
            ("cpu,memory,pids/pids.current", "7\n"),
        ];
        let host = host(CgroupVersion::V2, &["cpu,memory,pids"], &files);
        let stats = read(&host.layout, Path::new("/g")).unwrap();
        let expect = Stats {
            cpu: Some(Duration::from_millis(2500)),
            memory: Some(0),
            memory_limit: None,
            pids: Some(7),
            oom_kills: Some(1),
        };
        assert_eq!(stats, expect);
        assert_eq!(oom_kills(&host.layout, Path::new("/g")).unwrap(), Some(1));
    }

    #[test]
    fn missing_cgroup_is_not_running() {
        let host = host(CgroupVersion::V2, &["cpu"], &[]);
        let error = read(&host.layout, Path::new("/other")).unwrap_err();
        assert!(matches!(error, StatsError::NotRunning { .. }));
        assert_eq!(read(&host.layout, Path::new("/g")).unwrap(), Stats::default());
    }

    proptest! {
        #[test]
        fn any_contents_are_read(text in ".{0,80}", key in "[a-z_]{1,12}", value in any::<u64>()) {
            let files = [
                ("cpu,memory,pids/cpu.stat", text.as_str()),
                ("cpu,memory,pids/memory.current", text.as_str()),
                ("cpu,memory,pids/memory.events", text.as_str()),
            ];
            let host = host(CgroupVersion::V2, &["cpu,memory,pids"], &files);
            prop_assert!(read(&host.layout, Path::new("/g")).is_ok());
            let line = format!("other 1\n{key} {value}\n");
            prop_assert_eq!(keyed_value(&line, &key), if key == "other" { Some(1) } else { Some(value) });
        }
    }
}
