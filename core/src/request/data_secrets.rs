//! Records which data depends on a generated secret, and gives restored data its secrets again. See `data::secrets`.

use super::{
    payload::{self, PayloadUpdate},
    transaction::{PlanResult, Transaction},
};
use crate::{
    data::secrets::{self, BoundSecret},
    model::{KeptSecret, OperationVolume, PayloadKind, PayloadVersion, WallTime},
    request::rejection::{Rejection, RejectionCode},
    store::{Object, ObjectKey, StoreView},
};
use std::collections::BTreeMap;

/// Moves the bindings of the services that the transaction changes or removes to their secrets.
pub(super) fn record(tx: &mut Transaction<'_>) {
    let base = tx.base();
    let replaced = tx.changes().filter_map(|change| match base.get(&change.key()) {
        Some(Object::Service(service)) if !service.payloads.is_empty() => Some(service),
        _ => None,
    });
    for service in Vec::from_iter(replaced) {
        let data = secrets::written_data(base, &service);
        if data.is_empty() {
            continue;
        }
        for secret in secrets::generated(base, &service) {
            let current = tx
                .view
                .payload_version(&secret.version.key)
                .unwrap_or(secret.version);
            let mut version = PayloadVersion::clone(current);
            let kept = version.kept.get_or_insert_with(|| KeptSecret {
                spec: secret.spec.clone(),
                data: Default::default(),
                identities: Default::default(),
                idle_since: None,
            });
            kept.data.extend(data.iter().cloned());
            kept.identities.extend(
                data.iter()
                    .flat_map(|name| secrets::identities(base, name))
                    .cloned(),
            );
            if version != **current {
                tx.put(version);
            }
        }
    }
}

/// Notes the versions that only the trash can still need, and deletes them once it cannot.
pub(super) fn age(tx: &mut Transaction<'_>) {
    let view = tx.base();
    let now = tx.wall;
    for version in view
        .payload_versions()
        .filter(|version| secrets::is_due(view, version, now))
    {
        tx.put(PayloadVersion {
            kept: secrets::aged(view, version, now),
            ..PayloadVersion::clone(version)
        });
        if !tx.view.is_payload_referenced(&version.key) {
            tx.delete(ObjectKey::PayloadVersion(version.key.clone()));
        }
    }
}

/// Gives the data of a completed restore the generated secrets that it was written with. Returns sentences for the user.
pub(super) fn follow_restore(tx: &mut Transaction<'_>, volume: &OperationVolume) -> Vec<String> {
    let view = tx.base();
    let mut sentences = Vec::new();
    let wanted = match (&volume.deleted, &volume.backup) {
        (Some(deleted), _) if !deleted.payloads.is_empty() => newest_by_name(
            deleted
                .payloads
                .iter()
                .filter_map(|key| secrets::of_key(view, key))
                .collect(),
        ),
        (Some(deleted), _) => as_of(view, &volume.name, deleted.deleted_at),
        (None, Some(backup)) if volume.path.is_empty() => {
            let (rotated, removed): (Vec<_>, Vec<_>) = as_of(view, &volume.name, backup.time)
                .into_iter()
                .partition(|secret| view.payload(&secret.version.key.payload).is_some());
            // Undoing a rotation could bring a leaked value back.
            let outdated = rotated.iter().filter(|secret| !is_current(view, secret));
            sentences.extend(outdated.map(|secret| {
                format!(
                    "secret {} was rotated after this backup, whose files may expect the earlier value",
                    secret.spec.name
                )
            }));
            removed
        }
        (None, _) => Vec::new(),
    };
    for secret in wanted {
        let name = &secret.spec.name;
        match bring_back(tx, &secret) {
            Ok(false) => {}
            Ok(true) => sentences.push(format!("secret {name} has its earlier value again")),
            Err(rejection) => sentences.push(format!(
                "secret {name} cannot get its earlier value: {}",
                rejection.message
            )),
        }
    }
    sentences
}

/// Creates the removed secrets of existing data again.
pub(super) fn undelete(tx: &mut Transaction<'_>, data: &str) -> PlanResult<()> {
    let view = tx.base();
    for secret in removed_secrets(view, data) {
        bring_back(tx, &secret)?;
    }
    if tx.is_empty() {
        return Err(Rejection::new(
            RejectionCode::NotFound,
            format!("no secret of {data} was removed"),
        ));
    }
    Ok(())
}

/// Returns the names of the generated secrets that the data needs, and that a user has removed.
pub fn removed_secret_names(view: &StoreView, data: &str) -> Vec<String> {
    let removed = removed_secrets(view, data).into_iter();
    removed.map(|secret| secret.spec.name.clone()).collect()
}

fn removed_secrets<'a>(view: &'a StoreView, data: &str) -> Vec<BoundSecret<'a>> {
    let mut bound = secrets::bound_to(view, data);
    bound.retain(|secret| {
        let is_for_present_data = secret
            .version
            .kept
            .as_ref()
            .is_some_and(|kept| secrets::is_for_present(view, kept, data));
        is_for_present_data && view.payload(&secret.version.key.payload).is_none()
    });
    let mut removed = newest_by_name(bound);
    removed.retain(|secret| !is_current(view, secret));
    removed
}

/// Returns the versions that the data's secrets had at a time.
fn as_of<'a>(view: &'a StoreView, data: &str, time: WallTime) -> Vec<BoundSecret<'a>> {
    let mut bound = secrets::bound_to(view, data);
    bound.retain(|secret| secret.version.meta.created_at <= time);
    newest_by_name(bound)
}

fn newest_by_name(mut secrets: Vec<BoundSecret<'_>>) -> Vec<BoundSecret<'_>> {
    secrets.sort_by_key(|secret| (secret.version.meta.created_at, secret.version.key.number));
    let by_name = BTreeMap::from_iter(secrets.into_iter().map(|secret| (&secret.spec.name, secret)));
    by_name.into_values().collect()
}

fn is_current(view: &StoreView, secret: &BoundSecret<'_>) -> bool {
    let payload = view.payload_by_name(PayloadKind::Secret, &secret.spec.name);
    let version = payload.and_then(|payload| view.payload_version(&payload::newest(payload)));
    version.is_some_and(|version| version.content == secret.version.content)
}

/// Makes this version's content the current one, and updates the services that use the secret. Returns whether it was another.
fn bring_back(tx: &mut Transaction<'_>, secret: &BoundSecret<'_>) -> PlanResult<bool> {
    if is_current(&tx.view, secret) {
        return Ok(false);
    }
    let content = &secret.version.content;
    let Some(current) = tx
        .view
        .payload_by_name(PayloadKind::Secret, &secret.spec.name)
        .cloned()
    else {
        return payload::insert(tx, secret.spec, content, None).map(|_| true);
    };
    let update = PayloadUpdate {
        labels: &current.spec.labels,
        content: Some(content),
    };
    payload::replace(tx, &current, update).map(|_| true)
}
