//! Generates users.

use super::ValueGen;
use rand::Rng;
use shoal_core::model::{
    Credential, CredentialKind, PortGrant, SharedKind, SharedObject, User, UserRights, UserRole,
};

impl ValueGen {
    pub(super) fn user(&mut self) -> User {
        use CredentialKind as K;
        User {
            name: self.text(),
            meta: self.meta(),
            credentials: self.list(|d| Credential {
                key_digest: d.random.random(),
                issued_at: d.meta().created_at,
                expires_at: d.meta().updated_at,
                issued_by: d.text(),
                kind: d.pick(&[K::Certificate, K::Token, K::LoginCode, K::Session]),
                parent: d.maybe(|d| d.random.random()),
            }),
            rights: UserRights {
                role: self.pick(&[UserRole::Viewer, UserRole::Operator, UserRole::Admin]),
                stacks: self.list(Self::text),
                hosts: self.list(Self::text),
                ports: self.list(|d| PortGrant {
                    first: d.random.random(),
                    last: d.random.random(),
                }),
                shared: self.list(|d| SharedObject {
                    kind: d.pick(&SharedKind::ALL),
                    name: d.text(),
                }),
            },
        }
    }
}
