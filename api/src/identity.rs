//! Cluster PKI: the root CA, node and administrator certificates, join tokens and TLS configs.
//!
//! Used by the manager's CA, by joining nodes and by both ends of every connection. A certificate
//! authenticates its holder; authorization is checked elsewhere against the store. Nothing here does I/O.

mod external;
mod leaf;
mod live;
mod node_tls;
mod peer;
mod root;
#[cfg(test)]
mod tests;
mod tls;
mod token;

pub use external::{BadCertificate, ExternalRequest, check_external_root};
pub use leaf::{Credentials, NewKey, key_digest, renewal_time};
pub use live::{LiveCredentials, RootWatch, is_signed_by};
pub(crate) use node_tls::node_client_config;
pub use peer::{Identity, Principal, Validity, client_name};
pub use root::{Root, fingerprint, parse_fingerprint, poses_as_foreign, root_digest};
pub use tls::{client_config, joining_config, manager_server_name, server_config};
pub use token::{JoinToken, ParseTokenError, UserToken, new_secret, secrets_match};

use std::time::Duration;

/// Lifetime of a root certificate: 20 years.
pub const ROOT_LIFETIME: Duration = Duration::from_secs(20 * 365 * 24 * 3600);

/// Default lifetime of a leaf certificate: 90 days, as in Swarm. The cluster spec can override it.
pub const LEAF_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);

/// How far certificates are backdated, for nodes whose clocks are behind.
const BACKDATE: Duration = Duration::from_secs(3600);

/// Maximum clock skew within a cluster at which a new certificate is still valid on all nodes.
pub const CLOCK_TOLERANCE: Duration = BACKDATE;

/// A DNS name in every manager's certificate besides the cluster-specific one. Joining nodes verify this
/// name, because they do not know the cluster ID yet.
const ANY_MANAGER: &str = "manager.shoal";

/// An error involving keys or certificates.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("cannot create a key or certificate")]
    Generate(#[source] rcgen::Error),
    #[error("expected {what} in PEM format")]
    NotPem { what: &'static str },
    #[error("the {what} cannot be read: {reason}")]
    Unreadable { what: &'static str, reason: String },
    #[error("the certificate does not name {what}: it was not issued by a Shoal cluster")]
    Foreign { what: &'static str },
    #[error("the root certificate cannot be used: {reason}")]
    InvalidRoot { reason: &'static str },
    #[error("TLS cannot be set up with this key and certificate")]
    Tls(#[source] rustls::Error),
    #[error("TLS cannot be set up with this root certificate")]
    Verifier(#[source] rustls::server::VerifierBuilderError),
}

fn certificate_from_pem(
    pem: &str,
    what: &'static str,
) -> Result<rustls::pki_types::CertificateDer<'static>, IdentityError> {
    use rustls::pki_types::pem::PemObject;
    rustls::pki_types::CertificateDer::from_pem_slice(pem.as_bytes()).or(Err(IdentityError::NotPem { what }))
}
