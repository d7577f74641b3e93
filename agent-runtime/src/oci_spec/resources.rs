//! Validates and converts memory, CPU and PID limits and per-process rlimits.
//! As in Docker, these limits are ignored on a host without their cgroup controller. The node reports that it lacks it.

use oci_spec::runtime as oci;
use shoal_run_dir::process::Rlimit;

use super::{Inputs, KernelFacts, SpecError, block_io};
use crate::container::limits::Limits;
use crate::host::{CgroupVersion, HostFacts};

/// Docker's minimum memory limit. A container cannot start with less.
const MIN_MEMORY: u64 = 6 << 20;
/// Docker's CPU quota period, in microseconds.
const CPU_PERIOD: u64 = 100_000;
/// 0.01 CPU, which is the kernel's minimum quota of 1 ms per period.
const MIN_CPU_NANOS: u64 = 10_000_000;
const NANOS_PER_CPU: u64 = 1_000_000_000;
/// The kernel's bounds of `cpu.shares`.
const MIN_SHARES: u64 = 2;
const MAX_SHARES: u64 = 262_144;

/// Docker's rlimit names and their kernel numbers.
const RLIMITS: [(&str, u32); 16] = [
    ("cpu", 0),
    ("fsize", 1),
    ("data", 2),
    ("stack", 3),
    ("core", 4),
    ("rss", 5),
    ("nproc", 6),
    ("nofile", 7),
    ("memlock", 8),
    ("as", 9),
    ("locks", 10),
    ("sigpending", 11),
    ("msgqueue", 12),
    ("nice", 13),
    ("rtprio", 14),
    ("rttime", 15),
];

/// Requested limits, with the host facts needed to validate them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LimitInputs<'a> {
    pub(crate) limits: &'a Limits,
    pub(crate) host: &'a HostFacts,
    pub(crate) kernel: KernelFacts,
}

/// Validated memory, CPU and PID limits.
pub(crate) type CheckedLimits = (
    Option<oci::LinuxMemory>,
    Option<oci::LinuxCpu>,
    Option<oci::LinuxPids>,
);

pub(crate) fn check_limits(inputs: &LimitInputs<'_>) -> Result<CheckedLimits, SpecError> {
    let has = |controller| inputs.host.cgroups.has(controller);
    let memory = memory(inputs)?;
    let cpu = cpu(inputs)?;
    let pids = pids(inputs)?;
    Ok((
        if has("memory") { memory } else { None },
        cpu,
        if has("pids") { pids } else { None },
    ))
}

/// Builds the cgroup resources.
pub(super) fn build(
    inputs: &Inputs<'_>,
    devices: Vec<oci::LinuxDeviceCgroup>,
) -> Result<oci::LinuxResources, SpecError> {
    let (memory, cpu, pids) = check_limits(&LimitInputs {
        limits: &inputs.spec.limits,
        host: inputs.host,
        kernel: inputs.kernel,
    })?;
    let mut resources = oci::LinuxResources::default();
    resources
        .set_devices(Some(devices))
        .set_memory(memory)
        .set_cpu(cpu)
        .set_pids(pids)
        .set_block_io(block_io::build(inputs)?);
    Ok(resources)
}

fn memory(inputs: &LimitInputs<'_>) -> Result<Option<oci::LinuxMemory>, SpecError> {
    let limits = inputs.limits;
    let mut memory = oci::LinuxMemory::default();
    if let Some(limit) = memory_limit(inputs)? {
        memory.set_limit(Some(limit)).set_swap(swap(
            inputs,
            limit,
            limits.memory_swap.filter(|swap| *swap != 0),
        )?);
    }
    if let Some(bytes) = limits.memory_reservation {
        memory.set_reservation(Some(i64::try_from(bytes).unwrap_or(i64::MAX)));
    }
    // Cgroup v2 has neither setting, and Docker omits them there too.
    if inputs.host.cgroups.version != CgroupVersion::V2 && inputs.host.cgroups.has("memory") {
        memory
            .set_swappiness(limits.memory_swappiness.map(u64::from))
            .set_disable_oom_killer(limits.oom_kill_disable.then_some(true));
    }
    Ok((memory != oci::LinuxMemory::default()).then_some(memory))
}

fn memory_limit(inputs: &LimitInputs<'_>) -> Result<Option<i64>, SpecError> {
    let limits = inputs.limits;
    let Some(limit) = limits.memory.filter(|limit| *limit != 0) else {
        return match limits.memory_swap {
            Some(swap) if swap > 0 => Err(SpecError::new(
                "limits.memory_swap",
                "a limit of memory and swap together needs limits.memory too",
            )),
            _ => Ok(None),
        };
    };
    if limit < MIN_MEMORY {
        return Err(SpecError::new(
            "limits.memory",
            format!("expected at least {MIN_MEMORY} bytes (6 MiB), found {limit}"),
        ));
    }
    let limit = i64::try_from(limit)
        .map_err(|_too_large| SpecError::new("limits.memory", "expected less than 8 EiB"))?;
    Ok(Some(limit))
}

/// Returns the limit on memory plus swap: as requested, twice the memory by default, or `None` if the kernel
/// cannot limit swap.
fn swap(inputs: &LimitInputs<'_>, limit: i64, requested: Option<i64>) -> Result<Option<i64>, SpecError> {
    match requested {
        Some(swap) if swap < -1 => Err(SpecError::new(
            "limits.memory_swap",
            format!("expected -1 (unlimited) or a number of bytes, found {swap}"),
        )),
        Some(swap) if swap >= 0 && swap < limit => Err(SpecError::new(
            "limits.memory_swap",
            format!(
                "this limits memory and swap together: expected at least limits.memory ({limit}), \
                 found {swap}"
            ),
        )),
        _ if !inputs.kernel.swap_limit => Ok(None),
        Some(swap) => Ok(Some(swap)),
        None => Ok(Some(limit.saturating_mul(2))),
    }
}

