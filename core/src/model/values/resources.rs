//! Schedulable resources: a node's capacity and a task's reservations.
//!
//! The scheduler sums reservations per node. Limits are enforced by the worker and do not affect scheduling.

use crate::model::bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Processor time in billionths of a core: 500,000,000 is half a core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CpuNanos(pub u64);

/// An amount of each schedulable resource. Zero reserves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    pub cpu: CpuNanos,
    pub memory: Bytes,
}
