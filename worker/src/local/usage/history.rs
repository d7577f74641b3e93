//! Keeps each service's samples in three rings: one per resolution, and one for the peaks of the coarse steps.
//!
//! A step without a sample takes no space, so a service that ran briefly costs little until its samples expire.

use super::ServiceSamples;
use shoal_api::{
    usage::{COARSE, FINE},
    v1,
};
use shoal_core::model::ServiceId;
use std::collections::{BTreeMap, VecDeque};

/// Full rings take 19 kB per service, so this limits the history to 39 MB. The services that stopped first are evicted.
const MAX_SERVICES: usize = 2048;

/// A ring grows by this many entries, which divides both lengths. Doubling would waste a third of its memory.
const RING_GROWTH: usize = 12;

const STEPS_PER_COARSE: u32 = COARSE.step_seconds / FINE.step_seconds;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct UsageSample {
    pub(super) cpus: f32,
    pub(super) memory_bytes: f32,
    pub(super) requests_per_second: f32,
    pub(super) errors_per_second: f32,
}

#[derive(Debug)]
pub(super) struct UsageHistory {
    /// The number of the latest fine step.
    step: u32,
    services: BTreeMap<ServiceId, ServiceHistory>,
}

#[derive(Debug, Default)]
struct ServiceHistory {
    last_step: u32,
    fine: Ring,
    coarse: Ring,
    peaks: Ring,
}

/// Step numbers with the sums of their samples, oldest first.
#[derive(Debug, Default)]
struct Ring(VecDeque<(u32, UsageSample)>);

impl UsageHistory {
    pub(super) fn new(step: u32) -> Self {
        Self {
            step,
            services: BTreeMap::new(),
        }
    }

    /// Advances by one fine step, which has these samples.
    pub(super) fn record(&mut self, samples: &ServiceSamples) {
        self.step += 1;
        let step = self.step;
        let coarse_step = self.step / STEPS_PER_COARSE;
        self.services.retain(|_, history| {
            history.fine.expire(step, FINE.points);
            history.coarse.expire(coarse_step, COARSE.points);
            history.peaks.expire(coarse_step, COARSE.points);
            !history.coarse.0.is_empty()
        });
        for (service, sample) in samples {
            let history = self.services.entry(service.clone()).or_default();
            history.last_step = step;
            history.fine.at(step).add_divided(*sample, 1.0);
            history.coarse.at(coarse_step).add_divided(*sample, 1.0);
            history.peaks.at(coarse_step).raise_to(*sample);
        }
        if self.services.len() > MAX_SERVICES {
            let mut services = Vec::from_iter(std::mem::take(&mut self.services));
            services.sort_by_key(|(_, history)| step - history.last_step);
            self.services.extend(services.into_iter().take(MAX_SERVICES));
        }
    }

    /// Returns the services' total for each step, from the latest one back to their oldest sample.
    pub(super) fn totals(
        &self,
        services: impl IntoIterator<Item = ServiceId>,
        coarse: bool,
        peaks: bool,
    ) -> Vec<UsageSample> {
        let width = if coarse { STEPS_PER_COARSE } else { 1 };
        let histories = services.into_iter().filter_map(|id| self.services.get(&id));
        let mut totals = Vec::new();
        let rings = histories.map(|history| match (coarse, peaks) {
            (false, _) => &history.fine,
            (true, false) => &history.coarse,
            (true, true) => &history.peaks,
        });
        for (step, sum) in rings.flat_map(|ring| &ring.0) {
            let age = (self.step / width - step) as usize;
            // The latest coarse step is incomplete.
            let count = if age == 0 { self.step % width + 1 } else { width };
            totals.resize(totals.len().max(age + 1), UsageSample::default());
            totals[age].add_divided(*sum, if peaks { 1.0 } else { count as f32 });
        }
        totals
    }
}

impl Ring {
    /// Returns the value of the latest step, which it begins if it is new.
    fn at(&mut self, step: u32) -> &mut UsageSample {
        if self.0.back().is_none_or(|(last, _)| *last != step) {
            if self.0.len() == self.0.capacity() {
                self.0.reserve_exact(RING_GROWTH);
            }
            self.0.push_back((step, UsageSample::default()));
        }
        let last = self.0.len() - 1;
        &mut self.0[last].1
    }

