//! The flags for schedules, autoscaling, rebalancing, and placement relative to other services.

use super::values::one_of;
use crate::units::{parse_cpus, parse_duration};
use clap::Args;
use shoal_core::model::{
    Affinity, AutomationSpec, AutoscaleSpec, CpuNanos, CronSchedule, JobSchedule, Overlap,
};
use std::time::Duration;

#[derive(Clone, Debug, Default, Args)]
pub(super) struct AutomationFlags {
    #[command(flatten)]
    schedule: ScheduleFlags,
    /// Remove the schedule; the job then does not run until `job run`
    #[arg(long, conflicts_with = "ScheduleFlags")]
    no_schedule: bool,
    #[command(flatten)]
    autoscale: AutoscaleFlags,
    /// Turn autoscaling off, and keep the current number of replicas
    #[arg(long, conflicts_with = "AutoscaleFlags")]
    no_autoscale: bool,
    /// Move replicas to emptier nodes automatically
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    rebalance: Option<bool>,
    #[command(flatten)]
    affinity: AffinityFlags,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
struct ScheduleFlags {
    /// Run a job at these times: "[SECOND] MINUTE HOUR DAY MONTH WEEKDAY"
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time zone of the schedule, such as Europe/Berlin (default UTC)
    #[arg(long, value_name = "ZONE")]
    schedule_timezone: Option<String>,
    /// Action if a run is due while the previous one is active (default skip)
    #[arg(long, value_name = "POLICY", value_parser = one_of(Overlap::NAMES))]
    schedule_overlap: Option<Overlap>,
    /// Stop a run after this time (0 = never)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    schedule_timeout: Option<Duration>,
    /// Start the latest missed run if it is at most this late (default 1h)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    schedule_catch_up: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
struct AutoscaleFlags {
    /// Minimum number of replicas; 0 needs a route (default 1)
    #[arg(long = "autoscale-min", value_name = "NUMBER")]
    min: Option<u32>,
    /// Scale the service with its load, up to this number of replicas
    #[arg(long = "autoscale-max", value_name = "NUMBER")]
    max: Option<u32>,
    /// Target CPU usage of one task, such as 0.5 (0 = none)
    #[arg(long = "autoscale-cpu", value_name = "CPUS", value_parser = parse_cpus)]
    cpu: Option<CpuNanos>,
    /// Target number of routed requests in flight for one task (0 = none)
    #[arg(long = "autoscale-requests", value_name = "NUMBER")]
    requests: Option<u32>,
    /// Remove replicas once the load has been lower for this long (default 5m)
    #[arg(long = "autoscale-down-after", value_name = "DURATION", value_parser = parse_duration)]
    down_after: Option<Duration>,
}

#[derive(Clone, Debug, Default, Args)]
struct AffinityFlags {
    /// Place tasks only on nodes that run all these services (comma-separated; "" = none)
    #[arg(long, value_name = "SERVICES", value_delimiter = ',')]
    near: Option<Vec<String>>,
    /// Never share a node with these services
    #[arg(long, value_name = "SERVICES", value_delimiter = ',')]
    apart: Option<Vec<String>>,
    /// Prefer nodes that run these services
    #[arg(long, value_name = "SERVICES", value_delimiter = ',')]
    prefer_near: Option<Vec<String>>,
    /// Prefer nodes that do not run these services
    #[arg(long, value_name = "SERVICES", value_delimiter = ',')]
    prefer_apart: Option<Vec<String>>,
    /// Apply the near and apart rules to the values of a label, such as node.labels.zone (default node)
    #[arg(long, value_name = "LABEL")]
    placement_by: Option<String>,
}

impl AutomationFlags {
    pub(super) fn apply(&self, spec: &mut AutomationSpec) -> Result<(), String> {
        spec.schedule.take_if(|_| self.no_schedule);
        if self.schedule != ScheduleFlags::default() {
            spec.schedule = Some(self.schedule.apply(spec.schedule.take())?);
        }
        spec.autoscale.take_if(|_| self.no_autoscale);
        if self.autoscale != AutoscaleFlags::default() {
            spec.autoscale = Some(self.autoscale.apply(spec.autoscale)?);
        }
        spec.rebalance = self.rebalance.unwrap_or(spec.rebalance);
        self.affinity.apply(&mut spec.affinity);
        Ok(())
    }
}

impl ScheduleFlags {
    fn apply(&self, old: Option<JobSchedule>) -> Result<JobSchedule, &'static str> {
        let old = old
            .or(self.schedule.as_ref().map(|_| JobSchedule::default()))
            .ok_or("the service has no schedule: add --schedule")?;
        Ok(JobSchedule {
            cron: CronSchedule {
                expression: self.schedule.clone().unwrap_or(old.cron.expression),
                timezone: self.schedule_timezone.clone().or(old.cron.timezone),
            },
            overlap: self.schedule_overlap.unwrap_or(old.overlap),
            timeout: self
                .schedule_timeout
                .or(old.timeout)
                .filter(|timeout| !timeout.is_zero()),
            catch_up: self.schedule_catch_up.unwrap_or(old.catch_up),
        })
    }
}

impl AutoscaleFlags {
    fn apply(&self, old: Option<AutoscaleSpec>) -> Result<AutoscaleSpec, &'static str> {
        let max = self
            .max
            .or(old.map(|old| old.max))
            .ok_or("autoscaling needs --autoscale-max")?;
        let old = old.unwrap_or_default();
        Ok(AutoscaleSpec {
            min: self.min.unwrap_or(old.min),
            max,
            cpu: self.cpu.or(old.cpu).filter(|cpu| cpu.0 > 0),
            requests: self.requests.or(old.requests).filter(|count| *count > 0),
            down_after: self.down_after.unwrap_or(old.down_after),
        })
    }
}

impl AffinityFlags {
    fn apply(&self, affinity: &mut Affinity) {
        let flags = [&self.near, &self.apart, &self.prefer_near, &self.prefer_apart];
        for (list, names) in affinity.lists_mut().into_iter().zip(flags) {
            if let Some(names) = names {
                *list = names
                    .iter()
                    .map(|name| name.trim().to_owned())
                    .filter(|name| !name.is_empty())
                    .collect();
            }
        }
        let has_services = affinity.services().next().is_some();
        let kept = if has_services { affinity.by.take() } else { None };
        affinity.by = self.placement_by.clone().or(kept).filter(|label| label != "node");
    }
}
