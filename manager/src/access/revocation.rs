//! Revocation of client certificates: the check against the store, and the end of open connections.
//!
//! A user's certificate is valid while the user has its key as a credential. A legacy certificate is valid while the cluster
//! accepts those.

use super::{Guard, Peer};
use shoal_api::{
    access::{Route, route},
    convert::{Details, HINT_RETRY},
    identity::{Identity, Party},
    v1::ErrorCode,
};
use shoal_core::store::StoreView;
use std::{future::pending, time::Duration};
use tokio::time::timeout;

/// How long a connection outlives its revocation, so that users who revoke their own certificate get the response.
const GRACE: Duration = Duration::from_millis(300);

/// How long a connection lasts that was opened with a revoked certificate, so that its calls receive the reason.
const REFUSAL_GRACE: Duration = Duration::from_secs(10);

/// Checks that an identity of this cluster is an administrator in this state.
pub(crate) fn check_admin(view: &StoreView, identity: &Identity) -> Result<(), Box<Details>> {
    let message = match &identity.party {
        Party::Node { id, .. } => format!("expected a client certificate, found that of node {id}"),
        Party::Admin {
            name,
            credential: Some(key),
        } => match view.user(name) {
            Some(user) if user.has_key(key) => return Ok(()),
            Some(_) | None => format!("this certificate of user {name} was revoked"),
        },
        Party::Admin { credential: None, .. } => match view.cluster() {
            Some(cluster) if cluster.spec.legacy_admins => return Ok(()),
            Some(_) | None => {
                "this certificate belongs to no user, and --legacy-admins=false has revoked all such certificates"
                    .to_owned()
            }
        },
    };
    let hint = "ask an administrator for a new one: `shoal cluster client-cert --name NAME`";
    Err(Box::new(
        Details::of(ErrorCode::Unauthenticated, message).with_hint(hint),
    ))
}

impl Guard {
    /// Resolves when a connection of this peer must be closed because its certificate is revoked.
    pub(crate) async fn revoked(&self, peer: &Peer) {
        let Some(identity) = self.admin_of(peer) else {
            return pending().await;
        };
        let mut grace = match check_admin(&self.handle.view(), identity) {
            Ok(()) => GRACE,
            Err(_) => REFUSAL_GRACE,
        };
        loop {
            self.wait_for_validity(identity, false).await;
            // A manager that lags behind learns of a new certificate in this time.
            let restored = timeout(grace, self.wait_for_validity(identity, true)).await;
            if restored.is_err() {
                return;
            }
            grace = GRACE;
        }
    }

    /// Brings this manager's state up to date before it serves a client certificate: it may have missed a revocation, for
    /// example while it was down. The leader checks the calls that are passed on to it.
    pub(super) async fn learn_revocations(&self, path: &str, peer: &Peer) -> Result<(), Box<Details>> {
        match self.admin_of(peer).and_then(|_| route(path)) {
            Some(Route::Read) => self.handle.read_index().await.map(drop).map_err(|error| {
                Box::new(Details::of(ErrorCode::Unavailable, error.to_string()).with_hint(HINT_RETRY))
            }),
            // Nodes stay reachable without a quorum.
            Some(Route::Node) => self.catch_up().await.or(Ok(())),
            Some(Route::Leader | Route::Here) | None => Ok(()),
        }
    }

    /// Returns the identity of a peer that has a client certificate of this cluster.
    pub(super) fn admin_of<'a>(&self, peer: &'a Peer) -> Option<&'a Identity> {
        let Peer::Certified { identity, .. } = peer else {
            return None;
        };
        (identity.cluster == self.cluster && matches!(identity.party, Party::Admin { .. }))
            .then_some(identity)
    }

    async fn wait_for_validity(&self, identity: &Identity, is_valid: bool) {
        let mut applied = self.handle.applied();
        while check_admin(&self.handle.view(), identity).is_ok() != is_valid {
            if applied.changed().await.is_err() {
                // The manager stops, which closes its connections.
                return pending().await;
            }
        }
    }
}
