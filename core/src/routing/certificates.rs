//! Decides when certificates are ordered, renewed and removed. The leader's I/O layer talks to the ACME server.

use crate::{
    model::{AcmeOrder, HostCertificate, IssuedCertificate, WallTime},
    routing::routes,
    store::StoreView,
};
use std::{collections::BTreeSet, time::Duration};

/// The delays after consecutive failures. Let's Encrypt allows five failures per host and hour.
const RETRY_MINUTES: [i64; 10] = [1, 5, 15, 30, 60, 120, 240, 480, 960, 1440];

const NANOS_PER_MINUTE: i64 = 60_000_000_000;

/// The shortest delay, shortly before a certificate expires.
const MIN_RETRY_NANOS: i64 = 5_000_000_000;

/// Limits a `Retry-After`, so that a wrong one cannot stop the orders for good.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Maximum length of a stored error, which quotes the server.
const MAX_ERROR_CHARS: usize = 500;

/// A step in obtaining a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderReport {
    Placed(AcmeOrder),
    Issued(IssuedCertificate),
    /// With `resumable`, the server has not refused the order, and may even have issued the certificate.
    Failed {
        error: String,
        resumable: bool,
        /// The server's `Retry-After`.
        retry_after: Option<Duration>,
    },
    /// The server advises to renew the current certificate at this time.
    Advised(WallTime),
}

/// Returns the ACME directory to use, unless there is none or the cluster is on hold.
pub fn directory(view: &StoreView) -> Option<&str> {
    Some(view.cluster()?.spec.routing.acme.as_str()).filter(|url| !url.is_empty() && !view.is_on_hold())
}

/// Returns the hosts that should have a certificate from ACME.
pub fn hosts(view: &StoreView) -> BTreeSet<&str> {
    let routes = routes::all(view).filter(|(_, route)| route.uses_acme());
    routes
        .map(|(_, route)| route.host.as_str())
        .chain(routes::dashboard_host(view))
        .collect()
}

/// Returns whether an order for one of [`hosts`] should be placed or resumed now.
pub fn is_due(view: &StoreView, host: &str, now: WallTime) -> bool {
    directory(view).is_some_and(|directory| {
        view.certificate(host)
            .is_none_or(|it| it.directory != directory || it.next_attempt <= now)
    })
}

/// Returns the certificates to remove. One without a route stays until it expires, and a failure until its delay
/// has passed, so that deploying a stack again does not use up the server's rate limits.
pub fn obsolete(view: &StoreView, now: WallTime) -> impl Iterator<Item = &str> {
    let hosts = hosts(view);
    let unused = view
        .certificates()
        .filter(move |it| !hosts.contains(it.host.as_str()));
    unused
        .filter(move |it| {
            it.issued
                .as_ref()
                .map_or(it.next_attempt, |issued| issued.not_after)
                <= now
        })
        .map(|it| it.host.as_str())
}

impl HostCertificate {
    /// Returns the nanoseconds until the next attempt. They are at most a quarter of the time to or since the expiry.
    fn backoff(&self, now: WallTime) -> i64 {
        let usual = RETRY_MINUTES[(self.failures as usize).min(RETRY_MINUTES.len() - 1)] * NANOS_PER_MINUTE;
        let urgent = self
            .issued
            .as_ref()
            .map(|it| it.not_after.0.saturating_sub(now.0).saturating_abs() / 4);
        usual.min(urgent.unwrap_or(usual)).max(MIN_RETRY_NANOS)
    }

    pub(crate) fn record(&mut self, directory: &str, report: &OrderReport, now: WallTime) {
        if self.directory != directory {
            if self.issued.is_some() && self.issued_by.is_empty() {
                self.issued_by.clone_from(&self.directory);
            }
            (self.order, self.failures, self.next_attempt) = (None, 0, now);
            self.error.clear();
            directory.clone_into(&mut self.directory);
        }
        match report {
            OrderReport::Placed(order) => self.order = Some(order.clone()),
            OrderReport::Issued(issued) => {
                let third = issued.not_after.0.saturating_sub(issued.not_before.0) / 3;
                // A clock that is far ahead must not cause one order after another.
                self.next_attempt = WallTime(
                    issued
                        .not_after
                        .0
                        .saturating_sub(third)
                        .max(now.0.saturating_add(third / 10)),
                );
                (self.issued, self.order, self.failures) = (Some(issued.clone()), None, 0);
                self.issued_by.clear();
                self.error.clear();
            }
            OrderReport::Failed {
                error,
                resumable,
                retry_after,
            } => {
                let requested =
                    i64::try_from(retry_after.unwrap_or_default().min(MAX_RETRY_AFTER).as_nanos())
                        .unwrap_or(0);
                self.next_attempt = WallTime(now.0.saturating_add(self.backoff(now).max(requested)));
                self.failures = self.failures.saturating_add(1);
                self.error = error.chars().take(MAX_ERROR_CHARS).collect();
                self.order.take_if(|_| !resumable);
            }
            OrderReport::Advised(at) => {
                if self.failures == 0
                    && self.next_attempt > now
                    && self.issued.as_ref().is_some_and(|issued| *at < issued.not_after)
                {
                    self.next_attempt = *at;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next_minute(certificate: &mut HostCertificate, directory: &str, report: &OrderReport) -> i64 {
        certificate.record(directory, report, WallTime(0));
        certificate.next_attempt.0 / NANOS_PER_MINUTE
    }

    #[test]
    fn retries_back_off_until_the_server_changes() {
        let failed = OrderReport::Failed {
            error: "refused".to_owned(),
            resumable: false,
            retry_after: None,
        };
        let mut certificate = HostCertificate::default();
        let delays = [(); 11].map(|()| next_minute(&mut certificate, "a", &failed));
        assert_eq!(delays, [1, 5, 15, 30, 60, 120, 240, 480, 960, 1440, 1440]);
        assert_eq!(next_minute(&mut certificate, "b", &failed), 1);
    }

    #[test]
    fn attempts_come_closer_before_the_expiry_but_obey_retry_after() {
        let issued = IssuedCertificate {
            not_after: WallTime(40 * NANOS_PER_MINUTE),
            ..IssuedCertificate::default()
        };
        let mut certificate = HostCertificate {
            issued: Some(issued),
            failures: 9,
            ..HostCertificate::default()
        };
        let delays = [0, 1800, u64::MAX].map(|seconds| {
            let failed = OrderReport::Failed {
                error: String::new(),
                resumable: true,
                retry_after: Some(Duration::from_secs(seconds)),
            };
            next_minute(&mut certificate, "", &failed)
        });
        assert_eq!(delays, [10, 30, 1440]);
    }

    #[test]
    fn renewal_is_due_after_two_thirds_or_as_advised_before_the_expiry() {
        let minute = |count| WallTime(count * NANOS_PER_MINUTE);
        let issued = IssuedCertificate {
            not_after: minute(90),
            ..IssuedCertificate::default()
        };
        let reports = [
            OrderReport::Issued(issued),
            OrderReport::Advised(minute(20)),
            OrderReport::Advised(minute(95)),
        ];
        let mut certificate = HostCertificate::default();
        assert_eq!(
            reports.map(|report| next_minute(&mut certificate, "a", &report)),
            [60, 20, 20]
        );
    }
}
