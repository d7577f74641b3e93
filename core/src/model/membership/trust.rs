//! The state of a root CA's rotation, limited join tokens, and the workers' images that users have approved.

use crate::model::{Role, WallTime};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// Counts the phases of all rotations. A node renews its certificate and its roots for each.
    pub root_step: u64,
    pub rotation: Option<RootRotation>,
    pub tickets: Vec<JoinTicket>,
    /// Oldest first, with each name once.
    pub images: Vec<ApprovedImage>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootRotation {
    pub phase: RotationPhase,
    /// The root that is trusted but does not sign: first the new one, then the old one, and then none.
    pub other_root: String,
    /// The new root's encrypted key, until that root signs.
    pub sealed_key: Vec<u8>,
    /// Whether the rotation continues without the nodes that are down.
    pub skips_down: bool,
    pub started_at: WallTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationPhase {
    /// The nodes learn the new root.
    Trusting,
    /// They get certificates from it.
    Reissuing,
    /// They drop the old root.
    Retiring,
}

/// A join token that expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTicket {
    /// The digest of the token's secret.
    pub digest: [u8; 32],
    pub role: Role,
    pub expires_at: WallTime,
    pub is_single_use: bool,
    /// The digest of the key that has used it up. That machine may still repeat its request.
    pub used_by: Option<[u8; 32]>,
}

/// An image to which a user has given this name on a worker, through a manager.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovedImage {
    pub name: String,
    pub digest: String,
}
