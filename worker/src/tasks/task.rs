//! The state machine of one task on this node.
//!
//! Pure: `handle(input, now) -> outputs` and `next_deadline()`. The task runner executes the outputs and
//! feeds the results back. Task states are cluster-wide; the phases here are finer and local. Every path ends
//! in `Gone`, with the container removed.

mod client;
mod hooks;
mod io;
mod origin;
mod outcome;
mod preparing;
mod restart;
mod running;
mod teardown;

pub(crate) use client::requires_client as awaits_client;
pub use hooks::HookKind;
pub use io::{
    AttachFailure, Connectivity, Failure, HooksRun, ImageFacts, Input, Output, Report, StartedProcess, Step,
    StopCause,
};
pub use origin::{ExistingContainer, Origin, origin, pending_failure};
pub use outcome::describe_exit;

use crate::tasks::assignment::{AssignedTask, LiveSettings};
use crate::tasks::health::{Health, HealthStatus};
use client::ClientWait;
use outcome::TaskOutcome;
use restart::InPlaceRestart;
pub(crate) use running::DEFAULT_GRACE;
use shoal_agent_runtime::Signal;
use shoal_core::model::{DesiredState, TaskReason, TaskState, WaitCode};
use std::time::{Duration, Instant};

/// Interval at which SIGKILL is repeated and reported. A process can survive it, for example on a dead NFS
/// server.
const KILL_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The task's phase on this node.
///
/// The normal order is `Waiting`, `Fetching`, `Creating`, `Attaching`, `Ready`, `Checking`, `Starting`,
/// `PostStart`, `Up`, `PreStop`, `Stopping`, `Detaching`, `Removing`, `Gone`. A running task that fails
/// passes through `Withdrawing` before `PreStop`. A task with no running process skips ahead to `Detaching`.
///
/// - `Attaching`, `Withdrawing` and `Detaching` apply only to tasks with their own network interfaces.
/// - `Deferred` precedes `Creating` for a task that may not start yet, and needs something that its predecessor has.
/// - `AwaitingWriters` precedes `Checking` for a task with writable data.
/// - `PostStart` and `PreStop` apply only to tasks with such hooks.
/// - A failure to fetch, create or attach waits in `Refused` until the restart delay has passed.
/// - If no manager is reachable, the worker restarts the task itself: `Gone` returns to `Fetching` with the
///   next attempt number.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Waiting,
    Fetching,
    /// The container is not created yet, because that mounts its plugin volumes. The task that this one replaces
    /// may still have them attached to another node.
    Deferred,
    Creating,
    Attaching {
        retry_at: Option<Instant>,
    },
    /// Preparation failed before the restart delay ended. The failure is reported when the delay ends, so
    /// that retries are not faster than the delay.
    Refused(Failure),
    Ready,
    AwaitingWriters {
        retry_at: Option<Instant>,
    },
    Checking,
    Starting,
    /// The process is running, and so are its `post_start` hooks.
    PostStart,
    Up,
    /// The task has failed and is being taken out of load balancing before it is stopped.
    Withdrawing,
    /// The `pre_stop` hooks are running, and so is the process.
    PreStop {
        kill_at: Instant,
    },
    Stopping {
        kill_at: Instant,
        killed: bool,
    },
    Detaching,
    Removing {
        tried: u32,
        retry_at: Option<Instant>,
    },
    Gone,
}

/// The state machine of one task.
#[derive(Debug)]
pub struct TaskMachine {
    task: AssignedTask,
    desired: DesiredState,
    restart_delay_until: Option<Instant>,
    phase: Phase,
    report: Report,
    image: ImageFacts,
    health: Option<Health>,
    started: Option<Instant>,
    /// Whether the task has reached `running`, possibly under an earlier daemon. The reported state must
    /// never go back.
    was_running: bool,
    /// Whether the task's networks changed while it ran. If so, it must be detached at the end, even if its
    /// spec now lists no network.
    networks_changed: bool,
    /// When to retry attaching a running container.
    attach_retry_at: Option<Instant>,
    /// The failure for which the task is being stopped, as a message for the user. `None` for a requested
    /// stop.
    failing: Option<StopCause>,
    /// A message about a published port that another process holds.
    port_taken: Option<String>,
    paused: bool,
    /// Whether a user has sent a terminating signal, which exempts the exit from the restart policy.
    killed_by_user: bool,
    client: ClientWait,
    in_place: InPlaceRestart,
    out: Vec<Output>,
}

