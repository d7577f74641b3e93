//! References: an id, a name or an unambiguous prefix of an id, looked for in that order. A task's name is its service's
//! and its slot's, as in `web.3`.
//!
//! Called by `request` for writes and by the shell for reads, so that both find the same object.

use crate::{
    model::{
        Network, Node, NodeId, NodeState, Payload, PayloadKind, Service, Slot, Stack, Task, TaskState,
        container_id, service_of_container,
    },
    orchestrator::own::last_task,
    refusal::{Refusal, RefusalCode},
    store::StoreView,
};
use std::sync::Arc;

/// How many matches of an ambiguous prefix are named.
const NAMED: usize = 3;

/// A service, else a container of a node's own: that verbs for services say of it what to use instead, or work on it.
pub fn service<'a>(view: &'a StoreView, reference: &str) -> Result<&'a Arc<Service>, Refusal> {
    let id = reference.parse().ok().or_else(|| service_of_container(reference));
    if let Some(found) = id.and_then(|id| view.service(&id)) {
        return Ok(found);
    }
    if let Some(found) = view.service_by_name(reference) {
        return Ok(found);
    }
    let is_named = |container: &&Arc<Service>| container.spec.name == reference;
    if view.containers().any(|container| is_named(&container)) {
        return one(
            "container",
            reference,
            view.containers().filter(is_named),
            whole_id,
        );
    }
    one(
        "service",
        reference,
        view.services().filter(|s| s.id.as_str().starts_with(reference)),
        |s| s.spec.name.clone(),
    )
}

/// Whose containers are meant by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainersOf {
    Node(NodeId),
    /// Those of this node first, then those of all others.
    NodeFirst(NodeId),
    Cluster,
}

/// A container of a node's own: by its id or that of its service, by its name, or by the beginning of an id.
pub fn container<'a>(
    view: &'a StoreView,
    of: &ContainersOf,
    reference: &str,
) -> Result<&'a Arc<Service>, Refusal> {
    let id = service_of_container(reference).or_else(|| reference.parse().ok());
    let by_id = id.and_then(|id| view.service(&id));
    if let Some(found) = by_id.filter(|service| service.spec.own.is_some()) {
        return Ok(found);
    }
    // Docker's clients put one before it.
    let name = reference.strip_prefix('/').unwrap_or(reference);
    let (first, others) = match of {
        ContainersOf::Node(node) => (Some(node), false),
        ContainersOf::NodeFirst(node) => (Some(node), true),
        ContainersOf::Cluster => (None, true),
    };
    if let Some(found) = first.and_then(|node| view.container_by_name(node, name)) {
        return Ok(found);
    }
    let is_there = |container: &&Arc<Service>| {
        let own = container.spec.own.as_ref();
        others || own.is_some_and(|own| Some(&own.node) == first)
    };
    let is_named = |container: &&Arc<Service>| container.spec.name == name && is_there(container);
    if view.containers().any(|container| is_named(&container)) {
        return one(
            "container",
            reference,
            view.containers().filter(is_named),
            whole_id,
        );
    }
    let begins = |container: &&Arc<Service>| {
        let id = &container.id;
        is_there(container) && (container_id(id).starts_with(name) || id.as_str().starts_with(name))
    };
    one("container", reference, view.containers().filter(begins), whole_id)
}

fn whole_id(container: &Arc<Service>) -> String {
    container_id(&container.id)
}

pub fn stack<'a>(view: &'a StoreView, reference: &str) -> Result<&'a Arc<Stack>, Refusal> {
    if let Some(found) = reference.parse().ok().and_then(|id| view.stack(&id)) {
        return Ok(found);
    }
    if let Some(found) = view.stack_by_name(reference) {
        return Ok(found);
    }
    one(
        "stack",
        reference,
        view.stacks().filter(|s| s.id.as_str().starts_with(reference)),
        |s| s.spec.name.clone(),
    )
}

/// A network. One that is removed and whose addresses still rest is not found.
pub fn network<'a>(view: &'a StoreView, reference: &str) -> Result<&'a Arc<Network>, Refusal> {
    let there = |network: &&Arc<Network>| !network.status.removed;
    let by_id = reference.parse().ok().and_then(|id| view.network(&id));
    if let Some(found) = by_id.filter(there) {
        return Ok(found);
    }
    if let Some(found) = view.network_by_name(reference) {
        return Ok(found);
    }
    one(
        "network",
        reference,
        view.networks()
            .filter(|n| there(n) && n.id.as_str().starts_with(reference)),
        |n| n.spec.name.clone(),
    )
}

/// A secret or a config.
pub fn payload<'a>(
    view: &'a StoreView,
    kind: PayloadKind,
    reference: &str,
) -> Result<&'a Arc<Payload>, Refusal> {
    let of_kind = |payload: &&Arc<Payload>| payload.spec.kind == kind;
    let by_id = reference.parse().ok().and_then(|id| view.payload(&id));
    if let Some(found) = by_id.filter(of_kind) {
        return Ok(found);
    }
    if let Some(found) = view.payload_by_name(kind, reference) {
        return Ok(found);
    }
    one(
        kind.name(),
        reference,
        view.payloads()
            .filter(|p| of_kind(p) && p.id.as_str().starts_with(reference)),
        |p| p.spec.name.clone(),
    )
}

