//! Records and revokes client certificates, and removes users.
//!
//! The first certificate for a name creates the user. The manager's I/O layer signs certificates; only their
//! key digests are stored.

use super::{
    Response,
    transaction::{PlanResult, Transaction},
};
use crate::{
    limits::{MAX_CERTIFICATES, MAX_USERS},
    model::{Credential, Meta, User},
    rejection::{Rejection, RejectionCode},
    store::ObjectKey,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserChange {
    /// Records a certificate. It replaces the user's earlier one for the same key, so a retry is safe.
    AddCredential { name: String, credential: Credential },
    /// Revokes one certificate, named by its id or a unique prefix of it.
    RevokeCertificate { reference: String },
    /// Removes a user, which revokes all of the user's certificates.
    Remove { name: String },
}

pub(super) fn change(tx: &mut Transaction<'_>, change: &UserChange) -> PlanResult<Response> {
    match change {
        UserChange::AddCredential { name, credential } => add_credential(tx, name, credential)?,
        UserChange::RevokeCertificate { reference } => revoke(tx, reference)?,
        UserChange::Remove { name } => remove(tx, name)?,
    }
    Ok(Response::Done)
}

fn add_credential(tx: &mut Transaction<'_>, name: &str, credential: &Credential) -> PlanResult<()> {
    let existing = tx.base().user(name);
    if existing.is_none() && tx.base().users().count() >= MAX_USERS {
        let message = format!("a cluster has at most {MAX_USERS} users");
        return Err(
            Rejection::new(RejectionCode::TooLarge, message).with_hint("remove one with `shoal user rm`")
        );
    }
    let mut credentials = existing.map(|user| user.credentials.clone()).unwrap_or_default();
    credentials.retain(|old| old.expires_at > tx.wall && old.key_digest != credential.key_digest);
    if credentials.len() >= MAX_CERTIFICATES {
        let message = format!("user {name:?} can have at most {MAX_CERTIFICATES} valid certificates");
        return Err(Rejection::new(RejectionCode::TooLarge, message)
            .with_hint("revoke one with `shoal user revoke`, or choose another --name"));
    }
    credentials.push(credential.clone());
    tx.put(User {
        name: name.to_owned(),
        meta: Meta::default(),
        credentials,
    });
    Ok(())
}

fn revoke(tx: &mut Transaction<'_>, reference: &str) -> PlanResult<()> {
    let all = tx.base().users().flat_map(|user| {
        let credentials = user.credentials.iter();
        credentials.map(move |credential| (user, credential))
    });
    let is_named = |credential: &Credential| !reference.is_empty() && credential.id().starts_with(reference);
    let found: Vec<_> = all.filter(|(_, credential)| is_named(credential)).collect();
    let hint = "`shoal user certs` lists the ids of certificates";
    let Some((_, revoked)) = found.first() else {
        let message = format!("there is no certificate {reference:.80?}");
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
        next.credentials
            .retain(|other| other.key_digest != revoked.key_digest);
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
        allocator::TableProgress,
        model::{IdGen, Timestamp, WallTime},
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
    fn no_user_is_stored_while_an_older_manager_is_a_member() {
        let rejected = write(&mut StoreView::default(), 11, add("ann", 1, 200));
        assert_eq!(rejected, Err(RejectionCode::Unsupported));
    }
}
