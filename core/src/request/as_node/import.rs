//! Imports the containers and networks that a node brings from its previous cluster, all or none of them.
//!
//! They pass the same checks as new ones, but containers and their latest tasks keep their ids. Only a node
//! that has never opened a session may do this.

use super::{
    PlanResult, Response, Scope, Transaction, create_container, create_network, needs_manager, quota,
};
use crate::{
    model::{
        DesiredState, Meta, NetworkSpec, NodeId, RestartHistory, Revision, RevisionKey, Service, ServiceId,
        StopOptions, Task, TaskState,
    },
    plan::{dispatcher::TaskReport, orchestrator::standalone::SLOT},
    request::rejection::{Rejection, RejectionCode},
    store::{
        ObjectKey, StoreView, node_scope,
        transfer::{ExportedContainer, NodeContainers},
    },
};

/// The sequence number of an imported task. The container's next task follows it.
const IMPORTED_SEQUENCE: u64 = 1;

pub(super) fn import(
    tx: &mut Transaction<'_>,
    mut scope: Scope<'_>,
    imported: &NodeContainers,
) -> PlanResult<Response> {
    let node = scope.node;
    if tx.view.node(node).is_none_or(|node| node.description.is_some()) {
        return Err(needs_manager("import containers after it has joined"));
    }
    quota::check_count(imported.containers.len())?;
    for spec in &imported.networks {
        let spec = NetworkSpec {
            node: Some(node.clone()),
            ..spec.clone()
        };
        create_network(tx, &scope, &spec).map_err(|rejection| naming(rejection, "network", &spec.name))?;
    }
    scope.visible = node_scope::usable_view(&tx.view, node);
    // A container that shares namespaces needs the other container to exist.
    let mut containers: Vec<_> = imported.containers.iter().collect();
    containers.sort_by_key(|container| container.spec.task.container.shares_with().is_some());
    for container in containers {
        let service = import_container(tx, &scope, container)
            .map_err(|rejection| naming(rejection, "container", &container.spec.name))?;
        scope.visible.put(service.into());
    }
    quota::check_containers(tx.base(), &tx.view, node)?;
    Ok(Response::Done)
}

fn import_container(
    tx: &mut Transaction<'_>,
    scope: &Scope<'_>,
    container: &ExportedContainer,
) -> PlanResult<Service> {
    check_ids_free(&tx.view, container)?;
    let mut spec = container.spec.clone();
    if let Some(own) = &mut spec.own {
        own.node.clone_from(scope.node);
        own.listed = false;
        own.earlier_tasks = 0;
        own.awaits_client = false;
    }
    let minted = create_container(tx, scope, &spec)?;
    let mut service = change_id(tx, &minted, &container.id)?;
    if let Some((task, own)) = container.task.as_ref().zip(service.spec.own.as_mut()) {
        own.earlier_tasks = IMPORTED_SEQUENCE;
        let task = ended_task(tx, scope.node, &service, task);
        tx.put(task);
    }
    tx.put(service.clone());
    Ok(service)
}

fn check_ids_free(view: &StoreView, container: &ExportedContainer) -> PlanResult<()> {
    let id = &container.id;
    let is_taken = view.service(id).is_some()
        || view.revisions_of_service(id).next().is_some()
        || view.tasks_of_service(id).next().is_some()
        || container
            .task
            .as_ref()
            .is_some_and(|task| view.task(&task.id).is_some());
    if !is_taken {
        return Ok(());
    }
    let owner = view.service(id).and_then(|service| service.spec.own.as_ref());
    let holder = owner.map(|own| &own.node);
    let holder = holder.or_else(|| view.tasks_of_service(id).find_map(|task| task.node.as_ref()));
    let hint = match holder.filter(|node| view.node(node).is_some()) {
        Some(node) => format!(
            "if node {node} is this machine's earlier entry, run `shoal node rm --force {node}` on a manager"
        ),
        None => "its earlier record is being removed; try again".to_owned(),
    };
    Err(Rejection::new(RejectionCode::Conflict, "its id is in use in this cluster").with_hint(hint))
}

/// Moves a container that this transaction created to another id. The caller stores the returned service.
fn change_id(tx: &mut Transaction<'_>, minted: &ServiceId, id: &ServiceId) -> PlanResult<Service> {
    let created = tx.view.service(minted).cloned();
    let revision = tx.view.revisions_of_service(minted).next().cloned();
    let (Some(created), Some(revision)) = (created, revision) else {
        return Err(Rejection::new(RejectionCode::NotFound, "it was not created"));
    };
    tx.delete(ObjectKey::Revision(revision.key.clone()));
    tx.delete(ObjectKey::Service(minted.clone()));
    tx.put(Revision {
        key: RevisionKey {
            service: id.clone(),
            number: revision.key.number,
        },
        ..Revision::clone(&revision)
    });
    Ok(Service {
        id: id.clone(),
        ..Service::clone(&created)
    })
}

/// Returns the record of the container's last run. Only its id and status come from the node, which stops a
/// running container before it opens a session.
fn ended_task(tx: &Transaction<'_>, node: &NodeId, service: &Service, old: &Task) -> Task {
    let report = TaskReport {
        task: old.id.clone(),
        status: old.status.clone(),
        wait: None,
    };
    let mut status = report.truncated().status;
    if !status.state.is_terminal() {
        status.state = TaskState::Shutdown;
        "its node changed clusters".clone_into(&mut status.message);
        status.wall = tx.wall;
    }
    // Cluster times do not carry over.
    status.at = tx.now;
    status.started = status.started.map(|_| tx.now);
    Task {
        id: old.id.clone(),
        meta: Meta::default(),
        service: service.id.clone(),
        revision: service.revision,
        slot: SLOT,
        node: Some(node.clone()),
        attachments: Vec::new(),
        generic: Default::default(),
        network_container: None,
        desired: DesiredState::Shutdown,
        status,
        not_before: None,
        sequence: IMPORTED_SEQUENCE,
        restarts: RestartHistory::default(),
        wait: None,
        stop: StopOptions::default(),
        run: 0,
        dismissed: false,
        is_provisional: false,
    }
}

fn naming(mut rejection: Rejection, kind: &str, name: &str) -> Rejection {
    rejection.message = format!("{kind} {name:?}: {}", rejection.message);
    rejection
}
