//! Renders users and their credentials as rows and as JSON.
//!
//! An expired certificate stays in the list until its user gets a new one.

use super::short_id;
use crate::{
    output::{Column, Listing},
    units::{ago, rfc3339},
};
use serde_json::{Value, json};
use shoal_core::model::{Credential, CredentialKind, User, UserRights, WallTime};
use shoal_docker_json::{Dialect, object_header};

const USER_COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Role", "ROLE"),
    Column::new("Certificates", "CERTIFICATES"),
    Column::new("CreatedAt", "CREATED"),
    Column::new("ExpiresAt", "EXPIRES"),
    Column::new("Stacks", "STACKS"),
];

const CREDENTIAL_COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("User", "USER"),
    Column::new("Type", "TYPE"),
    Column::new("Status", "STATUS"),
    Column::new("IssuedAt", "ISSUED"),
    Column::new("IssuedBy", "ISSUED BY"),
    Column::new("ExpiresAt", "EXPIRES"),
];

/// Lists users with their number of valid certificates and the latest expiry.
pub(crate) fn listing(users: &[User], now: WallTime) -> Listing {
    let mut listing = Listing::new(USER_COLUMNS);
    for user in users {
        let expiries = user.credentials.iter().map(|credential| credential.expires_at);
        listing.push(vec![
            user.name.as_str().into(),
            user.rights.role.name().into(),
            user.credentials
                .iter()
                .filter(|it| it.kind == CredentialKind::Certificate && it.expires_at > now)
                .count()
                .into(),
            ago(user.meta.created_at, now).into(),
            expiries.max().map(rfc3339).unwrap_or_default().into(),
            user.rights.stacks.join(",").into(),
        ]);
    }
    listing
}

pub(crate) fn credential_listing(
    users: &[User],
    kinds: &[CredentialKind],
    now: WallTime,
    no_trunc: bool,
) -> Listing {
    let mut listing = Listing::new(CREDENTIAL_COLUMNS);
    for user in users {
        for credential in user.credentials.iter().filter(|it| kinds.contains(&it.kind)) {
            let status = if credential.expires_at > now {
                "valid"
            } else {
                "expired"
            };
            listing.push(vec![
                short_id(&credential.id(), no_trunc).into(),
                user.name.as_str().into(),
                credential.kind.name().into(),
                status.into(),
                ago(credential.issued_at, now).into(),
                issuer(credential).into(),
                rfc3339(credential.expires_at).into(),
            ]);
        }
    }
    listing
}

pub(crate) fn json(user: &User) -> Value {
    let credentials = user.credentials.iter().map(|credential| {
        json!({
            "ID": credential.id(),
            "Type": credential.kind.name(),
            "IssuedAt": rfc3339(credential.issued_at),
            "IssuedBy": issuer(credential),
            "ExpiresAt": rfc3339(credential.expires_at),
        })
    });
    let mut object = object_header(&user.name, &user.meta, Dialect::Shoal);
    object["Spec"] = spec_json(&user.name, &user.rights);
    object["Credentials"] = credentials.collect();
    object
}

fn spec_json(name: &str, rights: &UserRights) -> Value {
    json!({
        "Name": name,
        "Role": rights.role.name(),
        "Stacks": rights.stacks,
        "Hosts": rights.hosts,
        "Ports": Vec::from_iter(rights.ports.iter().map(ToString::to_string)),
        "Shared": Vec::from_iter(rights.shared.iter().map(ToString::to_string)),
    })
}

fn issuer(credential: &Credential) -> &str {
    match credential.issued_by.as_str() {
        "" => "local socket",
        user => user,
    }
}
