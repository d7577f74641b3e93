//! Certificates from an ACME server, and the cluster's account there.

use crate::model::{Meta, SecretText, WallTime};
use serde::{Deserialize, Serialize};

/// The certificate of one host, and the state of its next order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostCertificate {
    pub host: String,
    pub meta: Meta,
    /// The ACME directory of the latest attempt.
    pub directory: String,
    pub issued: Option<IssuedCertificate>,
    /// The order in progress, which a new leader resumes.
    pub order: Option<AcmeOrder>,
    /// When to renew, or to retry after a failure.
    pub next_attempt: WallTime,
    /// The number of failed attempts since the last success.
    pub failures: u32,
    /// Why the latest attempt failed; empty if it succeeded.
    pub error: String,
    /// The directory that issued the certificate, if the latest attempt used another one.
    #[serde(default)]
    pub issued_by: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// The chain and the private key.
    pub pem: SecretText,
    pub not_before: WallTime,
    pub not_after: WallTime,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeOrder {
    pub url: String,
    /// The private key of the future certificate, in PEM.
    pub key: SecretText,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    pub directory: String,
    pub email: String,
    pub url: String,
    /// The private key in PKCS #8, as hex.
    pub key: SecretText,
    /// The public key's thumbprint, with which any node can answer a challenge.
    pub thumbprint: String,
}

impl HostCertificate {
    /// Returns the object without its private keys.
    #[must_use]
    pub fn redacted(&self) -> Self {
        let mut redacted = self.clone();
        if let Some(issued) = &mut redacted.issued {
            issued.pem = SecretText::default();
        }
        if let Some(order) = &mut redacted.order {
            order.key = SecretText::default();
        }
        redacted
    }
}
