//! Revocation of users' certificates and tokens: checks them against the store and closes their open connections.
//!
//! A user's certificate is valid while its key is one of the user's credentials. A legacy certificate, which
//! belongs to no user, is valid while the cluster's `legacy_admins` setting is on.

use super::{AccessGuard, Peer};
use crate::driver::wall_now;
use shoal_api::{
    access::{Route, route},
    convert::{Details, HINT_RETRY},
    identity::{Identity, Principal},
    v1::ErrorCode,
};
use shoal_core::{
    model::{CredentialKind, UserRights},
    store::StoreView,
};
use std::{future::pending, time::Duration};
use tokio::time::timeout;

/// How long a connection stays open after its certificate is revoked, so that users who revoke their own
/// certificate get the response.
const REVOCATION_GRACE: Duration = Duration::from_millis(300);

/// How long a connection opened with a revoked certificate stays open, so that its calls receive the reason.
const REJECTION_GRACE: Duration = Duration::from_secs(10);

/// How often an idle connection's token is compared with the clock.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the rights of a client of this cluster according to `view`.
pub(crate) fn user_rights(view: &StoreView, identity: &Identity) -> Result<UserRights, Box<Details>> {
    let message = match &identity.party {
        Principal::Node { id, .. } => format!("expected a client certificate, found that of node {id}"),
        Principal::Admin {
            name,
            credential: Some(key),
        } => match view.user(name).and_then(|user| Some((user, user.credential(key)?))) {
            // TLS checks the lifetime of a certificate.
            Some((user, it)) if it.kind == CredentialKind::Certificate || it.expires_at > wall_now() => return Ok(user.rights.clone()),
            Some((_, it)) => format!("this {} of user {name} has expired", it.kind.name()),
            None => format!("this certificate of user {name} was revoked"),
        },
        Principal::Admin { credential: None, .. } => match view.cluster() {
            Some(cluster) if cluster.spec.legacy_admins => return Ok(UserRights::default()),
            Some(_) | None => {
                "this certificate belongs to no user, and --legacy-admins=false has revoked all such certificates"
                    .to_owned()
            }
        },
    };
    let hint = "ask an administrator for a new one: `shoal cluster client-cert --name NAME` or `shoal token create --user NAME`";
    Err(Box::new(
        Details::new(ErrorCode::Unauthenticated, message).with_hint(hint),
    ))
}

impl AccessGuard {
    /// Resolves when a connection of this peer must be closed because its credential is revoked or has expired, or
    /// because the user's rights have changed.
    pub(crate) async fn revoked(&self, peer: &Peer) {
        let Some(identity) = self.admin_identity(peer) else {
            return pending().await;
        };
        // A lagging manager may not know the certificate yet.
        if let Ok(granted) = timeout(REJECTION_GRACE, self.rights_other_than(identity, None)).await {
            self.rights_other_than(identity, granted).await;
            tokio::time::sleep(REVOCATION_GRACE).await;
        }
    }

    /// Brings this manager's state up to date before it serves a client certificate, since it may have missed
    /// a revocation, for example while it was down. The leader checks forwarded calls itself.
    pub(super) async fn learn_revocations(&self, path: &str, peer: &Peer) -> Result<(), Box<Details>> {
        match self.admin_identity(peer).and_then(|_| route(path)) {
            Some(Route::Read) => self.handle.read_index().await.map(drop).map_err(|error| {
                Box::new(Details::new(ErrorCode::Unavailable, error.to_string()).with_hint(HINT_RETRY))
            }),
            // Try to catch up, but ignore a failure: calls to a single node must work without a quorum.
            Some(Route::Node) => self.catch_up().await.or(Ok(())),
            Some(Route::Here) if path.starts_with("/shoal.v1.Audit/") => self.catch_up().await.or(Ok(())),
            Some(Route::Leader | Route::Here) | None => Ok(()),
        }
    }

    /// Returns the identity of a peer that has a client certificate of this cluster.
    pub(super) fn admin_identity<'a>(&self, peer: &'a Peer) -> Option<&'a Identity> {
        let Peer::Certified { identity, .. } = peer else {
            return None;
        };
        (identity.cluster == self.cluster && matches!(identity.party, Principal::Admin { .. }))
            .then_some(identity)
    }

    /// Waits until a client's rights differ from `known`, and returns them.
    async fn rights_other_than(&self, identity: &Identity, known: Option<UserRights>) -> Option<UserRights> {
        let mut applied = self.handle.applied();
        loop {
            let rights = user_rights(&self.handle.view(), identity).ok();
            if rights != known {
                return rights;
            }
            if let Ok(Err(_stopping)) = timeout(EXPIRY_INTERVAL, applied.changed()).await {
                // The manager is stopping, which closes its connections.
                return pending().await;
            }
        }
    }
}
