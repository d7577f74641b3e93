//! The image store of one node: registries, archives, layers, and the snapshots that containers run on.
//!
//! [`image::Images`] is the entry point. The runtime gets root file systems from [`snapshot`], and the builder
//! commits layers through [`building`]. This crate starts no containers and knows nothing about services,
//! tasks or clusters.

mod archive;
pub mod building;
pub mod content;
mod error_chain;
#[cfg(test)]
mod fixtures;
pub mod image;
mod registry;
pub mod reopening;
pub mod rootless;
pub mod sled_sync;
pub mod snapshot;
mod sys;
pub mod unpack;

pub use error_chain::error_chain;
