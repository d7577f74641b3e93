//! Deploying and removing a stack: all its networks and services in one transaction.
//!
//! A deploy compares what is stored with what is asked, network by network and service by service, and says of each
//! what changes and what a user changed by hand since the last deploy. What the file says wins.

use super::{
    Response, StackAction, StackChange, StackNetworkChange, endpoint, formats, network, payload, service,
    transaction::{Planned, Transaction},
    volumes,
};
use crate::{
    dependencies, differences,
    model::{
        Content, Labels, Meta, Network, NetworkSpec, Payload, PayloadKind, PayloadSpec, STACK_LABEL, Service,
        ServiceSpec, Stack, StackId, StackNetwork, StackPayload, StackSpec,
    },
    refusal::{Refusal, RefusalCode},
    resolve, rollback, stack_history,
    store::{ObjectKey, StoreView},
    validate,
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

/// The entry format since which a removed stack's services end one after the other.
const REMOVALS: u32 = 5;

pub(super) fn deploy(tx: &mut Transaction<'_>, spec: &StackSpec, prune: bool) -> Planned<Response> {
    if let Some(refusal) = Refusal::of_faults(validate::stack(spec)) {
        return Err(refusal);
    }
    let mut stored = spec.clone();
    name_all(&mut stored);
    apply(tx, stored, prune)
}

pub(super) fn roll_back(
    tx: &mut Transaction<'_>,
    reference: &str,
    to: Option<u64>,
    prune: bool,
) -> Planned<Response> {
    let stack = resolve::stack(tx.base(), reference)?;
    let spec = stack_history::restored(tx.base(), stack, to)?;
    apply(tx, spec, prune)
}

/// Deploys a valid spec whose parts have their stored names.
fn apply(tx: &mut Transaction<'_>, mut stored: StackSpec, prune: bool) -> Planned<Response> {
    let old = tx.base().stack_by_name(&stored.name).cloned();
    let id = old
        .as_ref()
        .map_or_else(|| StackId::mint(tx.ids), |stack| stack.id.clone());
    let mut deploy = Deploy {
        old: old.as_ref().map(|stack| &stack.spec),
        id: &id,
        spec: &stored,
        networks: Vec::new(),
        said: Vec::new(),
    };
    // What is left of the stack's last removal ends at once.
    let prefix = format!("{}_", stored.name);
    service::end_leaving(tx, &prefix, |name| name.starts_with(&prefix));
    reserve(tx, &stored);
    deploy.networks(tx)?;
    deploy.payloads(tx)?;
    let wanted: BTreeSet<&String> = stored.services.values().map(|service| &service.name).collect();
    let (kept, left): (Vec<_>, Vec<_>) = of_stack(tx.base(), &id)
        .into_iter()
        .partition(|service| wanted.contains(&service.spec.name));
    // What is pruned gives its ports and addresses to the others.
    for service in left.iter().filter(|_| prune) {
        service::deleted(tx, service);
    }
    tx.going = kept.into_iter().map(|service| service.id.clone()).collect();
    tx.stack = tx.going.clone();
    endpoint::set_aside(tx, &stored);
    let mut warnings = Vec::new();
    for (name, service) in &stored.services {
        warnings.extend(service::warnings(service));
        deploy.service(tx, name, service)?;
    }
    deploy.restart_dependents(tx)?;
    for service in left {
        deploy.left(&service, prune);
    }
    deploy.left_networks(tx, prune);
    deploy.left_payloads(tx, prune);
    let Deploy { networks, said, .. } = deploy;
    without_contents(&mut stored);
    if !tx.is_empty() || old.as_ref().is_none_or(|old| old.spec != stored) {
        let replaced = old.as_ref().filter(|_| tx.version >= formats::STACK_HISTORY);
        let history = replaced.map(|old| stack_history::after_deploy((tx.base(), old), (&tx.view, &stored)));
        tx.put(Stack {
            id: id.clone(),
            meta: old.as_ref().map_or_else(Meta::default, |stack| stack.meta),
            revision: old.as_ref().map_or(0, |stack| stack.revision) + 1,
            spec: stored,
            history: history.unwrap_or_default(),
        });
    }
    Ok(Response::Stack {
        id,
        networks,
        changes: said,
        warnings,
    })
}

pub(super) fn remove(tx: &mut Transaction<'_>, reference: &str) -> Planned<Response> {
    let stack = resolve::stack(tx.base(), reference)?;
    tx.delete(ObjectKey::Stack(stack.id.clone()));
    let mut said = Vec::new();
    let services = of_stack(tx.base(), &stack.id);
    let mut removals = match tx.version >= REMOVALS {
        true => dependencies::removals(&services, tx.now),
        false => BTreeMap::new(),
    };
    for service in services {
        match removals.remove(&service.id) {
            // The planner removes it after those that depend on it.
            Some(removal) => tx.put(Service {
                removal: Some(removal),
                ..Service::clone(&service)
            }),
            None => service::deleted(tx, &service),
        }
        said.push(change(&service, StackAction::Remove, Vec::new()));
    }
    let mut networks = Vec::new();
    for network in own_networks(tx.base(), &stack.id) {
        let users = network::users(&tx.view, &network);
        if users.is_empty() {
            network::removed(tx, &network);
            networks.push(network_change(&network, StackAction::Remove, Vec::new()));
        } else {
            let detail = format!(
                "still used by {}; it is no stack's any more",
                network::listed(&users)
            );
            networks.push(network_change(&network, StackAction::Keep, vec![detail]));
            let mut next = Network::clone(&network);
            next.stack = None;
            tx.put(next);
        }
    }
    let in_use = payload::in_use(&tx.view);
    for payload in own_payloads(tx.base(), &stack.id) {
        // What services outside of the stack use stays, and is no stack's any more.
        if !in_use.contains(&payload.id) {
            payload::removed(tx, &payload);
        } else {
            let mut next = Payload::clone(&payload);
            next.stack = None;
            tx.put(next);
        }
    }
    Ok(Response::Stack {
        id: stack.id.clone(),
        networks,
        changes: said,
        warnings: Vec::new(),
    })
}

/// The stack that something belongs to which is made by itself, as Docker's client makes the parts of one. The first part
/// makes the stack.
pub(super) fn of_part(tx: &mut Transaction<'_>, name: &str, labels: &Labels) -> Option<Stack> {
    let stack = labels.get(STACK_LABEL)?;
    if name.strip_prefix(stack.as_str())?.strip_prefix('_')?.is_empty() {
        return None;
    }
    if let Some(stack) = tx.view.stack_by_name(stack) {
        return Some(Stack::clone(stack));
    }
    let spec = StackSpec {
        name: stack.clone(),
        ..StackSpec::default()
    };
    if !validate::stack(&spec).is_empty() {
        return None;
    }
    let stack = Stack {
        id: StackId::mint(tx.ids),
        meta: Meta::default(),
        spec,
        revision: 1,
        history: Vec::new(),
    };
    tx.put(stack.clone());
    Some(stack)
}

/// Keeps what the file asks for from being chosen for another part of it that asks for any.
fn reserve(tx: &mut Transaction<'_>, spec: &StackSpec) {
    let base = tx.base();
    for network in spec.networks.values() {
        if let StackNetwork::Own(network) = network
            && base.network_by_name(&network.name).is_none()
        {
            network.subnets.iter().for_each(|subnet| tx.taken().add(*subnet));
        }
    }
    let ports = spec.services.values().flat_map(|service| &service.ports);
    tx.asked = ports.map(|port| (port.protocol, port.published)).collect();
}

/// Gives services and networks the names under which they are stored.
fn name_all(stack: &mut StackSpec) {
    let names: BTreeSet<String> = stack.services.keys().cloned().collect();
    for (name, service) in &mut stack.services {
        service.name = format!("{}_{name}", stack.name);
        for dependency in &mut service.depends_on {
            if names.contains(&dependency.service) {
                dependency.service = format!("{}_{}", stack.name, dependency.service);
            }
        }
        let container = &mut service.task.container;
        let shared = [
            &mut container.network_service,
            &mut container.pid_service,
            &mut container.ipc_service,
        ];
        for shared in shared
            .into_iter()
            .flatten()
            .filter(|shared| names.contains(*shared))
        {
            *shared = format!("{}_{shared}", stack.name);
        }
    }
    for (name, network) in &mut stack.networks {
        match network {
            StackNetwork::Own(spec) if spec.name.is_empty() => spec.name = format!("{}_{name}", stack.name),
            StackNetwork::Own(_) | StackNetwork::External(_) => {}
        }
    }
    let payloads = stack.secrets.iter_mut().chain(&mut stack.configs);
    for (name, declared) in payloads {
        match declared {
            StackPayload::Own { spec, .. } if spec.name.is_empty() => {
                spec.name = format!("{}_{name}", stack.name);
            }
            StackPayload::Own { .. } | StackPayload::External(_) => {}
        }
    }
}

/// What is kept of a stack has no secrets in it.
fn without_contents(stack: &mut StackSpec) {
    for declared in stack.secrets.values_mut().chain(stack.configs.values_mut()) {
        if let StackPayload::Own { content, .. } = declared {
            *content = None;
        }
    }
}

fn own_payloads(view: &StoreView, id: &StackId) -> Vec<Arc<Payload>> {
    let own = view
        .payloads()
        .filter(|payload| payload.stack.as_ref() == Some(id));
    own.cloned().collect()
}

fn of_stack(view: &StoreView, id: &StackId) -> Vec<Arc<Service>> {
    view.services_of_stack(id).cloned().collect()
}

fn own_networks(view: &StoreView, id: &StackId) -> Vec<Arc<Network>> {
    let own = view
        .networks()
        .filter(|network| network.stack.as_ref() == Some(id));
    own.cloned().collect()
}

/// One deploy under way.
struct Deploy<'a> {
    /// What was deployed last.
    old: Option<&'a StackSpec>,
    id: &'a StackId,
    /// As it is stored.
    spec: &'a StackSpec,
    networks: Vec<StackNetworkChange>,
    said: Vec<StackChange>,
}

