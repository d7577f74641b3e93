//! Conversions for standalone containers and stop options.
//!
//! The container status shown to users is assembled by the gRPC service.

use crate::v1;
use shoal_core::{
    model::{StandaloneSpec, StopOptions, containers::ContainerPhase, task::shown_exit_code},
    store::transfer::{ExportedContainer, NodeContainers},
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

impl v1::OwnContainer {
    /// Returns the exit code that a wait reports once it has ended with this state.
    pub fn awaited_exit_code(&self) -> i32 {
        const KILLED: i32 = 128 + 9;
        let has_run = self.started_at > 0;
        // Removing a running container kills it without recording an exit code.
        let killed = (has_run && self.removed).then_some(KILLED);
        shown_exit_code(self.exit_code.or(killed), has_run)
    }
}

impl v1::NodeContainers {
    /// Encodes the message for storage. An empty message has no bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        prost::Message::encode_to_vec(self)
    }

    /// Decodes the result of `to_bytes`.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, prost::DecodeError> {
        prost::Message::decode(bytes)
    }
}
