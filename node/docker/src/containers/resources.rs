//! Checks and reads the resource limits of a create or update request.
//!
//! As in Docker, a limit that the kernel lacks is removed from the request and produces a warning.

use super::{
    document::{is_empty, number, remove, text},
    kernel::Kernel,
};
use crate::error::ApiError;
use serde_json::{Value, json};
use shoal_core::model::{Bytes, CgroupSettings, CpuNanos, Limits, LiveLimits};
use std::ops::RangeInclusive;

/// The smallest memory limit and reservation.
const MIN_MEMORY: i64 = 6 << 20;

const NANOS_PER_CPU: i64 = 1_000_000_000;

/// Checks a `HostConfig` and returns its warnings.
pub(super) fn verify(host: &mut Value, kernel: &Kernel) -> Result<Vec<String>, ApiError> {
    for key in ["CpuRealtimePeriod", "CpuRealtimeRuntime"] {
        if !is_empty(&host[key]) {
            return Err(ApiError::unsupported(format!("HostConfig.{key}")));
        }
    }
    if host["MemorySwappiness"] == -1 {
        host["MemorySwappiness"] = Value::Null;
    }
    let warnings = discard_unavailable(host, kernel);
    check_memory(host)?;
    check_cpu(host, kernel)?;
    check_cpuset(text(&host["CpusetCpus"]), &kernel.cpus, ("cpus", "CPUs"))?;
    check_cpuset(
        text(&host["CpusetMems"]),
        &kernel.memory_nodes,
        ("mems", "memory nodes"),
    )?;
    let weight = number(&host["BlkioWeight"]);
    reject_first([
        (
            weight != 0 && !(10..=1000).contains(&weight),
            "Range of blkio weight is from 10 to 1000",
        ),
        (
            !is_empty(&host["IOMaximumBandwidth"]) || !is_empty(&host["IOMaximumIOps"]),
            "Invalid QoS settings: linux does not support Maximum IO Bandwidth or Maximum IO IOps",
        ),
    ])?;
    Ok(warnings)
}

/// Returns the limits that a verified `HostConfig` sets. A limit of 0 processes means unlimited.
pub(super) fn read(host: &Value) -> LiveLimits {
    let signed = |key: &str| Some(number(&host[key])).filter(|amount| *amount != 0);
    let amount = |key: &str| signed(key).and_then(|amount| u64::try_from(amount).ok());
    let list = |key: &str| Some(text(&host[key]).to_owned()).filter(|list| !list.is_empty());
    LiveLimits {
        limits: Limits {
            cpu: amount("NanoCpus").map(CpuNanos),
            memory: amount("Memory").map(Bytes),
            pids: host["PidsLimit"]
                .as_i64()
                .map(|limit| u64::try_from(limit).unwrap_or(0)),
        },
        memory_swap: signed("MemorySwap").map(|bytes| bytes.max(-1)),
        cpu_shares: amount("CpuShares"),
        cpuset: list("CpusetCpus"),
        cgroup: CgroupSettings {
            cpu_period: amount("CpuPeriod"),
            cpu_quota: signed("CpuQuota"),
            cpuset_mems: list("CpusetMems"),
            memory_reservation: signed("MemoryReservation"),
        },
        io_weight: amount("BlkioWeight").and_then(|weight| u16::try_from(weight).ok()),
    }
}

/// Returns the keys of `HostConfig` for these limits.
pub(super) fn write(limits: &LiveLimits) -> Value {
    let LiveLimits {
        limits: Limits { cpu, memory, pids },
        memory_swap,
        cpu_shares,
        cpuset,
        cgroup,
        io_weight,
    } = limits;
    let CgroupSettings {
        cpu_period,
        cpu_quota,
        cpuset_mems,
        memory_reservation,
    } = cgroup;
    let memory = memory.map_or(0, |memory| memory.0);
    json!({
        "NanoCpus": cpu.map_or(0, |cpu| cpu.0),
        "Memory": memory,
        "PidsLimit": pids,
        "MemorySwap": memory_swap.map_or(json!(memory.saturating_mul(2)), Value::from),
        "CpuShares": cpu_shares.unwrap_or(0),
        "CpusetCpus": cpuset.as_deref().unwrap_or_default(),
        "CpuPeriod": cpu_period.unwrap_or(0),
        "CpuQuota": cpu_quota.unwrap_or(0),
        "CpusetMems": cpuset_mems.as_deref().unwrap_or_default(),
        "MemoryReservation": memory_reservation.unwrap_or(0),
        "BlkioWeight": io_weight.unwrap_or(0),
    })
}

/// Fails with status 400 and the message of the first condition that holds.
pub(super) fn reject_first<M: std::fmt::Display>(
    checks: impl IntoIterator<Item = (bool, M)>,
) -> Result<(), ApiError> {
    let failed = checks.into_iter().find(|(holds, _)| *holds);
    failed.map_or(Ok(()), |(_, message)| Err(ApiError::bad_request(message)))
}

