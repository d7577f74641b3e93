//! Removes a stack or some of its services, and marks their volumes for deletion.
//!
//! Everything is stored by the one transaction. The planner then stops the services in order, and the leader deletes the volumes.

use super::{
    ProjectClaim, change, network_change, origin, own_networks, own_payloads, payloads, stack_services,
};
use crate::{
    data::{
        mirror,
        volumes::{self, anonymous, holds},
    },
    model::{
        Network, Payload, Service, Stack, StackId, StackPayload, StaleCopy, StaleReason, StopOptions, Task,
    },
    plan::dependencies,
    request::{
        Response, StackAction, StackChange,
        container::check_stop,
        network, payload, service,
        transaction::{PlanResult, Transaction},
        volume_record,
    },
    review::FindingCode,
    store::{ObjectKey, format, resolve},
};
use std::{collections::BTreeSet, sync::Arc};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DownOptions {
    /// The full names of the services to remove, in which case the stack stays. By default, the whole stack is removed.
    pub services: Option<BTreeSet<String>>,
    pub stop: StopOptions,
    /// Whether to delete `volumes`, and the anonymous volumes that would outlast the services.
    pub deletes_volumes: bool,
    pub volumes: BTreeSet<String>,
    pub project: Option<ProjectClaim>,
}

pub(in crate::request) fn remove(tx: &mut Transaction<'_>, reference: &str) -> PlanResult<Response> {
    let stack = resolve::stack(tx.base(), reference)?;
    let changes = remove_services(tx, &stack_services(tx.base(), &stack.id), &StopOptions::default());
    Ok(remove_stack(tx, stack, changes))
}

pub(in crate::request) fn take_down(
    tx: &mut Transaction<'_>,
    name: &str,
    options: &DownOptions,
) -> PlanResult<Response> {
    check_stop(&options.stop)?;
    let stack = tx.base().stack_by_name(name);
    if let Some(claim) = &options.project
        && (stack.is_some() || !options.volumes.is_empty())
    {
        origin::check(tx, name, claim)?;
    }
    let mut services = stack
        .map(|stack| stack_services(tx.base(), &stack.id))
        .unwrap_or_default();
    services.retain(|service| {
        options
            .services
            .as_ref()
            .is_none_or(|names| names.contains(&service.spec.name))
    });
    let changes = remove_services(tx, &services, &options.stop);
    if options.deletes_volumes {
        let outlasted = services
            .iter()
            .filter(|service| service.spec.task.container.keeps_files());
        let own =
            BTreeSet::from_iter(outlasted.flat_map(|service| anonymous::of_service(tx.base(), service)));
        delete_volumes(tx, &(&options.volumes | &own));
    }
    Ok(match stack {
        Some(stack) if options.services.is_none() => remove_stack(tx, stack, changes),
        Some(stack) => response(&stack.id, changes),
        None => Response::Done,
    })
}

/// Removes each service after those that depend on it.
fn remove_services(
    tx: &mut Transaction<'_>,
    services: &[Arc<Service>],
    stop: &StopOptions,
) -> Vec<StackChange> {
    let base = tx.base();
    let mut removals = dependencies::removals(services, stop.grace, tx.now);
    for service in services {
        for task in base.tasks_of_service(&service.id) {
            if task.is_wanted() && *stop != StopOptions::default() {
                tx.put(Task {
                    stop: stop.clone(),
                    ..Task::clone(task)
                });
            }
        }
        match removals.remove(&service.id) {
            // The planner removes the service after its dependents.
            Some(removal) => {
                service::delete_logins(tx, service);
                tx.put(Service {
                    removal: Some(removal),
                    pending: None,
                    ..Service::clone(service)
                });
            }
            None => service::delete(tx, service),
        }
    }
    Vec::from_iter(
        services
            .iter()
            .map(|service| change(service, StackAction::Remove, Vec::new())),
    )
}

/// Marks each node's copy of the volumes as outdated. No new task mounts such a copy, and its node moves it to the trash once it is
/// unused. The client deletes the volumes that have no such copies: those of plugins, shares and mirrors.
fn delete_volumes(tx: &mut Transaction<'_>, names: &BTreeSet<String>) {
    if tx.version < format::KEPT_DATA {
        return;
    }
    let view = tx.view.clone();
    let remaining = view.services().filter(|service| service.removal.is_none());
    let mounted = BTreeSet::from_iter(
        remaining.flat_map(|service| volumes::raw_volume_names(&service.spec.task.container)),
    );
    for name in names {
        if mounted.contains(name)
            || mirror::of(&view, name).is_some()
            || volume_record::check_room(&tx.view, name).is_err()
        {
            continue;
        }
        for node in view.nodes().filter(|node| volumes::has(&view, node, name)) {
            let host = node.name();
            let copy = StaleCopy {
                node: node.id.clone(),
                hostname: host.to_owned(),
                reason: StaleReason::Replaced,
            };
            volume_record::add_stale(tx, name, copy);
            if holds::is_lost(&view, &node.id) {
                volume_record::edit(tx, name, |volume| {
                    volume.replicas.retain(|_, replica| replica.node != node.id);
                });
                let message = format!(
                    "volume {name} remains on node {host}, which is down. No task uses it again, and it \
                     goes to the trash when the node returns"
                );
                tx.findings
                    .push(FindingCode::DeletionDelayed.about(name, message));
            }
        }
    }
}

fn remove_stack(tx: &mut Transaction<'_>, stack: &Stack, changes: Vec<StackChange>) -> Response {
    tx.delete(ObjectKey::Stack(stack.id.clone()));
    let mut networks = Vec::new();
    for network in own_networks(&tx.view, &stack.id) {
        let users = network::users(&tx.view, &network);
        if users.is_empty() {
            network::delete(tx, &network);
            networks.push(network_change(&network, StackAction::Remove, Vec::new()));
        } else {
            let detail = format!(
                "still used by {}; it no longer belongs to a stack",
                network::format_users(&users)
            );
            networks.push(network_change(&network, StackAction::Keep, vec![detail]));
            let mut next = Network::clone(&network);
            next.stack = None;
            tx.put(next);
        }
    }
    let in_use = payload::in_use(&tx.view);
    for payload in own_payloads(&tx.view, &stack.id) {
        // One that the file declares as external may have been its own in an earlier deploy.
        let external = StackPayload::External(payload.spec.name.clone());
        let is_external = stack
            .spec
            .payloads(payload.spec.kind)
            .values()
            .any(|it| *it == external);
        if !in_use.contains(&payload.id) && !is_external && payloads::is_reproducible(stack, &payload) {
            payload::delete(tx, &payload);
        } else {
            let mut next = Payload::clone(&payload);
            next.stack = None;
            tx.put(next);
        }
    }
    Response::Stack {
        id: stack.id.clone(),
        networks,
        changes,
        settings: Vec::new(),
    }
}

fn response(id: &StackId, changes: Vec<StackChange>) -> Response {
    Response::Stack {
        id: id.clone(),
        networks: Vec::new(),
        changes,
        settings: Vec::new(),
    }
}
