//! Keeps tasks on their mirrors' primary, and chooses the nodes for copies.

use super::status;
use crate::{
    data::{
        host_paths,
        volumes::{self, holds::is_lost, usage::DataUser},
    },
    model::{
        Availability, Bytes, ContainerSpec, DataName, Handover, Mirror, MirrorPhase, Node, NodeId, Service,
        Slot, Task, Timestamp,
    },
    plan::scheduler::transfer::Followers,
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The space that a copy leaves free for images, logs and the cluster's state.
const SPARE_BYTES: u64 = 512 << 20;

/// A node's answer to whether it can have a copy. It is asked only when a mirror needs one, because it loads the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Probe {
    /// What the node lacks, with the remedy.
    pub obstacle: String,
    pub free: u64,
    /// The size of the files in the volumes in question.
    pub used: BTreeMap<String, u64>,
}

pub type Probes = BTreeMap<NodeId, Probe>;

/// A volume, and the services and other data that must be on its node.
pub(crate) struct Group<'a> {
    view: &'a StoreView,
    pub(crate) services: Vec<&'a Arc<Service>>,
    pub(crate) names: BTreeSet<String>,
}

impl<'a> Group<'a> {
    pub(crate) fn of(view: &'a StoreView, name: &str) -> Self {
        let data = |it: &'a Service| {
            volumes::raw_names(&it.spec.task.container)
                .filter(|name| DataName::parse(name).ties_to_node(view))
        };
        let mut group = Self {
            view,
            services: Vec::new(),
            names: [name.to_owned()].into(),
        };
        let mut others = Vec::from_iter(
            view.services()
                .filter(|it| host_paths::is_movable(it) && data(it).next().is_some()),
        );
        while let Some(index) = others
            .iter()
            .position(|it| data(it).any(|it| group.names.contains(it)))
        {
            let service = others.swap_remove(index);
            group.names.extend(data(service).cloned());
            group.services.push(service);
        }
        group
    }

    pub(crate) fn mirrors(&self) -> impl Iterator<Item = &'a Mirror> {
        self.names.iter().filter_map(|it| super::of(self.view, it))
    }

    /// Describes why the tasks may not run on the node. Unlike its load, these reasons last.
    pub(crate) fn exclusion(&self, id: &NodeId) -> Option<String> {
        let node = self.view.node(id)?;
        let refusing = self
            .services
            .iter()
            .find(|it| !volumes::is_allowed(node, &it.spec.task));
        let drained = (node.spec.availability == Availability::Drain)
            .then(|| format!("node {} is drained", node.name()));
        drained
            .or(refusing
                .map(|it| format!("the constraints of {} exclude node {}", it.spec.name, node.name())))
    }

    /// Describes why the tasks could not follow their data to the node.
    pub(crate) fn obstacle(&self, node: &NodeId) -> Option<String> {
        let left = self
            .names
            .iter()
            .find(|it| super::of(self.view, it).is_none_or(|it| it.copy_on(node).is_none()));
        let left = left.map(|it| {
            format!(
                "its tasks also use {} {it}, which has no mirror on node {}",
                volumes::noun(it),
                status::host(self.view, node)
            )
        });
        left.or_else(|| self.exclusion(node))
    }

    /// Checks that a node can have a new copy of the volume, and can run the tasks.
    pub(crate) fn check(
        &self,
        node: &'a Node,
        (name, size): (&str, u64),
        probes: &Probes,
        now: Timestamp,
    ) -> Result<(), String> {
        check_room(node, size, probes)?;
        let user = |service: &&'a Arc<Service>| DataUser {
            service,
            slot: Slot::Replica(1),
            node: node.id.clone(),
            volumes: self.names.clone(),
            is_active: true,
        };
        let users = Vec::from_iter(self.services.iter().map(user));
        let obstacle = if volumes::reports(node, name)
            || super::of(self.view, name).is_some_and(|it| it.retired.contains(&node.id))
        {
            Some("it has another volume of that name".to_owned())
        } else if node.is_active() {
            Followers::new(self.view, &Vec::from_iter(&users), None, now)
                .cost(node)
                .err()
        } else {
            Some("it is not active".to_owned())
        };
        obstacle.map_or(Ok(()), |it| Err(format!("node {}: {it}", node.name())))
    }

    /// Returns the node for a new copy: that of the group's other mirrors, or the one with the most room.
    pub(crate) fn choose(
        &self,
        volume: (&str, u64),
        taken: &[&NodeId],
        probes: &Probes,
        now: Timestamp,
    ) -> Result<NodeId, String> {
        let mut nodes = Vec::from_iter(
            self.view
                .nodes()
                .filter(|it| !taken.contains(&&it.id) && !is_lost(self.view, &it.id)),
        );
        let is_shared = |node: &NodeId| {
            self.mirrors()
                .any(|it| it.copy_on(node).is_some() || it.successor.as_ref() == Some(node))
        };
        nodes.sort_by_key(|it| std::cmp::Reverse((is_shared(&it.id), probes.get(&it.id).map(|it| it.free))));
        let mut reasons = Vec::new();
        for node in nodes {
            match self.check(node, volume, probes, now) {
                Ok(()) => return Ok(node.id.clone()),
                Err(reason) => reasons.push(reason),
            }
        }
        reasons.truncate(3);
        Err(if reasons.is_empty() {
            "no other node is ready; add one".to_owned()
        } else {
            reasons.join("; ")
        })
    }
}

