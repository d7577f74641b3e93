//! Creates, updates and removes users, and records and revokes their credentials.
//!
//! The first certificate for a name creates an administrator. The manager's I/O layer signs certificates and generates
//! tokens; only their digests are stored.

use super::{
    Response, check_version,
    transaction::{PlanResult, Transaction},
};
use crate::model::UserRole;
use crate::{
    model::{Credential, CredentialKind, Meta, User, UserRights, Version, WallTime},
    request::{
        limits::{MAX_CERTIFICATES, MAX_USERS},
        rejection::{Rejection, RejectionCode},
        validate,
    },
    store::ObjectKey,
};

/// The lifetime of a browser's session: 12 hours.
const SESSION_NANOS: i64 = 12 * 3600 * 1_000_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserChange {
    /// Replaces the rights of a user with this version. Without a version, creates the user.
    Set {
        name: String,
        rights: UserRights,
        version: Option<Version>,
    },
    /// Records a credential. It replaces the user's earlier one for the same key, so a retry is safe.
    AddCredential { name: String, credential: Credential },
    /// Replaces a login code by a session. Both are given as digests.
    Login { code: [u8; 32], session: [u8; 32] },
    /// Revokes one credential, named by its id or a unique prefix of it.
    RevokeCertificate { reference: String },
    /// Removes a user, which revokes all of the user's credentials.
    Remove { name: String },
}

pub(super) fn change(tx: &mut Transaction<'_>, change: &UserChange) -> PlanResult<Response> {
    match change {
        UserChange::Set {
            name,
            rights,
            version,
        } => set(tx, name, rights, *version)?,
        UserChange::AddCredential { name, credential } => add_credential(tx, name, credential)?,
        UserChange::Login { code, session } => log_in(tx, code, *session)?,
        UserChange::RevokeCertificate { reference } => revoke(tx, reference)?,
        UserChange::Remove { name } => remove(tx, name)?,
    }
    Ok(Response::Done)
}

fn set(
    tx: &mut Transaction<'_>,
    name: &str,
    rights: &UserRights,
    version: Option<Version>,
) -> PlanResult<()> {
    validate::user::check(name, rights)?;
    let user = match (tx.base().user(name), version) {
        (None, None) => new_user(tx, name)?,
        (None, Some(_)) => return Err(unknown_user(name)),
        (Some(_), None) => {
            let message = format!("there is already a user {name:?}");
            return Err(Rejection::new(RejectionCode::Conflict, message)
                .with_hint("change it with `shoal user update`"));
        }
        (Some(user), Some(version)) => {
            check_version(tx, user.clone(), "user", name, version)?;
            User::clone(user)
        }
    };
    tx.put(User {
        rights: rights.clone(),
        ..user
    });
    Ok(())
}

fn new_user(tx: &Transaction<'_>, name: &str) -> PlanResult<User> {
    if tx.base().users().count() >= MAX_USERS {
        let message = format!("a cluster has at most {MAX_USERS} users");
        return Err(
            Rejection::new(RejectionCode::TooLarge, message).with_hint("remove one with `shoal user rm`")
        );
    }
    Ok(User {
        name: name.to_owned(),
        meta: Meta::default(),
        credentials: Vec::new(),
        rights: UserRights::default(),
    })
}

fn unknown_user(name: &str) -> Rejection {
    Rejection::new(RejectionCode::NotFound, format!("there is no user {name:.80?}"))
        .with_hint("create it with `shoal user create`")
}

