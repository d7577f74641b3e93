//! The DNS names of a task, as they are sent to the nodes that share a network with it.
//!
//! They are derived from the task, its service and its node, so they reach other nodes before the container starts.

use super::tables::TableNames;
use crate::{
    model::{
        Attachment, ContainerIdFormat, DesiredState, Node, Service, Task, container_id, short_container_id,
        task_container_id, templates,
    },
    store::StoreView,
};

/// A task with its service and its node, all as of the same point in the store's history.
#[derive(Clone, Copy)]
pub(super) struct TaskContext<'a> {
    pub(super) task: &'a Task,
    pub(super) service: Option<&'a Service>,
    pub(super) node: Option<&'a Node>,
}

impl<'a> TaskContext<'a> {
    pub(super) fn of(view: &'a StoreView, task: &'a Task) -> Self {
        Self {
            task,
            service: view.service(&task.service).map(AsRef::as_ref),
            node: super::scope::task_node(view, task),
        }
    }
}

/// Returns the names of a task, or `None` if no other container can look them up.
pub(super) fn table_names(view: &StoreView, context: TaskContext<'_>) -> Option<TableNames> {
    let task = context.task;
    let service = context.service?;
    let has_names = |attachment: &&Attachment| {
        let network = view.network(&attachment.network);
        // Keep a network that no longer exists: `task` may be an earlier state, whose names are needed to
        // send their removal.
        network.is_none_or(|network| !network.spec.ingress)
    };
    let attachments: Vec<_> = task.attachments.iter().filter(has_names).cloned().collect();
    if attachments.is_empty() {
        return None;
    }
    let container = match (&service.spec.own, &task.status.container) {
        (Some(_), _) => container_id(&service.id),
        // Prefer the reported ID: a container that an earlier release created may have the legacy format.
        (None, Some(reported)) => reported.clone(),
        (None, None) => task_container_id(&task.id, 0, ContainerIdFormat::Current),
    };
    let short_id = short_container_id(&container).to_owned();
    let revision = view.revision(&task.revision_key());
    let spec = revision.map(|revision| &revision.task.container);
    let template = spec.and_then(|spec| spec.hostname.as_deref());
    let hostname = template.and_then(|text| templates::hostname(view, text, task, service, context.node));
    let domain = spec.and_then(|spec| spec.domainname.as_ref());
    let qualified = domain.map(|domain| format!("{}.{domain}", hostname.as_ref().unwrap_or(&short_id)));
    Some(TableNames {
        service: task.service.clone(),
        slot: task.slot.clone(),
        attachments,
        short_id,
        hostnames: hostname.into_iter().chain(qualified).collect(),
        stopping: task.requested_state() >= DesiredState::Shutdown,
        awaits_health: task.awaits_health(),
    })
}

/// Returns whether a change of a service may change the DNS names of its tasks. `sides` is the service before
/// and after.
pub(super) fn service_affects_names(sides: [Option<&Service>; 2]) -> bool {
    let [before, after] = sides.map(|service| service.map(|it| (&it.spec.name, &it.spec.labels)));
    before != after
}

/// Returns whether a change of a node may change the DNS names of its tasks. `sides` is the node before and
/// after.
pub(super) fn node_affects_names(sides: [Option<&Node>; 2]) -> bool {
    let [before, after] = sides.map(|node| node?.description.as_ref().map(|it| (&it.hostname, &it.platform)));
    before != after
}