/// A node, by id, host name (which several may share) or prefix of an id.
pub fn node<'a>(view: &'a StoreView, reference: &str) -> Result<&'a Arc<Node>, Refusal> {
    if let Some(found) = reference.parse().ok().and_then(|id| view.node(&id)) {
        return Ok(found);
    }
    let named = |node: &&Arc<Node>| node.description.as_ref().is_some_and(|d| d.hostname == reference);
    let id = |node: &Arc<Node>| node.id.to_string();
    // A machine that has left and joined again is listed twice.
    let is_current = |node: &&Arc<Node>| named(node) && node.status.state != NodeState::Down;
    if view.nodes().any(|node| is_current(&node)) {
        return one("node", reference, view.nodes().filter(is_current), id);
    }
    if view.nodes().any(|node| named(&node)) {
        return one("node", reference, view.nodes().filter(named), id);
    }
    one(
        "node",
        reference,
        view.nodes().filter(|n| n.id.as_str().starts_with(reference)),
        id,
    )
}

/// By its id, its name, the name of its container (`SERVICE.SLOT.ID`), or the beginning of its id or of its container's.
pub fn task<'a>(view: &'a StoreView, reference: &str) -> Result<&'a Arc<Task>, Refusal> {
    let id = reference.rsplit('.').next().unwrap_or(reference);
    if let Some(found) = id.parse().ok().and_then(|id| view.task(&id)) {
        return Ok(found);
    }
    if let Some(found) = task_by_name(view, reference) {
        return Ok(found);
    }
    let container = container(view, &ContainersOf::Cluster, reference).ok();
    if let Some(found) = container.and_then(|container| last_task(view, container)) {
        return Ok(found);
    }
    one(
        "task",
        reference,
        view.tasks().filter(|t| {
            let container = t.status.container.as_deref();
            t.id.as_str().starts_with(reference) || container.is_some_and(|id| id.starts_with(reference))
        }),
        |t| t.id.to_string(),
    )
}

/// `SERVICE.SLOT`, of a global service `SERVICE.NODE`: the slot's task that runs, else its newest that has not ended, else
/// its newest.
fn task_by_name<'a>(view: &'a StoreView, reference: &str) -> Option<&'a Arc<Task>> {
    let (name, place) = reference.rsplit_once('.')?;
    let service = service(view, name).ok()?;
    let slot = match place.parse() {
        Ok(number) => Slot::Replica(number),
        Err(_) => Slot::Node(node(view, place).ok()?.id.clone()),
    };
    view.tasks_of_slot(&service.id, &slot).max_by_key(|task| {
        let state = task.status.state;
        (state == TaskState::Running, !state.is_terminal(), task.sequence)
    })
}

fn one<'a, T: 'a>(
    noun: &str,
    reference: &str,
    matches: impl Iterator<Item = &'a Arc<T>>,
    name: impl Fn(&Arc<T>) -> String,
) -> Result<&'a Arc<T>, Refusal> {
    // Nothing is a prefix of everything.
    let mut found: Vec<_> = matches
        .take(if reference.is_empty() { 0 } else { NAMED + 1 })
        .collect();
    match found.len() {
        1 => Ok(found.remove(0)),
        0 => Err(Refusal::new(
            RefusalCode::NotFound,
            format!("there is no {noun} {reference:?}"),
        )),
        count => {
            let names: Vec<String> = found.iter().take(NAMED).map(|found| name(found)).collect();
            let more = if count > NAMED { " and others" } else { "" };
            Err(Refusal::new(
                RefusalCode::Invalid,
                format!(
                    "{reference:?} stands for more than one {noun}: {}{more}",
                    names.join(", ")
                ),
            )
            .with_hint("give the whole id"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::*,
        store::{Applied, Entry, Store},
    };

    fn a_service(ids: &mut IdGen, name: &str) -> Service {
        Service {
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
        }
    }

    fn a_task(ids: &mut IdGen, service: &Service, slot: Slot, (state, sequence): (TaskState, u64)) -> Task {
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
            },
            not_before: None,
            network_container: None,
            sequence,
            restarts: Restarts::default(),
            wait: None,
            stop: Default::default(),
        }
    }

    #[test]
    fn a_task_has_the_name_of_its_service_and_slot() {
        use TaskState::{Complete, Failed, Running, Starting};
        let mut ids = IdGen::from_number(1);
        let web = a_service(&mut ids, "web");
        let dotted = a_service(&mut ids, "a.b");
        let of = |ids: &mut IdGen, slot: u32, at| a_task(ids, &web, Slot::Replica(slot), at);
        let mut tasks = [
            of(&mut ids, 1, (Failed, 1)),
            of(&mut ids, 1, (Running, 2)),
            of(&mut ids, 1, (Starting, 3)),
            of(&mut ids, 2, (Starting, 4)),
            of(&mut ids, 2, (Failed, 5)),
            of(&mut ids, 3, (Failed, 6)),
            of(&mut ids, 3, (Complete, 7)),
            a_task(&mut ids, &dotted, Slot::Replica(1), (Running, 8)),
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
        assert!(matches!(store.apply(1, 1, entry), Applied::Took(_)));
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
        let refusal = task(store.view(), "web.4").unwrap_err();
        assert_eq!(refusal.code, RefusalCode::NotFound);
    }
}
