//! The pure core of Shoal: model types, the replicated store, and all decisions that managers make.
//!
//! Used by the manager's state machine, the worker's reconciler and the compose loader. This crate performs
//! no I/O and has no clock or random source. Time, ids and input are arguments, so a run can be replayed and
//! the same state always produces the same bytes.

pub mod data;
pub mod model;
pub mod plan;
pub mod report;
pub mod request;
pub mod review;
pub mod routing;
pub mod store;

pub use plan::reaper::ORPHAN_AFTER;
pub use report::error_chain::error_chain;
pub use report::log_pattern::{MAX_LOG_CONTEXT, PatternError, log_pattern};