fn add_credential(tx: &mut Transaction<'_>, name: &str, credential: &Credential) -> PlanResult<()> {
    let mut user = match tx.base().user(name) {
        Some(user) => User::clone(user),
        // The new user is an administrator, whom a typing error must not create in a cluster that limits rights.
        None if credential.kind == CredentialKind::Certificate
            && tx.base().users().all(|user| user.rights.role == UserRole::Admin) =>
        {
            new_user(tx, name)?
        }
        None => return Err(unknown_user(name)),
    };
    user.credentials
        .retain(|old| old.expires_at > tx.wall && old.key_digest != credential.key_digest);
    if user.credentials.len() >= MAX_CERTIFICATES {
        let message =
            format!("user {name:?} can have at most {MAX_CERTIFICATES} valid certificates and tokens");
        return Err(Rejection::new(RejectionCode::TooLarge, message)
            .with_hint("revoke one with `shoal user revoke`, or choose another user"));
    }
    user.credentials.push(credential.clone());
    tx.put(user);
    Ok(())
}

fn log_in(tx: &mut Transaction<'_>, digest: &[u8; 32], session: [u8; 32]) -> PlanResult<()> {
    let exchange = |user: &User| {
        let code = user
            .credential(digest)
            .filter(|code| code.kind == CredentialKind::LoginCode)?;
        let mut expires_at = WallTime(tx.wall.0.saturating_add(SESSION_NANOS));
        if let Some(parent) = &code.parent {
            expires_at = expires_at.min(user.credential(parent)?.expires_at);
        }
        let mut next = user.clone();
        next.credentials.retain(|other| other != code);
        next.credentials.push(Credential {
            key_digest: session,
            kind: CredentialKind::Session,
            issued_at: tx.wall,
            expires_at,
            ..code.clone()
        });
        (expires_at.min(code.expires_at) > tx.wall).then_some(next)
    };
    let Some(user) = tx.base().users().find_map(|user| exchange(user)) else {
        return Err(Rejection::new(
            RejectionCode::NotFound,
            "this login link has expired or was already used",
        )
        .with_hint("run `shoal dashboard` again, or ask an administrator for a new link"));
    };
    tx.put(user);
    Ok(())
}

fn revoke(tx: &mut Transaction<'_>, reference: &str) -> PlanResult<()> {
    let all = tx.base().users().flat_map(|user| {
        let credentials = user.credentials.iter();
        credentials.map(move |credential| (user, credential))
    });
    let is_named = |credential: &Credential| !reference.is_empty() && credential.id().starts_with(reference);
    let found: Vec<_> = all.filter(|(_, credential)| is_named(credential)).collect();
    let hint = "`shoal user certs` and `shoal token ls` list the IDs";
    let Some((_, revoked)) = found.first() else {
        let message = format!("there is no certificate or token {reference:.80?}");
        return Err(Rejection::new(RejectionCode::NotFound, message).with_hint(hint));
    };
    if found
        .iter()
        .any(|(_, other)| other.key_digest != revoked.key_digest)
    {
        let message = format!("{reference:?} is a prefix of {} certificate ids", found.len());
        return Err(Rejection::new(RejectionCode::Invalid, message).with_hint(hint));
    }
    // One key can be certified for several users.
    for (user, _) in &found {
        let mut next = User::clone(user);
        // A credential is listed after its parent.
        let mut gone = std::collections::BTreeSet::from([revoked.key_digest]);
        for other in &next.credentials {
            if other.parent.is_some_and(|parent| gone.contains(&parent)) {
                gone.insert(other.key_digest);
            }
        }
        next.credentials.retain(|other| !gone.contains(&other.key_digest));
        tx.put(next);
    }
    Ok(())
}