pub(crate) fn check_room(node: &Node, bytes: u64, probes: &Probes) -> Result<(), String> {
    let reason = match probes.get(&node.id) {
        None => "it does not respond".to_owned(),
        Some(it) if !it.obstacle.is_empty() => it.obstacle.clone(),
        Some(it) if it.free < bytes + SPARE_BYTES => format!(
            "it has {} MiB free, but needs {}; free some space",
            it.free >> 20,
            Bytes((bytes + SPARE_BYTES).next_multiple_of(1 << 20))
        ),
        Some(_) => return Ok(()),
    };
    Err(format!("node {}: {reason}", node.name()))
}

pub(crate) fn mounted<'a>(
    view: &'a StoreView,
    spec: &'a ContainerSpec,
) -> impl Iterator<Item = (&'a String, &'a Mirror)> {
    volumes::raw_names(spec).filter_map(|name| Some((name, super::of(view, name)?)))
}

fn of_task<'a>(view: &'a StoreView, task: &Task) -> impl Iterator<Item = &'a Mirror> {
    view.revision(&task.revision_key())
        .into_iter()
        .flat_map(|it| mounted(view, &it.task.container))
        .map(|it| it.1)
}

/// Describes why no task with this spec may start on the node, or else on its first mirror's primary.
pub(crate) fn wait_reason(view: &StoreView, spec: &ContainerSpec, node: Option<&NodeId>) -> Option<String> {
    let node = node.or_else(|| Some(&mounted(view, spec).next()?.1.primary.node))?;
    mounted(view, spec).find_map(|(name, it)| {
        let reason = || {
            if it.primary.node == *node {
                status::describe(view, it)
            } else {
                format!("its primary is node {}", status::host(view, &it.primary.node))
            }
        };
        (it.primary.node != *node || !is_usable(view, name, it))
            .then(|| format!("the mirror of volume {name}: {}", reason()))
    })
}

/// Returns whether a task may start on the primary.
pub fn is_usable(view: &StoreView, name: &str, mirror: &Mirror) -> bool {
    let node = &mirror.primary.node;
    (mirror.primary.report.is_serving || mirror.phase == MirrorPhase::Preparing)
        && !mirror.holds_tasks()
        && mirror.handover == Handover::None
        && !is_lost(view, node)
        && view.node(node).is_some_and(|it| volumes::reports(it, name))
}

pub(crate) fn evicts(view: &StoreView, task: &Task) -> bool {
    !task.is_unassigned()
        && of_task(view, task).any(|it| it.holds_tasks() || task.node.as_ref() != Some(&it.primary.node))
}

/// Returns whether a task stays on a node that is down, until the standby has taken over. Only the daemon may have stopped.
pub(crate) fn awaits_failover(view: &StoreView, task: &Task) -> bool {
    !evicts(view, task)
        && of_task(view, task).any(|it| {
            it.standby
                .as_ref()
                .is_some_and(|it| it.report.is_connected && !is_lost(view, &it.node))
        })
}

/// Returns the tasks that would follow a failover to the node. It keeps their images.
pub fn standby_tasks<'a>(view: &'a StoreView, node: &'a NodeId) -> impl Iterator<Item = &'a Arc<Task>> {
    let is_here = move |it: &Mirror| it.standby.as_ref().is_some_and(|it| it.node == *node);
    let primaries = BTreeSet::from_iter(
        super::all(view)
            .filter(|it| is_here(it.1))
            .map(|it| &it.1.primary.node),
    );
    primaries
        .into_iter()
        .flat_map(|it| view.tasks_on_node(it))
        .filter(move |task| {
            crate::plan::orchestrator::tasks::is_live(task) && of_task(view, task).any(is_here)
        })
}

/// Returns the names of those tasks' images, by digest.
pub fn standby_images(view: &StoreView, node: &NodeId) -> BTreeMap<String, String> {
    let images = standby_tasks(view, node)
        .filter_map(|it| view.revision(&it.revision_key()))
        .flat_map(|it| it.task.container.images());
    images
        .filter_map(|(name, digest)| Some((digest?.to_owned(), name.to_owned())))
        .collect()
}
