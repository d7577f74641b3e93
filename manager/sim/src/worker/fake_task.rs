//! The lifecycle of a task on a fake worker.
//!
//! The worker advances it periodically. Its reports match those of a real worker.

use super::fake_disk::{FakeDisk, VolumeMount};
use crate::{
    counters::{Counters, Fault},
    network::MS,
    operator::{BAD_IMAGE, DEAF_IMAGE, DURATION_VARIABLE, ROUTE_PORT, SLOW_IMAGE},
    rng::Rng,
};
use shoal_core::{
    data::volumes::writers::{self, Writer},
    model::{
        DesiredState, RestartCondition, ServiceId, Slot, TaskId, TaskState, TaskStatus, Timestamp, Wait,
        WaitCode, WallTime, reason_texts::CONTAINER_LOST,
    },
    plan::dispatcher::{TaskAssignment, TaskReport},
};

/// The longest time that a process takes to stop.
const MAX_STOP_TIME: u64 = 6000 * MS;

/// The longest time that a large image takes to download.
const MAX_PULL_TIME: u64 = 5000 * MS;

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
    process: Process,
    mount: Option<VolumeMount>,
    image: String,
    /// When the node has the image.
    pulled_at: u64,
    /// Whether the process listens on the port of the operator's routes.
    pub(crate) is_listening: bool,
    /// How long the process runs, if it ends by itself.
    duration: Option<u64>,
    was_lost: bool,
    /// When the process exits, once it has received its stop signal.
    stops_at: Option<u64>,
    writer: Writer,
    /// The task that keeps this one from starting, because it writes to the same volume.
    pub(super) blocker: Option<TaskId>,
}

/// The work that a task's process does.
#[derive(Clone, Debug)]
pub(crate) struct Process {
    pub(crate) task: TaskId,
    pub(crate) service: ServiceId,
    pub(crate) slot: Slot,
    /// The number of a scheduled job's run, or 0.
    pub(crate) run: u64,
    pub(crate) restart: RestartCondition,
    /// The volume that the process writes to, and its path in the container.
    pub(crate) volume: Option<(String, String)>,
    /// Whether a user started the process by hand.
    pub(crate) is_manual: bool,
}

fn writer(assignment: &TaskAssignment) -> Writer {
    Writer {
        service: assignment.task.service.clone(),
        slot: assignment.task.slot.clone(),
        is_manual: assignment.standalone || assignment.service_lifecycle.run_of.is_some(),
        is_stopping: assignment.task.desired >= DesiredState::Shutdown,
        limits: assignment.writer_limits.clone(),
    }
}

impl FakeTask {
    pub(super) fn new(assignment: &TaskAssignment, hold_until: u64, now: u64) -> Self {
        let task = &assignment.task;
        let container = &assignment.spec.container;
        let duration = container
            .env
            .get(DURATION_VARIABLE)
            .and_then(|text| text.parse::<u64>().ok());
        Self {
            desired: task.desired,
            state: TaskState::Assigned,
            attempt: 0,
            hold_until,
            next_move: now,
            healthy_after: 0,
            network_wait: None,
            process: Process {
                service: task.service.clone(),
                slot: task.slot.clone(),
                run: task.run,
                task: task.id.clone(),
                volume: writers::writable_mounts(container)
                    .next()
                    .map(|(name, mount)| (name.to_owned(), mount.target.clone())),
                is_manual: writer(assignment).is_manual,
                restart: assignment.spec.restart.condition,
            },
            mount: VolumeMount::of(assignment),
            image: container.image.clone(),
            pulled_at: 0,
            is_listening: false,
            duration: duration.map(|milliseconds| milliseconds * MS),
            was_lost: false,
            stops_at: None,
            writer: writer(assignment),
            blocker: None,
        }
    }

    pub(super) fn update(&mut self, assignment: &TaskAssignment, hold_until: u64) {
        (self.desired, self.hold_until) = (assignment.task.desired, hold_until);
        self.writer = writer(assignment);
    }

    /// Returns whether the task is about to start, and must wait for the other one to stop.
    pub(super) fn must_wait_for(&self, other: &Self) -> bool {
        let written = other
            .running_process()
            .and_then(|process| process.volume.as_ref());
        (self.state, self.desired) == (TaskState::Ready, DesiredState::Running)
            && self.process.volume.as_ref().zip(written).is_some_and(
                |((volume, target), (other_volume, other_target))| {
                    volume == other_volume && self.writer.conflicts_with(target, &other.writer, other_target)
                },
            )
    }

    /// Returns whether the process is starting or stopping.
    pub(crate) fn is_in_transition(&self) -> bool {
        self.state == TaskState::Starting || (self.state == TaskState::Running && self.stops_at.is_some())
    }

    pub(super) fn running_process(&self) -> Option<&Process> {
        matches!(self.state, TaskState::Starting | TaskState::Running).then_some(&self.process)
    }

