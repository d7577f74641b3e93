//! Resolves the networks that a service or a standalone container names.
//!
//! A stopped container may name networks that do not exist. They are left out of its endpoint, and resolved
//! again when it starts.

use crate::{
    model::{
        Addresses, DEFAULT_BRIDGE, INGRESS, Mode, Network, NetworkMode, NodeId, PortMode, ResolvedNetworkUse,
        Service, ServiceSpec, StackNetwork, StackSpec,
    },
    plan::orchestrator::standalone::is_up,
    request::{
        rejection::{Rejection, RejectionCode},
        transaction::PlanResult,
    },
    store::{StoreView, resolve},
};
use std::{borrow::Cow, sync::Arc};

/// Resolves the spec's networks, defaulting to `ingress`. `old` is the stored version of the service.
pub(super) fn resolve(
    view: &StoreView,
    spec: &ServiceSpec,
    stack: Option<&StackSpec>,
    old: Option<&Service>,
) -> PlanResult<Vec<ResolvedNetworkUse>> {
    match spec.task.container.network {
        NetworkMode::Networks => {}
        NetworkMode::Host | NetworkMode::None | NetworkMode::Service => return Ok(Vec::new()),
    }
    let mut resolved: Vec<ResolvedNetworkUse> = Vec::new();
    if spec.task.networks.is_empty() {
        resolved.extend(view.network_by_name(INGRESS).map(|ingress| ResolvedNetworkUse {
            network: ingress.id.clone(),
            aliases: Vec::new(),
            addresses: Addresses::default(),
        }));
    }
    let is_stopped = is_stopped_container(view, spec, old);
    let in_file = stack.and_then(|stack| spec.name.strip_prefix(&format!("{}_", stack.name)));
    for (n, used) in spec.task.networks.iter().enumerate() {
        let field = format!("task.networks[{n}].network");
        let network = match &spec.own {
            Some(standalone) => match find_for_container(view, &standalone.node, &used.network, old) {
                Err(rejection) if is_stopped && rejection.code == RejectionCode::NotFound => continue,
                found => found?,
            },
            None => find(view, stack, &used.network).map_err(|rejection| rejection.with_field(&field))?,
        };
        let is_repeated = resolved.iter().any(|other| other.network == network.id);
        let obstacle = obstacle(spec, &used.network, network).or(is_repeated.then_some("is named twice"));
        if let Some(obstacle) = obstacle {
            let message = format!("network {:?} {obstacle}", network.spec.name);
            return Err(Rejection::new(RejectionCode::Invalid, message).with_field(field));
        }
        let mut aliases: Vec<String> = Vec::new();
        for alias in used.aliases.iter().map(String::as_str).chain(in_file) {
            if !aliases.iter().any(|known| known == alias) {
                aliases.push(alias.to_owned());
            }
        }
        resolved.push(ResolvedNetworkUse {
            network: network.id.clone(),
            aliases,
            addresses: used.addresses,
        });
    }
    Ok(resolved)
}

/// Returns whether the spec is that of a standalone container that is neither running nor starting.
pub(super) fn is_stopped_container(view: &StoreView, spec: &ServiceSpec, old: Option<&Service>) -> bool {
    let is_created_stopped = spec.mode == Mode::Replicated { replicas: 0 };
    spec.own.is_some() && old.map_or(is_created_stopped, |old| !is_up(view, old))
}

/// Returns the spec with the ports that a standalone container can publish in these networks. Without a
/// network it has none. If its first network belongs to its node, other nodes cannot reach it, so its ports
/// are published in host mode.
pub(super) fn with_effective_ports<'a>(
    view: &StoreView,
    spec: &'a ServiceSpec,
    networks: &[ResolvedNetworkUse],
) -> Cow<'a, ServiceSpec> {
    let mut effective = Cow::Borrowed(spec);
    if spec.own.is_none() || spec.ports.is_empty() {
        return effective;
    }
    let joined = networks.iter().filter_map(|used| view.network(&used.network));
    let first = joined.min_by_key(|network| network.spec.internal);
    if spec.task.container.network == NetworkMode::None {
        effective.to_mut().ports.clear();
    } else if first.is_some_and(|network| network.spec.node.is_some()) {
        for port in &mut effective.to_mut().ports {
            port.mode = PortMode::Host;
        }
    }
    effective
}

/// Resolves a service's network, looking first at the networks that its stack declares.
pub(super) fn find<'a>(
    view: &'a StoreView,
    stack: Option<&StackSpec>,
    name: &str,
) -> PlanResult<&'a Arc<Network>> {
    let stored = match stack.and_then(|stack| stack.networks.get(name)) {
        Some(StackNetwork::Own(spec)) => &spec.name,
        Some(StackNetwork::External(stored)) => stored,
        None => stored_name(name),
    };
    resolve::network(view, stored)
}

/// Resolves a network for a container on `node`. A missing one is reported in Docker's words, which clients
/// match.
pub(in crate::request) fn find_on<'a>(
    view: &'a StoreView,
    node: &NodeId,
    reference: &str,
) -> PlanResult<&'a Arc<Network>> {
    resolve::network_on(view, node, stored_name(reference)).map_err(|rejection| match rejection.code {
        RejectionCode::NotFound => not_found(reference),
        _ => rejection,
    })
}

/// Like `find_on`, but a name that did not resolve when the container was last written may now resolve only
/// to a network that any container of the node can join. Nobody authorized it for another.
fn find_for_container<'a>(
    view: &'a StoreView,
    node: &NodeId,
    reference: &str,
    old: Option<&Service>,
) -> PlanResult<&'a Arc<Network>> {
    let network = find_on(view, node, reference)?;
    let was_missing = old.is_some_and(|old| {
        let is_named = old
            .spec
            .task
            .networks
            .iter()
            .any(|used| used.network == reference);
        is_named
            && old
                .endpoint
                .networks
                .iter()
                .all(|used| used.network != network.id)
    });
    let spec = &network.spec;
    if was_missing && spec.node.is_none() && !spec.attachable && !spec.ingress {
        let hint = "the cluster's network of this name is not attachable: connect the container to it by id";
        return Err(not_found(reference).with_hint(hint));
    }
    Ok(network)
}

fn stored_name(reference: &str) -> &str {
    if reference == DEFAULT_BRIDGE {
        INGRESS
    } else {
        reference
    }
}

fn not_found(reference: &str) -> Rejection {
    Rejection::new(RejectionCode::NotFound, format!("network {reference} not found"))
}

/// Describes why the service cannot join the network that it names as `reference`.
fn obstacle(spec: &ServiceSpec, reference: &str, network: &Network) -> Option<&'static str> {
    let is_service = spec.own.is_none();
    if network.spec.config_only {
        Some("is only a configuration (--config-only) and cannot be joined")
    } else if is_service && network.spec.ingress && reference != DEFAULT_BRIDGE {
        Some("cannot be joined by name: it is the default for services that name no network")
    } else if is_service && network.spec.node.is_some() {
        Some("belongs to one node and cannot be used with services: use an overlay network")
    } else {
        None
    }
}
