//! Validates a container's cgroup settings, user namespace, system paths and unset variables.

use super::{FieldErrors, names};
use crate::{model::ContainerSpec, request::limits::MAX_ITEMS};
use std::ops::RangeInclusive;

/// The kernel's range of CPU periods, in microseconds.
const CPU_PERIODS: RangeInclusive<u64> = 1000..=1_000_000;

/// The kernel's smallest CPU quota, in microseconds.
const MIN_CPU_QUOTA: i64 = 1000;

pub(super) fn check(errors: &mut FieldErrors, spec: &ContainerSpec) {
    if let Some(option) = spec.option_with_host_users()
        && spec.has_private_users()
    {
        errors.invalid(
            "task.container.user_namespace",
            format!("`userns_mode: private` cannot be combined with `{option}`, which needs the host's users; remove one of them"),
        );
    }
    let cgroup = &spec.cgroup;
    if let Some(period) = cgroup.cpu_period.filter(|period| !CPU_PERIODS.contains(period)) {
        errors.expected("task.container.cgroup.cpu_period", "1000 to 1000000", period);
    }
    if let Some(quota) = cgroup
        .cpu_quota
        .filter(|quota| (0..MIN_CPU_QUOTA).contains(quota))
    {
        errors.expected("task.container.cgroup.cpu_quota", "at least 1000, or -1", quota);
    }
    let has_quota = cgroup.cpu_period.is_some() || cgroup.cpu_quota.is_some_and(|quota| quota > 0);
    if has_quota && spec.limits.cpu.is_some() {
        errors.expected(
            "task.container.limits.cpu",
            "either a number of CPUs or a quota and period",
            "both",
        );
    }
    for (name, paths) in [
        ("masked_paths", &spec.sandbox.masked_paths),
        ("read_only_paths", &spec.sandbox.read_only_paths),
    ] {
        let field = format!("task.container.sandbox.{name}");
        let paths = paths.as_deref().unwrap_or_default();
        if paths.len() > MAX_ITEMS {
            errors.expected(field, "at most 4096", paths.len());
            continue;
        }
        for path in paths {
            names::check_absolute(errors, &field, path);
        }
    }
    if spec.unset_env.len() > MAX_ITEMS {
        errors.expected("task.container.unset_env", "at most 4096", spec.unset_env.len());
    }
}
