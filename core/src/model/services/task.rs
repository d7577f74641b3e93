//! A task: one placement of a service's slot on a node, and its status.
//!
//! Managers write the states up to `assigned`, and the worker those from `accepted` on. A restart normally
//! creates a new task. Only a worker that cannot reach any manager restarts the same task, which increments
//! `attempt`. Within an attempt the state never moves backwards, and terminal states are final, so reports
//! are ordered by (attempt, state).

use crate::model::{
    Attachment, GenericResources, Meta, NodeId, RevisionKey, ServiceId, StopOptions, TaskId, Timestamp, Wait,
    WaitCause, WaitCode, WallTime,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub id: TaskId,
    pub meta: Meta,
    pub service: ServiceId,
    /// The revision's number within the service. A running task moves to a revision that has the same container.
    pub revision: u64,
    pub slot: Slot,
    /// Set once, by the scheduler. A global service's task is created with it.
    pub node: Option<NodeId>,
    /// The task's addresses, in the order of the revision's networks. Allocated at creation, or once
    /// addresses become free.
    pub attachments: Vec<Attachment>,
    /// The generic resources assigned together with the node.
    pub generic: GenericResources,
    /// The container of another service whose network, PID or IPC namespace the task shares. Assigned
    /// together with the node.
    pub network_container: Option<String>,
    /// Written only by managers. It moves backwards only when a [disconnected](Self::is_disconnected) task is adopted.
    pub desired: DesiredState,
    pub status: TaskStatus,
    /// End of the restart delay. Until then the task is held at `ready`.
    pub not_before: Option<Timestamp>,
    /// Position among the slot's tasks, starting at 1. The newest task has the highest.
    pub sequence: u64,
    /// The slot's restart history up to this task. Reset by a new revision.
    pub restarts: RestartHistory,
    /// What the task is waiting for, if anything.
    pub wait: Option<Wait>,
    /// Overrides of the revision's stop signal and grace period.
    pub stop: StopOptions,
    /// The number of a scheduled job's run, or 0.
    #[serde(default)]
    pub run: u64,
    /// Set when a user stops or starts the service. The slot then gets another task whatever the restart policy is, and
    /// neither this task nor an earlier one satisfies a dependency.
    #[serde(default)]
    pub dismissed: bool,
    /// Set if the task got its node while its predecessor still held the host ports, reservations or address that it needs.
    /// Until it may start, the node only fetches its image and files.
    #[serde(default)]
    pub is_provisional: bool,
}

impl Task {
    pub fn revision_key(&self) -> RevisionKey {
        RevisionKey {
            service: self.service.clone(),
            number: self.revision,
        }
    }

    /// Returns whether the task has nothing to do, because the service whose namespaces it shares is scaled to zero.
    pub fn is_dormant(&self) -> bool {
        self.status.state == TaskState::New && self.wait_cause() == Some(WaitCause::ScaledToZero)
    }

    /// Returns whether the task was abandoned because its node is lost. Its end is not reported until the node returns.
    pub fn is_abandoned(&self) -> bool {
        self.desired > DesiredState::Running && self.wait_cause() == Some(WaitCause::NodeLost)
    }

    fn wait_cause(&self) -> Option<WaitCause> {
        self.wait.as_ref()?.cause
    }

    /// Returns whether the task's process runs, its `post_start` hooks are done, and it has not been healthy yet.
    pub fn awaits_health(&self) -> bool {
        self.status.state == TaskState::Starting
            && self
                .wait
                .as_ref()
                .is_some_and(|wait| wait.code == WaitCode::Unhealthy)
    }

    /// Returns whether the task runs, and has passed its health check if it has one.
    pub fn is_healthy(&self) -> bool {
        let is_unproven = matches!(
            self.status.reason,
            Some(TaskReason::CheckPending | TaskReason::CheckFailing)
        );
        self.status.state == TaskState::Running && !is_unproven
    }

    /// Returns whether the task has lost its slot only because its node went down. The node is not asked to stop such a
    /// task, so it can be adopted.
    ///
    /// A requested stop has the wait code `Stopping`. A disconnected task has `NodeNotTaken`, or `NoReadyNode` once its
    /// connections are closed.
    pub fn is_disconnected(&self) -> bool {
        self.desired == DesiredState::Shutdown
            && matches!(
                self.wait_code(),
                Some(WaitCode::NodeNotTaken | WaitCode::NoReadyNode)
            )
    }

    /// Returns the desired state that the task's node receives. It never moves backwards.
    pub fn requested_state(&self) -> DesiredState {
        if self.is_disconnected() {
            DesiredState::Running
        } else {
            self.desired
        }
    }

    /// Returns whether the task's stop has not been requested. A disconnected task still needs what its revision uses.
    pub fn is_wanted(&self) -> bool {
        self.requested_state() <= DesiredState::Running
    }

    /// Returns whether the task should run, and any outage of its node is still being waited out. Other nodes then keep their
    /// connections to it.
    pub(crate) fn is_expected_to_run(&self) -> bool {
        self.requested_state() == DesiredState::Running && self.wait_code() != Some(WaitCode::NoReadyNode)
    }

