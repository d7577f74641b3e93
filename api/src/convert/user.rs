//! Conversions for users and their credentials.

use super::{Malformed, repeated};
use crate::v1;
use shoal_core::model::{Credential, User, WallTime};

impl From<User> for v1::User {
    fn from(user: User) -> Self {
        Self {
            name: user.name,
            meta: Some(user.meta.into()),
            credentials: user.credentials.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::User> for User {
    type Error = Malformed;

    fn try_from(user: v1::User) -> Result<Self, Malformed> {
        Ok(Self {
            name: user.name,
            meta: user.meta.unwrap_or_default().into(),
            credentials: repeated(user.credentials, "credentials")?,
        })
    }
}

impl From<Credential> for v1::Credential {
    fn from(credential: Credential) -> Self {
        Self {
            key_digest: credential.key_digest.to_vec(),
            issued_at: credential.issued_at.0,
            expires_at: credential.expires_at.0,
            issued_by: credential.issued_by,
        }
    }
}

impl TryFrom<v1::Credential> for Credential {
    type Error = Malformed;

    fn try_from(credential: v1::Credential) -> Result<Self, Malformed> {
        let key_digest = <[u8; 32]>::try_from(credential.key_digest);
        Ok(Self {
            key_digest: key_digest.map_err(|_other| Malformed::new("key_digest", "expected 32 bytes"))?,
            issued_at: WallTime(credential.issued_at),
            expires_at: WallTime(credential.expires_at),
            issued_by: credential.issued_by,
        })
    }
}
