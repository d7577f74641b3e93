//! `cluster rejoin`: connects a member to the managers of its restored cluster.
//!
//! The node keeps its ID and its containers, and takes the role that it has in that cluster. Nothing is changed unless
//! a manager there accepts the node. After a crash the command can be repeated.

use super::{JOIN_TIMEOUT, Roles, RolesError, reconnect::check_root};
use crate::identity::{Identity, IdentityError, Membership};
use crate::renewal::{RenewalError, Renewed, renew};
use shoal_api::call::Managers;
use shoal_api::identity::{JoinToken, LiveCredentials};
use tokio::time::timeout;

impl Roles {
    /// Replaces the managers that this node knows, and waits until it is ready.
    pub(crate) async fn rejoin(
        &self,
        managers: Vec<String>,
        token: Option<JoinToken>,
    ) -> Result<Membership, RolesError> {
        if self.is_locked() {
            return Err(IdentityError::Locked.into());
        }
        let mut running = self.running.try_lock().or(Err(RolesError::Busy))?;
        let member = running.as_ref().filter(|it| it.implicit_cluster().is_none());
        let member = member.ok_or(RolesError::NoMember)?;
        let state = member.member.clone();
        let load = || {
            let unlock_key = state.borrow().unlock_key.clone();
            Identity::load(&self.config.state("node"), unlock_key)?.ok_or(RolesError::NoMember)
        };
        let renewed = request_certificate(&load()?, &managers, token).await?;
        // A manager gives up its state only for that of a later restore or recovery.
        if member
            .manager()
            .is_some_and(|own| own.view().epoch() >= renewed.epoch)
        {
            return Err(RolesError::NotRestored);
        }
        if let Some(member) = running.take() {
            member.stop().await;
        }
        let stored = self.store_rejoin(load()?, managers, renewed);
        let identity = load()?;
        let membership = identity.membership.clone();
        let started = running.insert(self.resume(identity).await?);
        stored?;
        tracing::info!(cluster = %membership.cluster, role = ?membership.role, "rejoined the cluster");
        let ready = timeout(JOIN_TIMEOUT, started.wait_until_ready(&self.route)).await;
        ready.map_err(|_timeout| RolesError::NotReady {
            problems: started.status().problems.join("; "),
        })?;
        Ok(membership)
    }

    /// Stores the addresses first, so that the node never returns to its old managers without its own state.
    fn store_rejoin(
        &self,
        mut identity: Identity,
        managers: Vec<String>,
        renewed: Renewed,
    ) -> Result<(), RolesError> {
        let dir = self.config.state("node");
        identity.membership.managers = managers;
        identity.membership.suggested_managers.clear();
        identity.save_membership(&dir)?;
        self.manager_host().retire().map_err(RolesError::Remove)?;
        LiveCredentials::new(&renewed.credentials)?;
        identity.set_renewed(renewed.credentials, renewed.role);
        Ok(identity.save_certificate(&dir)?)
    }
}

/// Requests a certificate from the given managers, which shows that they have this node, and in which role.
async fn request_certificate(
    identity: &Identity,
    addresses: &[String],
    token: Option<JoinToken>,
) -> Result<Renewed, RolesError> {
    if let Some(renewed) = check_root(identity, addresses, token).await? {
        return Ok(renewed);
    }
    let live = LiveCredentials::new(&identity.credentials)?;
    let managers = Managers::new(addresses.to_vec(), &live, &identity.membership.cluster)?;
    renew(identity, &managers, None)
        .await
        .map_err(|error| match error {
            RenewalError::Refused(status) => RolesError::Refused(status),
            error => error.into(),
        })
}
