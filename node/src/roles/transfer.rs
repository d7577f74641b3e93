//! Takes this node's standalone containers and bridge networks along when it changes clusters.
//!
//! The next cluster stores them before the node gives up the old one, so a rejection changes nothing. Running
//! containers are stopped with the old cluster and started by the next.

use super::manager::BoundListener;
use super::start::RunningRoles;
use super::{InitSpec, Roles, RolesError, new_request_id};
use crate::identity::Identity;
use crate::joining::JoinSpec;
use ipnet::IpNet;
use shoal_api::call::Managers;
use shoal_api::convert::error_details;
use shoal_api::identity::LiveCredentials;
use shoal_api::limits::MAX_MESSAGE_BYTES;
use shoal_api::v1::{self, containers_client::ContainersClient, control_client::ControlClient};
use shoal_core::error_chain;
use shoal_core::model::AddressPools;
use shoal_core::store::StoreView;
use shoal_core::store::transfer::{self, NodeContainers};
use shoal_manager::BootstrapError;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::{Status, transport::Channel};

/// Timeout for a call to the cluster that the node is leaving, which may have no quorum.
const OLD_CLUSTER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a command waits for containers to run in the next cluster. They normally do within a second.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The cluster that a new one replaces.
pub(super) struct Predecessor {
    pub(super) containers: NodeContainers,
    /// Its address ranges, if known. The host's routes to them disappear with it.
    pub(super) ranges: Vec<IpNet>,
}

/// The reason why a node's containers cannot be exported.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    /// The containers depend on the cluster.
    #[error("{0}")]
    Rejected(String),
    /// No manager responded, or the node was removed.
    #[error("{0}")]
    Unavailable(String),
}

impl RunningRoles {
    /// Returns this node's containers. A manager without quorum uses its own copy of the store.
    pub(super) async fn export(&self) -> Result<NodeContainers, ExportError> {
        let result = fetch_export(&self.managers).await.and_then(|exported| {
            NodeContainers::try_from(exported).map_err(|error| ExportError::Rejected(error.to_string()))
        });
        let own_copy = self.manager().map(|handle| handle.view());
        match own_copy.filter(|view| result.is_err() && view.node(&self.node()).is_some()) {
            Some(view) => transfer::export(&view, &self.node())
                .map_err(|rejection| ExportError::Rejected(rejection.message)),
            None => result,
        }
    }

    /// Waits until the containers that the node brought along run again, so that the user's next command
    /// finds them running. A timeout is ignored, since the node has changed clusters anyway.
    pub(super) async fn wait_for_containers(&self) {
        let started = async {
            while self.export().await.is_ok_and(|exported| !exported.have_started()) {
                sleep(RESTART_POLL_INTERVAL).await;
            }
        };
        let _timeout = timeout(RESTART_TIMEOUT, started).await;
    }
}

impl Roles {
    /// Replaces the implicit cluster in `view` with a new cluster. The caller starts the roles.
    pub(super) async fn replace_implicit(
        &self,
        running: &mut Option<RunningRoles>,
        view: &StoreView,
        spec: InitSpec,
    ) -> Result<(Identity, AddressPools, BoundListener), RolesError> {
        let containers = export_implicit(view)?;
        let created = self.stage_cluster(spec, containers, Some(view)).await?;
        self.switch(running, &created.0).await?;
        Ok(created)
    }

    /// Replaces the implicit cluster in `view` with an existing cluster. The caller starts the roles.
    pub(super) async fn join_from_implicit(
        &self,
        running: &mut Option<RunningRoles>,
        view: &StoreView,
        mut spec: JoinSpec,
    ) -> Result<(Identity, Option<BoundListener>), RolesError> {
        let containers = export_implicit(view)?;
        self.begin_switch()?;
        spec.replaced_ranges = address_ranges(view);
        let (identity, listener) = self.enroll(spec).await?;
        if !containers.is_empty() {
            let names = names(&containers);
            let imported = import(&identity, containers).await;
            imported.map_err(|reason| RolesError::NotKept { names, reason })?;
        }
        self.switch(running, &identity).await?;
        Ok((identity, listener))
    }

    /// Creates the next cluster, with these containers, beside the current one.
    pub(super) async fn stage_cluster(
        &self,
        spec: InitSpec,
        containers: NodeContainers,
        current: Option<&StoreView>,
    ) -> Result<(Identity, AddressPools, BoundListener), RolesError> {
        let names = names(&containers);
        let ranges = current.map(address_ranges).unwrap_or_default();
        match Box::pin(self.bootstrap(spec, Some(Predecessor { containers, ranges }))).await {
            Err(RolesError::Bootstrap(BootstrapError::Write(error))) if !names.is_empty() => {
                let reason = error_chain(&error);
                Err(RolesError::NotKept { names, reason })
            }
            result => result,
        }
    }
}

