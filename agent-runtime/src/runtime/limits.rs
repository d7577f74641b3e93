//! Updates the memory, CPU and PID limits of a running container.
//!
//! The new limits apply until the container exits. The stored spec is not changed.

use std::fs;
use std::io;
use std::path::PathBuf;

use shoal_run_dir::layout;

use crate::container::id::ContainerId;
use crate::container::limits::Limits;
use crate::host::CgroupVersion;
use crate::oci_spec::{LimitInputs, SpecError, check_limits};

use super::Runtime;

/// Cgroup v2 CPU weights range from 1 to 10000, with a default of 100.
const MAX_WEIGHT: u64 = 10_000;
const DEFAULT_WEIGHT: u64 = 100;
const DEFAULT_SHARES: u64 = 1024;
const DEFAULT_PERIOD: u64 = 100_000;

/// Error from updating a container's limits.
#[derive(Debug, thiserror::Error)]
pub enum LimitsError {
    /// The container does not exist.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The container has exited.
    #[error("container {0} is not running")]
    NotRunning(ContainerId),
    /// A limit is invalid or cannot be enforced.
    #[error("{field}: {message}")]
    Limit {
        /// The invalid field.
        field: String,
        /// The problem and how to fix it.
        message: String,
    },
    /// The kernel rejected a value, for example a memory limit below current usage. All limits were rolled
    /// back.
    #[error("setting {} to {value}", file.display())]
    Write {
        /// The cgroup file.
        file: PathBuf,
        /// The rejected value.
        value: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// A cgroup write: controller, file name and value.
type Setting = (&'static str, &'static str, String);

impl Runtime {
    /// Sets a running container's memory, swap, CPU and PID limits. An unset one becomes unlimited. Also
    /// sets the I/O weight if the kernel supports one. Other kinds of limits are unchanged.
    pub async fn update_limits(&self, id: &ContainerId, limits: &Limits) -> Result<(), LimitsError> {
        let entry = self.inner.entry(id);
        let _guard = entry.lock().await;
        let directory = self.inner.run_dir(id);
        if !directory.path().exists() {
            return Err(LimitsError::NotFound(id.clone()));
        }
        if !directory.join(layout::INIT_PID).exists() || directory.join(layout::EXIT).exists() {
            return Err(LimitsError::NotRunning(id.clone()));
        }
        let inputs = LimitInputs {
            limits,
            host: &self.inner.facts,
            kernel: self.inner.kernel,
        };
        let settings = settings(&inputs).map_err(|error| LimitsError::Limit {
            field: error.field,
            message: error.message,
        })?;
        let cgroup = self.cgroup(id);
        let files = settings.into_iter().filter_map(|(controller, name, value)| {
            let group = cgroup.directory(controller)?;
            Some((group.join(name), value))
        });
        let weight = limits.block_io.weight.into_iter().flat_map(io_weights);
        let weight = weight
            .filter_map(|(controller, name, value)| Some((cgroup.directory(controller)?.join(name), value)));
        write_all(files.chain(weight.filter(|(file, _)| file.exists()).take(1)))
    }
}

/// Writes all files, restoring their old values if any write fails.
fn write_all(files: impl Iterator<Item = (PathBuf, String)>) -> Result<(), LimitsError> {
    let mut previous: Vec<(PathBuf, String)> = Vec::new();
    for (file, value) in files {
        let old = fs::read_to_string(&file).unwrap_or_default();
        if let Err(source) = fs::write(&file, &value) {
            for (file, old) in previous.iter().rev() {
                // Best effort: the old value was valid a moment ago, and the original error is more useful.
                drop(fs::write(file, old.trim()));
            }
            return Err(LimitsError::Write { file, value, source });
        }
        previous.push((file, old));
    }
    Ok(())
}

/// Returns the cgroup writes in an order that the kernel accepts.
fn settings(inputs: &LimitInputs<'_>) -> Result<Vec<Setting>, SpecError> {
    let (memory, cpu, pids) = check_limits(inputs)?;
    let memory = memory.unwrap_or_default();
    let limit = memory.limit();
    let swap = memory.swap().filter(|swap| *swap >= 0);
    let cpu = cpu.unwrap_or_default();
    let quota = cpu.quota();
    let period = cpu.period().unwrap_or(DEFAULT_PERIOD);
    let pids = pids.map_or_else(|| "max".to_owned(), |pids| pids.limit().to_string());
    let mut settings: Vec<Setting> = Vec::new();
    if inputs.host.cgroups.version == CgroupVersion::V2 {
        let or_max =
            |number: Option<i64>| number.map_or_else(|| "max".to_owned(), |number| number.to_string());
        settings.push(("memory", "memory.max", or_max(limit)));
        if inputs.kernel.swap_limit {
            let swap = swap.zip(limit).map(|(both, memory)| both - memory);
            settings.push(("memory", "memory.swap.max", or_max(swap)));
        }
        settings.push((
            "memory",
            "memory.low",
            memory.reservation().unwrap_or(0).to_string(),
        ));
        settings.push(("cpu", "cpu.max", format!("{} {period}", or_max(quota))));
        settings.push(("cpu", "cpu.weight", weight(cpu.shares()).to_string()));
    } else {
        let or_unlimited = |number: Option<i64>| number.unwrap_or(-1).to_string();
        // The memory-plus-swap limit must never be below the memory limit, so lift it first.
        if inputs.kernel.swap_limit {
            settings.push(("memory", "memory.memsw.limit_in_bytes", or_unlimited(None)));
        }
        settings.push(("memory", "memory.limit_in_bytes", or_unlimited(limit)));
        if inputs.kernel.swap_limit && swap.is_some() {
            settings.push(("memory", "memory.memsw.limit_in_bytes", or_unlimited(swap)));
        }
        settings.push((
            "memory",
            "memory.soft_limit_in_bytes",
            or_unlimited(memory.reservation()),
        ));
        settings.push(("cpu", "cpu.cfs_period_us", period.to_string()));
        settings.push(("cpu", "cpu.cfs_quota_us", or_unlimited(quota)));
        let shares = cpu.shares().unwrap_or(DEFAULT_SHARES);
        settings.push(("cpu", "cpu.shares", shares.to_string()));
    }
    if let Some(cpus) = cpu.cpus() {
        settings.push(("cpuset", "cpuset.cpus", cpus.clone()));
    }
    if let Some(nodes) = cpu.mems() {
        settings.push(("cpuset", "cpuset.mems", nodes.clone()));
    }
    settings.push(("pids", "pids.max", pids));
    Ok(settings)
}

/// Returns the writes that set an I/O weight from 10 to 1000, in order of preference. Which of the files
/// exists depends on the cgroup version and the I/O scheduler.
fn io_weights(weight: u16) -> [Setting; 4] {
    let scaled = 1 + u64::from(weight.saturating_sub(10)) * (MAX_WEIGHT - 1) / 990;
    [
        ("blkio", "blkio.weight", weight.to_string()),
        ("blkio", "blkio.bfq.weight", weight.to_string()),
        ("io", "io.bfq.weight", weight.to_string()),
        ("io", "io.weight", scaled.to_string()),
    ]
}

/// Converts CPU shares (2 to 262144) to a v2 weight, as runc does.
fn weight(shares: Option<u64>) -> u64 {
    shares.map_or(DEFAULT_WEIGHT, |shares| {
        1 + (shares.saturating_sub(2) * (MAX_WEIGHT - 1)) / 262_142
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caps::CapabilitySet;
    use crate::host::{CgroupHierarchy, CgroupLayout, HostFacts};
    use crate::oci_spec::KernelFacts;

    fn written(version: CgroupVersion, limits: &Limits) -> Vec<String> {
        let controllers = ["memory", "cpu", "cpuset", "pids"].map(str::to_owned).to_vec();
        let host = HostFacts {
            cpus: 4,
            memory: 1 << 34,
            os: "linux".to_owned(),
            architecture: "amd64".to_owned(),
            kernel: "6.1".to_owned(),
            hostname: "host".to_owned(),
            cgroups: CgroupLayout {
                version,
                hierarchies: vec![CgroupHierarchy {
                    mount_point: "/x".into(),
                    controllers,
                }],
            },
            apparmor: false,
            rootless: false,
        };
        let kernel = KernelFacts {
            capabilities: CapabilitySet::default(),
            swap_limit: true,
        };
        let inputs = LimitInputs {
            limits,
            host: &host,
            kernel,
        };
        match settings(&inputs) {
            Ok(settings) => settings
                .into_iter()
                .map(|(_, name, value)| format!("{name}={value}"))
                .collect(),
            Err(error) => vec![error.message],
        }
    }

    #[test]
    fn writes_quota_reservation_and_memory_nodes() {
        let limits = Limits {
            cpu_quota: Some(20_000),
            cpu_period: Some(50_000),
            memory_reservation: Some(8 << 20),
            cpuset_mems: Some("0".to_owned()),
            pids: Some(0),
            ..Limits::default()
        };
        assert_eq!(
            written(CgroupVersion::V2, &limits)[2..],
            [
                "memory.low=8388608",
                "cpu.max=20000 50000",
                "cpu.weight=100",
                "cpuset.mems=0",
                "pids.max=max"
            ]
        );
    }

    #[test]
    fn limits_are_written_in_valid_order() {
        let limits = Limits {
            memory: Some(64 << 20),
            cpu_nanos: Some(1_500_000_000),
            cpu_shares: Some(2048),
            cpuset: Some("0-1".to_owned()),
            pids: Some(9),
            ..Limits::default()
        };
        assert_eq!(
            written(CgroupVersion::V1, &limits),
            [
                "memory.memsw.limit_in_bytes=-1",
                "memory.limit_in_bytes=67108864",
                "memory.memsw.limit_in_bytes=134217728",
                "memory.soft_limit_in_bytes=-1",
                "cpu.cfs_period_us=100000",
                "cpu.cfs_quota_us=150000",
                "cpu.shares=2048",
                "cpuset.cpus=0-1",
                "pids.max=9"
            ]
        );
        assert_eq!(
            written(CgroupVersion::V2, &limits),
            [
                "memory.max=67108864",
                "memory.swap.max=67108864",
                "memory.low=0",
                "cpu.max=150000 100000",
                "cpu.weight=79",
                "cpuset.cpus=0-1",
                "pids.max=9"
            ]
        );
        let none = [
            "memory.max=max",
            "memory.swap.max=max",
            "memory.low=0",
            "cpu.max=max 100000",
            "cpu.weight=100",
            "pids.max=max",
        ];
        assert_eq!(written(CgroupVersion::V2, &Limits::default()), none);
        let too_small = Limits {
            memory: Some(1),
            ..Limits::default()
        };
        assert!(written(CgroupVersion::V1, &too_small)[0].contains("6 MiB"));
    }
}
