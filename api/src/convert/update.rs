//! Builds and reads the requests that replace a whole spec.

use super::Malformed;
use crate::v1;
use shoal_core::{
    model::{ClusterSpec, ServiceSpec},
    store::ENTRY_VERSION,
};

impl v1::UpdateServiceRequest {
    /// Creates a request that replaces the whole spec.
    pub fn replacing(spec: ServiceSpec) -> Self {
        Self {
            spec: Some(spec.into()),
            known_format: ENTRY_VERSION,
            ..Self::default()
        }
    }
}

impl v1::UpdateClusterRequest {
    /// Returns the settings that the request asks for.
    pub fn merged_spec(&self, stored: &ClusterSpec) -> Result<ClusterSpec, Malformed> {
        let mut given = self
            .spec
            .clone()
            .ok_or_else(|| Malformed::new("spec", "is missing"))?;
        // Any client may omit these to keep them.
        let current = v1::ClusterSpec::from(stored.clone());
        given.pools = given.pools.or(current.pools);
        given.allow_privileged = given.allow_privileged.or(current.allow_privileged);
        given.data_path_port = given.data_path_port.or(current.data_path_port);
        given.snapshot_interval = given.snapshot_interval.or(current.snapshot_interval);
        given.max_snapshots = given.max_snapshots.or(current.max_snapshots);
        given.autolock = given.autolock.or(current.autolock);
        given.legacy_admins = given.legacy_admins.or(current.legacy_admins);
        given.external_cas = given.external_cas.or(current.external_cas);
        if let (Some(given), Some(current)) = (&mut given.routing, &current.routing) {
            given.options = given.options.take().or(current.options.clone());
        }
        given.routing = given.routing.or(current.routing);
        given.dashboard_host = given.dashboard_host.or(current.dashboard_host);
        given.backup = if self.remove_backup {
            None
        } else {
            given.backup.or(current.backup)
        };
        ClusterSpec::try_from(given)
    }
}
