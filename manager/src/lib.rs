//! A manager: the replicated control plane's member that `shoald` runs.
//!
//! The machine (`shoal_machine`) decides everything without touching the world. This is the shell around it, which owns
//! sockets, disk and clocks.

pub mod access;
pub mod authority;
pub mod crash;
pub mod driver;
pub mod found;
mod images;
mod joining;
pub mod manager;
mod membership;
mod node_events;
pub mod recover;
pub mod resolver;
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

pub use found::{FoundConfig, FoundError, Founded, PoolsAsked, PoolsError};
pub use joining::prepare_joining;
pub use manager::{Manager, ManagerConfig, StartError};
pub use membership::Discovery;
pub use resolver::{ImageResolver, ResolveError, ResolvedImage};
pub use shoal_machine::StopReason;
