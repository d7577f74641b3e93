//! Container health checking: when the next probe is due and what its result means.
//!
//! Pure: the task's state machine passes in results and times. Timings and defaults follow moby
//! (daemon/health.go): the interval counts from the end of a probe, failures in the start period are ignored
//! until the first success, and `retries` consecutive failures make the container unhealthy.

use shoal_core::model::{HealthCheck, HealthTest};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_START_INTERVAL: Duration = Duration::from_secs(5);
const DEFAULT_RETRIES: u32 = 3;

/// Until its first success, a network probe is repeated after a tenth of the uptime, within these bounds.
const MIN_NETWORK_INTERVAL: Duration = Duration::from_millis(100);
const MAX_NETWORK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of bytes kept of a probe's output, as in Docker. Enough for a message, yet small for
/// thousands of tasks.
pub const OUTPUT_LIMIT: usize = 4096;

/// Number of probes that are kept for inspection, as in Docker.
const MAX_LOGGED_PROBES: usize = 5;

/// A health check with all defaults filled in.
///
/// A container's health moves from `Starting` to `Healthy` on a success, to `Unhealthy` after `retries`
/// consecutive failures, and back to `Healthy` on the next success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthPlan {
    /// The command to run in the container. Empty if the task's spec has a network probe.
    pub command: Vec<String>,
    pub interval: Duration,
    pub timeout: Duration,
    pub start_period: Duration,
    pub start_interval: Duration,
    pub retries: u32,
}

impl HealthPlan {
    /// Merges the service's check over the image's, field by field. Returns `None` if there is no check or it
    /// is disabled. `shell` is the image's shell, or empty for `/bin/sh -c`.
    pub fn merge(
        service: Option<&HealthCheck>,
        image: Option<&HealthCheck>,
        shell: &[String],
    ) -> Option<Self> {
        let test = [service, image]
            .into_iter()
            .flatten()
            .find_map(|check| check.test.clone())?;
        let command = match test {
            HealthTest::None => return None,
            HealthTest::Cmd(args) if args.is_empty() => return None,
            HealthTest::Cmd(args) => args,
            HealthTest::CmdShell(line) if shell.is_empty() => {
                vec!["/bin/sh".to_owned(), "-c".to_owned(), line]
            }
            HealthTest::CmdShell(line) => shell.iter().cloned().chain([line]).collect(),
        };
        Some(Self::with_timings(command, service, image))
    }

    /// Returns the plan of a network probe. It probes more often at first, but a task gets as much time to start as
    /// with a command.
    pub fn for_network(service: Option<&HealthCheck>) -> Self {
        let mut plan = Self::with_timings(Vec::new(), service, None);
        plan.start_period = plan
            .start_period
            .saturating_add(plan.interval.saturating_mul(plan.retries));
        plan
    }

    pub fn is_network(&self) -> bool {
        self.command.is_empty()
    }

    fn with_timings(
        command: Vec<String>,
        service: Option<&HealthCheck>,
        image: Option<&HealthCheck>,
    ) -> Self {
        let pick = |field: fn(&HealthCheck) -> Option<Duration>, default| {
            [service, image]
                .into_iter()
                .flatten()
                .find_map(field)
                // Docker treats 0 as unset.
                .filter(|duration| !duration.is_zero())
                .unwrap_or(default)
        };
        let retries = [service, image]
            .into_iter()
            .flatten()
            .find_map(|check| check.retries)
            .filter(|retries| *retries > 0)
            .unwrap_or(DEFAULT_RETRIES);
        Self {
            command,
            interval: pick(|check| check.interval, DEFAULT_INTERVAL),
            timeout: pick(|check| check.timeout, DEFAULT_TIMEOUT),
            start_period: pick(|check| check.start_period, Duration::ZERO),
            start_interval: pick(|check| check.start_interval, DEFAULT_START_INTERVAL),
            retries,
        }
    }
}

/// A container's health status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthStatus {
    /// No probe has succeeded yet.
    Starting,
    Healthy,
    Unhealthy,
}

