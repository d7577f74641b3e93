//! Keeps the manager of a cloned machine from starting. Two Raft members with one id could vote twice in a term.

use super::RolesError;
use super::manager::ManagerHost;
use crate::identity::Membership;
use shoal_api::call::Peers;
use shoal_core::model::reason_texts::CLONED;
use std::{path::PathBuf, time::Duration};

/// The longest delay of a manager that has merely moved.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl ManagerHost {
    /// Returns the file that records a refusal. The worker obeys it too.
    pub(super) fn clone_marker(&self) -> PathBuf {
        self.config.state("worker").join("cloned")
    }

    /// Fails if the manager is about to start at a new `address` while its identity still responds at the old one.
    pub(super) async fn check_not_cloned(
        &self,
        membership: &Membership,
        peers: &Peers,
        address: &str,
    ) -> Result<(), RolesError> {
        if self.clone_marker().exists() {
            return Err(RolesError::Cloned);
        }
        if let Some(old) = membership
            .manager_address
            .as_deref()
            .filter(|old| *old != address)
            && let Ok(Ok(_)) = tokio::time::timeout(PROBE_TIMEOUT, peers.connect(&membership.node, old)).await
        {
            let reason = format!("{CLONED} of the manager that runs at {old}");
            if let Err(error) = tokio::fs::write(self.clone_marker(), reason).await {
                tracing::warn!(%error, "cannot record that this machine is a clone");
            }
            return Err(RolesError::Cloned);
        }
        Ok(())
    }
}
