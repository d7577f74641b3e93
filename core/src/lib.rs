//! The pure core of Shoal: model types, the replicated store, and all decisions that managers make.
//!
//! Used by the manager's state machine, the worker's reconciler and the compose loader. This crate performs
//! no I/O and has no clock or random source. Time, ids and input are arguments, so a run can be replayed and
//! the same state always produces the same bytes.

pub mod alerts;
pub mod allocator;
pub mod autoscaler;
pub mod backup_schedule;
pub mod calendar;
pub mod canary;
pub mod certificates;
pub mod check;
pub mod confinement;
pub mod constraint;
mod container_fields;
pub mod containers;
pub mod dependencies;
pub mod devices;
pub mod differences;
pub mod dispatcher;
mod draft;
mod error_chain;
pub mod events;
pub mod explain;
pub mod floating;
pub mod hold;
pub mod host_paths;
mod job_runs;
pub mod limits;
pub mod liveness;
pub mod log_attributes;
mod log_pattern;
pub mod mirror;
pub mod model;
pub mod needs;
mod node_health;
pub mod node_identity;
pub mod node_scope;
mod orchestrator;
pub mod planner;
pub mod problems;
mod reaper;
pub mod rebalancer;
pub mod registry;
pub mod rejection;
pub mod request;
pub mod resolve;
pub mod restart;
pub mod restore;
mod rollback;
pub mod routes;
mod scheduler;
pub mod seccomp;
pub mod stack_history;
pub mod store;
pub mod syntax;
pub mod task_labels;
mod templates;
pub mod transfer;
pub mod trust;
mod updater;
pub mod upgrade;
pub mod user_scope;
pub mod validate;
pub mod volumes;
pub mod waiting;

pub use error_chain::error_chain;
pub use log_pattern::{PatternError, log_pattern};
pub use reaper::ORPHAN_AFTER;
