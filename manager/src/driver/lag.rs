//! Detects that the runtime which serves the sessions is lagging.
//!
//! The driver has its own thread, so it keeps running while heartbeats wait unread in the sessions' sockets.

use std::time::{Duration, Instant};
use tokio::{sync::watch, time::sleep};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The runtime is lagging if the probe has not run for this long. With the shortest default heartbeat period, a node
/// is down after a delay of two seconds.
const MAX_PROBE_AGE: Duration = shoal_machine::LAG_THRESHOLD;

#[derive(Debug)]
pub(super) struct LagMonitor {
    last_probe: watch::Receiver<Instant>,
    last_report: Instant,
}

impl LagMonitor {
    /// Starts probing the current runtime, until the monitor is dropped.
    pub(super) fn start() -> Self {
        let (probes, last_probe) = watch::channel(Instant::now());
        tokio::spawn(async move {
            while probes.send(Instant::now()).is_ok() {
                sleep(PROBE_INTERVAL).await;
            }
        });
        Self {
            last_probe,
            last_report: Instant::now(),
        }
    }

    /// Returns true once per `MAX_PROBE_AGE` while the runtime is lagging.
    pub(super) fn check(&mut self, now: Instant) -> bool {
        let since = self.last_report.max(*self.last_probe.borrow());
        let is_lagging = now.saturating_duration_since(since) >= MAX_PROBE_AGE;
        if is_lagging {
            self.last_report = now;
        }
        is_lagging
    }
}
