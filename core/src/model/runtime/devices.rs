//! Devices requested by name: CDI devices, GPUs and generic resources.
//!
//! CDI is the Container Device Interface: spec files on a node describe what a container needs to use a
//! device. Generic resources are operator-defined node resources, as in Swarm, and only the scheduler
//! accounts for them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Devices that a container gets through its node's CDI specs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CdiDevices {
    /// Full names: `vendor.com/class=name`.
    pub names: Vec<String>,
    pub gpus: Vec<GpuRequest>,
}

impl CdiDevices {
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.gpus.is_empty()
    }

    /// Adds the requests of `others`, skipping duplicates.
    pub fn extend(&mut self, others: Self) {
        for name in others.names {
            if !self.names.contains(&name) {
                self.names.push(name);
            }
        }
        for request in others.gpus {
            if !self.gpus.contains(&request) {
                self.gpus.push(request);
            }
        }
    }
}

/// A request for GPUs. GPUs are shared: other containers may get the same ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuRequest {
    /// `nvidia` or `amd`; empty for any vendor that the node has.
    pub vendor: String,
    pub choice: GpuChoice,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GpuChoice {
    All,
    /// The first N GPUs.
    Count(u32),
    /// By index or UUID.
    Ids(Vec<String>),
}

/// The amount of each generic resource, by kind.
pub type GenericResources = BTreeMap<String, GenericAmount>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GenericAmount {
    Count(u64),
    /// Named units, each assigned to one task at a time.
    Names(Vec<String>),
}

impl GenericAmount {
    pub fn count(&self) -> u64 {
        match self {
            Self::Count(count) => *count,
            Self::Names(names) => u64::try_from(names.len()).unwrap_or(u64::MAX),
        }
    }
}
