//! Detects that a runtime which serves sessions is lagging.
//!
//! The driver has its own thread, so it keeps running while heartbeats wait unread in the sessions' sockets.

use std::time::{Duration, Instant};
use tokio::{runtime::Handle, sync::watch, time::sleep};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// A runtime is lagging if its probe has not run for this long. With the shortest default heartbeat period, a node
/// is down after a delay of two seconds.
const MAX_PROBE_AGE: Duration = shoal_machine::LAG_THRESHOLD;

#[derive(Debug)]
pub(super) struct LagMonitor {
    last_probes: [watch::Receiver<Instant>; 2],
    last_report: Instant,
}

impl LagMonitor {
    /// Starts probing the runtimes of the managers' and of the workers' sessions, until the monitor is dropped.
    pub(super) fn start(runtimes: [&Handle; 2]) -> Self {
        let last_probes = runtimes.map(|runtime| {
            let (probes, last_probe) = watch::channel(Instant::now());
            runtime.spawn(async move {
                while probes.send(Instant::now()).is_ok() {
                    sleep(PROBE_INTERVAL).await;
                }
            });
            last_probe
        });
        Self {
            last_probes,
            last_report: Instant::now(),
        }
    }

    /// Returns true once per `MAX_PROBE_AGE` while either runtime is lagging.
    pub(super) fn check(&mut self, now: Instant) -> bool {
        let [one, other] = self.last_probes.each_ref().map(|probe| *probe.borrow());
        let since = self.last_report.max(one.min(other));
        let is_lagging = now.saturating_duration_since(since) >= MAX_PROBE_AGE;
        if is_lagging {
            self.last_report = now;
        }
        is_lagging
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stalled_runtime_is_enough() {
        for stalled in 0..2 {
            let now = Instant::now();
            let later = now + MAX_PROBE_AGE;
            let probes = [0, 1].map(|index| watch::Sender::new(if index == stalled { now } else { later }));
            let mut monitor = LagMonitor {
                last_probes: probes.each_ref().map(watch::Sender::subscribe),
                last_report: now,
            };
            assert!(!monitor.check(now + PROBE_INTERVAL));
            assert!(monitor.check(later));
            assert!(!monitor.check(later), "it is reported once per period");
            probes[stalled].send_replace(later + PROBE_INTERVAL);
            assert!(
                monitor.check(later + MAX_PROBE_AGE),
                "the other runtime has stalled now"
            );
        }
    }
}
