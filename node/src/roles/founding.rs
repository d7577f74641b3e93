//! Becoming a member: by making a cluster, or by joining one.
//!
//! The node is a member once its identity is written: a crash before leaves nothing that the next try minds.

use super::manager::{Bound, bind};
use super::{InitSpec, Roles, RolesError};
use crate::address;
use crate::identity::{Identity, Membership};
use crate::interfaces::Interfaces;
use crate::joining::{JoinSpec, admit};
use crate::routes::host_routes;
use shoal_core::model::{AddressPools, Role};
use shoal_manager::{FoundConfig, Manager, PoolsAsked};

impl Roles {
    /// Makes a cluster on disk, and this node its first member.
    pub(super) async fn found(&self, spec: InitSpec) -> Result<(Identity, AddressPools, Bound), RolesError> {
        let advertise = spec.advertise;
        let listen = spec
            .listen
            .or(address::ipv6_listener(self.config.listen, advertise.as_deref()));
        let bound = bind(listen.unwrap_or(self.config.listen)).await?;
        let founded = Manager::bootstrap(FoundConfig {
            folder: self.config.state("raft"),
            spec: spec.cluster,
            address: address::of_manager(advertise.as_deref(), bound.1, address::found(&[])),
            availability: spec.availability,
            pools: Some(spec.pools)
                .filter(|asked| *asked != PoolsAsked::default())
                .unwrap_or_else(|| self.config.pools.clone()),
            routes: host_routes(),
        })
        .await?;
        let identity = Identity {
            membership: Membership {
                listen,
                advertise,
                advertise_setting: Some(self.advertise_setting()),
                data_path: spec.data_path,
                ..Membership::new(founded.cluster, founded.node, Role::Manager)
            },
            credentials: founded.credentials,
            unlock_key: None,
        };
        identity.save(&self.config.state("node"))?;
        Ok((identity, founded.pools, bound))
    }

    /// Becomes a member of a cluster that exists, on disk. The listener is for a manager.
    pub(super) async fn admit(&self, mut spec: JoinSpec) -> Result<(Identity, Option<Bound>), RolesError> {
        let host = spec
            .advertise
            .as_ref()
            .or(spec.managers.first())
            .map(String::as_str);
        spec.listen = spec.listen.or(address::ipv6_listener(self.config.listen, host));
        // The token's role is known once the cluster has answered: a worker needs no port.
        let listener = bind(spec.listen.unwrap_or(self.config.listen)).await;
        let listen = listener.as_ref().ok().map(|(_, listen)| *listen);
        let mut identity = match admit(&spec, listen).await {
            Ok(identity) => identity,
            Err(error) => {
                return Err(match listener {
                    // Without a port it could not say where its manager would be reached.
                    Err(taken) if error.is_about("address") => taken,
                    Ok(_) | Err(_) => error.into(),
                });
            }
        };
        identity.membership.advertise_setting = Some(self.advertise_setting());
        identity.save(&self.config.state("node"))?;
        let listener = listener
            .ok()
            .filter(|_| identity.membership.role == Role::Manager);
        Ok((identity, listener))
    }

    /// Moves a member to the address of the daemon's `advertise` setting, if that was changed since the last start.
    pub(super) fn follow_advertise_setting(&self, identity: &mut Identity) -> Result<(), RolesError> {
        let before = identity.membership.clone();
        let setting = self.advertise_setting();
        if !setting.is_empty() && before.is_outdated_by(&setting) {
            identity.membership.advertise = Some(Interfaces::of_host()?.advertise(&setting)?);
        }
        identity.membership.advertise_setting = Some(setting);
        // A full disk must not keep the node from starting; the next start finds the same setting.
        if identity.membership != before
            && let Err(error) = identity.save_membership(&self.config.state("node"))
        {
            tracing::warn!(error = %crate::chain(&error), "the advertised address could not be stored");
        }
        Ok(())
    }

    fn advertise_setting(&self) -> String {
        self.config.advertise.clone().unwrap_or_default()
    }
}
