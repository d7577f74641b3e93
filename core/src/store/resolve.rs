//! Resolves references to objects: by id, then by name, then by unambiguous id prefix. A task's name is its
//! service and slot, as in `web.3`.
//!
//! Used by `request` for writes and by the I/O layer for reads, so that both find the same object.

use crate::{
    model::{
        Network, Node, NodeId, NodeState, Payload, PayloadKind, Service, Slot, Stack, StandaloneSpec, Task,
        TaskState, container_id, service_of_container,
    },
    plan::orchestrator::standalone::last_task,
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};
use std::sync::Arc;

/// Maximum number of matches listed for an ambiguous reference.
const MAX_LISTED_MATCHES: usize = 3;

/// Resolves a service. Also finds standalone containers, so that service commands can act on them or suggest
/// the right command.
pub fn service<'a>(view: &'a StoreView, reference: &str) -> Result<&'a Arc<Service>, Rejection> {
    let id = reference.parse().ok().or_else(|| service_of_container(reference));
    if let Some(found) = id.and_then(|id| view.service(&id)) {
        return Ok(found);
    }
    if let Some(found) = view.service_by_name(reference) {
        return Ok(found);
    }
    let is_named = |container: &&Arc<Service>| container.spec.name == reference;
    if view.containers().any(|container| is_named(&container)) {
        return unique_match(
            "container",
            reference,
            view.containers().filter(is_named),
            full_id,
        );
    }
    unique_match(
        "service",
        reference,
        view.services().filter(|s| s.id.as_str().starts_with(reference)),
        |s| s.spec.name.clone(),
    )
}

/// The nodes on which a container name is looked up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerScope {
    Node(NodeId),
    /// This node first, then all others.
    NodeFirst(NodeId),
    Cluster,
}

/// Resolves a standalone container by container id, service id, name or id prefix.
pub fn container<'a>(
    view: &'a StoreView,
    scope: &ContainerScope,
    reference: &str,
) -> Result<&'a Arc<Service>, Rejection> {
    let id = service_of_container(reference).or_else(|| reference.parse().ok());
    let by_id = id.and_then(|id| view.service(&id));
    let is_in_scope = |standalone: &StandaloneSpec| match scope {
        ContainerScope::Node(node) => standalone.node == *node,
        ContainerScope::NodeFirst(_) | ContainerScope::Cluster => true,
    };
    if let Some(found) = by_id.filter(|service| service.spec.own.as_ref().is_some_and(is_in_scope)) {
        return Ok(found);
    }
    // Docker's clients prefix names with a slash.
    let name = reference.strip_prefix('/').unwrap_or(reference);
    let first = match scope {
        ContainerScope::Node(node) | ContainerScope::NodeFirst(node) => Some(node),
        ContainerScope::Cluster => None,
    };
    if let Some(found) = first.and_then(|node| view.container_by_name(node, name)) {
        return Ok(found);
    }
    let in_scope = |container: &&Arc<Service>| container.spec.own.as_ref().is_some_and(is_in_scope);
    let is_named = |container: &&Arc<Service>| container.spec.name == name && in_scope(container);
    if view.containers().any(|container| is_named(&container)) {
        return unique_match(
            "container",
            reference,
            view.containers().filter(is_named),
            full_id,
        );
    }
    let has_prefix = |container: &&Arc<Service>| {
        let id = &container.id;
        in_scope(container) && (container_id(id).starts_with(name) || id.as_str().starts_with(name))
    };
    unique_match(
        "container",
        reference,
        view.containers().filter(has_prefix),
        full_id,
    )
}

fn full_id(container: &Arc<Service>) -> String {
    container_id(&container.id)
}

pub fn stack<'a>(view: &'a StoreView, reference: &str) -> Result<&'a Arc<Stack>, Rejection> {
    if let Some(found) = reference.parse().ok().and_then(|id| view.stack(&id)) {
        return Ok(found);
    }
    if let Some(found) = view.stack_by_name(reference) {
        return Ok(found);
    }
    unique_match(
        "stack",
        reference,
        view.stacks().filter(|s| s.id.as_str().starts_with(reference)),
        |s| s.spec.name.clone(),
    )
}

/// Resolves a cluster-wide network, or any network by its full id. Networks pending deletion are not found.
pub fn network<'a>(view: &'a StoreView, reference: &str) -> Result<&'a Arc<Network>, Rejection> {
    network_for(view, None, reference)
}

/// Resolves one of the node's own networks, or else a cluster-wide one. Other nodes' networks are not found.
pub fn network_on<'a>(
    view: &'a StoreView,
    node: &NodeId,
    reference: &str,
) -> Result<&'a Arc<Network>, Rejection> {
    network_for(view, Some(node), reference)
}

