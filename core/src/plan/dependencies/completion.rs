//! Ties the completion of a migration to the data on which it ran.
//!
//! That data is what the migration and its dependencies mount writable. The planner records it with the revision, a restore
//! removes its volumes from the record, and a deploy compares the record with the data that the services will have.
//! `shoal status` compares it with the data that they have.

use super::{is_awaited, is_complete, transitive};
use crate::{
    data::volumes::{self, identity, writers::writable_mounts},
    model::{Completion, Node, Revision, Service, Slot, UsedData, templates},
    plan::one_offs,
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

/// Returns whether the service has run to its end, with at least one task.
pub(crate) fn has_completed(view: &StoreView, service: &Service) -> bool {
    !service.is_scheduled()
        && service.spec.mode.replicas() != Some(0)
        && is_complete(view, service)
        && !one_offs::is_server(view, service)
}

/// Returns the data that the service's tasks can change. If neither it nor a dependency mounts any, it may reach any service
/// of its stack through the network.
pub(crate) fn of(view: &StoreView, service: &Service) -> Completion {
    let dependencies = transitive(view, service);
    let dependencies = dependencies.iter().filter_map(|name| view.service_by_name(name));
    let mut data = written_by(view, dependencies.map(AsRef::as_ref).chain([service]));
    if data.is_empty() {
        let stack = service
            .stack
            .iter()
            .flat_map(|stack| view.services_of_stack(stack));
        data = written_by(view, stack.map(AsRef::as_ref));
    }
    Completion { data }
}

/// Returns the name of data that a completed service has `after` a deploy, and on which it has not run.
pub(crate) fn unseen_data(before: &StoreView, after: &StoreView, service: &Service) -> Option<String> {
    let stored = before.revision(&service.revision_key())?.completion.clone();
    // The planner may not have recorded the completion yet.
    let seen = stored.or_else(|| Some(of(before, before.service(&service.id)?)))?;
    let is_seen = |data: &UsedData| {
        seen.get(&data.name)
            .is_some_and(|old| old.id.is_none() || old.id == data.id)
    };
    let mut data = of(after, service).data.into_iter();
    data.find(|data| !is_seen(data)).map(|data| data.name)
}

/// Returns the name of data that a completed migration is known not to have run on.
pub(crate) fn outdated_data(view: &StoreView, service: &Service) -> Option<String> {
    let seen = view.revision(&service.revision_key())?.completion.as_ref()?;
    // After a rollback, the migration may name a database that has its earlier name again.
    let mut dependencies = service.spec.depends_on.iter();
    if !is_migration(view, service)
        || dependencies.any(|other| view.service_by_name(&other.service).is_none())
    {
        return None;
    }
    // Data has no reported identity for a moment while it moves.
    let is_other = |data: &UsedData| {
        let old = seen.get(&data.name);
        old.is_none_or(|old| old.id.is_some() && data.id.is_some() && old.id != data.id)
    };
    of(view, service)
        .data
        .into_iter()
        .find(is_other)
        .map(|data| data.name)
}

/// Returns the revisions that completed before a node reported their data, with the identities that it has now reported.
/// `old` is the node before its report.
pub(crate) fn identify_data(view: &StoreView, old: &Node) -> Vec<Revision> {
    let records = view
        .node(&old.id)
        .into_iter()
        .flat_map(|node| &node.description)
        .flat_map(|description| &description.data);
    let changed = records.filter(|(name, record)| identity::record(old, name) != Some(record));
    let writers = changed.flat_map(|(_, record)| record.writers.keys());
    let stacks = BTreeSet::from_iter(writers.filter_map(|name| view.service_by_name(name)?.stack.as_ref()));
    let services = stacks.into_iter().flat_map(|stack| view.services_of_stack(stack));
    services
        .filter_map(|service| identified_revision(view, service))
        .collect()
}

/// Returns the revisions that have completed on the volume or folder, without it in their records.
pub(crate) fn forget_data(view: &StoreView, name: &str) -> Vec<Revision> {
    let overlaps = |data: &UsedData| data.overlaps(name);
    let mut changed = Vec::new();
    for revision in view.revisions() {
        if let Some(completion) = &revision.completion
            && completion.data.iter().any(overlaps)
        {
            let data = completion
                .data
                .iter()
                .filter(|data| !overlaps(data))
                .cloned()
                .collect();
            changed.push(Revision {
                completion: Some(Completion { data }),
                ..Revision::clone(revision)
            });
        }
    }
    changed
}

/// Returns the completed migrations whose data includes the volume or folder.
pub(crate) fn migrations_on<'a>(view: &'a StoreView, name: &str) -> Vec<&'a Service> {
    let is_affected = |service: &&Service| {
        is_migration(view, service) && of(view, service).data.iter().any(|data| data.overlaps(name))
    };
    view.services().map(AsRef::as_ref).filter(is_affected).collect()
}

/// Returns whether the service has completed, and another one awaits that.
fn is_migration(view: &StoreView, service: &Service) -> bool {
    has_completed(view, service) && is_awaited(view, service)
}

/// Returns the service's revision with the missing identities of its data, if any of them is known now.
fn identified_revision(view: &StoreView, service: &Service) -> Option<Revision> {
    let revision = view.revision(&service.revision_key())?;
    let seen = revision.completion.as_ref()?;
    seen.data.iter().find(|data| data.id.is_none())?;
    let mut completion = seen.clone();
    let present = of(view, service);
    for data in completion.data.iter_mut().filter(|data| data.id.is_none()) {
        data.id = present.get(&data.name).and_then(|data| data.id.clone());
    }
    (completion != *seen).then(|| Revision {
        completion: Some(completion),
        ..Revision::clone(revision)
    })
}

/// Returns the data that the first replica of each service mounts writable.
fn written_by<'a>(view: &StoreView, services: impl Iterator<Item = &'a Service>) -> Vec<UsedData> {
    let slot = Slot::Replica(1);
    let mut found = BTreeMap::new();
    for service in services.filter(|service| volumes::writers::writes(&service.spec.task.container)) {
        let locations = if service.spec.mode.is_global() {
            Vec::new()
        } else {
            volumes::locations_of_slot(view, service, &slot, &service.spec.task)
        };
        let node = locations.first().and_then(|location| view.node(&location.node));
        for (name, _) in writable_mounts(&service.spec.task.container) {
            let expanded = templates::volume_name(view, (&service.id, &slot), None, name);
            let name = expanded.unwrap_or_else(|| name.to_owned());
            let id = node.and_then(|node| identity::of(node, &name)).cloned();
            let known: &mut Option<_> = found.entry(name).or_default();
            *known = known.take().or(id);
        }
    }
    found
        .into_iter()
        .map(|(name, id)| UsedData { name, id })
        .collect()
}
