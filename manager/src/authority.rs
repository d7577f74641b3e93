//! The cluster's certificate authority on a manager. It signs with the root key, which the store holds in
//! encrypted form.
//!
//! The root key is sealed with the cluster key, which is stored next to the log and wrapped by the node's
//! key. The plaintext exists only in memory. A cluster with external CAs has no root key and requests
//! signatures from them.

pub(crate) mod cfssl;
mod rotator;

pub use cfssl::ExternalCaError;
pub(crate) use rotator::RootRotator;

use crate::{
    driver::DriverHandle,
    storage::{ClusterKey, StorageError},
};
use shoal_api::identity::{
    ExternalRequest, Identity, IdentityError, JoinToken, LiveCredentials, Root, secrets_match,
};
use shoal_core::model::{ClusterId, Role, WallTime};
use std::sync::{Arc, Mutex, PoisonError};

/// The reason why a certificate could not be issued.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("the cluster is still being initialized")]
    NoCluster,
    #[error("cannot decrypt the root key: the data directory holds the key of another cluster")]
    Sealed(#[source] StorageError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("the root key is not valid UTF-8")]
    NotText,
    #[error(transparent)]
    External(#[from] ExternalCaError),
}

#[derive(Clone, Debug)]
pub struct CertificateAuthority {
    handle: DriverHandle,
    key: Arc<ClusterKey>,
    /// This node's TLS credentials, presented to an external CA that requests a client certificate.
    credentials: Arc<LiveCredentials>,
    /// The decrypted root CA. It is decrypted again when the cluster's root certificate changes.
    root: Arc<Mutex<Option<Arc<Root>>>>,
}

impl CertificateAuthority {
    pub fn new(handle: DriverHandle, key: ClusterKey, credentials: Arc<LiveCredentials>) -> Self {
        Self {
            handle,
            key: Arc::new(key),
            credentials,
            root: Arc::new(Mutex::new(None)),
        }
    }

    /// Returns the cluster id and the trusted roots.
    pub fn cluster(&self) -> Result<(ClusterId, String), AuthorityError> {
        let view = self.handle.view();
        let cluster = view.cluster().ok_or(AuthorityError::NoCluster)?;
        Ok((cluster.id.clone(), cluster.status.roots()))
    }

    /// Returns the role that a token currently grants, or `None` if it is invalid. Both secrets are always
    /// compared, to avoid a timing side channel.
    pub fn token_role(&self, token: &JoinToken) -> Result<Option<Role>, AuthorityError> {
        let view = self.handle.view();
        let status = &view.cluster().ok_or(AuthorityError::NoCluster)?.status;
        let same_root = JoinToken::new(&status.root_certificate, "")?.root_digest() == token.root_digest();
        let worker = secrets_match(&status.join_tokens.worker, token.secret());
        let manager = secrets_match(&status.join_tokens.manager, token.secret());
        Ok(match (same_root, worker, manager) {
            (true, true, _) => Some(Role::Worker),
            (true, false, true) => Some(Role::Manager),
            (true, false, false) | (false, _, _) => None,
        })
    }

    /// Returns the key that decrypts the root key. A joining manager receives it.
    pub fn cluster_key(&self) -> Vec<u8> {
        self.key.secret()
    }

    /// Issues a certificate for the public key in `csr`. The cluster's settings or its external CA determine
    /// the lifetime.
    pub async fn issue(
        &self,
        csr: &str,
        identity: &Identity,
        now: WallTime,
    ) -> Result<String, AuthorityError> {
        let view = self.handle.view();
        let cluster = view.cluster().ok_or(AuthorityError::NoCluster)?;
        let cas = &cluster.spec.external_cas;
        if !cas.is_empty() {
            let request = ExternalRequest::new(csr, identity, now)?;
            let credentials = Some(Arc::clone(&self.credentials));
            return Ok(cfssl::sign(cas, &cluster.status.root_certificate, credentials, &request).await?);
        }
        let root = self.root(&cluster.status.root_certificate, &cluster.status.sealed_root_key)?;
        Ok(root.issue(csr, identity, now, cluster.spec.certificate_life)?)
    }

    /// Like `issue`, for a certificate that must end with an earlier one. An external CA would choose its own lifetime.
    pub(crate) fn issue_until(
        &self,
        csr: &str,
        identity: &Identity,
        now: WallTime,
        end: WallTime,
    ) -> Result<String, AuthorityError> {
        let view = self.handle.view();
        let status = &view.cluster().ok_or(AuthorityError::NoCluster)?.status;
        Ok(self
            .root(&status.root_certificate, &status.sealed_root_key)?
            .issue(csr, identity, now, end.since(now))?)
    }

    /// Generates another root, and returns its certificate and its encrypted key.
    pub(crate) fn generate_root(&self, now: WallTime) -> Result<(String, Vec<u8>), AuthorityError> {
        let root = Root::generate(&self.cluster()?.0, now)?;
        Ok((
            root.certificate_pem().to_owned(),
            self.key.seal(root.key_pem().as_bytes()),
        ))
    }

    fn root(&self, certificate: &str, sealed: &[u8]) -> Result<Arc<Root>, AuthorityError> {
        let mut cached = self.root.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(root) = cached
            .as_ref()
            .filter(|root| root.certificate_pem() == certificate)
        {
            return Ok(Arc::clone(root));
        }
        let key = self.key.open(sealed).map_err(AuthorityError::Sealed)?;
        let key = std::str::from_utf8(&key).or(Err(AuthorityError::NotText))?;
        let root = Arc::new(Root::from_pem(certificate, key)?);
        *cached = Some(Arc::clone(&root));
        Ok(root)
    }
}
