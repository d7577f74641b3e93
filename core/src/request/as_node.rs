//! Requests that a node makes with its node certificate, so that `docker run` works on a worker.
//!
//! References are resolved in the node's scope (`node_scope`), `spec` decides which options the node may use,
//! and `quota` bounds what it may store. The ordinary transaction then runs with all its usual checks.

mod import;
mod quota;
mod spec;

use super::{
    ContainerChange, Request, Response, container,
    endpoint::networks::find_on,
    network,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{NetworkSpec, NodeId, NodeState, Service, ServiceId, ServiceSpec},
    request::rejection::{Rejection, RejectionCode},
    store::{
        ObjectKey, StoreView, node_scope,
        resolve::{self, ContainerScope},
    },
};

/// A node, and the objects that it may refer to.
struct Scope<'a> {
    node: &'a NodeId,
    /// The whole store before the transaction.
    full: &'a StoreView,
    visible: StoreView,
}

pub(super) fn write(tx: &mut Transaction<'_>, node: &NodeId, request: &Request) -> PlanResult<Response> {
    let scope = Scope {
        node,
        full: tx.base(),
        visible: node_scope::usable_view(tx.base(), node),
    };
    match request {
        Request::CreateContainer { spec, any_node: _ } => {
            let id = create_container(tx, &scope, spec)?;
            quota::check_containers(tx.base(), &tx.view, node)?;
            Ok(Response::Container { id, changed: true })
        }
        Request::ChangeContainer {
            of: _,
            reference,
            change,
        } => change_container(tx, &scope, reference, change),
        Request::CreateNetwork { spec } => create_network(tx, &scope, spec),
        Request::RemoveNetwork { reference } => remove_network(tx, &scope, reference),
        Request::ImportContainers(containers) => import::import(tx, scope, containers),
        _ => Err(needs_manager("change the cluster")),
    }
}

/// Returns the rejection for an import that no node made.
pub(super) fn import_needs_node() -> Rejection {
    Rejection::new(RejectionCode::Invalid, "only a node can import containers")
}

fn create_container(
    tx: &mut Transaction<'_>,
    scope: &Scope<'_>,
    spec: &ServiceSpec,
) -> PlanResult<ServiceId> {
    spec::check_container(scope, spec)?;
    let mut spec = spec.clone();
    if let Some(own) = &mut spec.own {
        own.node_scoped = true;
    }
    let id = container::insert(tx, &spec, false)?;
    check_networks(tx, scope, &id)?;
    Ok(id)
}

fn change_container(
    tx: &mut Transaction<'_>,
    scope: &Scope<'_>,
    reference: &str,
    change: &ContainerChange,
) -> PlanResult<Response> {
    let of = ContainerScope::Node(scope.node.clone());
    let service = resolve::container(&scope.visible, &of, reference)?;
    let target = (&of, service.id.as_str());
    let may_grow = match change {
        // These grant nothing, so they are allowed whatever an administrator gave the container.
        ContainerChange::Stop(_) => return container::change(tx, target, change),
        ContainerChange::Remove { .. } => {
            let response = container::change(tx, target, change)?;
            delete_tasks_if_down(tx, scope.node, &service.id);
            return Ok(response);
        }
        ContainerChange::Connect(used) => {
            spec::check_network_use(scope, used)?;
            true
        }
        ContainerChange::Disconnect(network) => {
            scope.check_network(network)?;
            false
        }
        ContainerChange::Update(_) => true,
        ContainerChange::Start { .. } | ContainerChange::Restart(_) | ContainerChange::Rename(_) => false,
    };
    spec::check_existing(scope, service)?;
    let response = container::change(tx, target, change)?;
    check_networks(tx, scope, &service.id)?;
    if may_grow {
        quota::check_containers(tx.base(), &tx.view, scope.node)?;
    }
    if !tx.is_empty() {
        mark_node_scoped(tx, &service.id);
    }
    Ok(response)
}

/// Rejects a container whose networks, as the transaction resolved them, are not all in the scope. A task in
/// a network entitles its node to that network's tables.
fn check_networks(tx: &Transaction<'_>, scope: &Scope<'_>, id: &ServiceId) -> PlanResult<()> {
    let service = tx.view.service(id);
    let mut networks = service.iter().flat_map(|service| &service.endpoint.networks);
    if networks.all(|used| scope.visible.network(&used.network).is_some()) {
        Ok(())
    } else {
        Err(needs_manager(
            "start or change a container in a network that is not attachable",
        ))
    }
}

/// Deletes the tasks of a container that its node removes after it has left. No report would end them, and
/// they would keep the machine from joining again with that container.
fn delete_tasks_if_down(tx: &mut Transaction<'_>, node: &NodeId, id: &ServiceId) {
    let view = tx.base();
    if view
        .node(node)
        .is_none_or(|node| node.status.state != NodeState::Down)
    {
        return;
    }
    for task in view.tasks_of_service(id) {
        if !task.status.state.is_terminal() {
            tx.allocator.quarantine(&tx.view, &task.attachments, tx.now);
        }
        tx.delete(ObjectKey::Task(task.id.clone()));
    }
}

fn mark_node_scoped(tx: &mut Transaction<'_>, id: &ServiceId) {
    let Some(service) = tx.view.service(id) else {
        return;
    };
    let mut next = Service::clone(service);
    if let Some(own) = next.spec.own.as_mut().filter(|own| !own.node_scoped) {
        own.node_scoped = true;
        tx.put(next);
    }
}

fn create_network(tx: &mut Transaction<'_>, scope: &Scope<'_>, spec: &NetworkSpec) -> PlanResult<Response> {
    spec::check_network(scope, spec)?;
    quota::check_network(&tx.view, scope.node, spec)?;
    network::create(tx, spec)
}

fn remove_network(tx: &mut Transaction<'_>, scope: &Scope<'_>, reference: &str) -> PlanResult<Response> {
    let found = resolve::network_on(&scope.visible, scope.node, reference)?;
    if found.spec.node.as_ref() != Some(scope.node) {
        return Err(needs_manager("remove a network of the cluster"));
    }
    network::remove(tx, found.id.as_str())
}

impl Scope<'_> {
    /// Rejects a reference that would match a network outside the scope. One that matches nothing is left to
    /// the transaction, because a stopped container may name a network that does not exist.
    fn check_network(&self, reference: &str) -> PlanResult<()> {
        let is_outside = match find_on(self.full, self.node, reference) {
            Ok(found) => self.visible.network(&found.id).is_none(),
            // The error for an ambiguous prefix would list the networks that it matches.
            Err(rejection) => rejection.code != RejectionCode::NotFound,
        };
        if !is_outside {
            return Ok(());
        }
        let rejection = Rejection::new(RejectionCode::NotFound, format!("network {reference} not found"));
        Err(rejection.with_hint("a worker can use only its bridge networks and attachable ones"))
    }
}

/// Returns the rejection for an `action` that is outside a node's scope.
fn needs_manager(action: &str) -> Rejection {
    Rejection::new(RejectionCode::Invalid, format!("a worker cannot {action}"))
        .with_hint("run the command on a manager")
}
