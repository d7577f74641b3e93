//! Renewal of the node's certificate, at a random point between half and four fifths of its life.
//!
//! It is asked for over the old one and for the same key, which also wraps the manager's data key: so one file
//! is replaced, whole.

use crate::identity::Identity;
use crate::key_file::UnlockKey;
use shoal_api::call::{CallError, Managers};
use shoal_api::convert::details_of;
use shoal_api::identity::{Credentials, IdentityError, JoinToken, NewKey, renewal_time};
use shoal_api::v1::{self, ca_client::CaClient};
use shoal_core::model::Role;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::timeout;
use tonic::service::Routes;

/// A timer runs no longer than this, so that a changed wall clock or a slept laptop is noticed soon.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// A manager that passes the request on to a new leader waits ten seconds for it.
const ANSWER: Duration = Duration::from_secs(15);

/// Why a certificate was not renewed.
#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the manager refused: {}", details_of(.0).message)]
    Refused(Box<tonic::Status>),
    #[error("the manager did not answer within {} s", ANSWER.as_secs())]
    Silent,
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl From<tonic::Status> for RenewalError {
    fn from(status: tonic::Status) -> Self {
        Self::Refused(Box::new(status))
    }
}

/// What came of a renewal.
#[derive(Debug)]
pub(crate) struct Renewed {
    pub(crate) credentials: Credentials,
    /// As the store has it now.
    pub(crate) role: Role,
    /// For managers only.
    pub(crate) cluster_key: Vec<u8>,
    /// For managers of a cluster with autolock, unless the old certificate had expired.
    pub(crate) unlock_key: Option<UnlockKey>,
    /// The Raft ids of the cluster's managers, with those that are about to become members.
    pub(crate) members: Vec<u64>,
}

/// Asks any manager for a new certificate. `own` leads to the one on this node, if there is one.
pub(crate) async fn renew(
    identity: &Identity,
    managers: &Managers,
    own: Option<Routes>,
) -> Result<Renewed, RenewalError> {
    let key = NewKey::again(&identity.credentials.key_pem)?;
    let asking = async {
        if has_expired(identity) {
            return readmit(identity, managers, own, key.csr_pem.clone()).await;
        }
        let mut client = CaClient::new(managers.connect().await?.channel);
        let request = v1::RenewRequest {
            csr: key.csr_pem.clone(),
        };
        Ok(client.renew(request).await?.into_inner())
    };
    let answer = timeout(ANSWER, asking).await.or(Err(RenewalError::Silent))??;
    Ok(Renewed {
        role: match answer.role() {
            v1::Role::Manager => Role::Manager,
            v1::Role::Worker | v1::Role::Unspecified => Role::Worker,
        },
        credentials: key.certified(answer.certificate, answer.root_certificate),
        cluster_key: answer.cluster_key,
        unlock_key: UnlockKey::of_cluster(&answer.unlock_key),
        members: answer.managers.iter().map(|manager| manager.raft_id).collect(),
    })
}

/// No manager takes a connection with a certificate that has expired: the request is signed with the key that it was for.
async fn readmit(
    identity: &Identity,
    managers: &Managers,
    own: Option<Routes>,
    csr: String,
) -> Result<v1::RenewResponse, RenewalError> {
    let request = v1::ReadmitRequest {
        node_id: identity.membership.node.to_string(),
        csr,
    };
    // A manager whose certificate has expired answers nobody but its own node.
    if let Some(own) = own
        && let Ok(answer) = CaClient::new(own).readmit(request.clone()).await
    {
        return Ok(answer.into_inner());
    }
    let addresses = managers.subscribe().borrow().clone();
    // Of a token only the root counts here.
    let root = JoinToken::new(&identity.credentials.root_pem, "")?;
    let connection = Managers::joining(addresses, &root)?.connect().await?;
    Ok(CaClient::new(connection.channel)
        .readmit(request)
        .await?
        .into_inner())
}

pub(crate) fn has_expired(identity: &Identity) -> bool {
    let validity = identity.credentials.validity();
    validity.is_ok_and(|validity| validity.not_after.0 <= now())
}

/// When the certificate is to be renewed, in wall time.
pub(crate) fn renewal_due(identity: &Identity) -> i64 {
    match identity.credentials.validity() {
        Ok(validity) => renewal_time(validity, rand::random()).0,
        Err(error) => {
            tracing::error!(error = %crate::chain(&error), "this node's certificate cannot be read");
            i64::MAX
        }
    }
}

pub(crate) async fn wait_until(wall: i64) {
    while let Ok(left @ 1..) = u64::try_from(wall.saturating_sub(now())) {
        tokio::time::sleep(Duration::from_nanos(left).min(LOOK_AGAIN)).await;
    }
}

/// Wall time, in nanoseconds since 1970.
pub(crate) fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}
