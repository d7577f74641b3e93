//! Selects the store changes that belong in one node's event journal, in Docker's terms.
//!
//! A node observes its containers' processes itself. From the store it needs the life cycle of its standalone
//! containers and local networks and, if it is a manager, the changes to the cluster's objects. An implicit
//! cluster is not a swarm to Docker's clients, so its objects have no events.

use super::derive::{Attributes, hostname, update_attributes};
use crate::{
    model::{
        DesiredState, LiveLimits, Network, NetworkDriver, NodeId, PayloadKind, Role, Service, StandaloneSpec,
    },
    store::{Event, EventKind, Object, StoreView},
};
use std::{collections::BTreeSet, sync::Arc};

/// A store change that concerns a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// A change to a standalone container, which is stored as this service.
    Container(StandaloneChange, Arc<Service>),
    Object(ObjectEvent),
}

/// What happened to a standalone container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandaloneChange {
    Created,
    Renamed,
    /// Its limits or its restart policy changed.
    Updated,
    /// A user requested a restart while it was running.
    Restarting,
    Removed,
}

/// A complete event about a service, node, network, secret or config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectEvent {
    pub kind: &'static str,
    pub action: &'static str,
    pub id: String,
    pub attributes: Attributes,
    /// Whether the object belongs to the cluster rather than to the node.
    pub is_cluster_scope: bool,
}

/// Returns the changes of one Raft entry that concern `node`, in order.
pub fn changes_for_node(entry: &[Event], view: &StoreView, node: &NodeId) -> Vec<NodeChange> {
    let is_manager = view
        .node(node)
        .is_some_and(|node| node.spec.role == Role::Manager);
    let is_swarm = !view.cluster().is_some_and(|cluster| cluster.spec.is_implicit);
    let select = |change: &Event| match &change.object {
        Object::Service(service) if service.spec.own.is_some() => {
            service.spec.own.as_ref().filter(|own| own.node == *node)?;
            let what = standalone_change(entry, change, service)?;
            Some(NodeChange::Container(what, Arc::clone(service)))
        }
        Object::Network(network) if network.spec.driver == NetworkDriver::Bridge => {
            let is_visible = network
                .spec
                .node
                .as_ref()
                .map_or(is_manager, |owner| owner == node);
            if !is_visible {
                return None;
            }
            local_network_event(change, network).map(NodeChange::Object)
        }
        _ if is_manager && is_swarm => cluster_event(change).map(NodeChange::Object),
        _ => None,
    };
    entry.iter().filter_map(select).collect()
}

/// Returns the nodes for which `changes_for_node` may select something from `events`.
pub fn audience<'a>(events: &'a [Event], view: &'a StoreView) -> BTreeSet<&'a NodeId> {
    let owners = events.iter().filter_map(|change| match &change.object {
        Object::Service(service) => service.spec.own.as_ref().map(|own| &own.node),
        Object::Network(network) => network.spec.node.as_ref(),
        _ => None,
    });
    owners.chain(view.managers().map(|node| &node.id)).collect()
}

/// Returns a command as it follows `exec_create: ` and `exec_start: `. As in Docker, a space follows the
/// program even without arguments.
pub fn exec_command_line(command: &[String]) -> String {
    let split = command.split_first();
    split.map_or_else(String::new, |(program, args)| {
        format!("{program} {}", args.join(" "))
    })
}

fn standalone_change(entry: &[Event], change: &Event, service: &Service) -> Option<StandaloneChange> {
    let old = match (change.kind, &change.old) {
        (EventKind::Created, _) => return Some(StandaloneChange::Created),
        (EventKind::Removed, _) => return Some(StandaloneChange::Removed),
        (EventKind::Updated, Some(Object::Service(old))) => old,
        (EventKind::Updated, _) => return None,
    };
    let settings = |service: &Service| {
        let unless_stopped = service.spec.own.as_ref().map(|own| own.unless_stopped);
        let task = &service.spec.task;
        (LiveLimits::of(&task.container), task.restart, unless_stopped)
    };
    let earlier_tasks = |own: &Option<StandaloneSpec>| own.as_ref().map(|own| own.earlier_tasks);
    // A restart begins a new run and stops the current task in one entry. A start stops no task.
    let is_stopped_task = |change: &Event| {
        matches!(&change.object, Object::Task(task)
            if task.service == service.id && task.desired == DesiredState::Shutdown && !task.status.state.is_terminal())
    };
    if old.spec.name != service.spec.name {
        Some(StandaloneChange::Renamed)
    } else if settings(old) != settings(service) {
        Some(StandaloneChange::Updated)
    } else if earlier_tasks(&old.spec.own) != earlier_tasks(&service.spec.own)
        && entry.iter().any(is_stopped_task)
    {
        Some(StandaloneChange::Restarting)
    } else {
        None
    }
}

fn local_network_event(change: &Event, network: &Network) -> Option<ObjectEvent> {
    let (action, mut attributes) = match visible_change(change)? {
        EventKind::Created => ("create", Attributes::new()),
        EventKind::Removed => ("destroy", Attributes::new()),
        // Docker's local networks never change, so only growth is reported.
        EventKind::Updated => {
            let changes = update_attributes(change.old.as_ref()?, &change.object);
            ("update", changes.filter(|changes| !changes.is_empty())?)
        }
    };
    attributes.insert("name", network.spec.name.clone());
    attributes.insert("type", network.spec.driver.name().to_owned());
    Some(ObjectEvent {
        kind: "network",
        action,
        id: network.id.to_string(),
        attributes,
        is_cluster_scope: false,
    })
}

fn cluster_event(change: &Event) -> Option<ObjectEvent> {
    let (kind, id, name) = match &change.object {
        Object::Service(service) => ("service", service.id.as_str(), service.spec.name.as_str()),
        Object::Node(node) => ("node", node.id.as_str(), hostname(node)),
        Object::Network(network) => ("network", network.id.as_str(), network.spec.name.as_str()),
        Object::Payload(payload) => {
            let kind = match payload.spec.kind {
                PayloadKind::Secret => "secret",
                PayloadKind::Config => "config",
            };
            (kind, payload.id.as_str(), payload.spec.name.as_str())
        }
        _ => return None,
    };
    let (action, mut attributes) = match visible_change(change)? {
        EventKind::Created => ("create", Attributes::new()),
        EventKind::Removed => ("remove", Attributes::new()),
        EventKind::Updated => ("update", update_attributes(change.old.as_ref()?, &change.object)?),
    };
    // Docker omits the state of an update that does not exist.
    attributes.retain(|_, value| !value.is_empty());
    attributes.insert("name", name.to_owned());
    Some(ObjectEvent {
        kind,
        action,
        id: id.to_owned(),
        attributes,
        is_cluster_scope: true,
    })
}

/// Returns the kind of a change as users see it. A network counts as removed once its name is free, although
/// the object remains until its addresses have left quarantine.
fn visible_change(change: &Event) -> Option<EventKind> {
    match (&change.object, &change.old) {
        (Object::Network(new), Some(Object::Network(old))) if new.status.removed => {
            (!old.status.removed).then_some(EventKind::Removed)
        }
        (Object::Network(network), _) if network.status.removed => None,
        _ => Some(change.kind),
    }
}
