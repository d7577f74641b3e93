//! Reads CPU, memory and PID limits from the service-level keys and from `deploy.resources`.
//!
//! A limit may be set in both places only if the values are equal.

use super::{Draft, devices};
use crate::{
    keys,
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::model::{Bytes, CdiDevices, CpuNanos, Limits, Resources};
use std::collections::BTreeMap;

type Located<'a, T> = Option<(T, Field<'a>)>;

/// Limits and reservations, read either from the service-level keys or from `deploy.resources`.
#[derive(Default)]
pub(super) struct ResourceSettings<'a> {
    cpu_limit: Located<'a, CpuNanos>,
    memory_limit: Located<'a, Bytes>,
    /// Zero means the cluster's default, and a negative number means unlimited.
    pids_limit: Located<'a, i64>,
    cpu_reserved: Located<'a, CpuNanos>,
    memory_reserved: Located<'a, Bytes>,
    /// CPU time per period in microseconds. Zero or less means unlimited.
    quota: Located<'a, i64>,
    /// CPU period in microseconds.
    period: Option<u64>,
    /// Memory plus swap in bytes. -1 means unlimited swap.
    pub(super) swap: Located<'a, i64>,
    /// `devices` and `generic` are only set by `deploy.resources`.
    pub(super) devices: CdiDevices,
    pub(super) generic: BTreeMap<String, u64>,
}

/// The kernel's default CPU period, in microseconds.
const DEFAULT_PERIOD: u64 = 100_000;

/// Reads `key` if this module handles it, and returns whether it does.
pub(super) fn read_key<'a>(
    reader: &mut Reader<'_>,
    draft: &mut Draft<'a>,
    key: &str,
    field: &Field<'a>,
) -> bool {
    let amounts = &mut draft.amounts;
    match key {
        "cpus" => amounts.cpu_limit = located(reader.cpus(field), field),
        "mem_limit" => amounts.memory_limit = located(reader.bytes(field), field),
        "mem_reservation" => amounts.memory_reserved = located(reader.bytes(field), field),
        "memswap_limit" => amounts.swap = located(swap_bytes(reader, field), field),
        // As in Docker, -1 inherits the node's setting.
        "mem_swappiness" => {
            let percent: Option<i8> = reader.parsed(field, "a number from 0 to 100");
            draft.container.memory_swappiness = percent.and_then(|percent| u8::try_from(percent).ok());
        }
        "oom_kill_disable" => draft.container.oom_kill_disable = reader.boolean(field).unwrap_or_default(),
        "pids_limit" => amounts.pids_limit = located(pids(reader, field), field),
        "shm_size" => draft.container.shm_size = reader.bytes(field),
        "cpuset" => draft.container.cpuset = reader.text(field).filter(|cpus| !cpus.is_empty()),
        // As in Docker, zero means the default weight.
        "cpu_shares" => {
            let shares = reader.parsed(field, "a relative cpu weight (default 1024)");
            draft.container.cpu_shares = shares.filter(|shares| *shares > 0);
        }
        "cpu_quota" => amounts.quota = located(reader.parsed(field, "a number of microseconds"), field),
        "cpu_period" => amounts.period = reader.parsed(field, "a number of microseconds"),
        _ => return false,
    }
    true
}

/// Reads `deploy.resources`.
pub(super) fn resources<'a>(reader: &mut Reader<'_>, field: &Field<'a>) -> ResourceSettings<'a> {
    let mut amounts = ResourceSettings::default();
    for (part, inner) in reader.entries(field, keys::RESOURCES) {
        if part == "limits" {
            for (key, amount) in reader.entries(&inner, keys::LIMITS) {
                match key {
                    "cpus" => amounts.cpu_limit = located(reader.cpus(&amount), &amount),
                    "memory" => amounts.memory_limit = located(reader.bytes(&amount), &amount),
                    _ => amounts.pids_limit = located(pids(reader, &amount), &amount),
                }
            }
        } else {
            for (key, amount) in reader.entries(&inner, keys::RESERVATIONS) {
                match key {
                    "cpus" => amounts.cpu_reserved = located(reader.cpus(&amount), &amount),
                    "devices" => amounts.devices = devices::requests(reader, &amount),
                    "generic_resources" => amounts.generic = devices::generic(reader, &amount),
                    _ => amounts.memory_reserved = located(reader.bytes(&amount), &amount),
                }
            }
        }
    }
    amounts
}

