//! Conversions for tasks, their states and their wait reasons.
//!
//! An unknown state is an error; it is never mapped to a default.

use super::{
    Malformed,
    devices::{generic_from_wire, generic_to_wire},
    optional, parse_enum, parse_field, parse_optional, repeated, required, same_variants,
};
use crate::v1;
use shoal_core::model::{
    DesiredState, RestartHistory, Slot, StopOptions, Task, TaskState, TaskStatus, Timestamp, Wait, WaitCode,
    WallTime,
};

same_variants!(DesiredState, v1::DesiredState, Ready, Running, Shutdown, Remove);
same_variants!(
    TaskState,
    v1::TaskState,
    New,
    Pending,
    Assigned,
    Accepted,
    Preparing,
    Ready,
    Starting,
    Running,
    Complete,
    Shutdown,
    Failed,
    Rejected,
    Remove,
    Orphaned,
);
same_variants!(
    WaitCode,
    v1::WaitCode,
    Unscheduled,
    NoReadyNode,
    InsufficientResources,
    ConstraintUnmet,
    HostPortTaken,
    MaxReplicasReached,
    VolumeNode,
    NodeNotTaken,
    RestartDelay,
    Dependency,
    OldTaskStopping,
    Unhealthy,
    Hook,
    ImagePull,
    NoAddress,
    PortTaken,
    NetworkNotReady,
    Stopping,
);

impl From<Task> for v1::Task {
    fn from(task: Task) -> Self {
        Self {
            id: task.id.to_string(),
            meta: Some(task.meta.into()),
            service: task.service.to_string(),
            revision: task.revision,
            slot: Some(task.slot.into()),
            node: task.node.map(|id| id.to_string()),
            attachments: task.attachments.into_iter().map(Into::into).collect(),
            generic: generic_to_wire(task.generic),
            network_container: task.network_container,
            desired: v1::DesiredState::from(task.desired).into(),
            status: Some(task.status.into()),
            not_before: task.not_before.map(|at| at.0),
            restarts: Some(task.restarts.into()),
            wait: task.wait.map(Into::into),
            sequence: task.sequence,
            stop: Some(task.stop)
                .filter(|stop| *stop != StopOptions::default())
                .map(Into::into),
        }
    }
}

impl TryFrom<v1::Task> for Task {
    type Error = Malformed;

    fn try_from(task: v1::Task) -> Result<Self, Malformed> {
        Ok(Self {
            id: parse_field(&task.id, "id")?,
            meta: task.meta.unwrap_or_default().into(),
            service: parse_field(&task.service, "service")?,
            revision: task.revision,
            slot: required(task.slot, "slot")?,
            node: parse_optional(task.node.as_deref(), "node")?,
            attachments: repeated(task.attachments, "attachments")?,
            generic: generic_from_wire(task.generic, "generic")?,
            network_container: task.network_container,
            desired: parse_enum::<v1::DesiredState, _>(task.desired, "desired")?,
            status: required(task.status, "status")?,
            not_before: task.not_before.map(Timestamp),
            sequence: task.sequence,
            restarts: task.restarts.unwrap_or_default().into(),
            wait: optional(task.wait, "wait")?,
            stop: task.stop.unwrap_or_default().into(),
        })
    }
}

impl From<RestartHistory> for v1::Restarts {
    fn from(restarts: RestartHistory) -> Self {
        Self {
            count: restarts.count,
            streak: restarts.streak,
            recent: restarts.recent.into_iter().map(|at| at.0).collect(),
        }
    }
}

impl From<v1::Restarts> for RestartHistory {
    fn from(restarts: v1::Restarts) -> Self {
        Self {
            count: restarts.count,
            streak: restarts.streak,
            recent: restarts.recent.into_iter().map(Timestamp).collect(),
        }
    }
}

impl From<Slot> for v1::Slot {
    fn from(slot: Slot) -> Self {
        let slot = match slot {
            Slot::Replica(number) => v1::slot::Slot::Replica(number),
            Slot::Node(id) => v1::slot::Slot::Node(id.to_string()),
        };
        Self { slot: Some(slot) }
    }
}

impl TryFrom<v1::Slot> for Slot {
    type Error = Malformed;

    fn try_from(slot: v1::Slot) -> Result<Self, Malformed> {
        match slot.slot {
            Some(v1::slot::Slot::Replica(number)) => Ok(Self::Replica(number)),
            Some(v1::slot::Slot::Node(id)) => Ok(Self::Node(parse_field(&id, "node")?)),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}

impl From<TaskStatus> for v1::TaskStatus {
    fn from(status: TaskStatus) -> Self {
        Self {
            state: v1::TaskState::from(status.state).into(),
            attempt: status.attempt,
            message: status.message,
            error: status.error,
            exit_code: status.exit_code,
            container: status.container,
            pid: status.pid,
            at: status.at.0,
            wall: status.wall.0,
            started: status.started.map(|at| at.0),
        }
    }
}

impl TryFrom<v1::TaskStatus> for TaskStatus {
    type Error = Malformed;

    fn try_from(status: v1::TaskStatus) -> Result<Self, Malformed> {
        Ok(Self {
            state: parse_enum::<v1::TaskState, _>(status.state, "state")?,
            attempt: status.attempt,
            message: status.message,
            error: status.error,
            exit_code: status.exit_code,
            container: status.container,
            pid: status.pid,
            at: Timestamp(status.at),
            wall: WallTime(status.wall),
            started: status.started.map(Timestamp),
        })
    }
}

impl From<Wait> for v1::Wait {
    fn from(wait: Wait) -> Self {
        Self {
            code: v1::WaitCode::from(wait.code).into(),
            since: wait.since.0,
            detail: wait.detail,
        }
    }
}

impl TryFrom<v1::Wait> for Wait {
    type Error = Malformed;

    fn try_from(wait: v1::Wait) -> Result<Self, Malformed> {
        Ok(Self {
            code: parse_enum::<v1::WaitCode, _>(wait.code, "code")?,
            since: Timestamp(wait.since),
            detail: wait.detail,
        })
    }
}