    /// Records that the container did not survive a reboot.
    pub(super) fn lose(&mut self) {
        if self.state >= TaskState::Ready && !self.state.is_terminal() {
            (self.state, self.was_lost) = (TaskState::Failed, true);
        }
    }

    /// Advances the task by one step. Returns true if there is a change to report.
    pub(super) fn advance(
        &mut self,
        now: u64,
        (connected, fails): (bool, bool),
        disk: &mut FakeDisk,
        world: (&mut Rng, &mut Counters),
    ) -> bool {
        let (rng, counters) = world;
        self.next_move = now + rng.between(5 * MS, 250 * MS);
        if self.state.is_terminal() {
            return false;
        }
        if self.desired >= DesiredState::Shutdown {
            return self.stop(now, rng);
        }
        if self.current_network_wait().is_some() {
            // The simulated network problem lasts for one step. Report that it is resolved.
            self.network_wait = None;
            return true;
        }
        let before = (self.state, self.is_listening);
        self.state = match self.state {
            TaskState::New | TaskState::Pending | TaskState::Assigned => TaskState::Accepted,
            TaskState::Accepted => {
                self.network_wait = [WaitCode::NetworkNotReady, WaitCode::PortTaken]
                    .get(rng.index(20))
                    .copied();
                if self.image == SLOW_IMAGE {
                    self.pulled_at = now + rng.between(0, MAX_PULL_TIME);
                }
                TaskState::Preparing
            }
            TaskState::Preparing if now < self.pulled_at => TaskState::Preparing,
            TaskState::Preparing if fails && rng.chance(if self.image == SLOW_IMAGE { 300 } else { 10 }) => {
                TaskState::Rejected
            }
            TaskState::Preparing if self.mount.as_ref().is_none_or(|mount| disk.mount(mount)) => {
                TaskState::Ready
            }
            TaskState::Ready if self.blocker.is_some() => TaskState::Ready,
            TaskState::Ready if self.desired == DesiredState::Running && now >= self.hold_until => {
                self.healthy_after = now + rng.between(0, 400 * MS);
                TaskState::Starting
            }
            TaskState::Starting if fails && self.image == BAD_IMAGE => TaskState::Failed,
            TaskState::Starting if now >= self.healthy_after => TaskState::Running,
            TaskState::Running if fails && rng.chance(6) => self.fail(connected, counters),
            TaskState::Running if self.duration.is_some_and(|it| now >= self.healthy_after + it) => {
                TaskState::Complete
            }
            same => same,
        };
        self.is_listening = self.state == TaskState::Running && !(fails && self.image == DEAF_IMAGE);
        before != (self.state, self.is_listening)
    }

    /// Sends the stop signal, or lets the process exit. A process with data, and one in five others, needs seconds for that.
    fn stop(&mut self, now: u64, rng: &mut Rng) -> bool {
        match self.stops_at {
            Some(at) if now < at => return false,
            Some(_) => self.state = TaskState::Shutdown,
            None => {
                let is_slow = self
                    .running_process()
                    .is_some_and(|process| process.volume.is_some() || rng.chance(200));
                self.stops_at = Some(now + rng.between(0, if is_slow { MAX_STOP_TIME } else { 200 * MS }));
            }
        }
        true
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
        if connected || self.process.restart == RestartCondition::None {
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
            TaskState::Ready if self.blocker.is_some() => Some(WaitCode::OldTaskStopping),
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
                error: matches!(self.state, TaskState::Failed | TaskState::Rejected).then(|| {
                    if self.was_lost {
                        CONTAINER_LOST
                    } else {
                        "simulated failure"
                    }
                    .to_owned()
                }),
                exit_code: (self.state == TaskState::Failed).then_some(1),
                container: (self.state >= TaskState::Ready).then(|| format!("{id}-{}", self.attempt)),
                pid: (self.state == TaskState::Starting).then_some(1),
                at: Timestamp::ZERO,
                wall: WallTime(i64::try_from(now).unwrap_or(0)),
                started: None,
                reason: (self.state == TaskState::Failed && self.was_lost)
                    .then_some(shoal_core::model::TaskReason::ContainerLost),
                oom_kills: 0,
                has_anonymous_volumes: false,
                listening: (self.state == TaskState::Running)
                    .then_some((ROUTE_PORT, self.is_listening))
                    .into_iter()
                    .collect(),
            },
            wait: self.current_network_wait().or(wait).map(|code| Wait {
                code,
                since: Timestamp::ZERO,
                detail: self
                    .blocker
                    .iter()
                    .map(|id| format!("a task ({id}) still writes to its data"))
                    .collect(),
                cause: None,
                blocker: if code == WaitCode::OldTaskStopping {
                    self.blocker.clone()
                } else {
                    None
                },
            }),
        }
    }
}