fn network_for<'a>(
    view: &'a StoreView,
    node: Option<&NodeId>,
    reference: &str,
) -> Result<&'a Arc<Network>, Rejection> {
    let exists = |network: &&Arc<Network>| !network.status.removed;
    let is_visible = |network: &&Arc<Network>| {
        let owner = network.spec.node.as_ref();
        owner.is_none() || owner == node
    };
    let by_id = reference.parse().ok().and_then(|id| view.network(&id));
    let by_id = by_id.filter(|network| exists(network) && (node.is_none() || is_visible(network)));
    let found = by_id
        .or_else(|| view.network_of_node(node?, reference))
        .or_else(|| view.network_by_name(reference));
    if let Some(found) = found {
        return Ok(found);
    }
    unique_match(
        "network",
        reference,
        view.networks()
            .filter(|n| exists(n) && is_visible(n) && n.id.as_str().starts_with(reference)),
        |n| n.spec.name.clone(),
    )
}

/// Resolves a secret or a config.
pub fn payload<'a>(
    view: &'a StoreView,
    kind: PayloadKind,
    reference: &str,
) -> Result<&'a Arc<Payload>, Rejection> {
    let of_kind = |payload: &&Arc<Payload>| payload.spec.kind == kind;
    let by_id = reference.parse().ok().and_then(|id| view.payload(&id));
    if let Some(found) = by_id.filter(of_kind) {
        return Ok(found);
    }
    if let Some(found) = view.payload_by_name(kind, reference) {
        return Ok(found);
    }
    unique_match(
        kind.name(),
        reference,
        view.payloads()
            .filter(|p| of_kind(p) && p.id.as_str().starts_with(reference)),
        |p| p.spec.name.clone(),
    )
}

/// Resolves a node by id, host name (which several may share) or id prefix.
pub fn node<'a>(view: &'a StoreView, reference: &str) -> Result<&'a Arc<Node>, Rejection> {
    if let Some(found) = reference.parse().ok().and_then(|id| view.node(&id)) {
        return Ok(found);
    }
    let named = |node: &&Arc<Node>| node.description.as_ref().is_some_and(|d| d.hostname == reference);
    let id = |node: &Arc<Node>| node.id.to_string();
    // A machine that left and rejoined is listed twice, so prefer nodes that are not down.
    let is_current = |node: &&Arc<Node>| named(node) && node.status.state != NodeState::Down;
    if view.nodes().any(|node| is_current(&node)) {
        return unique_match("node", reference, view.nodes().filter(is_current), id);
    }
    if view.nodes().any(|node| named(&node)) {
        return unique_match("node", reference, view.nodes().filter(named), id);
    }
    unique_match(
        "node",
        reference,
        view.nodes().filter(|n| n.id.as_str().starts_with(reference)),
        id,
    )
}

/// Resolves a task by id, name, container name (`SERVICE.SLOT.ID`), or a prefix of its id or its container's
/// id.
pub fn task<'a>(view: &'a StoreView, reference: &str) -> Result<&'a Arc<Task>, Rejection> {
    let id = reference.rsplit('.').next().unwrap_or(reference);
    if let Some(found) = id.parse().ok().and_then(|id| view.task(&id)) {
        return Ok(found);
    }
    if let Some(found) = task_by_name(view, reference) {
        return Ok(found);
    }
    // The name of a service is never the prefix of an id.
    let is_service = view.service_by_name(reference).is_some();
    let container = container(view, &ContainerScope::Cluster, reference).ok();
    let container = container.filter(|container| !is_service || container.spec.name == reference);
    if let Some(found) = container.and_then(|container| last_task(view, container)) {
        return Ok(found);
    }
    if is_service {
        return Err(Rejection::not_found("task", reference));
    }
    unique_match(
        "task",
        reference,
        view.tasks().filter(|t| {
            let container = t.status.container.as_deref();
            t.id.as_str().starts_with(reference) || container.is_some_and(|id| id.starts_with(reference))
        }),
        |t| t.id.to_string(),
    )
}

/// Resolves `SERVICE.SLOT`, or `SERVICE.NODE` for a global service. Prefers the slot's running task, then its
/// newest unfinished one, then its newest.
fn task_by_name<'a>(view: &'a StoreView, reference: &str) -> Option<&'a Arc<Task>> {
    let (name, slot_name) = reference.rsplit_once('.')?;
    let service = service(view, name).ok()?;
    let slot = match slot_name.parse() {
        Ok(number) => Slot::Replica(number),
        Err(_) => Slot::Node(node(view, slot_name).ok()?.id.clone()),
    };
    view.tasks_of_slot(&service.id, &slot).max_by_key(|task| {
        let state = task.status.state;
        (state == TaskState::Running, !state.is_terminal(), task.sequence)
    })
}

