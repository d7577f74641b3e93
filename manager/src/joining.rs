//! Creates the Raft directory of a manager that joins an existing cluster.
//!
//! `shoald` calls this with the cluster's response before it starts the manager, on `cluster join` and when a
//! worker is promoted. The directory is staged next to the manager's own; `Manager::start` moves it into
//! place, as after bootstrap.

use crate::{
    bootstrap::{self, BootstrapError, MEMBER_VERSION, MemberInfo},
    storage::{ClusterKey, Storage, StorageOwner, WrappingKey},
};
use shoal_api::identity::Credentials;
use shoal_core::model::ClusterId;
use std::path::Path;

/// Prepares `dir` (`<state>/raft`) for `Manager::start` and returns the new member's Raft id. The directory
/// must be missing or empty. `cluster_key` comes from `Ca.Join` or `Ca.Renew`.
pub fn prepare_joining(
    dir: &Path,
    cluster: &ClusterId,
    cluster_key: &[u8],
    credentials: &Credentials,
) -> Result<u64, BootstrapError> {
    bootstrap::check_empty(dir)?;
    let staging = bootstrap::create_staging_dir(dir)?;
    let member = MemberInfo {
        version: MEMBER_VERSION,
        cluster: cluster.clone(),
        raft_id: bootstrap::new_raft_id(),
        joined: true,
    };
    let wrapping = WrappingKey::from_node_key(credentials.key_pem.as_bytes());
    ClusterKey::import(&staging, cluster.as_str(), &wrapping, cluster_key)?;
    let owner = StorageOwner {
        cluster: cluster.to_string(),
        member: member.raft_id,
    };
    // Create the log now: an empty log marks a new member, while a missing one means data loss.
    drop(Storage::open(&staging, owner, &wrapping)?);
    bootstrap::write_member(&staging, &member)?;
    Ok(member.raft_id)
}
