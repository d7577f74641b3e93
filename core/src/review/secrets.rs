//! Finds the data that gets another secret than the generated one with which it was written. A database keeps its first password.

use super::{Finding, FindingCode, Transition};
use crate::{
    data::{
        secrets::{self, BoundSecret},
        volumes,
    },
    model::{Payload, PayloadContent, PayloadKind, PayloadSpec, Service},
    store::StoreView,
};
use std::collections::BTreeSet;

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let with_secrets = change.written().filter(|service| !service.payloads.is_empty());
    let data =
        BTreeSet::from_iter(with_secrets.flat_map(|service| secrets::written_data(change.after, service)));
    let existing = data.iter().filter(|data| secrets::exists(change.before, data));
    existing.filter_map(|data| replacement(change, data)).collect()
}

/// Returns the warning for giving a secret another value by name.
pub(crate) fn of_rotation(view: &StoreView, payload: &Payload) -> Option<Finding> {
    if !payload.spec.is_generated() {
        return None;
    }
    let uses = |service: &&Service| service.payloads.iter().any(|key| key.payload == payload.id);
    let current = view
        .services()
        .map(AsRef::as_ref)
        .filter(uses)
        .flat_map(|service| secrets::written_data(view, service));
    let earlier = view
        .versions_of_payload(&payload.id)
        .flat_map(|version| &version.kept)
        .flat_map(|kept| kept.data.clone());
    let data = current.chain(earlier).find(|data| secrets::exists(view, data))?;
    let name = &payload.spec.name;
    let message = format!(
        "{} {data} was written with the previous value of {name}; if a database keeps it as a password, change it there too",
        volumes::noun(&data)
    );
    Some(FindingCode::SecretRotated.about(name, message))
}

fn replacement(change: &Transition<'_>, data: &str) -> Option<Finding> {
    let bound = secrets::bound_to(change.before, data);
    if bound.is_empty() {
        return None;
    }
    let had = used_with(change.before, data);
    let gets = used_with(change.after, data);
    let is_among =
        |used: &[UsedSecret<'_>], content: &PayloadContent| used.iter().any(|(_, own)| *own == content);
    let was_used = |secret: &BoundSecret<'_>| {
        if had.is_empty() {
            is_latest(change.before, secret, data)
        } else {
            is_among(&had, &secret.version.content)
        }
    };
    // An undelete stores an earlier value again, so one value can have several versions.
    let candidates = bound
        .iter()
        .filter(|secret| was_used(secret) && !is_among(&gets, &secret.version.content));
    let lost = candidates.max_by_key(|secret| secret.version.meta.created_at)?;
    let (other, _) = gets.iter().find(|(spec, content)| {
        let is_known =
            is_among(&had, content) || bound.iter().any(|secret| secret.version.content == **content);
        // After `down`, nothing shows which other secrets the writers had.
        let is_successor = !had.is_empty() || spec.is_generated() || spec.name == lost.spec.name;
        // A user who has rotated the secret by name has had a warning.
        let is_rotated = spec.is_generated()
            && spec.name == lost.spec.name
            && change.before.payload(&lost.version.key.payload).is_some();
        !is_known && is_successor && !is_rotated
    })?;
    let name = &lost.spec.name;
    let remedy = if change.before.payload(&lost.version.key.payload).is_none() {
        format!("`shoal volume undelete {data}` brings the removed secret back")
    } else {
        format!("keep using the generated secret {name}, and change its value with `shoal secret update`")
    };
    let message = format!(
        "{} {data} was written with the generated secret {name}, and would now get another value from {}, which a database \
         does not accept as its password; {remedy}",
        volumes::noun(data),
        if other.name == *name {
            "a new secret of that name"
        } else {
            &other.name
        }
    );
    Some(FindingCode::SecretReplaced.about(data, message))
}

type UsedSecret<'a> = (&'a PayloadSpec, &'a PayloadContent);

/// Returns the secrets of the data's writers.
fn used_with<'a>(view: &'a StoreView, data: &str) -> Vec<UsedSecret<'a>> {
    let writers = secrets::writers_of(view, data).filter(|service| service.removal.is_none());
    let used = writers.flat_map(|service| &service.payloads).filter_map(|key| {
        let spec = &view.payload(&key.payload)?.spec;
        let content = &view.payload_version(key)?.content;
        (spec.kind == PayloadKind::Secret).then_some((spec, content))
    });
    used.collect()
}

/// Returns whether the version is the one that the data on the nodes was last written with.
fn is_latest(view: &StoreView, secret: &BoundSecret<'_>, data: &str) -> bool {
    let key = &secret.version.key;
    secret
        .version
        .kept
        .as_ref()
        .is_none_or(|kept| secrets::is_for_present(view, kept, data))
        && view
            .payload(&key.payload)
            .is_none_or(|payload| payload.version == key.number)
}
