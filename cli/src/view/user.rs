//! Renders users and their client certificates as rows and as JSON.
//!
//! An expired certificate stays in the list until its user gets a new one.

use super::short_id;
use crate::{
    output::{Column, Listing},
    units::{ago, rfc3339},
};
use serde_json::{Value, json};
use shoal_core::model::{Credential, User, WallTime};
use shoal_docker_json::{Dialect, object_header};

/// The role of every user.
pub(crate) const ROLE: &str = "admin";

const USER_COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Role", "ROLE"),
    Column::new("Certificates", "CERTIFICATES"),
    Column::new("CreatedAt", "CREATED"),
    Column::new("ExpiresAt", "EXPIRES"),
];

const CERTIFICATE_COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("User", "USER"),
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
            ROLE.into(),
            expiries.clone().filter(|expiry| *expiry > now).count().into(),
            ago(user.meta.created_at, now).into(),
            expiries.max().map(rfc3339).unwrap_or_default().into(),
        ]);
    }
    listing
}

pub(crate) fn certificate_listing(users: &[User], now: WallTime, no_trunc: bool) -> Listing {
    let mut listing = Listing::new(CERTIFICATE_COLUMNS);
    for user in users {
        for credential in &user.credentials {
            let status = if credential.expires_at > now {
                "valid"
            } else {
                "expired"
            };
            listing.push(vec![
                short_id(&credential.id(), no_trunc).into(),
                user.name.as_str().into(),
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
            "Type": "certificate",
            "IssuedAt": rfc3339(credential.issued_at),
            "IssuedBy": issuer(credential),
            "ExpiresAt": rfc3339(credential.expires_at),
        })
    });
    let mut object = object_header(&user.name, &user.meta, Dialect::Shoal);
    object["Spec"] = json!({"Name": user.name, "Role": ROLE});
    object["Credentials"] = credentials.collect();
    object
}

fn issuer(credential: &Credential) -> &str {
    match credential.issued_by.as_str() {
        "" => "local socket",
        user => user,
    }
}
