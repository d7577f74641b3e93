//! The autoscaler: derives replica counts from the load of services.
//!
//! Samples and recommendations stay in the leader's memory, and only a changed count is stored. A new leader starts
//! with the current count as a recommendation, so it removes no replica for `down_after`.

mod meter;

pub use meter::{LoadQuery, LoadSample, load_queries};

use crate::{
    model::{AutoscaleSpec, CpuNanos, NodeId, Service, ServiceId, Timestamp},
    plan::{
        canary,
        orchestrator::slot::is_updating,
        quota::{self, Ceiling},
        scheduler::filter::cores,
    },
    request::AutomationChange,
    store::StoreView,
};
use meter::{Load, LoadMeter, RATE_SCALE, counts_requests};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// The interval at which the leader samples the load.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// A load that differs from the target by at most this percentage changes nothing.
const TOLERANCE_PERCENT: u64 = 10;

/// Within this period a service doubles, or grows by `MIN_GROWTH` replicas if that is more.
const GROWTH_PERIOD: Duration = Duration::from_secs(15);
const MIN_GROWTH: u32 = 4;

#[derive(Debug, Default)]
pub struct Autoscaler {
    meter: LoadMeter,
    services: BTreeMap<ServiceId, ScaleHistory>,
}

#[derive(Debug, Default)]
struct ScaleHistory {
    /// The recommendations within `down_after` that no later one reaches, so the first is the highest.
    recommendations: VecDeque<(Timestamp, u32)>,
    /// The replica counts within `GROWTH_PERIOD`.
    counts: VecDeque<(Timestamp, u32)>,
    explanation: String,
    /// Set while the quota of the stack keeps the service below the needed count.
    held_at: Option<Ceiling>,
}

impl Autoscaler {
    /// Takes one round of samples, and returns the changes to propose.
    pub fn evaluate(
        &mut self,
        view: &StoreView,
        samples: BTreeMap<NodeId, LoadSample>,
        now: Timestamp,
    ) -> Vec<AutomationChange> {
        self.meter.record(samples);
        let mut earlier = std::mem::take(&mut self.services);
        let mut changes = Vec::new();
        for service in view
            .autoscaled_services()
            .filter(|it| it.removal.is_none() && !it.is_stopped() && !view.is_on_hold())
        {
            let spec = service.spec.automation.autoscale.unwrap_or_default();
            let mut history = earlier.remove(&service.id).unwrap_or_default();
            let load = self.meter.load(view, service, &spec, now);
            let change = history.decide(service, &spec, &load, now);
            changes.extend(history.apply_quota(view, service, change));
            self.services.insert(service.id.clone(), history);
        }
        changes
    }

    /// Describes the service's last measured load, and any reason why the count differs from the needed one.
    pub fn explain(&self, service: &ServiceId) -> Option<&str> {
        Some(&self.services.get(service)?.explanation)
    }

    /// Returns the services that need more replicas than their quotas allow, each with its explanation.
    pub fn held_by_quotas(&self) -> BTreeMap<ServiceId, String> {
        let held = self
            .services
            .iter()
            .filter(|(_, history)| history.held_at.is_some());
        held.map(|(id, history)| (id.clone(), history.explanation.clone()))
            .collect()
    }

    /// Records why a change from `evaluate` was not stored.
    pub fn record_failure(&mut self, change: &AutomationChange, error: &str) {
        if let AutomationChange::Scale {
            service, to, reason, ..
        } = change
            && let Some(history) = self.services.get_mut(service)
        {
            history.explanation = format!("{reason}; cannot scale to {to}: {error}");
        }
    }
}

/// Returns the change that starts a service for a waiting request, if the service is scaled to zero.
pub fn wake(service: &Service) -> Option<AutomationChange> {
    let is_asleep = service.spec.automation.autoscale.is_some() && service.spec.mode.replicas() == Some(0);
    (is_asleep && !service.is_stopped()).then(|| AutomationChange::Scale {
        service: service.id.clone(),
        from: 0,
        to: 1,
        reason: "a request is waiting".to_owned(),
    })
}

