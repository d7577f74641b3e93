//! Converts this node's cluster in place between an ordinary and an implicit one. Containers keep running.
//!
//! The manager first moves to its new address, and the store is changed last. After a crash in between, the
//! cluster is still of its old kind, and the command can be repeated.

use super::manager::bind;
use super::start::RunningRoles;
use super::{CreatedCluster, InitSpec, Reconnect, Roles, RolesError};
use crate::address;
use shoal_api::identity::JoinToken;
use shoal_core::error_chain;
use shoal_core::model::{ClusterSpec, NodeId};
use shoal_core::request::{ClusterKind, Request};
use shoal_core::store::StoreView;
use shoal_manager::driver::DriverHandle;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The address of an implicit cluster's manager: a free loopback port, which no other host can reach.
pub(super) const LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Timeout for the manager's restart at its new address, and for removing the cluster's objects.
const CONVERT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl RunningRoles {
    /// Returns the state of the cluster if it is an implicit one.
    pub(super) fn implicit_cluster(&self) -> Option<StoreView> {
        let view = self.manager()?.view();
        is_implicit(&view).then_some(view)
    }

    /// Returns whether the cluster can become an implicit one: this is its only manager, and it signs its own
    /// certificates.
    pub(super) fn can_dissolve(&self) -> bool {
        let Some(view) = self.manager().map(|handle| handle.view()) else {
            return false;
        };
        let node = self.node();
        let managers = view.nodes().filter(|node| node.manager.is_some());
        managers.map(|manager| &manager.id).eq([&node])
            && view
                .cluster()
                .is_some_and(|cluster| cluster.spec.external_cas.is_empty())
    }

    pub(super) fn node(&self) -> NodeId {
        self.member.borrow().membership.node.clone()
    }

    /// Restarts the manager at other addresses, and returns it once the worker has a session with it.
    async fn move_manager(&self, addresses: Reconnect) -> Result<DriverHandle, RolesError> {
        let expected = addresses.listen;
        addresses.send(&self.reconnect).await?;
        let deadline = Instant::now() + CONVERT_TIMEOUT;
        loop {
            let status = self.status();
            // The state with the new addresses is published only after the manager has restarted.
            let is_current = status
                .membership
                .is_some_and(|membership| membership.listen == expected);
            let local = status
                .listen
                .map(|listen| address::local_address(listen).to_string());
            if is_current
                && status.ready
                && status.manager == local
                && let Some(handle) = self.manager()
            {
                return Ok(handle);
            }
            if Instant::now() >= deadline {
                return Err(RolesError::Convert(status.problems.join("; ")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn request_conversion(
        &self,
        handle: &DriverHandle,
        to: ClusterKind,
    ) -> Result<StoreView, RolesError> {
        let request = Request::ConvertCluster {
            node: self.node(),
            to,
        };
        let result = handle.propose_unattended(request, None).await;
        result.map_err(|error| RolesError::Convert(error_chain(&error)))?;
        let view = handle.read_index().await;
        view.map_err(|error| RolesError::Convert(error_chain(&error)))
    }

    /// Turns the cluster into an implicit one. Other nodes lose their connection first, as they would if this
    /// manager had stopped.
    pub(super) async fn dissolve(&self) -> Result<(), RolesError> {
        let handle = self
            .move_manager(addresses(&InitSpec::implicit(), Some(LISTEN)))
            .await?;
        let deadline = Instant::now() + CONVERT_TIMEOUT;
        while !is_implicit(&self.request_conversion(&handle, ClusterKind::Implicit).await?) {
            if Instant::now() >= deadline {
                let reason = "not all of its objects are removed yet; run the command again";
                return Err(RolesError::Convert(reason.to_owned()));
            }
        }
        Ok(())
    }
}

impl Roles {
    /// Turns the implicit cluster into an ordinary one.
    pub(super) async fn convert(
        &self,
        member: &RunningRoles,
        spec: InitSpec,
    ) -> Result<CreatedCluster, RolesError> {
        let listen = spec.listen.or(address::first_listener(
            self.config.listen,
            spec.advertise.as_deref(),
        ));
        let target = listen.unwrap_or(self.config.listen);
        // Fail before anything changes if the port is taken, unless an interrupted attempt already moved there.
        if member.status().listen != Some(target) {
            drop(bind(target).await?);
        }
        let handle = member.move_manager(addresses(&spec, listen)).await?;
        let autolock = spec.cluster.autolock;
        let allow_privileged = handle
            .view()
            .cluster()
            .is_none_or(|cluster| cluster.spec.allow_privileged);
        let to = ClusterKind::Ordinary {
            spec: Box::new(ClusterSpec {
                allow_privileged,
                ..spec.cluster
            }),
            availability: spec.availability,
        };
        let view = member.request_conversion(&handle, to).await?;
        if autolock {
            member.wait_until_sealed().await;
        }
        let cluster = view.cluster().ok_or(RolesError::NoMember)?;
        let token = |secret: &str| JoinToken::new(&cluster.status.root_certificate, secret);
        tracing::info!(cluster = %cluster.id, "converted the implicit cluster into an ordinary one");
        Ok(CreatedCluster {
            cluster: cluster.id.clone(),
            node: member.node(),
            worker_token: token(&cluster.status.join_tokens.worker)?.to_string(),
            manager_token: token(&cluster.status.join_tokens.manager)?.to_string(),
            pools: cluster.spec.pools.clone(),
        })
    }
}

/// Returns whether the implicit cluster in `view` has the requested values of the settings that are fixed at
/// creation.
pub(super) fn can_convert(view: &StoreView, spec: &InitSpec) -> bool {
    let Some(current) = view.cluster().map(|cluster| &cluster.spec) else {
        return false;
    };
    let pools = &current.pools;
    let requested = &spec.pools;
    (requested.v4.is_empty() || requested.v4 == pools.v4)
        && requested
            .v4_subnet_length
            .is_none_or(|length| length == pools.v4_subnet_length)
        && (requested.v6.is_none() || requested.v6 == pools.v6)
        && spec.cluster.data_path_port == current.data_path_port
        && spec.cluster.external_cas.is_empty()
}

fn is_implicit(view: &StoreView) -> bool {
    view.cluster().is_some_and(|cluster| cluster.spec.is_implicit)
}

fn addresses(spec: &InitSpec, listen: Option<SocketAddr>) -> Reconnect {
    Reconnect {
        renewed: None,
        managers: Vec::new(),
        listen,
        advertise: spec.advertise.clone(),
        data_path: spec.data_path,
        replace: true,
    }
}
