//! The gRPC API and the replicated storage format: generated stubs, conversions to core's model types, and
//! TLS identities.
//!
//! Used by the manager, the worker, the node and the CLI. Other crates use the messages, clients and servers
//! in `v1` and convert at their boundary. Only `call` opens connections; nothing in this crate listens.

pub mod access;
pub mod audit;
pub mod batch;
pub mod buildkit;
pub mod call;
pub mod convert;
pub mod forward;
pub mod identity;
pub mod limits;
pub mod logs;
mod redact;
pub mod review;
pub mod storage;
pub mod stubs;
pub mod usage;
pub mod v1;
