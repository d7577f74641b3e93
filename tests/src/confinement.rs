//! Makes a test host small: a cgroup with hard limits holds its daemon, and is the root of the cgroups that it sees.

use crate::{Host, leftovers::remove_cgroups, read_tag};
use anyhow::{Context, Result};
use std::{
    fs,
    path::{Path, PathBuf},
};

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
/// The daemon's cgroup, because cgroup v2 allows no processes beside child cgroups.
const DAEMON: &str = "daemon";

/// The cgroups around a host. Dropping it kills their processes and removes them.
#[derive(Debug)]
pub struct Confinement {
    /// One directory with cgroup v2, otherwise those of the controllers `memory`, `pids` and `cpu`.
    directories: Vec<PathBuf>,
}

impl Confinement {
    /// Starts the host's daemon with this much memory, this many processes, one CPU and no swap.
    pub fn start(host: &mut Host, memory_bytes: u64, processes: u64) -> Result<Self> {
        let root = Path::new(CGROUP_ROOT);
        let is_v2 = root.join("cgroup.controllers").exists();
        let hierarchies: &[&str] = if is_v2 { &["."] } else { &["memory", "pids", "cpu"] };
        if is_v2 {
            fs::write(root.join("cgroup.subtree_control"), "+memory +pids +cpu")?;
        }
        let mut confinement = Self {
            directories: Vec::new(),
        };
        for hierarchy in hierarchies {
            let mount_point = root.join(hierarchy).canonicalize()?;
            let directory = mount_point.join(format!("test-host-{}", host.holder.id()));
            confinement.directories.push(directory.clone());
            fs::create_dir_all(directory.join(DAEMON))?;
            host.run(
                "mount",
                &format!("--bind {} {}", directory.display(), mount_point.display()),
            )?;
        }
        let (memory, swap, cpu) = if is_v2 {
            ("memory.max", ("memory.swap.max", 0), "cpu.max")
        } else {
            (
                "memory.limit_in_bytes",
                ("memory.memsw.limit_in_bytes", memory_bytes),
                "cpu.cfs_quota_us",
            )
        };
        // The quota equals the default period of 100 ms.
        for (name, value) in [(memory, memory_bytes), ("pids.max", processes), (cpu, 100_000)] {
            fs::write(confinement.file(name)?, value.to_string())?;
        }
        // A kernel that cannot limit swap lacks the file.
        if let Ok(file) = confinement.file(swap.0) {
            fs::write(file, swap.1.to_string())?;
        }
        host.start_daemon()?;
        confinement.admit(host.daemon_pid()?)?;
        Ok(confinement)
    }

    /// Returns the number of processes and threads of the daemon, its helpers and its containers.
    pub fn processes(&self) -> Result<u64> {
        Ok(fs::read_to_string(self.file("pids.current")?)?.trim().parse()?)
    }

    /// Returns the memory limit of the containers' parent cgroup, as the kernel shows it.
    pub fn shared_memory_limit(&self, host: &Host) -> Result<String> {
        let tag = read_tag(&host.state_dir()).context("the host has no tag")?;
        let file = |name| self.file(&format!("shoal-{tag}/{name}"));
        let file = file("memory.max").or_else(|_absent| file("memory.limit_in_bytes"))?;
        Ok(fs::read_to_string(file)?.trim().to_owned())
    }

    /// Moves the daemon into the cgroups. Helpers that it starts later inherit them.
    fn admit(&self, daemon: u32) -> Result<()> {
        for directory in &self.directories {
            fs::write(directory.join(DAEMON).join("cgroup.procs"), daemon.to_string())?;
        }
        Ok(())
    }

    fn file(&self, name: &str) -> Result<PathBuf> {
        let mut files = self.directories.iter().map(|directory| directory.join(name));
        files
            .find(|file| file.exists())
            .with_context(|| format!("no cgroup has {name}"))
    }
}

impl Drop for Confinement {
    fn drop(&mut self) {
        drop(remove_cgroups(&self.directories));
    }
}
