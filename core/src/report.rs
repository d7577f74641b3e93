//! Describes the cluster to its users: problems, alerts, events, explanations and differences.

pub mod alerts;
pub mod differences;
pub(crate) mod error_chain;
pub mod events;
pub mod explain;
pub mod hold;
pub(crate) mod limits;
pub mod log_attributes;
pub(crate) mod log_pattern;
pub mod problems;
pub mod verdict;