fn unique_match<'a, T: 'a>(
    kind: &str,
    reference: &str,
    matches: impl Iterator<Item = &'a Arc<T>>,
    name: impl Fn(&Arc<T>) -> String,
) -> Result<&'a Arc<T>, Rejection> {
    // An empty reference would be a prefix of every id, so it matches nothing.
    let mut found: Vec<_> = matches
        .take(if reference.is_empty() {
            0
        } else {
            MAX_LISTED_MATCHES + 1
        })
        .collect();
    match found.len() {
        1 => Ok(found.remove(0)),
        0 => Err(Rejection::not_found(kind, reference)),
        count => {
            let names: Vec<String> = found
                .iter()
                .take(MAX_LISTED_MATCHES)
                .map(|found| name(found))
                .collect();
            let more = if count > MAX_LISTED_MATCHES {
                " and others"
            } else {
                ""
            };
            Err(Rejection::new(
                RejectionCode::Invalid,
                format!(
                    "{reference:?} matches more than one {kind}: {}{more}",
                    names.join(", ")
                ),
            )
            .with_hint("use the full id"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::*,
        store::{ApplyOutcome, Entry, Store},
    };

    fn new_service(ids: &mut IdGen, name: &str) -> Service {
        Service {
            release: Default::default(),
            pending: None,
            id: ServiceId::mint(ids),
            meta: Meta::default(),
            spec: ServiceSpec {
                name: name.to_owned(),
                labels: Labels::new(),
                mode: Mode::Replicated { replicas: 2 },
                task: TaskSpec::default(),
                ports: Vec::new(),
                ..ServiceSpec::default()
            },
            revision: 1,
            stack: None,
            endpoint: ServiceEndpoint::default(),
            update: None,
            awaits_dependencies: false,
            payloads: Vec::new(),
            previous_revision: None,
            volume_nodes: Default::default(),
            removal: None,
            previous_spec: None,
            automation: Default::default(),
        }
    }

    fn new_task(ids: &mut IdGen, service: &Service, slot: Slot, (state, sequence): (TaskState, u64)) -> Task {
        Task {
            id: TaskId::mint(ids),
            meta: Meta::default(),
            service: service.id.clone(),
            revision: 1,
            slot,
            node: None,
            attachments: Vec::new(),
            generic: Default::default(),
            desired: DesiredState::Running,
            status: TaskStatus {
                state,
                attempt: 0,
                message: String::new(),
                error: None,
                exit_code: None,
                container: None,
                pid: None,
                at: Timestamp::ZERO,
                wall: WallTime(0),
                started: None,
                reason: None,
                oom_kills: 0,
                has_anonymous_volumes: false,
                listening: Default::default(),
            },
            not_before: None,
            network_container: None,
            sequence,
            restarts: RestartHistory::default(),
            wait: None,
            stop: Default::default(),
            run: 0,
            dismissed: false,
            is_provisional: false,
        }
    }

    #[test]
    fn resolves_task_by_service_and_slot() {
        use TaskState::{Complete, Failed, Running, Starting};
        let mut ids = IdGen::from_number(1);
        let web = new_service(&mut ids, "web");
        let dotted = new_service(&mut ids, "a.b");
        let of = |ids: &mut IdGen, slot: u32, at| new_task(ids, &web, Slot::Replica(slot), at);
        let mut tasks = [
            of(&mut ids, 1, (Failed, 1)),
            of(&mut ids, 1, (Running, 2)),
            of(&mut ids, 1, (Starting, 3)),
            of(&mut ids, 2, (Starting, 4)),
            of(&mut ids, 2, (Failed, 5)),
            of(&mut ids, 3, (Failed, 6)),
            of(&mut ids, 3, (Complete, 7)),
            new_task(&mut ids, &dotted, Slot::Replica(1), (Running, 8)),
        ];
        tasks[4].status.container = Some("c0ffee00".to_owned());
        let container_name = format!("web.3.{}", tasks[5].id);
        let mut store = Store::new();
        let mut changes: Vec<crate::store::Change> = vec![web.clone().into(), dotted.into()];
        changes.extend(tasks.iter().cloned().map(Into::into));
        let entry = Entry {
            min_version: 1,
            term: 1,
            changes,
            ..Entry::default()
        };
        assert!(matches!(store.apply(1, 1, entry), ApplyOutcome::Applied(_)));
        let by_id = format!("{}.1", web.id);
        for (reference, sequence) in [
            ("web.1", Some(2)),
            ("web.2", Some(4)),
            ("web.3", Some(7)),
            ("web.4", None),
            ("a.b.1", Some(8)),
            (by_id.as_str(), Some(2)),
            (tasks[5].id.as_str(), Some(6)),
            (container_name.as_str(), Some(6)),
            ("c0ffee", Some(5)),
            ("web", None),
            ("web.", None),
            ("other.1", None),
        ] {
            let found = task(store.view(), reference).ok().map(|task| task.sequence);
            assert_eq!(found, sequence, "{reference}");
        }
        let rejection = task(store.view(), "web.4").unwrap_err();
        assert_eq!(rejection.code, RejectionCode::NotFound);
    }
}
