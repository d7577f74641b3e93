//! Sums up a service's failed requests, so that a lasting fault adds one entry a minute to its timeline.

use super::ResponseCounts;
use crate::history::Entry;
use shoal_core::model::{ServiceId, WallTime};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time from the end of a period's first step to the end of its last, which makes a minute in all.
const MAX_PERIOD: Duration = Duration::from_secs(55);

/// The open period of each service whose requests fail.
#[derive(Debug, Default)]
pub(super) struct FailedRequests(BTreeMap<ServiceId, Period>);

#[derive(Debug)]
struct Period {
    start: WallTime,
    last_failure: WallTime,
    requests: u64,
    errors: u64,
}

impl FailedRequests {
    /// Adds one step. Returns the periods that end with it, because it had no failure or they are long enough.
    pub(super) fn add(
        &mut self,
        before: &ResponseCounts,
        after: &ResponseCounts,
        now: WallTime,
    ) -> Vec<(ServiceId, Entry)> {
        for (service, (requests, errors)) in after {
            let (requests_before, errors_before) = before.get(service).copied().unwrap_or_default();
            if *errors > errors_before {
                let period = self.0.entry(service.clone()).or_insert(Period {
                    start: now,
                    last_failure: now,
                    requests: 0,
                    errors: 0,
                });
                period.last_failure = now;
                period.requests += requests.saturating_sub(requests_before);
                period.errors += errors - errors_before;
            }
        }
        let ended = self.0.extract_if(.., |_, period| {
            period.last_failure != now || now.since(period.start) >= MAX_PERIOD
        });
        let entries = ended.map(|(service, period)| {
            (
                service,
                Entry::failed_requests(period.start, period.errors, period.requests),
            )
        });
        entries.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assigned;

    #[test]
    fn a_lasting_fault_gives_one_entry_a_minute_and_one_at_its_end() {
        let mut failures = FailedRequests::default();
        let service = assigned(1).service;
        let counts = |step: u32| {
            ResponseCounts::from([(service.clone(), (u64::from(step) * 10, u64::from(step.min(14))))])
        };
        let at = |step: u32| WallTime(i64::from(step) * 5_000_000_000);
        let entries = (1..20).flat_map(|step| failures.add(&counts(step - 1), &counts(step), at(step)));
        assert_eq!(
            Vec::from_iter(entries.map(|(_, entry)| entry)),
            [
                Entry::failed_requests(at(1), 12, 120),
                Entry::failed_requests(at(13), 2, 20)
            ]
        );
    }
}
