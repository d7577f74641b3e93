//! Validates schedules, autoscaling, rebalancing, and the affinity rules of one service.

use super::{FieldErrors, MAX_NAME_BYTES};
use crate::{
    model::{
        Affinity, AutomationSpec, AutoscaleSpec, CpuNanos, CronSchedule, ModeKind, ServiceSpec,
        calendar::CalendarError, constraint::is_label,
    },
    request::limits::MAX_REPLICAS,
};
use std::{collections::BTreeMap, time::Duration};

/// Maximum number of names in a service's affinity rules. Every placement examines all of them.
const MAX_RULES: usize = 32;

/// A lower target is within the noise of an idle process.
const MIN_CPU_TARGET: CpuNanos = CpuNanos(10_000_000);

/// It bounds the recommendations that the leader keeps.
const MAX_DOWN_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Maximum for a timeout or a catch-up period.
const MAX_PERIOD: Duration = Duration::from_secs(366 * 24 * 3600);

pub(super) fn service(errors: &mut FieldErrors, spec: &ServiceSpec) {
    let AutomationSpec {
        schedule,
        autoscale: scaling,
        rebalance,
        affinity: rules,
    } = &spec.automation;
    if (spec.own.is_some() || spec.lifecycle.is_removed_at_end)
        && spec.automation != AutomationSpec::default()
    {
        return errors.expected("automation", "a service", "a standalone container");
    }
    let mode = spec.mode.kind();
    if let Some(schedule) = schedule {
        if !spec.mode.is_job() {
            errors.expected(
                "automation.schedule",
                "the mode replicated-job or global-job",
                mode.name(),
            );
        } else if spec.mode.replicas() == Some(0) {
            errors.invalid(
                "automation.schedule",
                "a job with 0 replicas would run nothing; `shoal job suspend` pauses a schedule",
            );
        }
        cron(errors, "automation.schedule", &schedule.cron);
        if let Some(timeout) = schedule.timeout.filter(|it| it.is_zero() || *it > MAX_PERIOD) {
            errors.expected(
                "automation.schedule.timeout",
                "more than 0 and at most a year",
                format!("{timeout:?}"),
            );
        }
        if schedule.catch_up > MAX_PERIOD {
            errors.expected(
                "automation.schedule.catch_up",
                "at most a year",
                format!("{:?}", schedule.catch_up),
            );
        }
    }
    for (field, is_set) in [
        ("automation.autoscale", scaling.is_some()),
        ("automation.rebalance", *rebalance),
    ] {
        if is_set && mode != ModeKind::Replicated {
            errors.expected(field, "the mode replicated", mode.name());
        }
    }
    if let Some(scaling) = scaling {
        autoscale(errors, spec, scaling);
    }
    if *rules != Affinity::default() {
        affinity(errors, spec, rules);
    }
}

pub(super) fn cron(errors: &mut FieldErrors, field: &str, schedule: &CronSchedule) {
    if let Err(error) = schedule.check() {
        let key = if matches!(error, CalendarError::Zone(_)) {
            "timezone"
        } else {
            "cron"
        };
        errors.invalid(format!("{field}.{key}"), error.to_string());
    }
}

fn autoscale(errors: &mut FieldErrors, spec: &ServiceSpec, scaling: &AutoscaleSpec) {
    let AutoscaleSpec {
        min,
        max,
        cpu,
        requests,
        down_after,
    } = *scaling;
    let field = |key: &str| format!("automation.autoscale.{key}");
    if max == 0 || max > MAX_REPLICAS {
        errors.invalid(
            field("max"),
            format!("autoscaling needs a maximum of 1 to {MAX_REPLICAS} replicas"),
        );
    } else if min > max {
        errors.expected(field("min"), &format!("at most the maximum, {max}"), min);
    } else if cpu.is_none() && requests.is_none() && (min, max) != (0, 1) {
        errors.expected("automation.autoscale", "a target for cpu or requests", "none");
    }
    if cpu.is_some_and(|cpu| cpu < MIN_CPU_TARGET) {
        errors.expected(field("cpu"), "at least 0.01 CPUs per task", "less");
    }
    if requests == Some(0) {
        errors.expected(field("requests"), "at least 1 request per task", 0);
    }
    if down_after > MAX_DOWN_AFTER {
        errors.expected(field("down_after"), "at most 24h", format!("{down_after:?}"));
    }
    if spec.routing.routes.iter().all(|route| route.port == 0) {
        if min == 0 {
            errors.invalid(
                field("min"),
                "a minimum of 0 needs a route, since only a routed request starts the service again",
            );
        } else if requests.is_some() {
            errors.invalid(
                field("requests"),
                "requests are counted on routes, and the service has none",
            );
        }
    }
}

fn affinity(errors: &mut FieldErrors, spec: &ServiceSpec, rules: &Affinity) {
    let field = "automation.affinity";
    let count = rules.services().count();
    if count == 0 || count > MAX_RULES {
        return errors.expected(field, &format!("rules about 1 to {MAX_RULES} services"), count);
    }
    if spec.mode.is_global() {
        errors.invalid(
            field,
            "a global service runs on every node: select its nodes with constraints",
        );
    }
    if let Some(other) = spec.task.container.shares_with() {
        errors.invalid(
            field,
            format!("the tasks follow those of {other}: set the rules there"),
        );
    }
    if let Some(label) = rules
        .by
        .as_ref()
        .filter(|label| !is_label(label) || label.len() > MAX_NAME_BYTES)
    {
        errors.expected(
            format!("{field}.by"),
            "node.labels.<name> or engine.labels.<name>",
            format!("{label:.64?}"),
        );
    }
    let mut seen = BTreeMap::new();
    for (key, names) in rules.lists() {
        for name in names {
            if name.len() > MAX_NAME_BYTES {
                errors.expected(
                    format!("{field}.{key}"),
                    "the name of a service",
                    format!("{} bytes", name.len()),
                );
            } else if let Some(first) = seen.insert(name, key) {
                errors.invalid(
                    format!("{field}.{key}"),
                    format!("service {name:?} is named under both {first} and {key}"),
                );
            }
        }
    }
}
