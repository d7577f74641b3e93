//! The features of this node's kernel that decide which container options are accepted.

use std::{fs, path::Path, sync::OnceLock};

#[derive(Clone, Debug)]
pub(crate) struct Kernel {
    pub(crate) cgroup_v2: bool,
    pub(crate) swap_limit: bool,
    pub(crate) io_weight: bool,
    pub(crate) selinux: bool,
    pub(crate) cpu_count: i64,
    /// The online CPUs, such as `0-3`.
    pub(crate) cpus: String,
    /// The online NUMA nodes.
    pub(crate) memory_nodes: String,
}

impl Default for Kernel {
    /// Returns a kernel with cgroup v1, all limits and one CPU.
    fn default() -> Self {
        Self {
            cgroup_v2: false,
            swap_limit: true,
            io_weight: true,
            selinux: false,
            cpu_count: 1,
            cpus: "0".to_owned(),
            memory_nodes: "0".to_owned(),
        }
    }
}

impl Kernel {
    /// Returns this node's kernel, which is probed once.
    pub(crate) fn get() -> &'static Self {
        static KERNEL: OnceLock<Kernel> = OnceLock::new();
        KERNEL.get_or_init(Self::probe)
    }

    /// Returns the default of `CgroupnsMode`.
    pub(crate) fn default_cgroup_namespace(&self) -> &'static str {
        if self.cgroup_v2 { "private" } else { "host" }
    }

    fn probe() -> Self {
        let exists = |path: &str| Path::new(path).exists();
        let list = |path: &str| {
            fs::read_to_string(path).map_or_else(|_| "0".to_owned(), |list| list.trim().to_owned())
        };
        let cgroup_v2 = exists("/sys/fs/cgroup/cgroup.controllers");
        let cpu_count = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            cgroup_v2,
            swap_limit: cgroup_v2 || exists("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes"),
            io_weight: cgroup_v2 || exists("/sys/fs/cgroup/blkio/blkio.weight") || exists("/sys/module/bfq"),
            selinux: exists("/sys/fs/selinux/enforce"),
            cpu_count: i64::try_from(cpu_count).unwrap_or(i64::MAX),
            cpus: list("/sys/devices/system/cpu/online"),
            memory_nodes: list("/sys/devices/system/node/online"),
        }
    }
}

/// Returns the node's current host name.
pub(super) fn hostname() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}
