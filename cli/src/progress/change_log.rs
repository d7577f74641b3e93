//! Selects the progress lines to print when the output is not a terminal: replica counts, failures, and the
//! reasons for long waits.

use super::display::headline;
use shoal_core::report::verdict::{Phase, ServiceProgress};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long a task must wait before its reason is printed, and the minimum interval between two replica
/// counts of a service. The steps of a normal start take less time.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

/// What has been printed so far, by service name.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    services: BTreeMap<String, ServiceLog>,
}

#[derive(Debug, Default)]
struct ServiceLog {
    /// The last headline printed, and when.
    headline: (String, Duration),
    /// When each current wait was first seen. The key is the reason without digits, so that a changing
    /// counter does not make it a new wait.
    waiting_since: BTreeMap<String, Duration>,
    /// The wait reasons printed so far. Each is printed once, although a rolling update repeats them in every
    /// slot.
    printed_waits: BTreeSet<String>,
    printed_failures: BTreeSet<String>,
}

impl ChangeLog {
    /// Returns the lines that are due for a service.
    pub(super) fn new_lines(&mut self, status: &ServiceProgress, now: Duration) -> Vec<String> {
        let log = self.services.entry(status.name.clone()).or_default();
        let failures = status.failures.iter();
        let mut lines = Vec::from_iter(
            failures
                .filter(|line| log.printed_failures.insert((*line).clone()))
                .cloned(),
        );
        lines.extend(log.new_headline(status, now));
        lines.extend(log.new_waits(status, now));
        lines
    }
}

/// Returns the text without digits, so that a changing counter does not make it a new message.
pub(crate) fn without_digits(text: &str) -> String {
    text.chars().filter(|c| !c.is_ascii_digit()).collect()
}

impl ServiceLog {
    fn new_headline(&mut self, status: &ServiceProgress, now: Duration) -> Option<String> {
        let (last, printed_at) = &self.headline;
        let headline = headline(status);
        let has_not_started = status.done == 0 && last.is_empty();
        // Skip a converged service: the final summary reports it.
        let is_news = headline != *last && !has_not_started && status.phase != Phase::Converged;
        if !is_news || now < *printed_at + QUIET_PERIOD {
            return None;
        }
        self.headline = (headline.clone(), now);
        Some(headline)
    }

    fn new_waits(&mut self, status: &ServiceProgress, now: Duration) -> Vec<String> {
        let earlier = std::mem::take(&mut self.waiting_since);
        let mut lines = Vec::new();
        for wait in &status.waits {
            let key = without_digits(&wait.reason);
            let since = earlier.get(&key).copied().unwrap_or(now);
            if now >= since + QUIET_PERIOD && self.printed_waits.insert(key.clone()) {
                lines.push(wait.to_string());
            }
            self.waiting_since.insert(key, since);
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::{super::display::tests::progress, *};
    use shoal_core::report::verdict::WaitGroup;

    /// Returns the lines that are printed while the progress stays the same for these seconds.
    fn print_during(
        log: &mut ChangeLog,
        status: &ServiceProgress,
        seconds: std::ops::Range<u64>,
    ) -> Vec<String> {
        seconds
            .flat_map(|second| log.new_lines(status, Duration::from_secs(second)))
            .collect()
    }

    #[test]
    fn a_normal_start_prints_one_line() {
        let mut log = ChangeLog::default();
        for done in 0..5 {
            assert_eq!(
                print_during(&mut log, &progress(done, 5, Phase::Converging), 0..1),
                [""; 0]
            );
        }
        let lines = print_during(&mut log, &progress(5, 5, Phase::Monitoring), 0..9);
        assert_eq!(lines, ["web: 5 of 5 running, monitoring for failures"]);
    }

    #[test]
    fn a_lasting_wait_and_a_failure_are_printed_once() {
        let mut log = ChangeLog::default();
        let pulling = |megabytes: u32| ServiceProgress {
            waits: vec![WaitGroup {
                subject: "web.1".to_owned(),
                reason: format!("pulling image web: {megabytes} of 9 MB"),
                needs_user: false,
            }],
            failures: vec!["web.2: failed".to_owned()],
            ..progress(0, 2, Phase::Converging)
        };
        assert_eq!(print_during(&mut log, &pulling(1), 0..2), ["web.2: failed"]);
        assert_eq!(
            print_during(&mut log, &pulling(2), 2..9),
            ["web.1: pulling image web: 2 of 9 MB"]
        );
        assert_eq!(print_during(&mut log, &pulling(3), 9..20), [""; 0]);
    }

    #[test]
    fn replica_counts_are_rate_limited() {
        let mut log = ChangeLog::default();
        let lines = (1..=4).flat_map(|done| {
            log.new_lines(
                &progress(done, 9, Phase::Converging),
                Duration::from_secs(done.into()),
            )
        });
        assert_eq!(
            Vec::from_iter(lines),
            ["web: 2 of 9 running", "web: 4 of 9 running"]
        );
    }
}
