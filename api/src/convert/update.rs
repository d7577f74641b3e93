//! Reads the spec of an update, and keeps the stored settings that the client does not know.
//!
//! `format::older_clients` has the rule. Clients up to release 0.3 state no format, and show what they know by the presence
//! of a few messages. Those checks never change; a new field needs none.

use super::Malformed;
use crate::v1;
use shoal_core::{
    model::{ClusterSpec, ServiceSpec, UserNamespace},
    plan::upgrade,
    store::{
        ENTRY_VERSION,
        format::{PREVIOUS_RELEASE, older_clients, service_format},
    },
};

impl v1::UpdateServiceRequest {
    /// Creates a request that replaces the whole spec. It has the messages whose presence a leader of release 0.3 checks.
    pub fn replacing(spec: ServiceSpec) -> Self {
        let mut spec = v1::ServiceSpec::from(spec);
        spec.automation.get_or_insert_default();
        spec.routing
            .get_or_insert_default()
            .publish_from
            .get_or_insert_default();
        Self {
            spec: Some(spec),
            known_format: ENTRY_VERSION,
            ..Self::default()
        }
    }

    /// Returns the spec that the request asks for.
    pub fn completed_spec(&self, stored: &ServiceSpec) -> Result<ServiceSpec, Malformed> {
        let given = self.spec.as_ref().ok_or_else(missing_spec)?;
        let mut spec = ServiceSpec::try_from(given.clone())?;
        if self.known_format == 0 {
            if given.automation.is_none() {
                spec.automation.clone_from(&stored.automation);
            }
            if given.routing.is_none() {
                spec.routing.clone_from(&stored.routing);
                let probe = &mut spec.task.container.probe;
                *probe = probe.take().or_else(|| stored.task.container.probe.clone());
            }
            if given
                .routing
                .as_ref()
                .is_none_or(|routing| routing.publish_from.is_none())
            {
                spec.routing.keep_options_of_format_18(&stored.routing);
            }
        }
        older_clients::complete_service(&mut spec, stored, self.known_format);
        Ok(spec)
    }
}

impl v1::UpdateClusterRequest {
    /// Returns the settings that the request asks for.
    pub fn completed_spec(&self, stored: &ClusterSpec) -> Result<ClusterSpec, Malformed> {
        let mut given = self.spec.clone().ok_or_else(missing_spec)?;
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
        given.backup = given.backup.or(current.backup).filter(|_| !self.remove_backup);
        let mut spec = ClusterSpec::try_from(given)?;
        older_clients::complete_cluster(&mut spec, stored, self.known_format);
        Ok(spec)
    }
}

impl v1::VersionResponse {
    /// Returns whether a client must call `check_service` before it sends the spec. A leader of release 0.3 would drop the
    /// fields that it does not know, and report success.
    pub fn is_needed_for(spec: &ServiceSpec) -> bool {
        needed_format(spec) > PREVIOUS_RELEASE
    }

    /// Checks that the cluster can store all of the spec.
    pub fn check_service(&self, spec: &ServiceSpec) -> Result<(), tonic::Status> {
        if !Self::is_needed_for(spec) || self.entry_format >= needed_format(spec) {
            return Ok(());
        }
        let feature = match spec.task.container.has_private_users() {
            true => "private user namespaces",
            false => "part of this request",
        };
        let rejection = upgrade::unsupported(self.entry_format, feature);
        Err(super::status(super::refusal_details(rejection)))
    }
}

/// The host's user namespace needs no format, because it is the only one in older formats.
fn needed_format(spec: &ServiceSpec) -> u32 {
    let mut spec = spec.clone();
    spec.task
        .container
        .user_namespace
        .take_if(|it| *it == UserNamespace::Host);
    service_format(&spec)
}

fn missing_spec() -> Malformed {
    Malformed::new("spec", "is missing")
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::HttpRoute;

    #[test]
    fn a_setting_that_an_older_leader_would_drop_is_refused() {
        let cluster = |entry_format| v1::VersionResponse {
            entry_format,
            ..v1::VersionResponse::default()
        };
        let mut spec = ServiceSpec::default();
        spec.routing.routes.push(HttpRoute::default());
        spec.task.container.user_namespace = Some(UserNamespace::Host);
        // A leader of release 0.3 states no format.
        assert!(cluster(0).check_service(&spec).is_ok());
        spec.routing.routes[0].options.error_page = Some("Sorry".to_owned());
        let refusal = cluster(0).check_service(&spec).unwrap_err();
        assert!(refusal.message().contains("older version"), "{refusal}");
        assert!(cluster(PREVIOUS_RELEASE).check_service(&spec).is_err());
        assert!(cluster(ENTRY_VERSION).check_service(&spec).is_ok());
    }
}
