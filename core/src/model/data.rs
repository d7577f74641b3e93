//! The record of a named volume or data folder on one node. See `volumes::identity`.

use super::DataId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum number of services in a [`DataRecord`]. Records are replicated and must stay small.
pub const MAX_DATA_WRITERS: usize = 8;

/// The number of released identities that a node remembers: as many as it can report.
pub const MAX_RELEASED_DATA: usize = super::MAX_NODE_VOLUMES + super::MAX_HOST_PATHS;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRecord {
    pub id: DataId,
    /// Whether the node cannot find the data at the moment.
    pub missing: bool,
    /// Whether the node has ever seen a file in it.
    pub filled: bool,
    /// The names of the services that have mounted it writable, each with its lowest replica number, or 0 if the
    /// service is global. Unlike `Service::volume_nodes`, this outlives the service and the node's membership.
    pub writers: BTreeMap<String, u32>,
}
