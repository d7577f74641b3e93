//! The quota that an administrator sets for a stack. `plan::quota` counts what a stack uses.

use crate::model::{Bytes, CpuNanos};
use serde::{Deserialize, Serialize};

/// Upper bounds on the sums over a stack's replicas. Absent means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// The sum of the memory limits.
    pub memory: Option<Bytes>,
    /// The sum of the CPU limits.
    pub cpu: Option<CpuNanos>,
    pub replicas: Option<u32>,
}

impl Quota {
    /// Returns this quota with the bounds that `change` has. A bound of zero is removed.
    #[must_use]
    pub fn updated(self, change: Self) -> Self {
        Self {
            memory: change.memory.or(self.memory).filter(|memory| memory.0 > 0),
            cpu: change.cpu.or(self.cpu).filter(|cpu| cpu.0 > 0),
            replicas: change.replicas.or(self.replicas).filter(|replicas| *replicas > 0),
        }
    }
}
