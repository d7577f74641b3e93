//! Becoming a member: by making a cluster, or by joining one.
//!
//! The node is a member once its identity is written: a crash before leaves nothing that the next try minds.

use super::manager::{Bound, bind};
use super::{InitSpec, Roles, RolesError};
use crate::address;
use crate::identity::{Identity, Membership};
use crate::joining::{JoinSpec, admit};
use crate::routes::host_routes;
use shoal_core::model::{AddressPools, Role};
use shoal_manager::{FoundConfig, Manager, PoolsAsked};

/// The name of a cluster whose founder gave none, as in Swarm.
const DEFAULT_NAME: &str = "default";

impl Roles {
    /// Makes a cluster on disk, and this node its first member.
    pub(super) async fn found(&self, spec: InitSpec) -> Result<(Identity, AddressPools, Bound), RolesError> {
        let advertise = spec.advertise.or_else(|| self.config.advertise.clone());
        let listen = spec
            .listen
            .or(address::ipv6_listener(self.config.listen, advertise.as_deref()));
        let bound = bind(listen.unwrap_or(self.config.listen)).await?;
        let name = if spec.name.is_empty() {
            DEFAULT_NAME.to_owned()
        } else {
            spec.name
        };
        let founded = Manager::bootstrap(FoundConfig {
            folder: self.config.state("raft"),
            name,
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
                ..Membership::new(founded.cluster, founded.node, Role::Manager)
            },
            credentials: founded.credentials,
        };
        identity.save(&self.config.state("node"))?;
        Ok((identity, founded.pools, bound))
    }

    /// Becomes a member of a cluster that exists, on disk. The listener is for a manager.
    pub(super) async fn admit(&self, mut spec: JoinSpec) -> Result<(Identity, Option<Bound>), RolesError> {
        spec.advertise = spec.advertise.or_else(|| self.config.advertise.clone());
        let host = spec
            .advertise
            .as_ref()
            .or(spec.managers.first())
            .map(String::as_str);
        spec.listen = spec.listen.or(address::ipv6_listener(self.config.listen, host));
        // The token's role is known once the cluster has answered: a worker needs no port.
        let listener = bind(spec.listen.unwrap_or(self.config.listen)).await;
        let listen = listener.as_ref().ok().map(|(_, listen)| *listen);
        let identity = match admit(&spec, listen).await {
            Ok(identity) => identity,
            Err(error) => {
                return Err(match listener {
                    // Without a port it could not say where its manager would be reached.
                    Err(taken) if error.is_about("address") => taken,
                    Ok(_) | Err(_) => error.into(),
                });
            }
        };
        identity.save(&self.config.state("node"))?;
        let listener = listener
            .ok()
            .filter(|_| identity.membership.role == Role::Manager);
        Ok((identity, listener))
    }
}
