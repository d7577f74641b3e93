//! The lifecycle of a task on a fake worker.
//!
//! The worker advances it periodically. Its reports match those of a real worker.

use crate::{
    counters::{Counters, Fault},
    network::MS,
    rng::Rng,
};
use shoal_core::{
    dispatcher::TaskReport,
    model::{DesiredState, TaskId, TaskState, TaskStatus, Timestamp, Wait, WaitCode, WallTime},
};

#[derive(Clone, Debug)]
pub(crate) struct FakeTask {
    pub(crate) desired: DesiredState,
    pub(crate) state: TaskState,
    attempt: u32,
    pub(super) hold_until: u64,
    pub(super) next_move: u64,
    healthy_after: u64,
    /// The network problem that the task has or will have.
    network_wait: Option<WaitCode>,
}

impl FakeTask {
    pub(super) fn new(desired: DesiredState, hold_until: u64, now: u64) -> Self {
        Self {
            desired,
            state: TaskState::Assigned,
            attempt: 0,
            hold_until,
            next_move: now,
            healthy_after: 0,
            network_wait: None,
        }
    }

    /// Advances the task by one step. Returns true if there is a change to report.
    pub(super) fn advance(
        &mut self,
        now: u64,
        connected: bool,
        fails: bool,
        world: (&mut Rng, &mut Counters),
    ) -> bool {
        let (rng, counters) = world;
        self.next_move = now + rng.between(5 * MS, 250 * MS);
        if self.state.is_terminal() {
            return false;
        }
        if self.desired >= DesiredState::Shutdown {
            // Stopping takes a while.
            if rng.chance(400) {
                self.state = TaskState::Shutdown;
            }
            return true;
        }
        if self.current_network_wait().is_some() {
            // The simulated network problem lasts for one step. Report that it is resolved.
            self.network_wait = None;
            return true;
        }
        let before = self.state;
        self.state = match self.state {
            TaskState::New | TaskState::Pending | TaskState::Assigned => TaskState::Accepted,
            TaskState::Accepted => {
                self.network_wait = [WaitCode::NetworkNotReady, WaitCode::PortTaken]
                    .get(rng.index(20))
                    .copied();
                TaskState::Preparing
            }
            TaskState::Preparing if fails && rng.chance(10) => TaskState::Rejected,
            TaskState::Preparing => TaskState::Ready,
            TaskState::Ready if self.desired == DesiredState::Running && now >= self.hold_until => {
                self.healthy_after = now + rng.between(0, 400 * MS);
                TaskState::Starting
            }
            TaskState::Starting if now >= self.healthy_after => TaskState::Running,
            TaskState::Running if fails && rng.chance(6) => self.fail(connected, counters),
            same => same,
        };
        before != self.state
    }

    /// Returns the network problem if the task is in the state in which a real worker reports it.
    fn current_network_wait(&self) -> Option<WaitCode> {
        match (self.state, self.network_wait?) {
            (TaskState::Preparing, WaitCode::NetworkNotReady) | (TaskState::Running, WaitCode::PortTaken) => {
                self.network_wait
            }
            _ => None,
        }
    }

    fn fail(&mut self, connected: bool, counters: &mut Counters) -> TaskState {
        counters.fault(Fault::TaskFailed);
        if connected {
            return TaskState::Failed;
        }
        // Without a manager to create a replacement, the task restarts in place.
        counters.fault(Fault::RestartedInPlace);
        self.attempt += 1;
        TaskState::Starting
    }

    pub(super) fn report(&self, id: &TaskId, now: u64) -> TaskReport {
        let wait = match self.state {
            TaskState::Preparing => Some(WaitCode::ImagePull),
            TaskState::Starting if self.healthy_after.is_multiple_of(2) => Some(WaitCode::Hook),
            TaskState::Starting => Some(WaitCode::Unhealthy),
            _ => None,
        };
        TaskReport {
            task: id.clone(),
            status: TaskStatus {
                state: self.state,
                attempt: self.attempt,
                message: String::new(),
                error: matches!(self.state, TaskState::Failed | TaskState::Rejected)
                    .then(|| "simulated failure".to_owned()),
                exit_code: (self.state == TaskState::Failed).then_some(1),
                container: None,
                pid: (self.state == TaskState::Starting).then_some(1),
                at: Timestamp::ZERO,
                wall: WallTime(i64::try_from(now).unwrap_or(0)),
                started: None,
            },
            wait: self.current_network_wait().or(wait).map(|code| Wait {
                code,
                since: Timestamp::ZERO,
                detail: String::new(),
            }),
        }
    }
}
