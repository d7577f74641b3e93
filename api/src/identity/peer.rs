//! Extracts the holder's identity and the validity period from a certificate.
//!
//! TLS has already verified the chain. A certificate that does not name a cluster, a holder and a role is
//! rejected regardless of its signer.

use super::{BACKDATE, IdentityError, certificate_from_pem, external};
use sha2::{Digest, Sha256};
use shoal_core::model::{ClusterId, NodeId, Role, WallTime};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

const CLUSTER: &str = "shoal:cluster:";
const NODE: &str = "shoal:node:";
const CLIENT: &str = "shoal:client:";
const ROLE: &str = "shoal:role:";
/// URI SAN that marks a user's certificate as revocable: it is valid only while the store lists its key.
const RECORDED: &str = "shoal:recorded";

/// The identity stated in a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub party: Principal,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    Node {
        id: NodeId,
        role: Role,
    },
    /// A client. The store has the user's role.
    Admin {
        name: String,
        /// The digest of the certificate's key, which must be a credential of the user `name`. Absent in legacy
        /// certificates, which belong to no user.
        credential: Option<[u8; 32]>,
    },
}

impl Identity {
    pub fn node(cluster: ClusterId, id: NodeId, role: Role) -> Self {
        Self {
            cluster,
            party: Principal::Node { id, role },
        }
    }

    /// Returns the identity in a legacy administrator certificate: one that belongs to no user, as older
    /// releases issued them.
    pub fn admin(cluster: ClusterId, name: &str) -> Self {
        Self::client(cluster, name, None)
    }

    /// Returns the identity of a user's certificate, or of a legacy certificate if `credential` is `None`.
    pub fn client(cluster: ClusterId, name: &str, credential: Option<[u8; 32]>) -> Self {
        let name = client_name(name);
        Self {
            cluster,
            party: Principal::Admin { name, credential },
        }
    }

    pub fn from_pem(pem: &str) -> Result<Self, IdentityError> {
        Self::from_der(certificate_from_pem(pem, "a certificate")?.as_ref())
    }

    pub fn from_der(der: &[u8]) -> Result<Self, IdentityError> {
        let certificate = parse(der)?;
        let uris = uri_sans(&certificate)?;
        if uris.is_empty()
            && let Some(identity) = external::subject_identity(&certificate)
        {
            return Ok(identity);
        }
        let after = |prefix: &str| uris.iter().find_map(|uri| uri.strip_prefix(prefix));
        let cluster = after(CLUSTER)
            .and_then(|text| text.parse().ok())
            .ok_or(IdentityError::Foreign { what: "its cluster" })?;
        let node = || {
            after(NODE)
                .and_then(|text| text.parse().ok())
                .ok_or(IdentityError::Foreign { what: "its node" })
        };
        let party = match after(ROLE) {
            Some("worker") => Principal::Node {
                id: node()?,
                role: Role::Worker,
            },
            Some("manager") => Principal::Node {
                id: node()?,
                role: Role::Manager,
            },
            Some("admin") => Principal::Admin {
                name: after(CLIENT).unwrap_or_default().to_owned(),
                credential: uris
                    .contains(&RECORDED)
                    .then(|| certificate_key_digest(&certificate)),
            },
            Some(_) | None => {
                return Err(IdentityError::Foreign { what: "a known role" });
            }
        };
        Ok(Self { cluster, party })
    }

    pub(super) fn uris(&self) -> Vec<String> {
        let (holder, role) = match &self.party {
            Principal::Node {
                id,
                role: Role::Worker,
            } => (format!("{NODE}{id}"), "worker"),
            Principal::Node {
                id,
                role: Role::Manager,
            } => (format!("{NODE}{id}"), "manager"),
            Principal::Admin { name, .. } => (format!("{CLIENT}{name}"), "admin"),
        };
        let mut uris = vec![
            format!("{CLUSTER}{}", self.cluster),
            holder,
            format!("{ROLE}{role}"),
        ];
        uris.extend(self.credential().map(|_| RECORDED.to_owned()));
        uris
    }

    /// Returns the key digest of a user's certificate.
    pub fn credential(&self) -> Option<[u8; 32]> {
        match self.party {
            Principal::Admin { credential, .. } => credential,
            Principal::Node { .. } => None,
        }
    }

    pub(super) fn common_name(&self) -> String {
        match &self.party {
            Principal::Node { id, .. } => id.to_string(),
            Principal::Admin { name, .. } => name.clone(),
        }
    }

    /// Returns the DNS name of this cluster's managers.
    pub(super) fn manager_name(&self) -> String {
        format!("manager.{}.shoal", self.cluster)
    }
}

/// Returns a client name as stored in a certificate: at most 64 characters, none of them unsafe in a URI or a
/// log line.
pub fn client_name(name: &str) -> String {
    let is_safe = |c: &char| c.is_ascii_alphanumeric() || "-_.@".contains(*c);
    name.chars().filter(is_safe).take(64).collect()
}

/// Returns the SHA-256 of a certificate's public key. It equals `key_digest` of the CSR.
pub(super) fn certificate_key_digest(certificate: &X509Certificate<'_>) -> [u8; 32] {
    Sha256::digest(certificate.public_key().raw).into()
}

/// The validity period of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub not_before: WallTime,
    pub not_after: WallTime,
    /// The issue time, if the certificate states it.
    issued: Option<WallTime>,
}

impl Validity {
    /// Returns the issue time, in whole seconds.
    pub fn issued(self) -> WallTime {
        let backdated = i64::try_from(BACKDATE.as_nanos()).unwrap_or(0);
        self.issued
            .unwrap_or(WallTime(self.not_before.0.saturating_add(backdated)))
    }

    pub fn from_pem(pem: &str) -> Result<Self, IdentityError> {
        Self::from_der(certificate_from_pem(pem, "a certificate")?.as_ref())
    }

    pub fn from_der(der: &[u8]) -> Result<Self, IdentityError> {
        let certificate = parse(der)?;
        let wall = |seconds: i64| WallTime(seconds.saturating_mul(1_000_000_000));
        Ok(Self {
            not_before: wall(certificate.validity().not_before.timestamp()),
            not_after: wall(certificate.validity().not_after.timestamp()),
            issued: external::subject_issue_time(&certificate),
        })
    }
}

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, IdentityError> {
    match X509Certificate::from_der(der) {
        Ok((_, certificate)) => Ok(certificate),
        Err(reason) => Err(IdentityError::Unreadable {
            what: "certificate",
            reason: reason.to_string(),
        }),
    }
}

fn uri_sans<'a>(certificate: &'a X509Certificate<'_>) -> Result<Vec<&'a str>, IdentityError> {
    let names = match certificate.subject_alternative_name() {
        Ok(names) => names,
        Err(reason) => {
            return Err(IdentityError::Unreadable {
                what: "certificate",
                reason: reason.to_string(),
            });
        }
    };
    let general = names.map_or(&[][..], |names| names.value.general_names.as_slice());
    let uri = |name: &'a GeneralName<'_>| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    };
    Ok(general.iter().filter_map(uri).collect())
}