impl Deploy<'_> {
    fn networks(&mut self, tx: &mut Transaction<'_>) -> Planned<()> {
        for (name, network) in &self.spec.networks {
            let at = |refusal: Refusal| in_field(&format!("networks.{name}"), refusal);
            match network {
                StackNetwork::Own(spec) => self.own_network(tx, spec).map_err(at)?,
                StackNetwork::External(stored) if tx.view.network_by_name(stored).is_none() => {
                    let message = format!("there is no network {stored:?}");
                    let refusal = Refusal::new(RefusalCode::NotFound, message);
                    return Err(at(refusal.with_hint("it is external to the stack: make it first")));
                }
                StackNetwork::External(_) => {}
            }
        }
        Ok(())
    }

    fn own_network(&mut self, tx: &mut Transaction<'_>, spec: &NetworkSpec) -> Planned<()> {
        let Some(current) = tx.base().network_by_name(&spec.name) else {
            let network_id = network::created(tx, spec.clone(), Some(self.id))?;
            self.networks.push(StackNetworkChange {
                network: spec.name.clone(),
                network_id,
                action: StackAction::Create,
                details: network::warnings(spec),
            });
            return Ok(());
        };
        if current.stack.as_ref() != Some(self.id) {
            let message = format!(
                "there is already a network {:?}, which is not of this stack",
                spec.name
            );
            return Err(Refusal::new(RefusalCode::Conflict, message)
                .with_hint("rename it, declare it external, or remove that network"));
        }
        let spec = network::redeployed(&current.spec, spec);
        if network::fixed(&current.spec) != network::fixed(&spec) {
            let message = format!(
                "network {:?} is there with other subnets, driver or options; they are fixed when it is made",
                spec.name
            );
            return Err(Refusal::new(RefusalCode::InUse, message)
                .with_hint("remove the stack first, or give the network another name"));
        }
        let mut action = StackAction::Keep;
        if current.spec != spec {
            let mut next = Network::clone(current);
            next.spec = spec;
            network::check_room(&next)?;
            tx.put(next);
            action = StackAction::Update;
        }
        self.networks.push(network_change(current, action, Vec::new()));
        Ok(())
    }

    fn payloads(&self, tx: &mut Transaction<'_>) -> Planned<()> {
        for kind in [PayloadKind::Secret, PayloadKind::Config] {
            for (name, declared) in self.spec.payloads(kind) {
                let at = |refusal: Refusal| in_field(&format!("{}s.{name}", kind.name()), refusal);
                match declared {
                    StackPayload::Own { spec, content } => {
                        self.own_payload(tx, spec, content.as_ref()).map_err(at)?;
                    }
                    StackPayload::External(stored) if tx.view.payload_by_name(kind, stored).is_none() => {
                        let message = format!("there is no {} {stored:?}", kind.name());
                        let hint = format!(
                            "it is external to the stack: make it first with `shoal {} create`",
                            kind.name()
                        );
                        return Err(at(Refusal::new(RefusalCode::NotFound, message).with_hint(hint)));
                    }
                    StackPayload::External(_) => {}
                }
            }
        }
        Ok(())
    }

    fn own_payload(
        &self,
        tx: &mut Transaction<'_>,
        spec: &PayloadSpec,
        content: Option<&Content>,
    ) -> Planned<()> {
        let noun = spec.kind.name();
        let Some(current) = tx.base().payload_by_name(spec.kind, &spec.name).cloned() else {
            let Some(content) = content else {
                let message = format!("expected the content of {noun} {:?}, found none", spec.name);
                return Err(Refusal::new(RefusalCode::Invalid, message).with_field("content"));
            };
            return payload::created(tx, spec, content, Some(self.id)).map(|_| ());
        };
        if current.stack.as_ref() != Some(self.id) {
            let message = format!(
                "there is already a {noun} {:?}, which is not of this stack",
                spec.name
            );
            return Err(Refusal::new(RefusalCode::Conflict, message)
                .with_hint("rename it, declare it external, or remove that one"));
        }
        payload::updated(tx, &current, spec, content);
        Ok(())
    }

    /// Secrets and configs of the stack that the file no longer names. One that somebody uses stays.
    fn left_payloads(&self, tx: &mut Transaction<'_>, prune: bool) {
        if !prune {
            return;
        }
        let declared = self.spec.secrets.values().chain(self.spec.configs.values());
        let named: BTreeSet<_> = declared
            .filter_map(|declared| match declared {
                StackPayload::Own { spec, .. } => Some((spec.kind, &spec.name)),
                StackPayload::External(_) => None,
            })
            .collect();
        let in_use = payload::in_use(&tx.view);
        for payload in own_payloads(tx.base(), self.id) {
            if !named.contains(&(payload.spec.kind, &payload.spec.name)) && !in_use.contains(&payload.id) {
                payload::removed(tx, &payload);
            }
        }
    }

    /// Networks of the stack that the file no longer names. One that somebody uses stays.
    fn left_networks(&mut self, tx: &mut Transaction<'_>, prune: bool) {
        let named: BTreeSet<_> = (self.spec.networks.values())
            .filter_map(|declared| match declared {
                StackNetwork::Own(spec) => Some(&spec.name),
                StackNetwork::External(_) => None,
            })
            .collect();
        let left: Vec<_> = own_networks(tx.base(), self.id)
            .into_iter()
            .filter(|network| !named.contains(&network.spec.name))
            .collect();
        for network in left {
            let users = network::users(&tx.view, &network);
            let detail = if !prune {
                "no longer in the file; --prune removes it".to_owned()
            } else if users.is_empty() {
                network::removed(tx, &network);
                self.networks
                    .push(network_change(&network, StackAction::Remove, Vec::new()));
                continue;
            } else {
                format!("no longer in the file; still used by {}", network::listed(&users))
            };
            self.networks
                .push(network_change(&network, StackAction::Keep, vec![detail]));
        }
    }

    fn service(&mut self, tx: &mut Transaction<'_>, name: &str, spec: &ServiceSpec) -> Planned<()> {
        let at = |refusal: Refusal| in_field(&format!("services.{name}"), refusal);
        let current = tx.base().service_by_name(&spec.name);
        let Some(current) = current.filter(|current| current.removal.is_none()) else {
            let id = service::created(tx, spec.clone(), Some((self.id, self.spec))).map_err(at)?;
            self.said.push(StackChange {
                service: spec.name.clone(),
                service_id: Some(id),
                action: StackAction::Create,
                details: Vec::new(),
            });
            return Ok(());
        };
        if current.stack.as_ref() != Some(self.id) {
            let message = format!(
                "there is already a service {:?}, which is not of this stack",
                spec.name
            );
            return Err(at(Refusal::new(RefusalCode::Conflict, message)
                .with_hint("rename the stack, or remove that service")));
        }
        volumes::check_options(tx.base(), current, &spec.task.container).map_err(at)?;
        tx.going.remove(&current.id);
        let mut details = self.drift(name, current);
        let wanted = service::Wanted { spec, force: false };
        let action = if service::updated(tx, current, &wanted, Some(self.spec)).map_err(at)? {
            let found = differences::of_specs(&current.spec, spec);
            if found.is_empty() {
                let now = tx.view.service(&current.id);
                let content = now.is_some_and(|now| now.payloads != current.payloads);
                let what = if content {
                    differences::CONTENT
                } else {
                    differences::OTHER
                };
                details.push(what.to_owned());
            }
            details.extend(found);
            StackAction::Update
        } else {
            StackAction::Keep
        };
        self.said.push(change(current, action, details));
        Ok(())
    }

    /// Carries out `restart: true` of `depends_on`. Each service gets at most one new revision, so the loop ends.
    fn restart_dependents(&mut self, tx: &mut Transaction<'_>) -> Planned<()> {
        let mut dependents: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for spec in self.spec.services.values() {
            for other in spec.depends_on.iter().filter(|other| other.restart) {
                dependents.entry(&other.service).or_default().push(&spec.name);
            }
        }
        let mut replaced: VecDeque<&str> = dependents
            .keys()
            .copied()
            .filter(|name| is_replaced(tx, name))
            .collect();
        let mut causes = BTreeMap::new();
        while let Some(cause) = replaced.pop_front() {
            for name in dependents.get(cause).into_iter().flatten() {
                let unchanged = tx.view.service_by_name(name).filter(|_| !is_replaced(tx, name));
                let Some(service) = unchanged.cloned() else {
                    continue;
                };
                let wanted = service::Wanted {
                    spec: &service.spec,
                    force: true,
                };
                service::updated(tx, &service, &wanted, Some(self.spec))?;
                causes.insert(*name, cause);
                replaced.push_back(name);
            }
        }
        for said in &mut self.said {
            if let Some(cause) = causes.get(said.service.as_str()) {
                said.action = StackAction::Update;
                said.details.push(format!("restarted with {cause}"));
            }
        }
        Ok(())
    }

    /// What a user changed by hand since the last deploy.
    fn drift(&self, name: &str, current: &Service) -> Vec<String> {
        let Some(deployed) = self.old.and_then(|old| old.services.get(name)) else {
            return Vec::new();
        };
        match (deployed.mode.replicas(), current.spec.mode.replicas()) {
            (Some(was), Some(is)) if was != is => {
                vec![format!("replicas: scaled by hand from {was} to {is}")]
            }
            _ if deployed.task.container.image != current.spec.task.container.image => {
                let how = match rollback::went_back(current) {
                    true => "rolled back",
                    false => "changed by hand",
                };
                vec![format!(
                    "image: {how} from {} to {}",
                    deployed.task.container.image, current.spec.task.container.image
                )]
            }
            _ => Vec::new(),
        }
    }

    /// A service of the stack that the file no longer names.
    fn left(&mut self, service: &Service, prune: bool) {
        if prune {
            self.said.push(change(service, StackAction::Remove, Vec::new()));
        } else {
            let detail = "no longer in the file; --prune removes it".to_owned();
            self.said.push(change(service, StackAction::Keep, vec![detail]));
        }
    }
}

/// Returns whether the transaction has created the service or given it a new revision.
fn is_replaced(tx: &Transaction<'_>, name: &str) -> bool {
    let revision = |view: &StoreView| {
        view.service_by_name(name)
            .map(|found| (found.id.clone(), found.revision))
    };
    revision(tx.base()) != revision(&tx.view)
}

/// Puts the place in the file before the refusal's field.
fn in_field(place: &str, refusal: Refusal) -> Refusal {
    let field = refusal.field.clone().unwrap_or_default();
    refusal.with_field(format!("{place}.{field}").trim_end_matches('.').to_owned())
}

fn network_change(network: &Network, action: StackAction, details: Vec<String>) -> StackNetworkChange {
    StackNetworkChange {
        network: network.spec.name.clone(),
        network_id: network.id.clone(),
        action,
        details,
    }
}

fn change(service: &Service, action: StackAction, details: Vec<String>) -> StackChange {
    StackChange {
        service: service.spec.name.clone(),
        service_id: Some(service.id.clone()),
        action,
        details,
    }
}
