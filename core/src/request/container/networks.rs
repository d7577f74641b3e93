//! Connects and disconnects standalone containers, and checks their networks when they start.
//!
//! As in Docker, only a running container holds its networks and static addresses. A stopped one keeps them
//! in its spec, but the network may be removed and another container may take the address.

use super::{store_spec, update_spec};
use crate::{
    model::{
        Addresses, Attachment, INGRESS, Network, NetworkMode, NetworkUse, NodeId, Service, ServiceId,
        ServiceSpec, StandaloneSpec, Task, container_id,
    },
    plan::{
        allocator::reserved,
        orchestrator::{
            standalone::{SLOT, is_up},
            tasks::is_live,
        },
    },
    request::{
        endpoint::{self, networks::find_on},
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
    },
    store::{AddressHolder, StoreView},
};

/// Adds a network. If a stopped container already has it, its settings are replaced.
pub(super) fn connect(
    tx: &mut Transaction<'_>,
    service: &Service,
    standalone: &StandaloneSpec,
    used: &NetworkUse,
) -> PlanResult<bool> {
    let view = tx.base();
    let node = &standalone.node;
    let network = find_on(view, node, &used.network)?;
    let mut spec = service.spec.clone();
    match spec.task.container.network {
        NetworkMode::Networks => spec.task.networks = explicit_networks(service),
        NetworkMode::None => spec.task.container.network = NetworkMode::Networks,
        NetworkMode::Host | NetworkMode::Service => {
            let message = "container sharing network namespace with another container or host cannot be \
                           connected to any other network";
            return Err(Rejection::new(RejectionCode::Invalid, message));
        }
    }
    let is_running = is_up(view, service);
    let uses = &mut spec.task.networks;
    match uses
        .iter()
        .position(|other| refers_to(view, node, other, network))
    {
        Some(_) if is_running => {
            let name = &service.spec.name;
            let network = &network.spec.name;
            let message = format!("{name} is already attached to network {network}");
            return Err(Rejection::new(RejectionCode::Conflict, message));
        }
        Some(index) => uses[index] = used.clone(),
        None => uses.push(used.clone()),
    }
    if is_running {
        take_static_addresses(tx, &service.id, node, &spec);
    }
    apply(tx, service, spec)
}

/// Removes a network, which need not exist any more.
pub(super) fn disconnect(
    tx: &mut Transaction<'_>,
    service: &Service,
    standalone: &StandaloneSpec,
    reference: &str,
) -> PlanResult<bool> {
    let view = tx.base();
    let node = &standalone.node;
    let found = find_on(view, node, reference);
    let mut spec = service.spec.clone();
    spec.task.networks = explicit_networks(service);
    let before = spec.task.networks.len();
    spec.task.networks.retain(|used| match &found {
        Ok(network) => !refers_to(view, node, used, network),
        Err(_) => used.network != reference,
    });
    if spec.task.networks.len() == before {
        let id = container_id(&service.id);
        let name = &found?.spec.name;
        let message = format!("container {id} is not connected to the network {name}");
        return Err(Rejection::new(RejectionCode::Conflict, message));
    }
    if spec.task.networks.is_empty() {
        spec.task.container.network = NetworkMode::None;
    }
    apply(tx, service, spec)
}

/// Resolves the networks and reserves the static addresses of a container that this transaction has started.
pub(super) fn prepare_start(tx: &mut Transaction<'_>, id: &ServiceId) -> PlanResult<()> {
    let Some(service) = tx.view.service(id).cloned() else {
        return Ok(());
    };
    let uses = explicit_networks(&service);
    let is_static = |used: &NetworkUse| used.addresses != Addresses::default();
    let is_complete = uses.len() == service.endpoint.networks.len() && !uses.iter().any(is_static);
    if is_complete {
        return Ok(());
    }
    let Some(standalone) = &service.spec.own else {
        return Ok(());
    };
    take_static_addresses(tx, id, &standalone.node, &service.spec);
    store_spec(tx, &service, &service.spec).map_err(|mut rejection| {
        let is_address = rejection
            .field
            .as_ref()
            .is_some_and(|field| field.ends_with(".addresses"));
        if is_address && rejection.code == RejectionCode::Conflict {
            rejection.field = None;
            rejection.message.insert_str(0, "Address already in use: ");
        }
        rejection
    })
}