    pub(crate) fn wait_code(&self) -> Option<WaitCode> {
        self.wait.as_ref().map(|wait| wait.code)
    }

    /// Returns whether the task was never sent to a node.
    pub(crate) fn is_unassigned(&self) -> bool {
        self.status.state < TaskState::Assigned
    }
}

/// A slot's restart history, passed from each task to the next for the restart policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartHistory {
    /// Number of restarts after a task exited on its own.
    pub count: u32,
    /// Number of consecutive tasks that exited soon after starting. Determines the backoff delay.
    pub streak: u32,
    /// Times of the latest restarts, oldest first. Kept only if the policy has a window.
    pub recent: Vec<Timestamp>,
}

/// A replica's identity across tasks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Slot {
    /// A replica number, starting at 1.
    Replica(u32),
    /// A global service has one slot per node.
    Node(NodeId),
}

/// The state that the managers want a task to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DesiredState {
    /// Pulled and created, not started.
    Ready,
    Running,
    /// Stopped, kept as history.
    Shutdown,
    /// Stopped and deleted.
    Remove,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStatus {
    pub state: TaskState,
    /// Number of times the worker has restarted this task itself, while no manager was reachable.
    pub attempt: u32,
    /// A user-facing description of the current activity.
    pub message: String,
    /// Why the task failed or was rejected.
    pub error: Option<String>,
    pub exit_code: Option<i32>,
    pub container: Option<String>,
    pub pid: Option<u32>,
    /// When the state was reached: `at` in the managers' cluster time, `wall` on the reporter's clock.
    pub at: Timestamp,
    pub wall: WallTime,
    /// When the task was first seen running. Set by the managers.
    pub started: Option<Timestamp>,
    /// Why the task is in its state, if a decision depends on that.
    #[serde(default)]
    pub reason: Option<TaskReason>,
    /// The number of processes of this attempt that the kernel has killed for memory while it ran.
    #[serde(default)]
    pub oom_kills: u32,
    /// Whether the container has anonymous volumes that its replica keeps. Its image may declare them.
    #[serde(default)]
    pub has_anonymous_volumes: bool,
    /// Whether the process listens, for each TCP port to which a route or a published port leads. A node of 0.4 reports none.
    #[serde(default)]
    pub listening: BTreeMap<u16, bool>,
}

impl TaskStatus {
    /// Returns whether the task ever had a process. A short-lived one may exit before it is reported as running,
    /// leaving only its pid.
    pub fn has_run(&self) -> bool {
        self.pid.is_some() || self.started.is_some() || self.state == TaskState::Running
    }

    /// Returns the [exit code that users see](shown_exit_code).
    pub fn shown_exit_code(&self) -> i32 {
        shown_exit_code(self.exit_code, self.state.is_terminal() && self.has_run())
    }
}

/// Returns the exit code that users see where a number is required. A process that has ended without a recorded code, for
/// example because its node lost power, has not succeeded. It gets 255, as in Docker.
pub fn shown_exit_code(recorded: Option<i32>, has_ended: bool) -> i32 {
    recorded.unwrap_or(if has_ended { 255 } else { 0 })
}

/// A reason for a task's state on which the managers act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskReason {
    /// The container did not survive a reboot or `shoald down`.
    ContainerLost,
    /// The task exited within its grace period while its node shut down.
    NodeShutdown,
    /// A user has sent a terminating signal to a standalone container. The restart policy does not apply.
    KilledByUser,
    OutOfMemory,
    /// The task is stopping, or has stopped, because it failed its health check.
    Unhealthy,
    /// A container that is not stopped for failing its health check passes it.
    CheckPassing,
    /// Such a container fails its health check, and keeps running.
    CheckFailing,
    /// A container that keeps its files runs, and its health check has no result yet.
    CheckPending,
    /// The container's processes are frozen.
    Paused,
}

/// How far a task has come; ordered.
///
/// ```text
/// new → pending → assigned → accepted → preparing → ready → starting → running
///   └────────┴─────────┴──────────┴─────────┴─────────┴────────┴─────────┴→ complete | shutdown | failed
///                                                                           | rejected | remove | orphaned
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    New,
    Pending,
    Assigned,
    Accepted,
    Preparing,
    Ready,
    Starting,
    Running,
    /// Exited on its own with code 0.
    Complete,
    /// Stopped on request.
    Shutdown,
    /// Exited with an error.
    Failed,
    /// Could not be started.
    Rejected,
    /// Its service was removed.
    Remove,
    /// Its node has been down for so long that the task's state is unknown.
    Orphaned,
}

impl TaskState {
    pub fn is_terminal(self) -> bool {
        self > Self::Running
    }

    /// Returns the name used in Docker's API and in `service ps`.
    pub fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Pending => "pending",
            Self::Assigned => "assigned",
            Self::Accepted => "accepted",
            Self::Preparing => "preparing",
            Self::Ready => "ready",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Shutdown => "shutdown",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Remove => "remove",
            Self::Orphaned => "orphaned",
        }
    }
}