impl TaskMachine {
    /// Creates the machine in the state that `origin` describes, and returns its first outputs.
    pub fn new(task: AssignedTask, origin: Origin, link: Connectivity, now: Instant) -> (Self, Vec<Output>) {
        let restart_delay_until = (!task.hold.is_zero()).then(|| now + task.hold);
        let mut machine = Self {
            desired: task.desired,
            restart_delay_until,
            phase: Phase::Waiting,
            report: Report::new(&origin),
            image: ImageFacts::default(),
            health: None,
            started: None,
            was_running: false,
            networks_changed: false,
            attach_retry_at: None,
            failing: None,
            port_taken: None,
            paused: false,
            killed_by_user: false,
            client: ClientWait::new(&task),
            in_place: InPlaceRestart::new(task.spec.restart, link),
            out: Vec::new(),
            task,
        };
        machine.resume(origin, now);
        let outputs = machine.drain();
        (machine, outputs)
    }

    pub fn task(&self) -> &AssignedTask {
        &self.task
    }

    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Updates the settings that can change while the task runs, and returns the steps that apply new
    /// resource limits and networks to its container.
    pub fn change(&mut self, to: LiveSettings) -> Vec<Step> {
        let before = self.task.live_settings();
        let limited = before.limits != to.limits;
        let linked = before.links != to.links;
        self.in_place.policy = to.restart;
        self.task.set_live_settings(to);
        self.networks_changed |= linked;
        let steps = [(limited, Step::Limit), (linked, Step::Attach)];
        let due = steps.into_iter().filter(|(is_due, _)| *is_due && self.is_up());
        due.map(|(_, step)| step).collect()
    }

    /// Returns the number of times this node has restarted the task itself. It is part of the container ID.
    pub fn attempt(&self) -> u32 {
        self.report.attempt
    }

    pub fn health(&self) -> Option<HealthStatus> {
        self.health.as_ref().map(Health::verdict)
    }

    pub fn health_log(&self) -> Option<&crate::tasks::health::HealthLog> {
        self.health.as_ref().map(Health::log)
    }

    /// Returns whether the container is removed and no step is pending.
    pub fn is_gone(&self) -> bool {
        self.phase == Phase::Gone
    }

    /// Returns whether the task has ended and this node will not restart it.
    pub fn is_over(&self) -> bool {
        self.is_gone() && self.in_place.is_settled()
    }

    /// Returns whether the task is waiting to be restarted after a reboot, with no manager reachable.
    pub fn is_recovering(&self) -> bool {
        self.is_gone() && self.in_place.is_recovering()
    }

    /// Returns whether the container's process is running.
    pub fn is_up(&self) -> bool {
        matches!(
            self.phase,
            Phase::PostStart
                | Phase::Up
                | Phase::Withdrawing
                | Phase::PreStop { .. }
                | Phase::Stopping { .. }
        )
    }