fn cpu(inputs: &LimitInputs<'_>) -> Result<Option<oci::LinuxCpu>, SpecError> {
    let limits = inputs.limits;
    let mut cpu = oci::LinuxCpu::default();
    if let Some(nanos) = limits.cpu_nanos.filter(|nanos| *nanos != 0) {
        cpu.set_quota(Some(quota(inputs, nanos)?))
            .set_period(Some(CPU_PERIOD));
    } else if limits.cpu_quota.is_some() || limits.cpu_period.is_some() {
        cpu.set_quota(limits.cpu_quota.and_then(|quota| i64::try_from(quota).ok()))
            .set_period(Some(limits.cpu_period.unwrap_or(CPU_PERIOD)));
    }
    // As in Docker, 0 means unset and other values are clamped to the kernel's range.
    if let Some(shares) = limits.cpu_shares.filter(|shares| *shares != 0) {
        cpu.set_shares(Some(shares.clamp(MIN_SHARES, MAX_SHARES)));
    }
    if !inputs.host.cgroups.has("cpu") {
        cpu = oci::LinuxCpu::default();
    }
    cpu.set_cpus(cpuset(inputs, "limits.cpuset", limits.cpuset.as_deref())?)
        .set_mems(cpuset(
            inputs,
            "limits.cpuset_mems",
            limits.cpuset_mems.as_deref(),
        )?);
    Ok((cpu != oci::LinuxCpu::default()).then_some(cpu))
}

/// Validates a list of CPUs or of memory nodes.
fn cpuset(inputs: &LimitInputs<'_>, field: &str, list: Option<&str>) -> Result<Option<String>, SpecError> {
    let Some(list) = list.filter(|list| !list.is_empty()) else {
        return Ok(None);
    };
    if !is_cpu_list(list) {
        let message = format!("expected numbers and ranges of cpus such as 0-2,4, found {list:?}");
        return Err(SpecError::new(field, message));
    }
    require_controller(inputs.host, field, "cpuset")?;
    Ok(Some(list.to_owned()))
}

/// Checks the syntax only. The kernel checks that the CPUs exist.
fn is_cpu_list(text: &str) -> bool {
    text.split(',').all(|part| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        match (first.trim().parse::<u32>(), last.trim().parse::<u32>()) {
            (Ok(first), Ok(last)) => first <= last,
            _ => false,
        }
    })
}

/// Returns the CPU quota in microseconds per period.
fn quota(inputs: &LimitInputs<'_>, nanos: u64) -> Result<i64, SpecError> {
    let max_nanos = u64::from(inputs.host.cpus).saturating_mul(NANOS_PER_CPU);
    if !(MIN_CPU_NANOS..=max_nanos).contains(&nanos) {
        return Err(SpecError::new(
            "limits.cpu_nanos",
            format!(
                "expected from {MIN_CPU_NANOS} to {max_nanos} (this host has {} cpus), found {nanos}",
                inputs.host.cpus
            ),
        ));
    }
    // At most the CPU count times the period, which easily fits.
    i64::try_from(nanos / (NANOS_PER_CPU / CPU_PERIOD))
        .map_err(|_too_large| SpecError::new("limits.cpu_nanos", "too large"))
}

fn pids(inputs: &LimitInputs<'_>) -> Result<Option<oci::LinuxPids>, SpecError> {
    let Some(limit) = inputs.limits.pids.filter(|limit| *limit != 0) else {
        return Ok(None);
    };
    let limit = i64::try_from(limit)
        .map_err(|_too_large| SpecError::new("limits.pids", format!("{limit} is too large")))?;
    let mut pids = oci::LinuxPids::default();
    pids.set_limit(limit);
    Ok(Some(pids))
}

pub(super) fn require_controller(host: &HostFacts, field: &str, controller: &str) -> Result<(), SpecError> {
    if host.cgroups.has(controller) {
        return Ok(());
    }
    let (state, remedy) = if host.rootless {
        (
            "delegated to you",
            format!("add Delegate={controller} to user@.service"),
        )
    } else {
        ("mounted", "mount the controller".to_owned())
    };
    let message = format!(
        "this host has no {controller} controller {state}, so the limit cannot be enforced; {remedy} or remove the limit"
    );
    Err(SpecError::new(field, message))
}

/// Converts ulimits to rlimits with the kernel's resource numbers.
pub(super) fn rlimits(limits: &Limits) -> Result<Vec<Rlimit>, SpecError> {
    let mut rlimits: Vec<Rlimit> = Vec::new();
    for (index, ulimit) in limits.ulimits.iter().enumerate() {
        let field = format!("limits.ulimits[{index}]");
        let Some((_, resource)) = RLIMITS.iter().find(|(name, _)| *name == ulimit.name) else {
            return Err(SpecError::new(
                field,
                format!(
                    "{:?} is not a limit; expected one such as nofile, nproc or core",
                    ulimit.name
                ),
            ));
        };
        if ulimit.soft > ulimit.hard {
            return Err(SpecError::new(
                field,
                format!(
                    "the soft limit {} is above the hard limit {}",
                    ulimit.soft, ulimit.hard
                ),
            ));
        }
        if rlimits.iter().any(|existing| existing.resource == *resource) {
            return Err(SpecError::new(field, format!("{} is limited twice", ulimit.name)));
        }
        rlimits.push(Rlimit {
            resource: *resource,
            soft: ulimit.soft,
            hard: ulimit.hard,
        });
    }
    Ok(rlimits)
}