    fn expire(&mut self, now: u32, length: u32) {
        while self.0.front().is_some_and(|(step, _)| now - step >= length) {
            self.0.pop_front();
        }
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
    }
}

impl UsageSample {
    fn raise_to(&mut self, other: Self) {
        self.cpus = self.cpus.max(other.cpus);
        self.memory_bytes = self.memory_bytes.max(other.memory_bytes);
        self.requests_per_second = self.requests_per_second.max(other.requests_per_second);
        self.errors_per_second = self.errors_per_second.max(other.errors_per_second);
    }

    fn add_divided(&mut self, other: Self, divisor: f32) {
        self.cpus += other.cpus / divisor;
        self.memory_bytes += other.memory_bytes / divisor;
        self.requests_per_second += other.requests_per_second / divisor;
        self.errors_per_second += other.errors_per_second / divisor;
    }
}

impl From<UsageSample> for v1::UsagePoint {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "an average of byte counts"
    )]
    fn from(sample: UsageSample) -> Self {
        Self {
            time: 0,
            cpus: sample.cpus,
            memory_bytes: sample.memory_bytes as u64,
            requests_per_second: sample.requests_per_second,
            errors_per_second: sample.errors_per_second,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::IdGen;

    const DAY: u32 = COARSE.points * STEPS_PER_COARSE;

    fn services(count: usize) -> Vec<ServiceId> {
        let mut ids = IdGen::new([0; 32]);
        (0..count).map(|_| ServiceId::mint(&mut ids)).collect()
    }

    fn record(history: &mut UsageHistory, steps: u32, services: &[ServiceId], cpus: f32) {
        let sample = UsageSample {
            cpus,
            ..UsageSample::default()
        };
        let samples = services.iter().map(|id| (id.clone(), sample)).collect();
        (0..steps).for_each(|_| history.record(&samples));
    }

    fn cpus(history: &UsageHistory, services: &[ServiceId], coarse: bool) -> Vec<f32> {
        history
            .totals(services.to_vec(), coarse, false)
            .iter()
            .map(|sample| sample.cpus)
            .collect()
    }

    #[test]
    fn sums_the_requested_services_and_fills_gaps() {
        let mut history = UsageHistory::new(7);
        let ids = services(3);
        record(&mut history, 1, &ids, 2.0);
        record(&mut history, 2, &[], 0.0);
        record(&mut history, 1, &ids[..1], 1.0);
        assert_eq!(cpus(&history, &ids[..2], false), [1.0, 0.0, 0.0, 4.0]);
    }

    #[test]
    fn coarse_steps_have_averages_and_peaks() {
        let mut history = UsageHistory::new(59);
        let ids = services(1);
        record(&mut history, 30, &ids, 4.0);
        record(&mut history, 30, &[], 0.0);
        record(&mut history, 2, &ids, 3.0);
        assert_eq!(cpus(&history, &ids, true), [3.0, 2.0]);
        let peaks = history.totals(ids, true, true);
        assert_eq!(Vec::from_iter(peaks.iter().map(|sample| sample.cpus)), [3.0, 4.0]);
    }

    #[test]
    fn rings_are_bounded_and_expire() {
        let mut history = UsageHistory::new(0);
        let ids = services(1);
        record(&mut history, 2 * DAY, &ids, 1.0);
        assert_eq!(cpus(&history, &ids, false), [1.0; 360]);
        assert_eq!(cpus(&history, &ids, true), [1.0; 288]);
        let rings = &history.services[&ids[0]];
        assert_eq!(rings.fine.0.capacity() + rings.coarse.0.capacity(), 648);
        record(&mut history, DAY, &[], 0.0);
        assert!(history.services.is_empty());
    }

    #[test]
    fn evicts_the_service_that_stopped_first() {
        let mut history = UsageHistory::new(0);
        let ids = services(MAX_SERVICES + 1);
        record(&mut history, 1, &ids[..2], 1.0);
        record(&mut history, 1, &ids[1..], 1.0);
        assert_eq!(history.services.len(), MAX_SERVICES);
        assert!(cpus(&history, &ids[..1], false).is_empty());
    }
}
