//! A user: a name, its rights, and the certificates and tokens that authenticate it.
//!
//! Managers look up the credential on every call, so removing it from the user revokes it.

use crate::model::{Meta, UserRights, WallTime};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Identifies the user. Certificates carry it, so it never changes.
    pub name: String,
    pub meta: Meta,
    /// Oldest first.
    pub credentials: Vec<Credential>,
    #[serde(default)]
    pub rights: UserRights,
}

/// A client certificate or token that the cluster accepts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// SHA-256 of the certificate's public key, or of the token's secret.
    pub key_digest: [u8; 32],
    pub issued_at: WallTime,
    pub expires_at: WallTime,
    /// The user who requested the credential; empty for the local socket.
    pub issued_by: String,
    #[serde(default)]
    pub kind: CredentialKind,
    /// The credential with which the user requested this one. Revoking it revokes both.
    #[serde(default)]
    pub parent: Option<[u8; 32]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CredentialKind {
    #[default]
    Certificate,
    Token,
    /// Grants nothing, but can be exchanged for a session once.
    LoginCode,
    /// The token of a browser.
    Session,
}

impl CredentialKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Token => "token",
            Self::LoginCode => "login code",
            Self::Session => "session",
        }
    }
}

impl User {
    pub fn credential(&self, digest: &[u8; 32]) -> Option<&Credential> {
        let mut credentials = self.credentials.iter();
        credentials.find(|credential| credential.key_digest == *digest)
    }
}

impl Credential {
    /// Returns the key digest in hex.
    pub fn id(&self) -> String {
        self.key_digest.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}
