//! Conversions for standalone containers and stop options.
//!
//! The container status shown to users is assembled by the gRPC service.

use super::{Malformed, nanos, parse_field, same_variants};
use crate::v1;
use shoal_core::{
    containers::ContainerPhase,
    model::{StandaloneSpec, StopOptions},
};
use std::time::Duration;

same_variants!(
    ContainerPhase,
    v1::ContainerPhase,
    Created,
    Running,
    Restarting,
    Exited
);

impl From<StandaloneSpec> for v1::OwnContainerSpec {
    fn from(standalone: StandaloneSpec) -> Self {
        Self {
            node: standalone.node.to_string(),
            listed: standalone.listed,
            unless_stopped: standalone.unless_stopped,
            earlier_tasks: standalone.earlier_tasks,
            awaits_client: standalone.awaits_client,
            created_with: standalone.created_with,
        }
    }
}

impl TryFrom<v1::OwnContainerSpec> for StandaloneSpec {
    type Error = Malformed;

    fn try_from(standalone: v1::OwnContainerSpec) -> Result<Self, Malformed> {
        Ok(Self {
            node: parse_field(&standalone.node, "node")?,
            listed: standalone.listed,
            unless_stopped: standalone.unless_stopped,
            earlier_tasks: standalone.earlier_tasks,
            awaits_client: standalone.awaits_client,
            created_with: standalone.created_with,
        })
    }
}

impl From<StopOptions> for v1::StopOptions {
    fn from(stop: StopOptions) -> Self {
        Self {
            grace_ns: stop.grace.map(nanos),
            signal: stop.signal,
        }
    }
}

impl From<v1::StopOptions> for StopOptions {
    fn from(stop: v1::StopOptions) -> Self {
        Self {
            grace: stop.grace_ns.map(Duration::from_nanos),
            signal: stop.signal,
        }
    }
}
