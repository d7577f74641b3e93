//! A user: a name and the client certificates that authenticate it.
//!
//! Managers look up a certificate's key on every call, so removing a credential revokes the certificate. Every user is an
//! administrator.

use super::{Meta, WallTime};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Identifies the user. Certificates carry it, so it never changes.
    pub name: String,
    pub meta: Meta,
    /// Oldest first.
    pub credentials: Vec<Credential>,
}

/// A client certificate that the cluster accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// SHA-256 of the certificate's public key.
    pub key_digest: [u8; 32],
    pub issued_at: WallTime,
    pub expires_at: WallTime,
    /// The user who requested the certificate; empty for the local socket.
    pub issued_by: String,
}

impl User {
    pub fn has_key(&self, digest: &[u8; 32]) -> bool {
        let mut credentials = self.credentials.iter();
        credentials.any(|credential| credential.key_digest == *digest)
    }
}

impl Credential {
    /// Returns the key digest in hex.
    pub fn id(&self) -> String {
        self.key_digest.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}
