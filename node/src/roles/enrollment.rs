//! Makes this node a member, by bootstrapping a cluster or by joining one.
//!
//! The node is a member once the caller has stored the identity. A crash before that leaves nothing that would block a
//! retry.

use super::manager::{BoundListener, bind};
use super::transfer::Predecessor;
use super::{InitSpec, Roles, RolesError};
use crate::address;
use crate::identity::{Identity, Membership};
use crate::interfaces::Interfaces;
use crate::joining::{JoinSpec, request_identity};
use crate::routes::host_routes_outside;
use shoal_core::error_chain;
use shoal_core::model::{AddressPools, Role};
use shoal_core::store::transfer::NodeContainers;
use shoal_manager::{BootstrapConfig, Manager, RequestedPools};

impl Roles {
    /// Creates a cluster on disk with this node as its first member. With a `predecessor`, it is staged next to
    /// that cluster.
    pub(super) async fn bootstrap(
        &self,
        spec: InitSpec,
        predecessor: Option<Predecessor>,
    ) -> Result<(Identity, AddressPools, BoundListener), RolesError> {
        let advertise = spec.advertise;
        let listen = spec
            .listen
            .or(address::first_listener(self.config.listen, advertise.as_deref()));
        let bound = bind(listen.unwrap_or(self.config.listen)).await?;
        let ranges = predecessor.as_ref().map(|old| old.ranges.as_slice());
        let routes = host_routes_outside(ranges.unwrap_or_default());
        let (dir, containers) = match predecessor {
            None => (self.config.state("raft"), NodeContainers::default()),
            Some(old) => (self.begin_switch()?.join("raft"), old.containers),
        };
        let created = Manager::bootstrap(BootstrapConfig {
            dir,
            containers,
            spec: spec.cluster,
            address: address::manager_address(advertise.as_deref(), bound.1, address::detect(&[])),
            availability: spec.availability,
            pools: Some(spec.pools)
                .filter(|requested| *requested != RequestedPools::default())
                .unwrap_or_else(|| self.config.pools.clone()),
            routes,
        })
        .await?;
        let identity = Identity {
            membership: Membership {
                listen,
                advertise,
                advertise_setting: Some(self.advertise_setting()),
                data_path: spec.data_path,
                ..Membership::new(created.cluster, created.node, Role::Manager)
            },
            credentials: created.credentials,
            unlock_key: None,
        };
        Ok((identity, created.pools, bound))
    }

    /// Obtains an identity from an existing cluster. Returns a listener if the node is a manager.
    pub(super) async fn enroll(
        &self,
        mut spec: JoinSpec,
    ) -> Result<(Identity, Option<BoundListener>), RolesError> {
        let host = spec
            .advertise
            .as_ref()
            .or(spec.managers.first())
            .map(String::as_str);
        spec.listen = spec.listen.or(address::ipv6_listener(self.config.listen, host));
        // Bind the manager's port now, although the node's role is unknown until the cluster responds. A
        // failure is not fatal yet, because a worker needs no port.
        let listener = bind(spec.listen.unwrap_or(self.config.listen)).await;
        let listen = listener.as_ref().ok().map(|(_, listen)| *listen);
        let mut identity = match request_identity(&spec, listen, &self.config.state("join-key")).await {
            Ok(identity) => identity,
            Err(error) => {
                return Err(match listener {
                    // The cluster requires a manager's address, and none was sent because the bind failed.
                    // Report the bind error as the cause.
                    Err(bind_error) if error.rejects_field("address") => bind_error,
                    Ok(_) | Err(_) => error.into(),
                });
            }
        };
        identity.membership.advertise_setting = Some(self.advertise_setting());
        let listener = if identity.membership.role == Role::Manager {
            listener.ok()
        } else {
            None
        };
        Ok((identity, listener))
    }

    /// Applies the daemon's `advertise` setting to the membership if the setting changed since the last
    /// start.
    pub(super) fn apply_advertise_setting(&self, identity: &mut Identity) -> Result<(), RolesError> {
        let before = identity.membership.clone();
        let setting = self.advertise_setting();
        if !setting.is_empty() && before.is_advertise_overridden_by(&setting) {
            identity.membership.advertise = Some(Interfaces::list()?.advertise(&setting)?);
        }
        identity.membership.advertise_setting = Some(setting);
        // Only log a failed save: a full disk must not prevent startup, and the next start applies the
        // setting again.
        if identity.membership != before
            && let Err(error) = identity.save_membership(&self.config.state("node"))
        {
            tracing::warn!(error = %error_chain(&error), "the advertised address could not be stored");
        }
        Ok(())
    }

    pub(super) fn advertise_setting(&self) -> String {
        self.config.advertise.clone().unwrap_or_default()
    }
}
