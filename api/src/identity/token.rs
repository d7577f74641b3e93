//! Join tokens, `SHOAL-1-<root digest>-<secret>`, and users' tokens, which start with `SHOAL-USER-` instead.
//!
//! The digest pins the root CA, so that a joining node cannot be misled to another cluster. The secret
//! determines the node's role. Secrets are compared in constant time.

use super::{IdentityError, root_digest};
use sha2::{Digest, Sha256};
use shoal_core::model::IdGen;
use std::{fmt, str::FromStr};
use subtle::ConstantTimeEq;
use zeroize::Zeroize;

const PREFIX: &str = "SHOAL-1-";
const USER_PREFIX: &str = "SHOAL-USER-";

/// A parsed join token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    root_digest: [u8; 32],
    secret: String,
}

/// The input is not a join token. The error omits the input, which may contain most of a real token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a join token (SHOAL-1-<64 hex digits>-<25 characters>): copy the whole token")]
pub struct ParseTokenError;

impl JoinToken {
    pub fn new(root_pem: &str, secret: &str) -> Result<Self, IdentityError> {
        Ok(Self {
            root_digest: root_digest(root_pem)?,
            secret: secret.to_owned(),
        })
    }

    /// Returns a token without a secret, which only selects the root to trust.
    pub fn pinning(root_digest: [u8; 32]) -> Self {
        Self {
            root_digest,
            secret: String::new(),
        }
    }

    /// Returns the digest of the only root CA to trust.
    pub fn root_digest(&self) -> [u8; 32] {
        self.root_digest
    }

    pub fn secret(&self) -> &str {
        &self.secret
    }
}

impl Drop for JoinToken {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}-{}", hex::encode(self.root_digest), self.secret)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({PREFIX}{}-…)", hex::encode(self.root_digest))
    }
}

impl FromStr for JoinToken {
    type Err = ParseTokenError;

    fn from_str(text: &str) -> Result<Self, ParseTokenError> {
        let rest = text.trim().strip_prefix(PREFIX).ok_or(ParseTokenError)?;
        let (digest, secret) = rest.split_once('-').ok_or(ParseTokenError)?;
        let mut root_digest = [0; 32];
        hex::decode_to_slice(digest, &mut root_digest).or(Err(ParseTokenError))?;
        let valid = secret.len() == 25
            && secret
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        if !valid {
            return Err(ParseTokenError);
        }
        Ok(Self {
            root_digest,
            secret: secret.to_owned(),
        })
    }
}

/// A token that authenticates a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserToken(pub JoinToken);

impl UserToken {
    pub fn parse(text: &str) -> Option<Self> {
        let rest = text.trim().strip_prefix(USER_PREFIX)?;
        format!("{PREFIX}{rest}").parse().ok().map(Self)
    }

    /// Returns the value that the store keeps of a token's secret or of a login code.
    pub fn digest(secret: &str) -> [u8; 32] {
        Sha256::new_with_prefix(USER_PREFIX)
            .chain_update(secret)
            .finalize()
            .into()
    }
}

impl fmt::Display for UserToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{USER_PREFIX}{}-{}",
            hex::encode(self.0.root_digest),
            self.0.secret
        )
    }
}

/// Generates a join token secret: 25 base-36 characters, or 129 bits.
pub fn new_secret(ids: &mut IdGen) -> String {
    shoal_core::model::RequestId::mint(ids).to_string()
}

/// Compares two secrets in constant time. An empty secret never matches.
pub fn secrets_match(expected: &str, presented: &str) -> bool {
    let a = Sha256::digest(expected);
    let b = Sha256::digest(presented);
    let equal: bool = a.ct_eq(&b).into();
    equal & !expected.is_empty()
}
