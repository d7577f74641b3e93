//! Renews the node's certificate at a random time between 50% and 80% of its lifetime.
//!
//! The request is authenticated with the old certificate and keeps the same key, which also wraps the
//! manager's data key. Each step of a root CA's rotation causes a renewal too.

use crate::identity::Identity;
use crate::key_file::UnlockKey;
use shoal_api::call::{CallError, Managers};
use shoal_api::convert::error_details;
use shoal_api::identity::{Credentials, IdentityError, JoinToken, NewKey, renewal_time};
use shoal_api::v1::{self, ca_client::CaClient};
use shoal_core::error_chain;
use shoal_core::model::Role;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::timeout;
use tonic::{service::Routes, transport::Channel};

/// Longest single sleep, so that a wall clock change or a suspend is noticed soon.
const MAX_SLEEP: Duration = Duration::from_secs(5);
/// Timeout for a renewal. Longer than the ten seconds that a manager waits for a new leader when it forwards
/// the request.
const RENEW_TIMEOUT: Duration = Duration::from_secs(15);

/// A certificate that begins further in the future than this was signed under a wrong clock, or this clock is wrong.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(3600);

/// A failure to renew the certificate.
#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the manager refused: {}", error_details(.0).message)]
    Refused(Box<tonic::Status>),
    #[error("the manager did not answer within {} s", RENEW_TIMEOUT.as_secs())]
    Timeout,
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl From<tonic::Status> for RenewalError {
    fn from(status: tonic::Status) -> Self {
        Self::Refused(Box::new(status))
    }
}

/// The result of a renewal.
#[derive(Clone, Debug)]
pub(crate) struct Renewed {
    pub(crate) credentials: Credentials,
    /// The node's current role according to the cluster.
    pub(crate) role: Role,
    /// The key that a new manager needs to create its data directory. Empty for workers.
    pub(crate) cluster_key: Vec<u8>,
    /// Set only for managers of a cluster with autolock, and not if the old certificate had expired.
    pub(crate) unlock_key: Option<UnlockKey>,
    /// Raft IDs of the cluster's managers, including those about to become members.
    pub(crate) members: Vec<u64>,
    pub(crate) epoch: u64,
    pub(crate) root_step: u64,
}

/// Requests a new certificate from any manager. `local` is the manager on this node, if any.
pub(crate) async fn renew(
    identity: &Identity,
    managers: &Managers,
    local: Option<Routes>,
) -> Result<Renewed, RenewalError> {
    let key = NewKey::from_existing(&identity.credentials.key_pem)?;
    let call = async {
        if has_expired(identity) || is_premature(identity) {
            return readmit(identity, managers, local, key.csr_pem.clone()).await;
        }
        let mut client = CaClient::new(managers.connect().await?.channel);
        let request = v1::RenewRequest {
            csr: key.csr_pem.clone(),
        };
        Ok(client.renew(request).await?.into_inner())
    };
    let response = timeout(RENEW_TIMEOUT, call)
        .await
        .or(Err(RenewalError::Timeout))??;
    Ok(parse_response(key, response))
}

/// Requests a certificate with the node's key alone, from managers whose root this node does not have.
pub(crate) async fn renew_with_key(identity: &Identity, channel: Channel) -> Result<Renewed, RenewalError> {
    let key = NewKey::from_existing(&identity.credentials.key_pem)?;
    let request = v1::ReadmitRequest {
        node_id: identity.membership.node.to_string(),
        csr: key.csr_pem.clone(),
    };
    let response = timeout(RENEW_TIMEOUT, CaClient::new(channel).readmit(request))
        .await
        .or(Err(RenewalError::Timeout))??;
    Ok(parse_response(key, response.into_inner()))
}

/// Reports that the node has stored the result of a renewal.
pub(crate) async fn confirm_roots(managers: &Managers, root_step: u64) -> Result<(), RenewalError> {
    let call = async {
        CaClient::new(managers.connect().await?.channel)
            .confirm_roots(v1::ConfirmRootsRequest { root_step })
            .await?;
        Ok(())
    };
    timeout(RENEW_TIMEOUT, call)
        .await
        .or(Err(RenewalError::Timeout))?
}

fn parse_response(key: NewKey, response: v1::RenewResponse) -> Renewed {
    Renewed {
        root_step: response.root_step,
        role: match response.role() {
            v1::Role::Manager => Role::Manager,
            v1::Role::Worker | v1::Role::Unspecified => Role::Worker,
        },
        credentials: key.into_credentials(response.certificate, response.root_certificate),
        cluster_key: response.cluster_key,
        epoch: response.epoch,
        unlock_key: UnlockKey::from_cluster(&response.unlock_key),
        members: response.managers.iter().map(|manager| manager.raft_id).collect(),
    }
}

/// Renews a certificate outside its validity period. Managers reject connections that present one, so the node proves its
/// identity by signing the request with the same key.
async fn readmit(
    identity: &Identity,
    managers: &Managers,
    local: Option<Routes>,
    csr: String,
) -> Result<v1::RenewResponse, RenewalError> {
    let request = v1::ReadmitRequest {
        node_id: identity.membership.node.to_string(),
        csr,
    };
    // Try the local manager first, in process. If its certificate has expired, it cannot be reached over TLS.
    if let Some(local) = local
        && let Ok(response) = CaClient::new(local).readmit(request.clone()).await
    {
        return Ok(response.into_inner());
    }
    let addresses = managers.subscribe().borrow().clone();
    // Connect like a joining node, without a client certificate. That needs only the digest of the root
    // certificate, so the token's secret is left empty.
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

fn is_premature(identity: &Identity) -> bool {
    let validity = identity.credentials.validity();
    validity.is_ok_and(|it| it.not_before.since(shoal_core::model::WallTime(now())) > MAX_CLOCK_SKEW)
}

/// Waits until `earliest`, and then until the certificate is not valid yet, as after the correction of a clock.
pub(crate) async fn wait_until_premature(identity: &Identity, earliest: tokio::time::Instant) {
    tokio::time::sleep_until(earliest).await;
    while !is_premature(identity) {
        tokio::time::sleep(MAX_SLEEP).await;
    }
}

/// Returns the time at which to renew the certificate, in nanoseconds since the Unix epoch.
pub(crate) fn renewal_due(identity: &Identity) -> i64 {
    match identity.credentials.validity() {
        Ok(validity) => renewal_time(validity, rand::random()).0,
        Err(error) => {
            tracing::error!(error = %error_chain(&error), "this node's certificate cannot be read");
            i64::MAX
        }
    }
}

pub(crate) async fn wait_until(wall: i64) {
    while let Ok(left @ 1..) = u64::try_from(wall.saturating_sub(now())) {
        tokio::time::sleep(Duration::from_nanos(left).min(MAX_SLEEP)).await;
    }
}

/// Returns the wall time in nanoseconds since the Unix epoch.
pub(crate) fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}
