//! The parts of a standalone container's `HostConfig` that `shoal inspect` also shows for services.
//!
//! The rest of `HostConfig` is only used by `shoal-docker`, and is handled there.

pub mod block_io;
pub mod devices;
