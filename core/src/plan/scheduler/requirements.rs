//! The node requirements of one revision's tasks, computed once per group by the scheduler and by `explain`.

use super::{affinity::AffinityRules, generic::GenericReservations};
use crate::{
    data::{host_paths, volumes},
    model::{
        CdiDevices, Platform, PortMode, Preference, PublishedPort, Resources, Revision, RevisionKey,
        constraint::{self, Constraint},
    },
    store::StoreView,
};
use std::collections::BTreeSet;

#[derive(Clone, Debug)]
pub(crate) struct Requirements {
    pub(crate) key: RevisionKey,
    /// Whether the task is a standalone container's, which also runs on a paused or drained node.
    pub(crate) is_standalone: bool,
    pub(crate) resources: Resources,
    pub(crate) generic: GenericReservations,
    pub(crate) devices: CdiDevices,
    /// The volume plugins that the tasks' mounts name.
    pub(crate) volume_drivers: BTreeSet<String>,
    pub(crate) constraints: Vec<Constraint>,
    pub(crate) affinity: AffinityRules,
    pub(crate) platforms: Vec<Platform>,
    /// Ports published in host mode.
    pub(crate) ports: Vec<PublishedPort>,
    /// Maximum replicas per node; 0 means no limit.
    pub(crate) max_replicas: u32,
    pub(crate) preferences: Vec<Preference>,
    /// Whether volumes or bind sources restrict the choice of node.
    pub(crate) has_data: bool,
    /// Bind sources of the task or its followers that exist on some node. Nodes that lack one are skipped.
    pub(crate) host_paths: Vec<String>,
    /// Names of the encrypted networks that the tasks attach to.
    pub(crate) encrypted: Vec<String>,
    pub(crate) has_private_users: bool,
    /// The minimum `NodeDescription::model_version` that supports the whole spec.
    pub(crate) model_version: u32,
}

impl Requirements {
    /// Returns whether stopping a task with the requirements `other` always makes room for a task with these.
    pub(crate) fn fits_in(&self, other: &Self) -> bool {
        self.resources.cpu <= other.resources.cpu
            && self.resources.memory <= other.resources.memory
            && self.generic == other.generic
            && self.devices == other.devices
            && (!self.has_private_users || other.has_private_users)
            && self.volume_drivers.is_subset(&other.volume_drivers)
            && self.constraints == other.constraints
            && (self.platforms.is_empty() || other.platforms.iter().all(|it| self.platforms.contains(it)))
            && self.ports == other.ports
            && self.max_replicas == other.max_replicas
    }

    pub(crate) fn of(view: &StoreView, revision: &Revision) -> Self {
        let networks = revision
            .networks
            .iter()
            .filter_map(|used| view.network(&used.network));
        let encrypted = networks.filter(|network| network.spec.is_encrypted());
        let placement = &revision.task.placement;
        let container = &revision.task.container;
        let constraints = constraint::parse_all(&placement.constraints);
        let service = view.service(&revision.key.service);
        let mut host_paths = if service.is_some_and(|service| host_paths::is_movable(service)) {
            host_paths::required(view, container, &constraints)
        } else {
            Vec::new()
        };
        let has_data = !host_paths.is_empty() || volumes::has_data(view, &revision.key.service, container);
        for follower in service
            .into_iter()
            .flat_map(|service| host_paths::followers(view, service))
        {
            host_paths.extend(host_paths::required(
                view,
                &follower.spec.task.container,
                &constraints,
            ));
        }
        Self {
            key: revision.key.clone(),
            is_standalone: service.is_some_and(|service| service.spec.own.is_some()),
            resources: revision.task.reservations,
            generic: revision.task.generic_reservations.clone(),
            devices: revision.task.container.cdi.clone(),
            volume_drivers: container.volume_plugins(),
            constraints,
            affinity: service
                .map(|service| AffinityRules::of(view, service, None))
                .unwrap_or_default(),
            platforms: if placement.selected_platforms.is_empty() {
                placement.platforms.clone()
            } else {
                placement.selected_platforms.clone()
            },
            ports: host_ports(revision).collect(),
            max_replicas: placement.max_replicas_per_node,
            preferences: placement.preferences.clone(),
            has_data,
            host_paths,
            encrypted: encrypted.map(|network| network.spec.name.clone()).collect(),
            has_private_users: container.has_private_users(),
            model_version: crate::store::format::required_by_task(&revision.task),
        }
    }
}

pub(super) fn host_ports(revision: &Revision) -> impl Iterator<Item = PublishedPort> {
    revision
        .ports
        .iter()
        .filter(|port| port.mode == PortMode::Host && port.published != 0)
        .copied()
}
