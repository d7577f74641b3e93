//! The manager: the member of the replicated control plane that `shoald` runs.
//!
//! The state machine (`shoal_machine`) makes all decisions and performs no I/O. This crate is its I/O layer
//! and owns the sockets, disk and clocks.

pub mod access;
mod audit;
pub mod authority;
pub mod bootstrap;
pub mod crash;
mod dashboard;
mod dedicated;
pub mod driver;
mod http_client;
mod images;
mod joining;
pub mod leader;
pub mod manager;
mod node_events;
mod node_history;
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

pub use audit::audit_socket_call;
pub use bootstrap::{BootstrapConfig, BootstrapError, BootstrappedCluster, PoolsError, RequestedPools};
pub use joining::prepare_joining;
pub use leader::acme::route_certificates;
pub use leader::membership::Discovery;
pub use manager::{Manager, ManagerConfig, StartError};
pub use resolver::{ImageResolver, ResolveError, ResolvedImage};
pub use shoal_machine::StopReason;