fn discard_unavailable(host: &mut Value, kernel: &Kernel) -> Vec<String> {
    let lacks = |feature: &str, effect: &str| {
        format!("Your kernel does not support {feature} or the cgroup is not mounted. {effect}.")
    };
    let mut warnings = Vec::new();
    let has_memory = number(&host["Memory"]) > 0;
    if has_memory && host["MemorySwap"] != -1 && !kernel.swap_limit {
        warnings.push(lacks("swap limit capabilities", "Memory limited without swap"));
        host["MemorySwap"] = json!(-1);
    }
    if kernel.cgroup_v2 && !host["MemorySwappiness"].take().is_null() {
        warnings.push(lacks(
            "memory swappiness capabilities",
            "Memory swappiness discarded",
        ));
    }
    if kernel.cgroup_v2 && host["OomKillDisable"].take() == true {
        warnings.push("Your kernel does not support OomKillDisable. OomKillDisable discarded.".to_owned());
    }
    if host["OomKillDisable"] == true && !has_memory {
        let warning = "OOM killer is disabled for the container, but no memory limit is set, this can result in \
                       the system running out of resources.";
        warnings.push(warning.to_owned());
    }
    if !is_empty(&host["KernelMemory"]) {
        warnings.push(lacks("kernel memory limit capabilities", "Limitation discarded"));
        remove(host, "KernelMemory");
    }
    if !is_empty(&host["CpuPercent"]) {
        warnings.push("linux does not support CPU percent. Percent discarded.".to_owned());
        host["CpuPercent"] = json!(0);
    }
    if !kernel.io_weight && !is_empty(&host["BlkioWeight"]) {
        warnings.push(lacks("Block I/O weight", "Weight discarded"));
        host["BlkioWeight"] = json!(0);
    }
    if !kernel.io_weight && !is_empty(&host["BlkioWeightDevice"]) {
        warnings.push(lacks("Block I/O weight_device", "Weight-device discarded"));
        host["BlkioWeightDevice"] = json!([]);
    }
    warnings
}

fn check_memory(host: &Value) -> Result<(), ApiError> {
    let [memory, swap, reservation, swappiness] =
        ["Memory", "MemorySwap", "MemoryReservation", "MemorySwappiness"].map(|key| number(&host[key]));
    reject_first([
        (
            memory != 0 && memory < MIN_MEMORY,
            "Minimum memory limit allowed is 6MB",
        ),
        (
            swap > 0 && swap < memory,
            "Minimum memoryswap limit should be larger than memory limit, see usage",
        ),
        (
            !(0..=100).contains(&swappiness),
            &format!("Invalid value: {swappiness}, valid memory swappiness range is 0-100"),
        ),
        (
            (1..MIN_MEMORY).contains(&reservation),
            "Minimum memory reservation allowed is 6MB",
        ),
        (
            memory > 0 && memory < reservation,
            "Minimum memory limit can not be less than memory reservation limit, see usage",
        ),
    ])
}

fn check_cpu(host: &Value, kernel: &Kernel) -> Result<(), ApiError> {
    let [nanos, period, quota, shares] =
        ["NanoCpus", "CpuPeriod", "CpuQuota", "CpuShares"].map(|key| number(&host[key]));
    let count = kernel.cpu_count;
    reject_first([
        (
            nanos > 0 && period > 0,
            "Conflicting options: Nano CPUs and CPU Period cannot both be set",
        ),
        (
            nanos > 0 && quota > 0,
            "Conflicting options: Nano CPUs and CPU Quota cannot both be set",
        ),
        (
            !(0..=count.saturating_mul(NANOS_PER_CPU)).contains(&nanos),
            &format!("Range of CPUs is from 0.01 to {count}.00, as there are only {count} CPUs available"),
        ),
        (
            period != 0 && !(1000..=1_000_000).contains(&period),
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)",
        ),
        (
            (1..1000).contains(&quota),
            "CPU cfs quota can not be less than 1ms (i.e. 1000)",
        ),
        (shares < 0, "shares: invalid argument"),
    ])
}

/// Checks that a list such as `0-2,4` names only available CPUs or memory nodes.
fn check_cpuset(list: &str, available: &str, (option, noun): (&str, &str)) -> Result<(), ApiError> {
    if list.is_empty() {
        return Ok(());
    }
    let invalid = || ApiError::bad_request(format!("Invalid value {list} for cpuset {option}"));
    let requested = parse_list(list).ok_or_else(invalid)?;
    let online = parse_list(available).unwrap_or_default();
    let is_online = |range: &RangeInclusive<u32>| {
        online
            .iter()
            .any(|online| online.contains(range.start()) && online.contains(range.end()))
    };
    let message = format!("Requested {noun} are not available - requested {list}, available: {available}");
    reject_first([(!requested.iter().all(is_online), message)])
}

fn parse_list(list: &str) -> Option<Vec<RangeInclusive<u32>>> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse().ok()?..=last.parse().ok()?).filter(|range: &RangeInclusive<u32>| !range.is_empty())
    };
    list.split(',').map(range).collect()
}
