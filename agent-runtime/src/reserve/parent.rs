//! Reads and limits the cgroup that is the parent of all containers, with cgroup v1 or v2.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use shoal_run_dir::request::Cgroup;

use super::oom::{self, OomCause};
use super::sizes::{self, UNLIMITED};
use crate::stats::keyed_value;

/// Cgroup v1 shows "no limit" as a number just below 2⁶³ that depends on the page size.
const V1_UNLIMITED: u64 = 1 << 62;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resource {
    Memory,
    Processes,
}

/// The result of setting a limit.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Enforcement {
    Applied,
    /// There is no container, or no controller.
    Absent,
    /// The containers already use more, or nearly as much. The previous limit remains.
    Deferred,
    Failed(String),
}

/// The parent's directories in the hierarchies that have the controllers.
#[derive(Debug)]
pub(crate) struct ParentCgroup {
    memory: Option<PathBuf>,
    pids: Option<PathBuf>,
    v2: bool,
}

impl ParentCgroup {
    /// Returns the parent of a container's cgroup.
    pub(crate) fn of(container: &Cgroup) -> Self {
        let parent = |controller| Some(container.directory(controller)?.parent()?.to_owned());
        Self {
            memory: parent("memory"),
            pids: parent("pids"),
            v2: container.v2,
        }
    }

    /// Returns whether the host has the resource's controller.
    pub(super) fn has(&self, resource: Resource) -> bool {
        self.directory(resource).is_some()
    }

    /// Returns how much the host has, or the enclosing cgroup if that is less, as when the node is itself a container.
    pub(super) fn capacity(&self, resource: Resource, proc_dir: &Path) -> u64 {
        let enclosing = self.directory(resource).and_then(Path::parent);
        let enclosing = enclosing.and_then(|directory| match resource {
            Resource::Memory if !self.v2 => {
                read_key(&directory.join("memory.stat"), "hierarchical_memory_limit")
            }
            _ => read_number(&directory.join(self.limit_file(resource))),
        });
        let host = match resource {
            Resource::Memory => total_memory(proc_dir),
            Resource::Processes => ["pid_max", "threads-max"]
                .iter()
                .filter_map(|name| read_number(&proc_dir.join("sys/kernel").join(name)))
                .min(),
        };
        let known = host.into_iter().chain(enclosing);
        known
            .filter(|size| *size < V1_UNLIMITED)
            .min()
            .unwrap_or(UNLIMITED)
    }

    /// Returns how much the containers use and the kernel cannot take back, which excludes the file cache.
    pub(super) fn held(&self, resource: Resource) -> u64 {
        let Some(directory) = self.directory(resource) else {
            return 0;
        };
        if resource == Resource::Processes {
            return read_number(&directory.join("pids.current")).unwrap_or(0);
        }
        let stat = fs::read_to_string(directory.join("memory.stat")).unwrap_or_default();
        let prefix = if self.v2 { "" } else { "total_" };
        ["active_anon", "inactive_anon", "unevictable"]
            .iter()
            .filter_map(|list| keyed_value(&stat, &format!("{prefix}{list}")))
            .sum()
    }

    /// Sets a limit, unless that could kill a process or keep one from forking right away.
    pub(super) fn enforce(&self, resource: Resource, limit: u64) -> Enforcement {
        let Some(directory) = self.directory(resource) else {
            return Enforcement::Absent;
        };
        let file = directory.join(self.limit_file(resource));
        let outcome = read_limit(&file).and_then(|current| {
            if limit < current && !self.make_room(resource, directory, limit) {
                return Ok(Enforcement::Deferred);
            }
            if limit != current {
                write(&file, &self.limit_text(resource, limit))?;
            }
            Ok(Enforcement::Applied)
        });
        outcome.unwrap_or_else(|error| match error.raw_os_error() {
            // A file of a cgroup that has just been removed gives ENODEV.
            Some(libc::ENOENT | libc::ENODEV) => Enforcement::Absent,
            // Cgroup v1 could not reclaim enough memory.
            Some(libc::EBUSY) => Enforcement::Deferred,
            _ => Enforcement::Failed(format!("cannot set {}: {error}", file.display())),
        })
    }

    /// Counts the processes of the existing containers that were killed for the node's lack of memory.
    pub(super) fn shared_kills(&self) -> u64 {
        let Some(directory) = self.memory.as_deref() else {
            return 0;
        };
        // This spares most nodes a read for each container.
        if !oom::has_reached_limit(directory, self.v2) {
            return 0;
        }
        let name = if self.v2 {
            "memory.events"
        } else {
            "memory.oom_control"
        };
        let children = fs::read_dir(directory).into_iter().flatten().flatten();
        let kills = children.filter_map(|child| {
            let file = child.path().join(name);
            read_key(&file, "oom_kill").filter(|kills| *kills > 0 && OomCause::read(&file) == OomCause::Node)
        });
        kills.sum()
    }

    /// Returns whether the containers fit below a lower limit, after dropping file cache if necessary.
    fn make_room(&self, resource: Resource, directory: &Path, limit: u64) -> bool {
        if sizes::is_nearly_full(self.held(resource), limit) {
            return false;
        }
        // Cgroup v1 reclaims by itself, and refuses the limit if that fails. Cgroup v2 would kill instead.
        if resource == Resource::Processes || !self.v2 {
            return true;
        }
        let used = || read_number(&directory.join("memory.current")).unwrap_or(0);
        let excess = used().saturating_sub(sizes::safe_usage(limit));
        if excess > 0 {
            // This fails before Linux 5.19, and if the kernel finds less. The usage shows the result.
            let _partial = write(&directory.join("memory.reclaim"), &excess.to_string());
        }
        used() <= limit
    }

    fn directory(&self, resource: Resource) -> Option<&Path> {
        match resource {
            Resource::Memory => self.memory.as_deref(),
            Resource::Processes => self.pids.as_deref(),
        }
    }

    fn limit_file(&self, resource: Resource) -> &'static str {
        match resource {
            Resource::Memory => oom::limit_file(self.v2),
            Resource::Processes => "pids.max",
        }
    }

    fn limit_text(&self, resource: Resource, limit: u64) -> String {
        match limit {
            UNLIMITED if resource == Resource::Memory && !self.v2 => "-1".to_owned(),
            UNLIMITED => "max".to_owned(),
            _ => limit.to_string(),
        }
    }
}

/// Reads a file that holds one number. Returns `None` for `max`, and if the file is unreadable.
pub(super) fn read_number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// Reads the value of a file's `key VALUE` line.
pub(super) fn read_key(file: &Path, key: &str) -> Option<u64> {
    keyed_value(&fs::read_to_string(file).ok()?, key)
}

fn read_limit(file: &Path) -> io::Result<u64> {
    let limit = fs::read_to_string(file)?.trim().parse().ok();
    Ok(limit.filter(|limit| *limit < V1_UNLIMITED).unwrap_or(UNLIMITED))
}

fn total_memory(proc_dir: &Path) -> Option<u64> {
    let text = fs::read_to_string(proc_dir.join("meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}

/// Writes a control file without trying to create it, which would turn ENOENT into EACCES.
fn write(file: &Path, value: &str) -> io::Result<()> {
    let mut file = fs::File::options().write(true).truncate(true).open(file)?;
    file.write_all(value.as_bytes())
}
