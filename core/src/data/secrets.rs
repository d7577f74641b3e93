//! Binds generated secrets to the data that was written with them, such as a database's password to its files.
//!
//! While a service runs, its spec shows the binding. When the spec is replaced or removed, the binding moves to the secret's
//! version, which the managers then keep for as long as the data, its trash or its backups can exist.

use super::{
    trash,
    volumes::{
        anonymous,
        owners::{overlap, pattern},
        writers::writable_mounts,
    },
};
use crate::{
    model::{DataId, KeptSecret, PayloadKey, PayloadKind, PayloadSpec, PayloadVersion, Service, WallTime},
    review::data::is_system,
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

/// A version of a generated secret that some data depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BoundSecret<'a> {
    pub(crate) spec: &'a PayloadSpec,
    pub(crate) version: &'a Arc<PayloadVersion>,
}

/// Returns the names of the data that the service writes to, with `*` for the part that a template generates.
pub(crate) fn written_data(view: &StoreView, service: &Service) -> BTreeSet<String> {
    let mounts = writable_mounts(&service.spec.task.container).filter(|(data, _)| !is_system(data));
    let named = mounts.map(|(data, _)| {
        if data.contains("{{") {
            pattern(data, &service.spec.name)
        } else {
            data.to_owned()
        }
    });
    named.chain(anonymous::of_service(view, service)).collect()
}

/// Returns the generated secrets of a service.
pub(crate) fn generated<'a>(
    view: &'a StoreView,
    service: &'a Service,
) -> impl Iterator<Item = BoundSecret<'a>> {
    service.payloads.iter().filter_map(|key| of_key(view, key))
}

/// Returns the version with this key, if it is that of a generated secret.
pub(crate) fn of_key<'a>(view: &'a StoreView, key: &PayloadKey) -> Option<BoundSecret<'a>> {
    let version = view.payload_version(key)?;
    let current = view.payload(&key.payload).map(|payload| &payload.spec);
    let spec = current.or(version.kept.as_ref().map(|kept| &kept.spec))?;
    (spec.kind == PayloadKind::Secret && spec.is_generated()).then_some(BoundSecret { spec, version })
}

/// Returns the generated secrets that the present and the earlier writers of the data have had.
pub(crate) fn bound_to<'a>(view: &'a StoreView, data: &str) -> Vec<BoundSecret<'a>> {
    let kept = view.payload_versions().filter_map(|version| {
        let kept = version.kept.as_ref()?;
        let secret = BoundSecret {
            spec: &kept.spec,
            version,
        };
        kept.data.iter().any(|name| overlap(name, data)).then_some(secret)
    });
    let current = writers_of(view, data).flat_map(|service| generated(view, service));
    kept.chain(current).collect()
}

/// Returns the services with secrets or configs that write to the data.
pub(crate) fn writers_of<'a>(view: &'a StoreView, data: &str) -> impl Iterator<Item = &'a Service> {
    let services = view.services().map(AsRef::as_ref);
    services.filter(move |service| {
        !service.payloads.is_empty() && written_data(view, service).iter().any(|name| overlap(name, data))
    })
}

/// Returns whether a node has the data.
pub(crate) fn exists(view: &StoreView, data: &str) -> bool {
    let mut descriptions = view.nodes().filter_map(|node| node.description.as_ref());
    descriptions.any(|node| {
        node.data.contains_key(data)
            || node.remote_volumes.contains(data)
            || (data.contains('*') && node.data.keys().any(|name| overlap(data, name)))
    })
}

/// Returns the identities of the copies that the nodes have of the data.
pub(crate) fn identities<'a>(view: &'a StoreView, data: &'a str) -> impl Iterator<Item = &'a DataId> {
    let descriptions = view.nodes().filter_map(|node| node.description.as_ref());
    descriptions.flat_map(move |node| {
        let matching = node
            .data
            .iter()
            .take_while(|_| data.contains('*'))
            .filter(|(name, _)| overlap(data, name));
        matching
            .map(|(_, record)| record)
            .chain(node.data.get(data))
            .map(|record| &record.id)
    })
}

/// Returns whether the data that now has this name was written with the version. Remote data has no identity.
pub(crate) fn is_for_present(view: &StoreView, kept: &KeptSecret, data: &str) -> bool {
    if kept.identities.is_empty() {
        return kept.idle_since.is_none() && exists(view, data);
    }
    identities(view, data).any(|id| kept.identities.contains(id))
}

/// Returns whether the version is due for [`aged`].
pub(crate) fn is_due(view: &StoreView, version: &PayloadVersion, now: WallTime) -> bool {
    version.kept.is_some() && aged(view, version, now).as_ref() != version.kept.as_ref()
}

/// Returns the version's binding as of `now`, or `None` if nothing can need the version any more.
pub(crate) fn aged(view: &StoreView, version: &PayloadVersion, now: WallTime) -> Option<KeptSecret> {
    let mut kept = version.kept.clone()?;
    let is_needed = match view.payload(&version.key.payload) {
        // After a rotation, the data is meant to have the new value.
        Some(payload) => payload.version == version.key.number,
        None => kept
            .data
            .iter()
            .any(|data| has_backups(view, data) || is_for_present(view, &kept, data)),
    };
    if is_needed {
        kept.idle_since = None;
        return Some(kept);
    }
    let since = *kept.idle_since.get_or_insert(now);
    (now.since(since) < trash::longest_stay(view)).then_some(kept)
}

fn has_backups(view: &StoreView, data: &str) -> bool {
    let records = view
        .cluster_volumes()
        .filter(|volume| overlap(data, &volume.name));
    records
        .flat_map(|volume| volume.replicas.values())
        .any(|replica| !replica.backup.store.is_empty())
}