fn remove(tx: &mut Transaction<'_>, name: &str) -> PlanResult<()> {
    if tx.base().user(name).is_none() {
        let message = format!("there is no user {name:.80?}");
        return Err(Rejection::new(RejectionCode::NotFound, message).with_hint(
            "`shoal user ls` lists the users; certificates of older releases belong to no user, and \
             `shoal cluster update --legacy-admins=false` revokes them all",
        ));
    }
    tx.delete(ObjectKey::User(name.to_owned()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::{IdGen, Timestamp},
        plan::allocator::TableProgress,
        request::{Request, RequestContext, plan},
        store::{Change, ENTRY_VERSION, StoreView},
    };

    const NOW: WallTime = WallTime(100);

    fn write(view: &mut StoreView, version: u32, change: UserChange) -> Result<(), RejectionCode> {
        let mut ctx = RequestContext {
            ids: &mut IdGen::from_number(1),
            now: Timestamp::ZERO,
            table_progress: TableProgress::default(),
            wall: NOW,
            version,
        };
        let (changes, _) =
            plan(view, &Request::ChangeUser(change), &mut ctx).map_err(|rejection| rejection.code)?;
        for change in changes {
            match change {
                Change::Put(object) => view.put(object),
                Change::Delete(key) => drop(view.delete(&key)),
            }
        }
        Ok(())
    }

    fn add(name: &str, key: u8, expires_at: i64) -> UserChange {
        let credential = Credential {
            key_digest: [key; 32],
            issued_at: WallTime(0),
            expires_at: WallTime(expires_at),
            issued_by: String::new(),
            kind: CredentialKind::Certificate,
            parent: None,
        };
        let name = name.to_owned();
        UserChange::AddCredential { name, credential }
    }

    fn keys(view: &StoreView, name: &str) -> Vec<u8> {
        let credentials = view.user(name).unwrap().credentials.iter();
        credentials.map(|credential| credential.key_digest[0]).collect()
    }

    #[test]
    fn a_new_certificate_drops_expired_ones_and_a_retry_adds_nothing() {
        let mut view = StoreView::default();
        for change in [
            add("ann", 1, 50),
            add("ann", 2, 200),
            add("ann", 3, 200),
            add("ann", 3, 200),
        ] {
            write(&mut view, ENTRY_VERSION, change).unwrap();
        }
        assert_eq!(keys(&view, "ann"), [2, 3]);
    }

    #[test]
    fn a_certificate_is_revoked_by_a_unique_prefix() {
        let mut view = StoreView::default();
        for change in [
            add("ann", 0xa1, 200),
            add("ann", 0xa2, 200),
            add("bob", 0xa2, 200),
        ] {
            write(&mut view, ENTRY_VERSION, change).unwrap();
        }
        for (reference, expected) in [
            ("", Err(RejectionCode::NotFound)),
            ("a", Err(RejectionCode::Invalid)),
            ("a2a", Ok(())),
            ("a2a", Err(RejectionCode::NotFound)),
        ] {
            let reference = reference.to_owned();
            let change = UserChange::RevokeCertificate { reference };
            assert_eq!(write(&mut view, ENTRY_VERSION, change), expected);
        }
        assert_eq!((keys(&view, "ann"), keys(&view, "bob")), (vec![0xa1], vec![]));
    }

    #[test]
    fn a_login_code_works_once_and_its_session_ends_with_its_parent() {
        let mut view = StoreView::default();
        write(&mut view, ENTRY_VERSION, add("ann", 1, 500)).unwrap();
        for (key, expires_at) in [(2, 200), (3, 100)] {
            let mut change = add("ann", key, expires_at);
            if let UserChange::AddCredential { credential, .. } = &mut change {
                (credential.kind, credential.parent) = (CredentialKind::LoginCode, Some([1; 32]));
            }
            write(&mut view, ENTRY_VERSION, change).unwrap();
        }
        for (code, is_valid) in [(1, false), (3, false), (2, true), (2, false), (9, false)] {
            let login = UserChange::Login {
                code: [code; 32],
                session: [9; 32],
            };
            assert_eq!(
                write(&mut view, ENTRY_VERSION, login).is_ok(),
                is_valid,
                "code {code}"
            );
        }
        assert_eq!(
            view.user("ann").unwrap().credential(&[9; 32]).unwrap().expires_at,
            WallTime(500)
        );
        write(
            &mut view,
            ENTRY_VERSION,
            UserChange::RevokeCertificate {
                reference: "01".to_owned(),
            },
        )
        .unwrap();
        assert!(keys(&view, "ann").is_empty());
    }
}
