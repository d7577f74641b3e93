//! A batch of store events, reduced to the state of each changed object before the first event.
//!
//! Together with the view after the last event, this is enough to compute the diff for any node.

use super::names::TaskContext;
use crate::{
    model::{Network, NetworkId, Node, NodeId, Service, ServiceId, Task, TaskId},
    store::{Event, EventKind, Object, StoreView},
};
use std::{collections::BTreeMap, sync::Arc};

#[derive(Debug, Default)]
pub(super) struct Batch {
    tasks: BTreeMap<TaskId, Option<Arc<Task>>>,
    services: BTreeMap<ServiceId, Option<Arc<Service>>>,
    networks: BTreeMap<NetworkId, Option<Arc<Network>>>,
    nodes: BTreeMap<NodeId, Option<Arc<Node>>>,
    /// Whether the cluster's address pools changed. They are normally fixed, but appear when a lagging
    /// manager with open sessions applies the entry that created the cluster, or on upgrade from a version
    /// without pools.
    pub(super) pools_changed: bool,
    /// Whether the cluster's default limit on processes changed, which concerns every task.
    pub(super) pids_limit_changed: bool,
}

impl Batch {
    pub(super) fn from_events(events: &[Event]) -> Self {
        let mut batch = Self::default();
        for event in events {
            // A removal event carries the object's last state; a created object has no earlier state.
            let before = match event.kind {
                EventKind::Removed => Some(&event.object),
                EventKind::Created | EventKind::Updated => event.old.as_ref(),
            };
            match &event.object {
                Object::Task(task) => {
                    let before = before.and_then(|object| match object {
                        Object::Task(task) => Some(task.clone()),
                        _ => None,
                    });
                    batch.tasks.entry(task.id.clone()).or_insert(before);
                }
                Object::Service(service) => {
                    let before = before.and_then(|object| match object {
                        Object::Service(service) => Some(service.clone()),
                        _ => None,
                    });
                    batch.services.entry(service.id.clone()).or_insert(before);
                }
                Object::Network(network) => {
                    let before = before.and_then(|object| match object {
                        Object::Network(network) => Some(network.clone()),
                        _ => None,
                    });
                    batch.networks.entry(network.id.clone()).or_insert(before);
                }
                Object::Cluster(cluster) => {
                    batch.pools_changed |= !matches!(before, Some(Object::Cluster(before)) if before.spec.pools == cluster.spec.pools);
                    batch.pids_limit_changed |= matches!(before, Some(Object::Cluster(before)) if before.spec.default_pids_limit != cluster.spec.default_pids_limit);
                }
                Object::Node(node) => {
                    let before = before.and_then(|object| match object {
                        Object::Node(node) => Some(node.clone()),
                        _ => None,
                    });
                    batch.nodes.entry(node.id.clone()).or_insert(before);
                }
                Object::Revision(_)
                | Object::Stack(_)
                | Object::Payload(_)
                | Object::PayloadVersion(_)
                | Object::User(_)
                | Object::HostCertificate(_)
                | Object::BackupStore(_)
                | Object::ClusterVolume(_)
                | Object::VolumeOperation(_) => {}
            }
        }
        batch
    }

    /// Returns the changed tasks with their state before the batch.
    pub(super) fn tasks(&self) -> impl Iterator<Item = (&TaskId, Option<&Task>)> {
        self.tasks.iter().map(|(id, before)| (id, before.as_deref()))
    }

    pub(super) fn services(&self) -> impl Iterator<Item = (&ServiceId, Option<&Service>)> {
        self.services.iter().map(|(id, before)| (id, before.as_deref()))
    }

    pub(super) fn networks(&self) -> impl Iterator<Item = (&NetworkId, Option<&Network>)> {
        self.networks.iter().map(|(id, before)| (id, before.as_deref()))
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = (&NodeId, Option<&Node>)> {
        self.nodes.iter().map(|(id, before)| (id, before.as_deref()))
    }

    /// Returns a task's state before the batch.
    pub(super) fn task<'a>(&'a self, view: &'a StoreView, id: &TaskId) -> Option<&'a Task> {
        match self.tasks.get(id) {
            Some(before) => before.as_deref(),
            None => view.task(id).map(AsRef::as_ref),
        }
    }

    /// Returns `task`, a state from before the batch, together with its service and node as they were then.
    pub(super) fn context<'a>(&'a self, view: &'a StoreView, task: &'a Task) -> TaskContext<'a> {
        TaskContext {
            task,
            service: self.service(view, &task.service),
            node: task.node.as_ref().and_then(|node| self.node(view, node)),
        }
    }

    pub(super) fn service<'a>(&'a self, view: &'a StoreView, id: &ServiceId) -> Option<&'a Service> {
        match self.services.get(id) {
            Some(before) => before.as_deref(),
            None => view.service(id).map(AsRef::as_ref),
        }
    }

    pub(super) fn network<'a>(&'a self, view: &'a StoreView, id: &NetworkId) -> Option<&'a Network> {
        match self.networks.get(id) {
            Some(before) => before.as_deref(),
            None => view.network(id).map(AsRef::as_ref),
        }
    }

    pub(super) fn node<'a>(&'a self, view: &'a StoreView, id: &NodeId) -> Option<&'a Node> {
        match self.nodes.get(id) {
            Some(before) => before.as_deref(),
            None => view.node(id).map(AsRef::as_ref),
        }
    }
}
