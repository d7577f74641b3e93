//! Translates a container's resource and log limits for the runtime.

use shoal_agent_runtime::{BlockIo, DeviceIo, Limits, LogLimits, Ulimit};
use shoal_core::model;
use std::path::PathBuf;

/// Returns the resource limits of a new container, or the updated limits of a running one.
pub fn limits(container: &model::ContainerSpec) -> Limits {
    let model::Limits { cpu, memory, pids } = container.limits;
    let model::CgroupSettings {
        cpu_period,
        cpu_quota,
        cpuset_mems,
        memory_reservation,
    } = container.cgroup.clone();
    Limits {
        cpu_period,
        cpu_quota: cpu_quota.and_then(|quota| u64::try_from(quota).ok()),
        cpuset_mems,
        memory_reservation: memory_reservation.and_then(|bytes| u64::try_from(bytes).ok()),
        memory: memory.map(|bytes| bytes.0),
        memory_swap: container.memory_swap,
        memory_swappiness: container.memory_swappiness,
        oom_kill_disable: container.oom_kill_disable,
        cpu_nanos: cpu.map(|cpu| cpu.0),
        cpu_shares: container.cpu_shares,
        cpuset: container.cpuset.clone(),
        pids,
        ulimits: container.ulimits.iter().map(ulimit).collect(),
        block_io: block_io(&container.block_io),
    }
}

pub(super) fn log_limits(log: model::LogSpec) -> LogLimits {
    let model::LogSpec { max_size, max_files } = log;
    let defaults = LogLimits::default();
    LogLimits {
        max_size: max_size.map_or(defaults.max_size, |size| size.0),
        max_files: max_files.unwrap_or(defaults.max_files),
    }
}

fn ulimit((name, limit): (&String, &model::Ulimit)) -> Ulimit {
    let model::Ulimit { soft, hard } = *limit;
    Ulimit {
        name: name.clone(),
        soft,
        hard,
    }
}

fn block_io(io: &model::BlockIo) -> BlockIo {
    let model::BlockIo { weight, devices } = io;
    BlockIo {
        weight: *weight,
        devices: devices.iter().map(device_io).collect(),
    }
}

fn device_io((path, io): (&String, &model::DeviceIo)) -> DeviceIo {
    let model::DeviceIo {
        weight,
        read_bps,
        write_bps,
        read_iops,
        write_iops,
    } = *io;
    DeviceIo {
        path: PathBuf::from(path),
        weight,
        read_bps,
        write_bps,
        read_iops,
        write_iops,
    }
}