/// Requests this node's containers from a manager.
pub(super) async fn fetch_export(managers: &Managers) -> Result<v1::NodeContainers, ExportError> {
    let call = async {
        let mut client = containers_client(managers)
            .await
            .map_err(ExportError::Unavailable)?;
        match client.export_containers(v1::ExportContainersRequest {}).await {
            Ok(response) => Ok(response.into_inner()),
            Err(status) => Err(ExportError::Unavailable(describe(&status))),
        }
    };
    let result = timeout(OLD_CLUSTER_TIMEOUT, call).await;
    result.unwrap_or_else(|_elapsed| Err(ExportError::Unavailable("no manager responded".to_owned())))
}

/// Removes the exported objects from the cluster that this node has left. If that fails, they stay there until
/// an administrator removes the node.
pub(super) async fn remove_exported(managers: &Managers, exported: &NodeContainers) {
    let removal = async {
        let channel = managers
            .connect()
            .await
            .map_err(|error| error_chain(&error))?
            .channel;
        let mut containers = ContainersClient::new(channel.clone());
        for container in &exported.containers {
            let request = v1::RemoveContainerRequest {
                container: Some(v1::ContainerReference {
                    node: String::new(),
                    container: container.id.to_string(),
                }),
                request_id: new_request_id(),
                force: true,
            };
            containers
                .remove_container(request)
                .await
                .map_err(|status| describe(&status))?;
        }
        let mut control = ControlClient::new(channel);
        for network in exported.networks.iter().filter(|network| network.node.is_some()) {
            let request = v1::RemoveNetworkRequest {
                reference: network.name.clone(),
                request_id: new_request_id(),
            };
            control
                .remove_network(request)
                .await
                .map_err(|status| describe(&status))?;
        }
        Ok::<_, String>(())
    };
    let result = timeout(OLD_CLUSTER_TIMEOUT, removal).await;
    if let Err(reason) = result.unwrap_or_else(|elapsed| Err(elapsed.to_string())) {
        tracing::warn!(
            reason,
            "the previous cluster still lists containers or networks of this node"
        );
    }
}

/// Returns the names of the containers, followed by those of the networks.
pub(super) fn names(exported: &NodeContainers) -> Vec<String> {
    let containers = exported
        .containers
        .iter()
        .map(|container| container.spec.name.clone());
    let networks = exported
        .networks
        .iter()
        .map(|network| format!("network {}", network.name));
    containers.chain(networks).collect()
}

/// Returns the ranges to which the host has routes only because of this cluster.
fn address_ranges(view: &StoreView) -> Vec<IpNet> {
    let routed = view
        .networks()
        .filter(|network| !network.spec.driver.is_underlay());
    let mut ranges: Vec<IpNet> = routed.flat_map(|network| network.status.ranges()).collect();
    if let Some(cluster) = view.cluster() {
        ranges.extend(cluster.spec.pools.iter());
    }
    ranges
}

/// Exports everything from an implicit cluster. Fails if it has objects that an export does not include.
fn export_implicit(view: &StoreView) -> Result<NodeContainers, RolesError> {
    if transfer::has_cluster_objects(view) || view.node_count() > 1 {
        return Err(RolesError::HasObjects);
    }
    let node = view.nodes().next().ok_or(RolesError::NoMember)?;
    transfer::export(view, &node.id).map_err(|rejection| RolesError::NotKept {
        names: view
            .containers()
            .map(|container| container.spec.name.clone())
            .collect(),
        reason: rejection.message,
    })
}

async fn import(identity: &Identity, containers: NodeContainers) -> Result<(), String> {
    let membership = &identity.membership;
    let managers = LiveCredentials::new(&identity.credentials)
        .and_then(|live| Managers::new(membership.manager_addresses(), &live, &membership.cluster))
        .map_err(|error| error_chain(&error))?;
    let request = v1::ImportContainersRequest {
        containers: Some(containers.into()),
        request_id: new_request_id(),
    };
    let response = containers_client(&managers)
        .await?
        .import_containers(request)
        .await;
    response.map(drop).map_err(|status| describe(&status))
}

async fn containers_client(managers: &Managers) -> Result<ContainersClient<Channel>, String> {
    let connection = managers.connect().await.map_err(|error| error_chain(&error))?;
    Ok(ContainersClient::new(connection.channel).max_decoding_message_size(MAX_MESSAGE_BYTES))
}

fn describe(status: &Status) -> String {
    let details = error_details(status);
    match details.hint.as_str() {
        "" => details.message,
        hint => format!("{}; {hint}", details.message),
    }
}
