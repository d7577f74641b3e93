//! The interface through which the node's network gives RUN steps egress.
//!
//! The address is reserved before the container is created, because it appears in the container's
//! `/etc/hosts`.

use futures::future::BoxFuture;
use shoal_agent_runtime::ContainerId;
use std::{net::IpAddr, path::PathBuf};

/// Allocates addresses for build steps.
pub trait StepNetwork: Send + Sync {
    /// Reserves an address, waiting until one is free.
    fn reserve(&self) -> BoxFuture<'_, Box<dyn StepAddress>>;
}

/// The address of one step. Dropping it releases the address and the container's interfaces.
pub trait StepAddress: Send {
    fn address(&self) -> IpAddr;
    /// Connects a container that is created but not started. `namespace` is the path of its network
    /// namespace.
    ///
    /// # Errors
    /// Fails if the interface cannot be set up.
    fn attach(&mut self, container: ContainerId, namespace: PathBuf) -> BoxFuture<'_, Result<(), String>>;
}
