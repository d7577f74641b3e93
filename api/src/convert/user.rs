//! Conversions for users and their credentials.

use super::codecs::{EmptyIsNone, OmitDefault, OrDefault};
use crate::v1;
use shoal_core::model::{
    Credential, CredentialKind, PortGrant, SharedKind, SharedObject, User, UserRights, UserRole,
};

wire_struct!(User <=> v1::User {
    name,
    meta with OrDefault,
    credentials,
    rights with OmitDefault,
});

wire_struct!(Credential <=> v1::Credential {
    key_digest,
    issued_at,
    expires_at,
    issued_by,
    kind with OmitDefault,
    parent with EmptyIsNone,
});

wire_struct!(UserRights <=> v1::UserRights {
    role,
    stacks,
    hosts,
    ports,
    shared,
});

wire_struct!(PortGrant <=> v1::PortGrant {
    first,
    last,
});

wire_struct!(SharedObject <=> v1::SharedObject {
    kind,
    name,
});

same_variants!(UserRole, v1::UserRole, Viewer, Operator, Admin);
same_variants!(
    SharedKind,
    v1::SharedKind,
    Network,
    Volume,
    Secret,
    Config,
    Service
);
same_variants!(
    CredentialKind,
    v1::CredentialKind,
    Certificate,
    Token,
    LoginCode,
    Session
);
