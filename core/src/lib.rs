//! The pure half of Shoal: nouns, the replicated store, and every decision the managers take.
//!
//! Called by the manager's machine, by the worker's reconciler and by the compose reader. Nothing here
//! reads a clock, a file, a socket or a random source: time, ids and input are arguments, so that a run
//! can be replayed and the same state always gives the same bytes.

pub mod allocator;
pub mod check;
pub mod constraint;
pub mod containers;
pub mod dependencies;
pub mod devices;
pub mod differences;
pub mod dispatcher;
pub mod events;
pub mod explain;
pub mod host_paths;
pub mod limits;
pub mod liveness;
mod log_pattern;
pub mod model;
pub mod node_identity;
mod orchestrator;
mod placeholders;
pub mod planner;
mod reaper;
pub mod refusal;
pub mod registry;
pub mod request;
pub mod resolve;
pub mod restart;
mod rollback;
mod scheduler;
pub mod seccomp;
pub mod stack_history;
pub mod store;
mod updater;
pub mod validate;
mod volumes;
pub mod waiting;
pub mod written;

pub use log_pattern::{PatternError, log_pattern};
pub use reaper::ORPHAN_AFTER;
