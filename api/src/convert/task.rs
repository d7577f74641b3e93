//! Conversions for tasks, their states and their wait reasons.
//!
//! An unknown state is an error; it is never mapped to a default.

use super::{
    Malformed, Wire,
    codecs::{OmitDefault, OrDefault, UnknownIsNone},
    decode,
};
use crate::v1;
use shoal_core::model::{
    DesiredState, RestartHistory, Slot, Task, TaskReason, TaskState, TaskStatus, Wait, WaitCause, WaitCode,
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
same_variants!(WaitCause, v1::WaitCause, NodeLost, ScaledToZero, Replaced);
same_variants!(
    TaskReason,
    v1::TaskReason,
    ContainerLost,
    NodeShutdown,
    KilledByUser,
    OutOfMemory,
    Unhealthy,
    CheckPassing,
    CheckFailing,
    CheckPending,
    Paused
);

wire_struct!(Task <=> v1::Task {
    id,
    meta with OrDefault,
    service,
    revision,
    slot,
    node,
    attachments,
    generic,
    network_container,
    desired,
    status,
    not_before,
    sequence,
    restarts with OrDefault,
    wait,
    stop with OmitDefault,
    run,
    dismissed,
    is_provisional,
});

wire_struct!(RestartHistory <=> v1::Restarts {
    count,
    streak,
    recent,
});

wire_struct!(TaskStatus <=> v1::TaskStatus {
    state,
    attempt,
    message,
    error,
    exit_code,
    container,
    pid,
    at,
    wall,
    started,
    reason with UnknownIsNone,
    oom_kills,
    has_anonymous_volumes,
    listening,
});

wire_struct!(Wait <=> v1::Wait {
    code,
    since,
    detail,
    cause with UnknownIsNone,
    blocker,
} with InSentences);

wire_message!(Slot <=> v1::Slot);

impl Wire<v1::Slot> for Slot {
    type Error = Malformed;

    fn into_wire(self) -> v1::Slot {
        let slot = match self {
            Self::Replica(number) => v1::slot::Slot::Replica(number),
            Self::Node(id) => v1::slot::Slot::Node(id.into_wire()),
        };
        v1::Slot { slot: Some(slot) }
    }

    fn from_wire(wire: v1::Slot) -> Result<Self, Malformed> {
        match wire.slot {
            Some(v1::slot::Slot::Replica(number)) => Ok(Self::Replica(number)),
            Some(v1::slot::Slot::Node(id)) => decode(id, "node").map(Self::Node),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}