/// Takes a network that is being removed out of the endpoints of its containers, which must be stopped.
/// Their specs keep its name.
pub(in crate::request) fn detach_stopped(tx: &mut Transaction<'_>, network: &Network) {
    let members: Vec<_> = tx.view.services_of_network(&network.id).cloned().collect();
    for service in members {
        let Some(standalone) = &service.spec.own else {
            continue;
        };
        let mut next = Service::clone(&service);
        for used in &mut next.spec.task.networks {
            if refers_to(&tx.view, &standalone.node, used, network) {
                used.network.clone_from(&network.spec.name);
            }
        }
        let endpoint = &mut next.endpoint;
        endpoint.networks.retain(|used| used.network != network.id);
        for held in [&mut endpoint.vips, &mut endpoint.reserved] {
            let gone: Vec<_> = held.extract_if(.., |it| it.network == network.id).collect();
            tx.allocator.quarantine(&tx.view, &gone, tx.now);
        }
        tx.put(next);
    }
}

fn refers_to(view: &StoreView, node: &NodeId, used: &NetworkUse, network: &Network) -> bool {
    find_on(view, node, &used.network).is_ok_and(|found| found.id == network.id)
}

/// Returns the container's networks. If it is attached to `ingress` only by default, lists `ingress`
/// explicitly, so that it stays attached when another network is added.
fn explicit_networks(service: &Service) -> Vec<NetworkUse> {
    let task = &service.spec.task;
    if !task.networks.is_empty() || task.container.network != NetworkMode::Networks {
        return task.networks.clone();
    }
    vec![NetworkUse {
        network: INGRESS.to_owned(),
        ..NetworkUse::default()
    }]
}

/// Cancels the reservations that other, stopped containers have on the spec's static addresses.
fn take_static_addresses(tx: &mut Transaction<'_>, id: &ServiceId, node: &NodeId, spec: &ServiceSpec) {
    let view = tx.base();
    // Errors are reported when the endpoint is built.
    let wanted = spec.task.networks.iter().filter_map(|used| {
        let network = find_on(view, node, &used.network).ok()?;
        reserved::static_attachments(network, used.addresses).ok()
    });
    for attachment in wanted.flatten() {
        for holder in view.holders_of(&attachment.network, attachment.number) {
            if let AddressHolder::Service(other) = holder
                && other != id
                && let Some(other) = view.service(other)
                && other.spec.own.is_some()
                && !is_up(view, other)
            {
                let mut next = Service::clone(other);
                next.endpoint.reserved.clear();
                tx.put(next);
            }
        }
    }
}

/// Stores the spec and updates the live task's attachments to match it. Existing attachments keep their
/// order, because interfaces are numbered.
fn apply(tx: &mut Transaction<'_>, old: &Service, spec: ServiceSpec) -> PlanResult<bool> {
    let changed = update_spec(tx, old, spec)?;
    let mut tasks = tx.base().tasks_of_slot(&old.id, &SLOT);
    let task = tasks.find(|task| is_live(task) && !task.status.state.is_terminal());
    let (Some(task), Some(service)) = (task, tx.view.service(&old.id).cloned()) else {
        return Ok(changed);
    };
    let networks = &service.endpoint.networks;
    let is_desired = |attachment: &Attachment| networks.iter().any(|used| used.network == attachment.network);
    let (mut attachments, gone): (Vec<_>, Vec<_>) = task.attachments.iter().cloned().partition(is_desired);
    tx.allocator.quarantine(&tx.view, &gone, tx.now);
    for network in networks.iter().map(|used| &used.network) {
        if attachments.iter().any(|held| held.network == *network) {
            continue;
        }
        if let Some(attachment) = reserved::static_attachment(&service.endpoint.reserved, network) {
            attachments.push(attachment);
            continue;
        }
        let allocated = tx.allocator.allocate(&tx.view, std::iter::once(network), tx.now);
        attachments
            .extend(allocated.map_err(|exhausted| endpoint::no_address_error(&tx.view, &exhausted, tx.now))?);
    }
    let mut next = Task::clone(task);
    next.attachments = attachments;
    next.revision = service.revision;
    tx.put(next);
    Ok(changed)
}