impl ScaleHistory {
    fn decide(
        &mut self,
        service: &Service,
        spec: &AutoscaleSpec,
        load: &Load,
        now: Timestamp,
    ) -> Option<AutomationChange> {
        let from = service.spec.mode.replicas()?;
        let needed = needed_replicas(spec, load, from).max(canary::shares_requests(service).into());
        let has_grown = self.counts.back().is_none_or(|(_, count)| *count < from);
        let floor = if has_grown || load.gap.is_some() { from } else { 0 };
        let (peak_at, peak) = self.recommend(spec.clamp(needed).max(floor), spec.down_after, now);
        let growth_limit = self.growth_limit(from, now);
        let (to, remark) = if needed > spec.max && growth_limit >= spec.max {
            (
                spec.max,
                Some(format!(
                    "{needed} replicas are needed, but the maximum is {}",
                    spec.max
                )),
            )
        } else if needed > growth_limit {
            (
                growth_limit,
                Some(format!(
                    "growing towards {} in steps of {GROWTH_PERIOD:?}",
                    spec.clamp(needed)
                )),
            )
        } else if spec.clamp(needed) >= from {
            (spec.clamp(needed), load.gap.clone())
        } else if let Some(gap) = &load.gap {
            (from, Some(format!("not scaling down, because {gap}")))
        } else if is_updating(service) && service.unpromoted_canary().is_none() {
            (from, Some("not scaling down during the update".to_owned()))
        } else if peak >= from {
            let last = self
                .recommendations
                .iter()
                .rfind(|(_, count)| *count >= from)
                .map_or(peak_at, |(at, _)| *at);
            let left = last.after(spec.down_after).since(now).as_secs();
            (
                from,
                Some(format!("scaling down in {left}s if the load stays low")),
            )
        } else {
            (
                spec.clamp(peak),
                Some(format!(
                    "no more than {peak} were needed for {:?}",
                    spec.down_after
                )),
            )
        };
        self.explanation = Vec::from_iter(describe(spec, load).chain(remark)).join("; ");
        (to != from).then(|| AutomationChange::Scale {
            service: service.id.clone(),
            from,
            to,
            reason: self.explanation.clone(),
        })
    }

    /// Reduces a step upwards to the count that the stack's quota allows.
    fn apply_quota(
        &mut self,
        view: &StoreView,
        service: &Service,
        change: Option<AutomationChange>,
    ) -> Option<AutomationChange> {
        self.held_at = None;
        let Some(AutomationChange::Scale { from, to, .. }) = change else {
            return change;
        };
        self.held_at = quota::ceiling(view, service).filter(|ceiling| ceiling.replicas < to);
        let Some(Ceiling { replicas, resource }) = self.held_at else {
            return change;
        };
        self.explanation = format!(
            "{}; the stack's quota for {} stops it at {replicas} replicas instead of {to}",
            self.explanation,
            resource.name()
        );
        (replicas > from).then(|| AutomationChange::Scale {
            service: service.id.clone(),
            from,
            to: replicas,
            reason: self.explanation.clone(),
        })
    }

    /// Records a recommendation, and returns the highest one within `window` with its time.
    fn recommend(&mut self, count: u32, window: Duration, now: Timestamp) -> (Timestamp, u32) {
        self.recommendations
            .retain(|(at, earlier)| *earlier > count && now.since(*at) < window);
        self.recommendations.push_back((now, count));
        self.recommendations[0]
    }

    /// Records the current count, and returns the highest one that is allowed now.
    fn growth_limit(&mut self, current: u32, now: Timestamp) -> u32 {
        self.counts.retain(|(at, _)| now.since(*at) < GROWTH_PERIOD);
        self.counts.push_back((now, current));
        let base = self
            .counts
            .iter()
            .fold(current, |lowest, (_, count)| lowest.min(*count));
        base.saturating_add(base.max(MIN_GROWTH)).max(current)
    }
}

/// Returns the count that meets all targets. Only requests keep the last replica, since an idle task uses some CPU.
fn needed_replicas(spec: &AutoscaleSpec, load: &Load, current: u32) -> u32 {
    let for_target = |total: u64, target: u64| {
        let capacity = target.saturating_mul(current.into());
        if total.abs_diff(capacity) <= capacity / 100 * TOLERANCE_PERCENT {
            current
        } else {
            total.div_ceil(target.max(1)).try_into().unwrap_or(u32::MAX)
        }
    };
    let cpu = spec.cpu.map(|target| for_target(load.cpu.0, target.0));
    let requests = spec
        .requests
        .map(|target| for_target(load.requests, u64::from(target) * RATE_SCALE));
    match cpu.max(requests) {
        None | Some(0 | 1) => (load.requests > 0).into(),
        Some(count) => count,
    }
}

fn describe(spec: &AutoscaleSpec, load: &Load) -> impl Iterator<Item = String> {
    let cpu = spec
        .cpu
        .map(|target| format!("{} CPUs in use, target {} each", cores(load.cpu), cores(target)));
    let requests = counts_requests(spec).then(|| {
        let target = spec
            .requests
            .map(|target| format!(", target {target} each"))
            .unwrap_or_default();
        // Round up to the displayed precision, so that only an idle service shows 0.
        let rounded = load
            .requests
            .checked_next_multiple_of(RATE_SCALE / 1000)
            .unwrap_or(u64::MAX);
        format!("{} requests in flight{target}", cores(CpuNanos(rounded)))
    });
    cpu.into_iter().chain(requests)
}
