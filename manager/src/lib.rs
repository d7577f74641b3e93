//! The manager: the member of the replicated control plane that `shoald` runs.
//!
//! The state machine (`shoal_machine`) makes all decisions and performs no I/O. This crate is its I/O layer
//! and owns the sockets, disk and clocks.

pub mod access;
mod acme;
mod alerts;
mod audit;
pub mod authority;
mod autoscaler;
pub mod backup;
pub mod bootstrap;
pub mod crash;
mod dashboard;
mod dedicated;
pub mod driver;
mod floating;
mod hooks;
mod http_client;
mod images;
mod joining;
mod leader_tasks;
pub mod manager;
mod membership;
mod mirrors;
mod node_events;
pub mod problems;
pub mod recover;
pub mod resolver;
pub mod restore;
mod routing;
pub mod server;
pub mod services;
pub mod storage;
pub mod streams;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod transport;
mod volumes;

pub use acme::route_certificates;
pub use audit::audit_socket_call;
pub use bootstrap::{BootstrapConfig, BootstrapError, BootstrappedCluster, PoolsError, RequestedPools};
pub use joining::prepare_joining;
pub use manager::{Manager, ManagerConfig, StartError};
pub use membership::Discovery;
pub use resolver::{ImageResolver, ResolveError, ResolvedImage};
pub use shoal_machine::StopReason;
