//! Co-locates the services of a stack that share data.
//!
//! If services share a volume or directory, directly or through a third service, their replicas with the same
//! number run on one node. If they share a compose project directory, all their replicas run on one node.

use super::{DataLocation, existing_location, holds, identity, names, project_volumes, unclaimed};
use crate::{
    data::host_paths,
    model::{DataName, HostPath, Service, Slot, Task, TaskSpec},
    plan::orchestrator::{global, tasks::is_live},
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

/// Another service of the stack that shares data with this one, and the name of the shared volume or
/// directory.
pub(crate) struct Sharer<'a> {
    pub(crate) service: &'a Arc<Service>,
    name: String,
}

impl Sharer<'_> {
    /// Turns a location of the sharer's data into one for the service that follows it.
    fn at(&self, location: DataLocation) -> DataLocation {
        DataLocation {
            volume: self.name.clone(),
            shared_with: Some(self.service.spec.name.clone()),
            ..location
        }
    }
}

/// Returns the services that share data with this one, direct sharers first.
pub(crate) fn sharers<'a>(
    view: &'a StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
) -> Vec<Sharer<'a>> {
    let Some(stack) = &service.stack else {
        return Vec::new();
    };
    let data_of = |owner: &Service, spec: &TaskSpec| {
        let mut names = names(view, (&owner.id, slot), None, spec);
        names.retain(|name| DataName::parse(name).ties_to_node(view));
        names
    };
    let mut reached = data_of(service, spec);
    let mut others: Vec<(&Arc<Service>, BTreeSet<String>)> = view
        .services_of_stack(stack)
        .filter(|other| other.id != service.id && !global::is_global(other))
        .map(|other| (other, data_of(other, &other.spec.task)))
        .filter(|(_, names)| !names.is_empty())
        .collect();
    let mut found = Vec::new();
    loop {
        let (joined, apart): (Vec<_>, Vec<_>) = others
            .into_iter()
            .partition(|(_, names)| !names.is_disjoint(&reached));
        if joined.is_empty() {
            return found;
        }
        found.extend(joined.iter().filter_map(|(service, names)| {
            let name = names.intersection(&reached).next()?.clone();
            Some(Sharer { service, name })
        }));
        reached.extend(joined.into_iter().flat_map(|(_, names)| names));
        others = apart;
    }
}

/// Returns the node on which a sharer has its data, or else the one on which a sharer is about to create it.
pub(super) fn location(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
) -> Option<DataLocation> {
    let sharers = sharers(view, service, slot, spec);
    let stored = sharers.iter().find_map(|sharer| {
        let location = existing_location(view, sharer.service, slot, &sharer.service.spec.task)?;
        Some(sharer.at(location))
    });
    if stored.is_some() {
        return stored;
    }
    let project_volume = project_volumes(&spec.container).next();
    let has_project_volume = |sharer: &Sharer<'_>| {
        project_volumes(&sharer.service.spec.task.container)
            .next()
            .is_some()
    };
    let all_colocated = project_volume.is_some() || sharers.iter().any(has_project_volume);
    let assigned = sharers.iter().find_map(|sharer| {
        let location = if all_colocated {
            first_assigned(view, view.tasks_of_service(&sharer.service.id), &sharer.name)
        } else {
            first_assigned(view, view.tasks_of_slot(&sharer.service.id, slot), &sharer.name)
        }?;
        (DataName::parse(&sharer.name).is_volume() || leads(view, sharer, &location, service))
            .then(|| sharer.at(location))
    });
    assigned.or_else(|| {
        let replicas = view
            .tasks_of_service(&service.id)
            .filter(|task| task.slot != *slot);
        first_assigned(view, replicas, project_volume?)
    })
}

/// Returns the nodes with used data that a sharer has yet to claim. A task elsewhere would draw the sharer away from it.
pub(super) fn unclaimed_locations(
    view: &StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
) -> Vec<DataLocation> {
    let is_used = |at: &DataLocation| {
        view.node(&at.node)
            .is_some_and(|node| !holds::is_stray(view, node, &at.volume))
    };
    let has_slot = |sharer: &&Sharer<'_>| {
        identity::writer_number(slot) <= unclaimed::replica_count(sharer.service).max(1)
    };
    let locations = |sharer: &Sharer<'_>| -> Vec<DataLocation> {
        let found = unclaimed::locations(view, sharer.service, slot, &sharer.service.spec.task);
        found
            .into_iter()
            .filter(is_used)
            .map(|it| sharer.at(it))
            .collect()
    };
    let sharers = sharers(view, service, slot, spec);
    sharers
        .iter()
        .filter(has_slot)
        .map(locations)
        .find(|it| !it.is_empty())
        .unwrap_or_default()
}

/// Returns whether `service` must follow `sharer` to the node at `location`. It must if the shared directory
/// holds data there. If the directory does not exist there yet, the service with the lower id decides.
fn leads(view: &StoreView, sharer: &Sharer<'_>, location: &DataLocation, service: &Service) -> bool {
    let node = view.node(&location.node);
    match node.and_then(|node| host_paths::state(node, &sharer.name)) {
        Some(HostPath::Held | HostPath::Project) => true,
        Some(HostPath::Missing) => sharer.service.id < service.id,
        Some(HostPath::Present) | None => false,
    }
}

fn first_assigned<'a>(
    view: &StoreView,
    mut tasks: impl Iterator<Item = &'a Arc<Task>>,
    name: &str,
) -> Option<DataLocation> {
    let task = tasks.find(|task| is_live(task) && !task.is_unassigned())?;
    let node = view.node(task.node.as_ref()?)?;
    Some(DataLocation {
        exists: false,
        ..DataLocation::at(node, name.to_owned())
    })
}
