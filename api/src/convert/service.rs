//! Conversions for services, revisions and task specs.
//!
//! Specs are validated by core.

use super::{
    Malformed, Wire,
    codecs::{OmitDefault, OrDefault, UnknownIsNone, UnspecifiedIsDefault},
};
use crate::v1;
use shoal_core::model::{
    Completion, Dependency, EndpointMode, FailureAction, Mode, Outcome, PendingAction, PendingChange,
    Placement, PortMode, Preference, PreviousRelease, PreviousSpec, Protocol, PublishedPort, ReleaseStatus,
    Removal, RestartCondition, RestartPolicy, Revision, RevisionKey, RollbackOrigin, Service, ServiceSpec,
    StartCondition, TaskSpec, UpdateConfig, UpdateOrder, UpdateState, UpdateStatus, UsedData, VolumeNode,
};

same_variants!(RestartCondition, v1::RestartCondition, None, OnFailure, Any);
same_variants!(FailureAction, v1::FailureAction, Pause, Continue, Rollback);
same_variants!(UpdateOrder, v1::UpdateOrder, StopFirst, StartFirst);
same_variants!(
    UpdateState,
    v1::UpdateState,
    Updating,
    Paused,
    Completed,
    RollingBack,
    RollbackPaused,
    RolledBack
);
same_variants!(RollbackOrigin, v1::RollbackOrigin, User, Updater);
same_variants!(Outcome, v1::Outcome, Unproven, Failed, Good);
same_variants!(StartCondition, v1::StartCondition, Started, Healthy, Completed);
same_variants!(Protocol, v1::Protocol, Tcp, Udp, Sctp);
same_variants!(PortMode, v1::PortMode, Host, Ingress);
same_variants!(EndpointMode, v1::EndpointMode, Vip, DnsRoundRobin);

wire_struct!(Service <=> v1::Service {
    id,
    meta with OrDefault,
    spec,
    revision,
    stack,
    endpoint with OrDefault,
    update,
    payloads,
    awaits_dependencies,
    previous_revision,
    volume_nodes,
    removal,
    previous_spec,
    automation with OmitDefault,
    pending,
    release with OmitDefault,
});

wire_struct!(ReleaseStatus <=> v1::ReleaseStatus {
    previous,
    deploy,
    code,
    is_withdrawn,
});

wire_struct!(PreviousRelease <=> v1::PreviousRelease {
    revision,
    moved_routes,
});

wire_struct!(PendingChange <=> v1::PendingChange {
    action,
    stop with OrDefault,
    after,
    since,
});

same_variants!(PendingAction, v1::PendingAction, Stop, Restart, Roll, RollBack);

wire_struct!(PreviousSpec <=> v1::PreviousSpec {
    revision,
    labels,
    mode,
    ports,
    endpoint_mode,
    update,
    rollback,
    docker_spec,
    publish_from,
} with InLabels for lifecycle);

wire_struct!(VolumeNode <=> v1::VolumeNode {
    node,
    volumes,
});

wire_struct!(Removal <=> v1::Removal {
    after,
    until,
});

wire_struct!(ServiceSpec <=> v1::ServiceSpec {
    name,
    labels,
    mode,
    task,
    ports,
    endpoint_mode with UnspecifiedIsDefault,
    update,
    rollback with OrDefault,
    depends_on,
    own,
    docker_spec,
    routing with OmitDefault,
    automation with OmitDefault,
} with InLabels for lifecycle);

wire_struct!(Dependency <=> v1::Dependency {
    service,
    condition,
    restart,
});

wire_struct!(TaskSpec <=> v1::TaskSpec {
    container,
    networks,
    reservations with OrDefault,
    generic_reservations,
    placement,
    restart,
    force_update,
});

wire_struct!(Placement <=> v1::Placement {
    constraints,
    preferences,
    max_replicas_per_node,
    platforms,
    selected_platforms,
});

wire_struct!(RestartPolicy <=> v1::RestartPolicy {
    condition,
    delay <=> delay_ns,
    max_attempts,
    window <=> window_ns,
});

wire_struct!(UpdateConfig <=> v1::UpdateConfig {
    parallelism,
    delay <=> delay_ns,
    monitor <=> monitor_ns,
    failure_action,
    max_failure_ratio_permille,
    order,
});

wire_struct!(UpdateStatus <=> v1::UpdateStatus {
    state,
    message,
    revision,
    since,
    started_at,
    finished_at,
    monitor_until,
    canary,
    moved_routes,
    rollback_origin with UnknownIsNone,
    blocked,
} with InSentences);

wire_struct!(PublishedPort <=> v1::PublishedPort {
    target,
    published,
    published_last,
    protocol,
    mode,
    host_ip,
});

wire_struct!(RevisionKey <=> v1::RevisionKey {
    service,
    number,
});

wire_struct!(Revision <=> v1::Revision {
    key,
    meta with OrDefault,
    task,
    ports,
    networks,
    payloads,
    docker_spec,
    publish_from,
    outcome with OmitDefault,
    completion,
});

wire_struct!(Completion <=> v1::Completion {
    data,
});

wire_struct!(UsedData <=> v1::UsedData {
    name,
    id,
});

/// Converts the `mode` oneof of a message.
macro_rules! wire_mode {
    ($message:ident) => {
        impl Wire<Option<v1::$message::Mode>> for Mode {
            type Error = Malformed;

            fn into_wire(self) -> Option<v1::$message::Mode> {
                use v1::$message::Mode as WireMode;
                Some(match self {
                    Self::Replicated { replicas } => WireMode::Replicated(v1::ReplicatedMode { replicas }),
                    Self::Global => WireMode::Global(v1::GlobalMode {}),
                    Self::ReplicatedJob {
                        completions,
                        concurrent,
                    } => WireMode::ReplicatedJob(v1::ReplicatedJobMode {
                        completions,
                        concurrent,
                    }),
                    Self::GlobalJob => WireMode::GlobalJob(v1::GlobalJobMode {}),
                })
            }

            fn from_wire(wire: Option<v1::$message::Mode>) -> Result<Self, Malformed> {
                use v1::$message::Mode as WireMode;
                match wire {
                    Some(WireMode::Replicated(mode)) => Ok(Self::Replicated {
                        replicas: mode.replicas,
                    }),
                    Some(WireMode::Global(_)) => Ok(Self::Global),
                    Some(WireMode::ReplicatedJob(mode)) => Ok(Self::ReplicatedJob {
                        completions: mode.completions,
                        concurrent: mode.concurrent,
                    }),
                    Some(WireMode::GlobalJob(_)) => Ok(Self::GlobalJob),
                    None => Err(Malformed::new("", "is missing, or the sender is newer")),
                }
            }
        }
    };
}

wire_mode!(service_spec);
wire_mode!(previous_spec);

impl Wire<v1::Preference> for Preference {
    type Error = Malformed;

    fn into_wire(self) -> v1::Preference {
        let Self::Spread(label) = self;
        v1::Preference {
            preference: Some(v1::preference::Preference::Spread(label)),
        }
    }

    fn from_wire(wire: v1::Preference) -> Result<Self, Malformed> {
        match wire.preference {
            Some(v1::preference::Preference::Spread(label)) => Ok(Self::Spread(label)),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}
