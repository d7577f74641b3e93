//! Keeps the services of a stack that share data on one node.
//!
//! Replicas of the same number meet, also through a third service. Where a project folder is shared, all replicas meet.

use super::{Home, VOLUME_NODES, is_path, names, project_volumes, settled};
use crate::{
    host_paths,
    model::{HostPath, Service, Slot, Task, TaskSpec},
    orchestrator::{
        global,
        tasks::{is_live, is_unassigned},
    },
    store::StoreView,
};
use std::{collections::BTreeSet, sync::Arc};

/// Another service of the stack, and the name of data that links it to the first.
pub(crate) struct Sharer<'a> {
    pub(crate) service: &'a Arc<Service>,
    name: String,
}

/// Returns the services that share data with this one, the nearest first.
pub(crate) fn sharers<'a>(
    view: &'a StoreView,
    service: &Service,
    slot: &Slot,
    spec: &TaskSpec,
) -> Vec<Sharer<'a>> {
    let Some(stack) = service.stack.as_ref().filter(|_| view.version() >= VOLUME_NODES) else {
        return Vec::new();
    };
    let data_of = |owner: &Service, spec: &TaskSpec| {
        let mut names = names(view, (&owner.id, slot), None, spec);
        names.retain(|name| !is_path(name) || host_paths::is_data(view, name));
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
pub(super) fn home(view: &StoreView, service: &Service, slot: &Slot, spec: &TaskSpec) -> Option<Home> {
    let sharers = sharers(view, service, slot, spec);
    let with = |sharer: &Sharer<'_>, home: Home| Home {
        volume: sharer.name.clone(),
        with: Some(sharer.service.spec.name.clone()),
        ..home
    };
    let stored = sharers.iter().find_map(|sharer| {
        let home = settled(view, sharer.service, slot, &sharer.service.spec.task)?;
        Some(with(sharer, home))
    });
    if stored.is_some() {
        return stored;
    }
    let own_folder = project_volumes(&spec.container).next();
    let has_folder = |sharer: &Sharer<'_>| {
        project_volumes(&sharer.service.spec.task.container)
            .next()
            .is_some()
    };
    let all_meet = own_folder.is_some() || sharers.iter().any(has_folder);
    let assigned = sharers.iter().find_map(|sharer| {
        let home = match all_meet {
            true => first_assigned(view, view.tasks_of_service(&sharer.service.id), &sharer.name),
            false => first_assigned(view, view.tasks_of_slot(&sharer.service.id, slot), &sharer.name),
        }?;
        (!is_path(&sharer.name) || leads(view, sharer, &home, service)).then(|| with(sharer, home))
    });
    assigned.or_else(|| {
        let replicas = view
            .tasks_of_service(&service.id)
            .filter(|task| task.slot != *slot);
        first_assigned(view, replicas, own_folder?)
    })
}

/// Returns whether the sharer decides where a folder is. Of two services that both lack it, the one with the lower id does.
fn leads(view: &StoreView, sharer: &Sharer<'_>, home: &Home, service: &Service) -> bool {
    let node = view.node(&home.node);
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
) -> Option<Home> {
    let task = tasks.find(|task| is_live(task) && !is_unassigned(task))?;
    let node = view.node(task.node.as_ref()?)?;
    Some(Home {
        is_there: false,
        ..Home::at(node, name.to_owned())
    })
}
