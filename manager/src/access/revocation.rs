//! Revocation of client certificates: checks them against the store and closes their open connections.
//!
//! A user's certificate is valid while its key is one of the user's credentials. A legacy certificate, which
//! belongs to no user, is valid while the cluster's `legacy_admins` setting is on.

use super::{AccessGuard, Peer};
use shoal_api::{
    access::{Route, route},
    convert::{Details, HINT_RETRY},
    identity::{Identity, Principal},
    v1::ErrorCode,
};
use shoal_core::store::StoreView;
use std::{future::pending, time::Duration};
use tokio::time::timeout;

/// How long a connection stays open after its certificate is revoked, so that users who revoke their own
/// certificate get the response.
const REVOCATION_GRACE: Duration = Duration::from_millis(300);

/// How long a connection opened with a revoked certificate stays open, so that its calls receive the reason.
const REJECTION_GRACE: Duration = Duration::from_secs(10);

/// Checks that an identity of this cluster is an administrator according to `view`.
pub(crate) fn check_admin(view: &StoreView, identity: &Identity) -> Result<(), Box<Details>> {
    let message = match &identity.party {
        Principal::Node { id, .. } => format!("expected a client certificate, found that of node {id}"),
        Principal::Admin {
            name,
            credential: Some(key),
        } => match view.user(name) {
            Some(user) if user.has_key(key) => return Ok(()),
            Some(_) | None => format!("this certificate of user {name} was revoked"),
        },
        Principal::Admin { credential: None, .. } => match view.cluster() {
            Some(cluster) if cluster.spec.legacy_admins => return Ok(()),
            Some(_) | None => {
                "this certificate belongs to no user, and --legacy-admins=false has revoked all such certificates"
                    .to_owned()
            }
        },
    };
    let hint = "ask an administrator for a new one: `shoal cluster client-cert --name NAME`";
    Err(Box::new(
        Details::new(ErrorCode::Unauthenticated, message).with_hint(hint),
    ))
}

impl AccessGuard {
    /// Resolves when a connection of this peer must be closed because its certificate is revoked.
    pub(crate) async fn revoked(&self, peer: &Peer) {
        let Some(identity) = self.admin_identity(peer) else {
            return pending().await;
        };
        let mut grace = match check_admin(&self.handle.view(), identity) {
            Ok(()) => REVOCATION_GRACE,
            Err(_) => REJECTION_GRACE,
        };
        loop {
            self.wait_for_validity(identity, false).await;
            // Keep the connection if the certificate becomes valid during the grace period. A lagging manager
            // may not have known it yet.
            let restored = timeout(grace, self.wait_for_validity(identity, true)).await;
            if restored.is_err() {
                return;
            }
            grace = REVOCATION_GRACE;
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

    async fn wait_for_validity(&self, identity: &Identity, is_valid: bool) {
        let mut applied = self.handle.applied();
        while check_admin(&self.handle.view(), identity).is_ok() != is_valid {
            if applied.changed().await.is_err() {
                // The manager is stopping, which closes its connections.
                return pending().await;
            }
        }
    }
}
