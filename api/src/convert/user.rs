//! Conversions for users and their credentials.

use super::codecs::OrDefault;
use crate::v1;
use shoal_core::model::{Credential, User};

wire_struct!(User <=> v1::User {
    name,
    meta with OrDefault,
    credentials,
});

wire_struct!(Credential <=> v1::Credential {
    key_digest,
    issued_at,
    expires_at,
    issued_by,
});
