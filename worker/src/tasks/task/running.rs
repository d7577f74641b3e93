//! The state machine while the process runs: health checks and stopping.
//!
//! A task with a health check is `running` once it has been healthy, and is stopped when it becomes
//! unhealthy. A container whose files are kept only reports its health, as in Docker.

use super::StopCause;
use super::outcome::describe_unhealthy;
use super::{ImageFacts, Output, Phase, StartedProcess, Step, TaskMachine};
use crate::tasks::health::{Health, HealthPlan, HealthStatus, ProbeResult};
use shoal_agent_runtime::Signal;
use shoal_core::model::{
    TaskReason, TaskState, WaitCode,
    reason_texts::{CHECK_PENDING, HEALTHY, PAUSED, UNHEALTHY},
};
use std::time::{Duration, Instant};

/// Docker's default, used if the service specifies none.
pub(crate) const DEFAULT_GRACE: Duration = Duration::from_secs(10);

impl TaskMachine {
    pub(super) fn up(&mut self, facts: StartedProcess) {
        self.phase = Phase::Up;
        self.report.pid = Some(facts.pid);
        self.started = Some(facts.started);
        self.out.push(Output::Do(Step::Watch));
    }

    /// Starts health checking. Called once the process is running and its image has been inspected.
    pub(super) fn start_health_checks(&mut self, now: Instant) {
        let container = &self.task.spec.container;
        let plan = match container.probe {
            Some(_) => Some(HealthPlan::for_network(container.health.as_ref())),
            None => HealthPlan::merge(
                container.health.as_ref(),
                self.image.health.as_ref(),
                &self.image.shell,
            ),
        };
        let reason = if self.task.keeps_files() {
            self.report.reason
        } else {
            None
        };
        let verdict = match reason {
            Some(TaskReason::CheckFailing) => HealthStatus::Unhealthy,
            reason if self.was_running && reason != Some(TaskReason::CheckPending) => HealthStatus::Healthy,
            _ => HealthStatus::Starting,
        };
        if let Some(cause) = self.failing.clone() {
            let state = if self.was_running {
                TaskState::Running
            } else {
                TaskState::Starting
            };
            self.report.error = Some(cause.error.clone());
            self.set_status(state, stopping_message(&cause), Some(WaitCode::Stopping));
            return self.fail(now);
        }
        let started = self.started.unwrap_or(now);
        self.health = plan.map(|plan| Health::new(plan, started, verdict, now));
        if let Some(health) = self.health.as_mut()
            && self.paused
        {
            health.pause();
        }
        self.report_up();
        if self.should_stop() {
            self.stop(now);
        }
    }

    pub(super) fn report_up(&mut self) {
        match self.health() {
            // A task with a health check is not `running` until it has been healthy once.
            Some(HealthStatus::Starting) if !self.was_running && self.task.layer().is_none() => {
                self.set_status(
                    TaskState::Starting,
                    "waiting for the first healthy check",
                    Some(WaitCode::Unhealthy),
                );
            }
            Some(_) | None => {
                if !self.was_running && self.report.attempt > 0 && self.has_links() {
                    self.out.push(Output::Do(Step::Admit));
                }
                self.was_running = true;
                match self.port_taken.clone() {
                    Some(message) => self.set_status(TaskState::Running, &message, Some(WaitCode::PortTaken)),
                    None if self.paused => self.set_running(PAUSED, TaskReason::Paused),
                    None if self.task.keeps_files() && self.health.is_some() => self.report_health(),
                    None => self.set_status(TaskState::Running, "started", None),
                }
            }
        }
    }

    pub(super) fn port_taken(&mut self, message: Option<String>) {
        let changed = self.port_taken != message;
        self.port_taken = message;
        if changed && self.phase == Phase::Up && self.report.state == TaskState::Running {
            self.report_up();
        }
    }

    /// Suspends or resumes health checks, which a paused container cannot pass.
    pub(super) fn pause(&mut self, paused: bool, now: Instant) {
        if self.paused == paused {
            return;
        }
        self.paused = paused;
        match self.health.as_mut() {
            Some(health) if paused => health.pause(),
            Some(health) => health.resume(now),
            None => {}
        }
        if self.phase == Phase::Up && self.report.state == TaskState::Running {
            self.report_up();
        }
    }

    pub(super) fn inspected(&mut self, image: ImageFacts, now: Instant) {
        self.image = image;
        if self.phase == Phase::Up {
            self.after_start(now);
        }
    }

    pub(super) fn probed(&mut self, probe: ProbeResult, now: Instant) {
        if self.phase != Phase::Up {
            return;
        }
        let Some(health) = self.health.as_mut() else {
            return;
        };
        let before = health.verdict();
        let after = health.handle(probe, now);
        if after == HealthStatus::Unhealthy && self.task.layer().is_none() {
            let mut error = describe_unhealthy(health.last_output());
            if let Some(started) = self.started
                && !self.was_running
            {
                let seconds = now.saturating_duration_since(started).as_secs();
                error += &format!(
                    " (never healthy in the {seconds} s since its start; if it needs longer, raise the health check's start_period)"
                );
            }
            self.failing = Some(StopCause {
                error,
                is_unhealthy: true,
            });
            return self.fail(now);
        }
        if before != after {
            if self.task.own && self.port_taken.is_none() {
                self.report_health();
            } else {
                self.report_up();
            }
        }
    }

    /// Reports the health of a container that keeps running whatever it is. Dependencies and events follow this reason.
    fn report_health(&mut self) {
        match self.health() {
            Some(HealthStatus::Unhealthy) => self.set_running(UNHEALTHY, TaskReason::CheckFailing),
            Some(HealthStatus::Starting) => self.set_running(CHECK_PENDING, TaskReason::CheckPending),
            Some(HealthStatus::Healthy) | None => self.set_running(HEALTHY, TaskReason::CheckPassing),
        }
    }

    fn set_running(&mut self, message: &str, reason: TaskReason) {
        self.set_status_with_reason(TaskState::Running, message, None, Some(reason));
    }

    /// Stops a failed task, first taking it out of load balancing.
    pub(super) fn fail(&mut self, now: Instant) {
        if self.has_links() {
            self.phase = Phase::Withdrawing;
            self.out.push(Output::Do(Step::Withdraw));
        } else {
            self.stop(now);
        }
    }

    pub(super) fn withdrawn(&mut self, now: Instant) {
        if self.phase == Phase::Withdrawing {
            self.stop(now);
        }
    }

    pub(super) fn stop(&mut self, now: Instant) {
        let grace = self.task.spec.container.stop_grace.unwrap_or(DEFAULT_GRACE);
        if let Some(cause) = self.failing.clone() {
            // Store the failure before signalling. After a crash the task would otherwise look healthy.
            stopping_message(&cause).clone_into(&mut self.report.message);
            self.report.reason = cause.reason();
            self.report.error = Some(cause.error);
            self.report.wait = Some(WaitCode::Stopping);
            self.post(true);
        } else {
            self.set_status(self.report.state, "stopping", Some(WaitCode::Stopping));
        }
        self.begin_stop(now + grace);
    }

    pub(super) fn stop_signal(&self) -> Signal {
        let named = self.task.spec.container.stop_signal.as_deref();
        named
            .and_then(|name| name.parse().ok())
            .or(self.image.stop_signal)
            .unwrap_or(Signal::TERM)
    }
}

/// Returns the status message for a failed task that is being stopped.
fn stopping_message(cause: &StopCause) -> &'static str {
    if cause.is_unhealthy {
        "unhealthy, stopping"
    } else {
        "failed, stopping"
    }
}