    /// Returns when the next `Input::Tick` is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.phase {
            // Wait for the restart delay first, then for the client to attach.
            Phase::Ready => self.restart_delay_until.or(self.client.deadline()),
            Phase::Refused(_) => self.restart_delay_until,
            Phase::Up => {
                let health = self.health.as_ref().and_then(Health::next_deadline);
                health.into_iter().chain(self.attach_retry_at).min()
            }
            Phase::PreStop { kill_at } | Phase::Stopping { kill_at, .. } => Some(*kill_at),
            Phase::Attaching { retry_at }
            | Phase::AwaitingWriters { retry_at }
            | Phase::Removing { retry_at, .. } => *retry_at,
            Phase::Gone => self.in_place.due(),
            Phase::Waiting
            | Phase::Fetching
            | Phase::Deferred
            | Phase::Creating
            | Phase::Checking
            | Phase::Starting
            | Phase::PostStart
            | Phase::Withdrawing
            | Phase::Detaching => None,
        }
    }

    /// Handles one input and returns the outputs to execute, in order.
    pub fn handle(&mut self, input: Input, now: Instant) -> Vec<Output> {
        match input {
            Input::SetDesired { desired, hold } => self.set_desired(desired, hold, now),
            Input::ImageChecked(is_present) => self.image_checked(is_present),
            Input::AwaitingData(reason) => self.awaiting_data(reason.as_deref()),
            Input::Pulling(message) => self.pulling(&message),
            Input::Fetched(result) => self.fetched(result, now),
            Input::Inspected(image) => self.inspected(image, now),
            Input::Created(result) => self.created(result, now),
            Input::Attached(result) => self.attached(result, now),
            Input::WritersChecked(result) => self.writers_checked(result, now),
            Input::PortsChecked(result) => self.ports_checked(result, now),
            Input::Started(result) => self.started(result, now),
            Input::HooksFinished(result) => self.hooks_finished(result, now),
            Input::Probed(probe) => self.probed(probe, now),
            Input::Withdrawn => self.withdrawn(now),
            Input::Detached => self.detached(),
            Input::PortTaken(message) => self.port_taken(message),
            Input::Ended { exit, hint } => self.exited(&exit, hint.as_deref(), now),
            Input::Removed(result) => self.removed(result, now),
            Input::ClientAttached => self.client_attached(now),
            Input::Paused(paused) => self.pause(paused, now),
            Input::Connectivity(link) => self.in_place.set_connectivity(link, now),
            Input::Panicked(message) => self.panicked(&message, now),
            Input::DependenciesPending => self.in_place.postpone(now),
            Input::Tick => self.tick(now),
        }
        self.drain()
    }

    fn drain(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.out)
    }

    fn has_links(&self) -> bool {
        self.networks_changed || crate::network::has_links(&self.task)
    }

    fn should_stop(&self) -> bool {
        self.desired >= DesiredState::Shutdown
    }

    fn set_desired(&mut self, desired: DesiredState, hold: Duration, now: Instant) {
        // The desired state only advances, so a late update cannot revive a stopped task.
        if desired > self.desired {
            self.desired = desired;
        }
        self.restart_delay_until = (!hold.is_zero()).then(|| now + hold);
        match self.phase {
            Phase::Ready => self.leave_ready(now),
            Phase::Deferred => self.create(now),
            Phase::Waiting
            | Phase::Refused(_)
            | Phase::Attaching { retry_at: Some(_) }
            | Phase::AwaitingWriters { .. }
                if self.should_stop() =>
            {
                self.end(TaskOutcome::shutdown(None), now);
            }
            Phase::Fetching if self.should_stop() => {
                self.out.push(Output::Cancel);
                self.end(TaskOutcome::shutdown(None), now);
            }
            Phase::PostStart if self.should_stop() => {
                self.out.push(Output::Cancel);
                self.stop(now);
            }
            // A container found running at daemon start has a state below `Starting` until its image has been
            // inspected. It is stopped after that.
            Phase::Up if self.should_stop() && self.report.state >= TaskState::Starting => self.stop(now),
            // The stop signal was changed to SIGKILL, so skip the rest of the grace period.
            Phase::PreStop { .. } | Phase::Stopping { killed: false, .. } if self.stop_signal() == Signal::KILL => {
                self.out.push(Output::Cancel);
                self.kill(now);
            }
            Phase::Gone if self.should_stop() => self.in_place.settle(),
            // The restart delay was cancelled, so no tick will follow. Report the failure now.
            Phase::Refused(ref failure) if self.restart_delay_until.is_none() => {
                let failure = failure.clone();
                self.reject(failure, now);
            }
            Phase::Waiting
            | Phase::Fetching
            | Phase::Refused(_)
            | Phase::Up
            | Phase::Gone
            // Nothing to do now. If a step is running, its result handler checks the desired state.
            | Phase::Creating
            | Phase::Attaching { .. }
            | Phase::AwaitingWriters { .. }
            | Phase::Checking
            | Phase::Starting
            | Phase::PostStart
            | Phase::Withdrawing
            | Phase::PreStop { .. }
            | Phase::Stopping { .. }
            | Phase::Detaching
            | Phase::Removing { .. } => {}
        }
    }

    fn tick(&mut self, now: Instant) {
        match self.phase.clone() {
            Phase::Ready => self.leave_ready(now),
            Phase::Refused(failure) => self.reject(failure, now),
            Phase::Up => {
                if self.attach_retry_at.is_some_and(|at| at <= now) {
                    self.attach_retry_at = None;
                    self.out.push(Output::Do(Step::Attach));
                }
                if let Some(plan) = self.health.as_mut().and_then(|health| health.take_due(now)) {
                    self.out.push(Output::Do(Step::Probe(plan.clone())));
                }
            }
            Phase::PreStop { kill_at } if kill_at <= now => {
                self.out.push(Output::Cancel);
                self.kill(now);
            }
            Phase::Stopping { kill_at, killed } if kill_at <= now => {
                if killed {
                    self.set_status(
                        self.report.state,
                        "is still running after SIGKILL",
                        Some(WaitCode::Stopping),
                    );
                }
                self.kill(now);
            }
            Phase::Removing {
                tried,
                retry_at: Some(at),
            } if at <= now => {
                self.phase = Phase::Removing {
                    tried: tried + 1,
                    retry_at: None,
                };
                self.out.push(Output::Do(Step::Remove));
            }
            Phase::Attaching { retry_at: Some(at) } if at <= now => self.attach(),
            Phase::AwaitingWriters { retry_at: Some(at) } if at <= now => self.check_writers(),
            Phase::Gone if self.in_place.take_due(now) => self.restart(now),
            Phase::Waiting
            | Phase::Deferred
            | Phase::Fetching
            | Phase::Creating
            | Phase::Attaching { .. }
            | Phase::AwaitingWriters { .. }
            | Phase::Checking
            | Phase::Starting
            | Phase::PostStart
            | Phase::Withdrawing
            | Phase::PreStop { .. }
            | Phase::Stopping { .. }
            | Phase::Detaching
            | Phase::Removing { .. }
            | Phase::Gone => {}
        }
    }

    fn kill(&mut self, now: Instant) {
        self.phase = Phase::Stopping {
            kill_at: now + KILL_RETRY_INTERVAL,
            killed: true,
        };
        self.out.push(Output::Do(Step::Signal(Signal::KILL)));
    }

    fn panicked(&mut self, message: &str, now: Instant) {
        if self.phase == Phase::Detaching {
            return self.remove();
        }
        if !matches!(self.phase, Phase::Gone | Phase::Removing { .. }) {
            let failure = Failure::new(format!("internal error while handling the task: {message}"));
            self.end(TaskOutcome::failed(&failure), now);
        }
    }

    fn set_status(&mut self, state: TaskState, message: &str, wait: Option<WaitCode>) {
        let reason = self.failing.as_ref().and_then(StopCause::reason);
        self.set_status_with_reason(state, message, wait, reason);
    }

    fn set_status_with_reason(
        &mut self,
        state: TaskState,
        message: &str,
        wait: Option<WaitCode>,
        reason: Option<TaskReason>,
    ) {
        if state > self.report.state {
            self.report.state = state;
            self.report.at = None;
        }
        message.clone_into(&mut self.report.message);
        self.report.wait = wait;
        if wait != Some(WaitCode::OldTaskStopping) {
            self.report.blocker = None;
        }
        self.report.reason = reason;
        self.post(false);
    }

    fn post(&mut self, durable: bool) {
        self.out.push(Output::Report {
            report: self.report.clone(),
            durable,
        });
    }
}

#[cfg(test)]
mod tests;
