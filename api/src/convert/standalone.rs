//! Conversions for standalone containers and stop options.
//!
//! The container status shown to users is assembled by the gRPC service.

use crate::v1;
use shoal_core::{
    containers::ContainerPhase,
    model::{StandaloneSpec, StopOptions},
    transfer::{ExportedContainer, NodeContainers},
};

same_variants!(
    ContainerPhase,
    v1::ContainerPhase,
    Created,
    Running,
    Restarting,
    Exited
);

wire_struct!(StandaloneSpec <=> v1::OwnContainerSpec {
    node,
    listed,
    unless_stopped,
    earlier_tasks,
    awaits_client,
    created_with,
    node_scoped,
});

wire_struct!(infallible StopOptions <=> v1::StopOptions {
    grace <=> grace_ns,
    signal,
});

wire_struct!(NodeContainers <=> v1::NodeContainers {
    networks,
    containers,
});

wire_struct!(ExportedContainer <=> v1::ExportedContainer {
    id,
    spec,
    task,
});
