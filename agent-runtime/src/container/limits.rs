//! Resource limits of a container: memory, CPU, PIDs, block I/O, rlimits and log size.
//!
//! Plain data, validated when the OCI spec is built and enforced by the kernel.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Limits of a container. `None` means no limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Memory in bytes. As in Docker, the minimum is 6 MiB.
    pub memory: Option<u64>,
    /// Memory plus swap in bytes, like Docker's `--memory-swap`; -1 means unlimited swap. As in Docker, it is
    /// ignored if the kernel cannot limit swap.
    pub memory_swap: Option<i64>,
    /// Soft memory limit in bytes. Under memory pressure, the kernel reclaims usage above it first.
    #[serde(default)]
    pub memory_reservation: Option<u64>,
    /// Swappiness, from 0 to 100. Not available with cgroup v2.
    #[serde(default)]
    pub memory_swappiness: Option<u8>,
    /// Whether processes block at the memory limit instead of being OOM-killed. Not available with cgroup v2.
    #[serde(default)]
    pub oom_kill_disable: bool,
    /// CPU quota in billionths of a CPU, like Docker's `NanoCPUs`.
    pub cpu_nanos: Option<u64>,
    /// CPU time per period in microseconds. Used if `cpu_nanos` is unset.
    #[serde(default)]
    pub cpu_quota: Option<u64>,
    /// The period of `cpu_quota` in microseconds. Defaults to 100 ms.
    #[serde(default)]
    pub cpu_period: Option<u64>,
    /// Relative CPU weight from 2 to 262144, like Docker's `--cpu-shares`. Defaults to 1024.
    #[serde(default)]
    pub cpu_shares: Option<u64>,
    /// CPUs that the container may use, such as `0-2,4`.
    #[serde(default)]
    pub cpuset: Option<String>,
    /// NUMA nodes whose memory the container may use, such as `0-1`.
    #[serde(default)]
    pub cpuset_mems: Option<String>,
    /// Maximum number of processes and threads.
    pub pids: Option<u64>,
    /// Block I/O weights and limits.
    #[serde(default)]
    pub block_io: BlockIo,
    /// Per-process resource limits.
    pub ulimits: Vec<Ulimit>,
}

/// Block I/O weights and limits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockIo {
    /// Relative I/O weight from 10 to 1000, like Docker's `--blkio-weight`. As in Docker, it is ignored if
    /// the kernel does not support weights.
    pub weight: Option<u16>,
    /// Per-device settings.
    pub devices: Vec<DeviceIo>,
}

/// I/O settings for one block device. Unlike weights, rate limits are never silently ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceIo {
    /// Device path on the host.
    pub path: PathBuf,
    /// Overrides the container's weight for this device.
    pub weight: Option<u16>,
    /// Bytes read per second.
    pub read_bps: Option<u64>,
    /// Bytes written per second.
    pub write_bps: Option<u64>,
    /// Read operations per second.
    pub read_iops: Option<u64>,
    /// Write operations per second.
    pub write_iops: Option<u64>,
}

/// One resource limit (`nofile`, `nproc`, …).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ulimit {
    /// Docker's name for the limit: lowercase, without `RLIMIT_`.
    pub name: String,
    /// The soft limit; `u64::MAX` is unlimited.
    pub soft: u64,
    /// The hard limit; `u64::MAX` is unlimited.
    pub hard: u64,
}

/// Log rotation limits of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLimits {
    /// Size in bytes at which a file is rotated.
    pub max_size: u64,
    /// Number of files to keep, including the current one. At least 1.
    pub max_files: u32,
}

impl Default for LogLimits {
    /// Returns two files of 10 MiB: enough to diagnose a failure and, unlike Docker's default, bounded.
    fn default() -> Self {
        Self {
            max_size: 10 * 1024 * 1024,
            max_files: 2,
        }
    }
}
