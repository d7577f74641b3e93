//! Registry credentials.
//!
//! They are passed in for each pull, held in memory only for its duration, and never printed.

use std::fmt;

use serde::Deserialize;

/// A login for one registry. In JSON it is Docker's `AuthConfig`.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Credential {
    pub username: String,
    pub password: String,
    /// A refresh token from the token server, used instead of the password. Empty if absent.
    #[serde(rename = "identitytoken")]
    pub identity_token: String,
    /// A bearer token sent directly to the registry. Empty if absent.
    #[serde(rename = "registrytoken")]
    pub registry_token: String,
    /// The login to try if the registry refuses this one for a pull.
    pub fallback: Option<Box<Self>>,
}

impl Credential {
    /// Parses the JSON that a client sent. Invalid input yields an empty credential, which the registry will
    /// reject. No parse error is returned because it could quote secrets.
    #[must_use]
    pub fn from_json(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).unwrap_or_default()
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credential(…)")
    }
}