/// Combines the service-level values with those of `deploy.resources`.
pub(super) fn resolve(
    reader: &mut Reader<'_>,
    service_level: &ResourceSettings<'_>,
    deploy: &ResourceSettings<'_>,
) -> (Limits, Resources) {
    let from_quota = quota(service_level);
    check_equal(reader, from_quota.as_ref(), service_level.cpu_limit.as_ref());
    let cpu_limit = service_level.cpu_limit.as_ref().or(from_quota.as_ref());
    let cpu = check_equal(reader, cpu_limit, deploy.cpu_limit.as_ref());
    let memory = check_equal(
        reader,
        service_level.memory_limit.as_ref(),
        deploy.memory_limit.as_ref(),
    );
    let pids = check_equal(
        reader,
        service_level.pids_limit.as_ref(),
        deploy.pids_limit.as_ref(),
    );
    let memory_reserved = check_equal(
        reader,
        service_level.memory_reserved.as_ref(),
        deploy.memory_reserved.as_ref(),
    );
    let cpu_reserved = deploy.cpu_reserved.as_ref().map(|(cpu, _)| *cpu);
    // As in Compose, zero means unlimited.
    let limits = Limits {
        cpu: cpu.filter(|cpu| cpu.0 > 0),
        memory: memory.filter(|memory| memory.0 > 0),
        pids: pids.and_then(Limits::pids_from_number),
    };
    let reservations = Resources {
        cpu: cpu_reserved.unwrap_or_default(),
        memory: memory_reserved.unwrap_or_default(),
    };
    if let (Some(limit), Some((reserved, field))) = (
        limits.memory,
        service_level
            .memory_reserved
            .as_ref()
            .or(deploy.memory_reserved.as_ref()),
    ) && *reserved > limit
    {
        reader.error(
            field,
            format!("reserves {reserved}, more than its limit of {limit}"),
        );
    }
    (limits, reservations)
}

fn swap_bytes(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<i64> {
    match &field.node.value {
        Value::Scalar(scalar) if scalar.text.trim() == "-1" => Some(-1),
        Value::Scalar(_) | Value::Sequence(_) | Value::Mapping(_) => {
            let bytes = reader.bytes(field)?;
            i64::try_from(bytes.0).ok()
        }
    }
}

/// Validates the limit on memory plus swap, which requires a memory limit. Zero means unset.
pub(super) fn swap(
    reader: &mut Reader<'_>,
    given: Option<&(i64, Field<'_>)>,
    memory: Option<Bytes>,
) -> Option<i64> {
    let (total, field) = given.filter(|(total, _)| *total != 0)?;
    let Some(memory) = memory else {
        reader.warn(field, "ignored: it requires mem_limit");
        return None;
    };
    let bytes = u64::try_from(*total).ok();
    if bytes.is_some_and(|total| total < memory.0) {
        let message =
            format!("limits memory and swap together: expected at least the memory limit, {memory}");
        reader.error(field, message);
        return None;
    }
    Some(*total)
}

/// Converts `cpu_quota` and `cpu_period` to a number of CPUs.
fn quota<'a>(amounts: &ResourceSettings<'a>) -> Located<'a, CpuNanos> {
    let (quota, field) = amounts.quota.as_ref()?;
    let period = amounts
        .period
        .filter(|period| *period > 0)
        .unwrap_or(DEFAULT_PERIOD);
    let nanos = u64::try_from(*quota).ok().filter(|quota| *quota > 0)?;
    let cpus = nanos.checked_mul(1_000_000_000)? / period;
    Some((CpuNanos(cpus), field.clone()))
}

fn check_equal<T: Copy + PartialEq>(
    reader: &mut Reader<'_>,
    service_level: Option<&(T, Field<'_>)>,
    deploy: Option<&(T, Field<'_>)>,
) -> Option<T> {
    if let (Some((service_level, field)), Some((deploy, other))) = (service_level, deploy)
        && service_level != deploy
    {
        reader.error(
            field,
            format!("conflicts with {}; set only one of them", other.path),
        );
    }
    service_level.or(deploy).map(|(amount, _)| *amount)
}

fn pids(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<i64> {
    reader.parsed(field, "a number of processes, or -1 for no limit")
}

fn located<'a, T>(amount: Option<T>, field: &Field<'a>) -> Located<'a, T> {
    amount.map(|amount| (amount, field.clone()))
}