/// The result of one probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    pub started_at: Instant,
    /// `None` if the probe could not run or timed out. The output then explains why.
    pub exit_code: Option<i32>,
    /// At most `OUTPUT_LIMIT` bytes.
    pub output: String,
}

/// The latest probes of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthLog {
    /// Number of consecutive failures, not counting those in the start period.
    pub failing_streak: u32,
    /// The probes with their end times, oldest first.
    pub probes: VecDeque<(ProbeResult, Instant)>,
}

/// The health of one running container.
#[derive(Clone, Debug)]
pub struct Health {
    plan: HealthPlan,
    started: Instant,
    verdict: HealthStatus,
    log: HealthLog,
    last_output: String,
    /// `None` while a probe runs, and while the container is paused.
    due: Option<Instant>,
    paused: bool,
    /// Whether the running probe began before a pause, so that its result must be ignored.
    ignore_result: bool,
}

impl Health {
    /// Creates the health state. `started` is the container's start time, which may precede the daemon's.
    pub fn new(plan: HealthPlan, started: Instant, verdict: HealthStatus, now: Instant) -> Self {
        let mut health = Self {
            plan,
            started,
            verdict,
            log: HealthLog::default(),
            last_output: String::new(),
            due: None,
            paused: false,
            ignore_result: false,
        };
        health.due = Some(now + health.interval(now));
        health
    }

    pub fn verdict(&self) -> HealthStatus {
        self.verdict
    }

    pub fn log(&self) -> &HealthLog {
        &self.log
    }

    /// Returns the output of the last failed probe.
    pub fn last_output(&self) -> &str {
        &self.last_output
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the probe to run now, if one is due.
    pub fn take_due(&mut self, now: Instant) -> Option<&HealthPlan> {
        if self.due.is_some_and(|due| due <= now) {
            self.due = None;
            Some(&self.plan)
        } else {
            None
        }
    }

    /// Suspends probing while the container is paused, and invalidates a running probe.
    pub fn pause(&mut self) {
        if !self.paused {
            self.paused = true;
            self.ignore_result |= self.due.take().is_none();
        }
    }

    /// Resumes probing. The next probe is scheduled as if one had just finished.
    pub fn resume(&mut self, now: Instant) {
        self.paused = false;
        if !self.ignore_result {
            self.due = Some(now + self.interval(now));
        }
    }

    /// Records a probe's result and schedules the next probe.
    pub fn handle(&mut self, probe: ProbeResult, now: Instant) -> HealthStatus {
        if std::mem::take(&mut self.ignore_result) {
            self.due = (!self.paused).then(|| now + self.interval(now));
            return self.verdict;
        }
        if self.log.probes.len() == MAX_LOGGED_PROBES {
            self.log.probes.pop_front();
        }
        self.log.probes.push_back((probe.clone(), now));
        if probe.exit_code == Some(0) {
            self.log.failing_streak = 0;
            self.verdict = HealthStatus::Healthy;
        } else {
            self.last_output = probe.output;
            let in_start_period = self.verdict == HealthStatus::Starting
                && probe.started_at.saturating_duration_since(self.started) < self.plan.start_period;
            if !in_start_period {
                self.log.failing_streak = self.log.failing_streak.saturating_add(1);
            }
            if self.log.failing_streak >= self.plan.retries {
                self.verdict = HealthStatus::Unhealthy;
            }
        }
        self.due = Some(now + self.interval(now));
        self.verdict
    }

    fn interval(&self, now: Instant) -> Duration {
        let uptime = now.saturating_duration_since(self.started);
        let is_starting = self.verdict == HealthStatus::Starting;
        if is_starting && self.plan.is_network() {
            (uptime / 10).clamp(MIN_NETWORK_INTERVAL, MAX_NETWORK_INTERVAL)
        } else if is_starting && uptime < self.plan.start_period {
            self.plan.start_interval
        } else {
            self.plan.interval
        }
    }
}

#[cfg(test)]
mod tests;
