//! An IP address that the cluster keeps on one healthy node.

use crate::model::NodeId;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingAddress {
    pub spec: FloatingSpec,
    pub holder: Option<NodeId>,
    /// Grows with each assignment, even across a removal or a restore.
    pub generation: u64,
    /// Whether the holder has taken the address in this generation, and the hook has succeeded.
    pub confirmed: bool,
    /// Why the address may be unreachable; empty otherwise.
    pub error: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingSpec {
    /// Constraints on the holder.
    pub nodes: Vec<String>,
    /// The holder's interface. If empty, it is the one whose subnet contains the address.
    pub interface: String,
    /// The job that routes the address to the holder, or empty on a LAN.
    pub hook: String,
}
