//! Detects that the planner produces work faster than the sessions can send it.
//!
//! The driver has its own thread and a higher priority. Unchecked, a large plan would fill the runtime that serves
//! the workers' sessions, until their pings time out. While the planner has a backlog, the monitor therefore keeps
//! an empty task in that runtime's queue. The runtime is congested if the task has to wait.

use std::time::{Duration, Instant};
use tokio::{runtime::Handle, task::JoinHandle};

/// The runtime is congested once the probe has waited this long.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(5);

/// A probe is abandoned after this long, so that planning continues slowly even if the congestion has another cause.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct CongestionMonitor {
    runtime: Handle,
    /// The pending probe and its start.
    probe: Option<(JoinHandle<()>, Instant)>,
    is_congested: bool,
}

impl CongestionMonitor {
    pub(super) fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            probe: None,
            is_congested: false,
        }
    }

    /// Returns whether the runtime is congested, if that has changed since the last call.
    pub(super) fn update(&mut self, has_backlog: bool, now: Instant) -> Option<bool> {
        self.probe
            .take_if(|(task, start)| !has_backlog || task.is_finished() || now >= *start + PROBE_TIMEOUT);
        let is_congested = has_backlog && {
            let (_, start) = self
                .probe
                .get_or_insert_with(|| (self.runtime.spawn(async {}), now));
            now >= *start + MAX_QUEUE_DELAY
        };
        (std::mem::replace(&mut self.is_congested, is_congested) != is_congested).then_some(is_congested)
    }

    /// Waits until a congested runtime has run the probe.
    pub(super) async fn cleared(&mut self) {
        let task = match &mut self.probe {
            Some((task, _)) if self.is_congested => task,
            _ => return std::future::pending().await,
        };
        // An error means that the runtime is shutting down.
        drop(task.await);
        self.probe = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::runtime::Builder;

    #[test]
    fn reports_congestion_while_the_runtime_does_not_run() {
        // This runtime runs its tasks only inside `block_on`.
        let runtime = Builder::new_current_thread().build().unwrap();
        let mut monitor = CongestionMonitor::new(runtime.handle().clone());
        let mut now = Instant::now();
        let mut after = |monitor: &mut CongestionMonitor, delay: Duration, has_backlog: bool| {
            now += delay;
            monitor.update(has_backlog, now)
        };
        assert_eq!(after(&mut monitor, Duration::ZERO, true), None);
        assert_eq!(after(&mut monitor, MAX_QUEUE_DELAY, true), Some(true));
        assert_eq!(after(&mut monitor, MAX_QUEUE_DELAY, true), None);
        runtime.block_on(monitor.cleared());
        assert_eq!(after(&mut monitor, Duration::ZERO, true), Some(false));

        assert_eq!(after(&mut monitor, MAX_QUEUE_DELAY, true), Some(true));
        assert_eq!(after(&mut monitor, PROBE_TIMEOUT, true), Some(false));

        assert_eq!(after(&mut monitor, MAX_QUEUE_DELAY, true), Some(true));
        assert_eq!(after(&mut monitor, Duration::ZERO, false), Some(false));
        assert_eq!(after(&mut monitor, MAX_QUEUE_DELAY, false), None);
    }
}
