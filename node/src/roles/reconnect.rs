//! `cluster join` on an existing member: points it at managers that have moved, or that have another root CA.
//!
//! The node keeps its ID, role and tasks. Nothing is stored unless a manager of the same cluster responds at
//! one of the addresses.

use super::{NodeStatus, Roles, RolesError};
use crate::identity::{Identity, IdentityError, Membership};
use crate::joining::{JoinError, diagnose};
use crate::renewal::{RenewalError, Renewed, renew_with_key};
use shoal_api::call::Managers;
use shoal_api::identity::JoinToken;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

/// How long `reconnect` waits for the node to become ready: enough for one connection attempt to the old
/// addresses plus an election. It is not meant to last until quorum returns, since the user may run the same
/// command on the other managers next.
const READY_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The addresses given to `cluster join`. A field that is `None` keeps the node's current setting.
#[derive(Clone, Debug)]
pub(crate) struct Reconnect {
    pub managers: Vec<String>,
    pub listen: Option<SocketAddr>,
    pub advertise: Option<String>,
    pub data_path: Option<IpAddr>,
    /// Clears the settings that are `None` instead.
    pub replace: bool,
    /// The certificate and roots for a node that has missed a rotation of the root CA.
    pub renewed: Option<Renewed>,
}

/// A request to the `RoleManager`, with a channel that signals when it has been applied.
pub(super) type ReconnectCall = (Reconnect, oneshot::Sender<Result<(), RolesError>>);

impl Reconnect {
    /// Passes the request to the `RoleManager` and waits until it has been applied.
    pub(super) async fn send(self, calls: &mpsc::Sender<ReconnectCall>) -> Result<(), RolesError> {
        let (done, applied) = oneshot::channel();
        calls.send((self, done)).await.or(Err(RolesError::Busy))?;
        applied.await.or(Err(RolesError::Busy))?
    }

    pub(super) fn apply(self, membership: &mut Membership) {
        if self.replace {
            (membership.listen, membership.advertise, membership.data_path) = (None, None, None);
        }
        (membership.suggested_managers, membership.joined_from) = (self.managers, None);
        membership.listen = self.listen.or(membership.listen);
        membership.advertise = self.advertise.or(membership.advertise.take());
        membership.data_path = self.data_path.or(membership.data_path);
    }
}

impl Roles {
    pub(crate) fn is_member(&self) -> Result<bool, RolesError> {
        Ok(Membership::load(&self.config.state("node"))?.is_some())
    }

    /// Points this member at the given managers. Returns its status once it is ready, or after
    /// `READY_TIMEOUT`.
    pub(crate) async fn reconnect(
        &self,
        token: Option<JoinToken>,
        mut request: Reconnect,
    ) -> Result<NodeStatus, RolesError> {
        if self.is_locked() {
            return Err(IdentityError::Locked.into());
        }
        let (member, calls) = {
            let running = self.running.try_lock().or(Err(RolesError::Busy))?;
            let Some(running) = running.as_ref() else {
                self.check_not_member()?;
                return Err(RolesError::NoMember);
            };
            (running.member.borrow().clone(), running.reconnect.clone())
        };
        if member.removed.is_some() {
            return Err(RolesError::Member {
                cluster: member.membership.cluster,
            });
        }
        let identity =
            Identity::load(&self.config.state("node"), member.unlock_key)?.ok_or(RolesError::NoMember)?;
        request.renewed = check_root(&identity, &request.managers, token).await?;
        request.send(&calls).await?;
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let status = self.status().await;
            if status.ready || Instant::now() >= deadline {
                return Ok(status);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Checks that a manager has this node's root CA, or else the token's. In that case it returns a certificate from that root.
pub(super) async fn check_root(
    identity: &Identity,
    addresses: &[String],
    token: Option<JoinToken>,
) -> Result<Option<Renewed>, RolesError> {
    let own_root = JoinToken::new(&identity.credentials.root_pem, "")?;
    let other_root = token.filter(|token| token.root_digest() != own_root.root_digest());
    // Connect without a client certificate, which may have expired while no manager was reachable.
    let managers = Managers::joining(addresses.to_vec(), other_root.as_ref().unwrap_or(&own_root))?;
    let connection = managers.connect().await.map_err(|error| match diagnose(error) {
        JoinError::OtherCluster { address } if other_root.is_none() => RolesError::OtherCluster { address },
        error => error.into(),
    })?;
    if other_root.is_none() {
        return Ok(None);
    }
    let renewed = match renew_with_key(identity, connection.channel).await {
        Err(RenewalError::Refused(it)) if it.code() == tonic::Code::PermissionDenied => None,
        result => Some(result?),
    };
    // A rehearsal has this node too, but is another cluster.
    let cluster = identity.membership.cluster.clone();
    let renewed = renewed.filter(|it| it.credentials.identity().is_ok_and(|it| it.cluster == cluster));
    renewed.map(Some).ok_or(RolesError::Member { cluster })
}
