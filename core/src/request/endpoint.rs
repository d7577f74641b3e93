//! What a service is given to be reached by: its networks found, its ports chosen, its virtual addresses.
//!
//! Called where a service is created or updated. What it has and still needs it keeps, so that an update moves no
//! address that clients know; what it no longer needs rests.

use super::transaction::{Planned, Transaction};
use crate::{
    allocator::{
        self, Asked, Going, Lack, Numbers,
        reserved::{self, Yielding},
    },
    model::{
        Addresses, Attachment, EndpointMode, INGRESS, Network, NetworkId, NetworkMode, PortMode,
        PublishedPort, ResolvedUse, Service, ServiceEndpoint, ServiceSpec, StackNetwork, StackSpec,
        Timestamp,
    },
    refusal::{Refusal, RefusalCode},
    resolve,
    store::StoreView,
};
use std::sync::Arc;

/// The endpoint of a service with this spec. `stack` is the one that owns it, as it shall be.
pub(super) fn endpoint(
    tx: &mut Transaction<'_>,
    spec: &ServiceSpec,
    stack: Option<&StackSpec>,
    old: Option<&Service>,
) -> Planned<ServiceEndpoint> {
    let networks = networks(&tx.view, spec, stack)?;
    in_networks(&mut Allocation::of(tx), spec, networks, old)
}

/// What addresses and ports are given from.
#[derive(Debug)]
pub(crate) struct Allocation<'a> {
    pub(crate) view: &'a StoreView,
    pub(crate) numbers: &'a mut Numbers,
    pub(crate) now: Timestamp,
    pub(crate) going: &'a Going,
    pub(crate) asked: &'a Asked,
    /// The services of the stack that is being deployed.
    pub(crate) stack: &'a Going,
}

impl<'a> Allocation<'a> {
    pub(super) fn of(tx: &'a mut Transaction<'_>) -> Self {
        Self {
            view: &tx.view,
            numbers: &mut tx.numbers,
            now: tx.now,
            going: &tx.going,
            asked: &tx.asked,
            stack: &tx.stack,
        }
    }
}

/// The same with the networks found.
pub(crate) fn in_networks(
    from: &mut Allocation<'_>,
    spec: &ServiceSpec,
    networks: Vec<ResolvedUse>,
    old: Option<&Service>,
) -> Result<ServiceEndpoint, Refusal> {
    let view = from.view;
    let ports = allocator::ports(
        view,
        spec,
        old,
        (from.going, from.asked),
        &mut from.numbers.last_ports,
    )?;
    let yielding = Yielding {
        owner: old.map(|old| &old.id),
        going: from.going,
        stack: from.stack,
    };
    let reserved = reserved::reserve(view, from.numbers, &networks, yielding, from.now)?;
    let wanted = vip_networks(view, spec.endpoint_mode, &networks, &ports);
    let before: &[Attachment] = old.map_or(&[], |old| &old.endpoint.vips);
    // One that a user chose for a task is that task's.
    let (kept, mut gone): (Vec<_>, Vec<_>) = before
        .iter()
        .cloned()
        .partition(|vip| wanted.contains(&vip.network) && !from.numbers.is_chosen(vip));
    let has = |network: &NetworkId| kept.iter().any(|vip| vip.network == *network);
    let missing = wanted.iter().filter(|network| !has(network));
    let given = from
        .numbers
        .give(view, missing, from.now)
        .map_err(|lack| no_address(view, &lack, from.now))?;
    let released = old.into_iter().flat_map(|old| &old.endpoint.reserved);
    gone.extend(released.filter(|place| !reserved.contains(place)).cloned());
    from.numbers.rest(view, &gone, from.now);
    let mut vips: Vec<_> = kept.into_iter().chain(given).collect();
    vips.sort_by_key(|vip| wanted.iter().position(|network| *network == vip.network));
    Ok(ServiceEndpoint {
        networks,
        vips,
        ports,
        reserved,
    })
}

/// Keeps addresses that services of the stack choose from being given to others of them.
pub(super) fn set_aside(tx: &mut Transaction<'_>, stack: &StackSpec) {
    let uses = stack.services.values().flat_map(|service| &service.task.networks);
    for used in uses.filter(|used| used.addresses != Addresses::default()) {
        // What is wrong with it is said where the service is written.
        let network = find(&tx.view, Some(stack), &used.network).ok();
        let places = network.and_then(|network| reserved::places(network, used.addresses).ok());
        for place in places.into_iter().flatten() {
            tx.numbers.choose(&tx.view, &place.network, place.number);
        }
    }
}

/// The networks that the spec names, or `ingress` where it names none.
fn networks(view: &StoreView, spec: &ServiceSpec, stack: Option<&StackSpec>) -> Planned<Vec<ResolvedUse>> {
    match spec.task.container.network {
        NetworkMode::Networks => {}
        NetworkMode::Host | NetworkMode::None | NetworkMode::Service => return Ok(Vec::new()),
    }
    let mut found: Vec<ResolvedUse> = Vec::new();
    if spec.task.networks.is_empty() {
        found.extend(view.network_by_name(INGRESS).map(|ingress| ResolvedUse {
            network: ingress.id.clone(),
            aliases: Vec::new(),
            addresses: Addresses::default(),
        }));
    }
    let in_file = stack.and_then(|stack| spec.name.strip_prefix(&format!("{}_", stack.name)));
    for (n, wanted) in spec.task.networks.iter().enumerate() {
        let field = format!("task.networks[{n}].network");
        let network = find(view, stack, &wanted.network).map_err(|refusal| refusal.with_field(&field))?;
        let invalid = |message| Err(Refusal::new(RefusalCode::Invalid, message).with_field(&field));
        let name = &network.spec.name;
        // A container may leave it and come back while it is in others.
        if network.spec.ingress && spec.own.is_none() {
            return invalid(format!(
                "network {name:?} is joined by no name: a service that names no network has it"
            ));
        }
        if network.spec.config_only {
            return invalid(format!(
                "network {name:?} holds settings for others (--config-only), and nobody joins it"
            ));
        }
        if found.iter().any(|used| used.network == network.id) {
            return invalid(format!("network {name:?} is named twice"));
        }
        let mut aliases: Vec<String> = Vec::new();
        for alias in wanted.aliases.iter().map(String::as_str).chain(in_file) {
            if !aliases.iter().any(|known| known == alias) {
                aliases.push(alias.to_owned());
            }
        }
        found.push(ResolvedUse {
            network: network.id.clone(),
            aliases,
            addresses: wanted.addresses,
        });
    }
    Ok(found)
}

/// A name of the stack's file stands for what the file says of it, any other for the network of that name.
fn find<'a>(view: &'a StoreView, stack: Option<&StackSpec>, name: &str) -> Planned<&'a Arc<Network>> {
    let stored = match stack.and_then(|stack| stack.networks.get(name)) {
        Some(StackNetwork::Own(spec)) => &spec.name,
        Some(StackNetwork::External(stored)) => stored,
        None => name,
    };
    resolve::network(view, stored)
}

/// Where the service has an address of its own.
fn vip_networks(
    view: &StoreView,
    mode: EndpointMode,
    networks: &[ResolvedUse],
    ports: &[PublishedPort],
) -> Vec<NetworkId> {
    let ingress = view.network_by_name(INGRESS).map(|network| &network.id);
    let mut wanted: Vec<NetworkId> = match mode {
        EndpointMode::Vip => networks.iter().map(|used| used.network.clone()).collect(),
        EndpointMode::DnsRoundRobin => Vec::new(),
    };
    let is_carried = |network: &NetworkId| {
        let network = view.network(network);
        network.is_none_or(|network| !network.spec.driver.is_on_wire())
    };
    wanted.retain(|network| Some(network) != ingress && is_carried(network));
    if ports.iter().any(|port| port.mode == PortMode::Ingress) {
        wanted.extend(ingress.cloned());
    }
    wanted
}

pub(super) fn no_address(view: &StoreView, lack: &Lack, now: Timestamp) -> Refusal {
    let network = view.network(&lack.network);
    let name = network.map_or("", |network| network.spec.name.as_str());
    let refusal = Refusal::new(
        RefusalCode::Exhausted,
        format!("network {name:?} has no address free for the service's own"),
    );
    if let Some(node) = &lack.late {
        return refusal.with_hint(allocator::hint_of_late(view, node));
    }
    match lack.again_at {
        Some(at) => {
            let seconds = allocator::seconds(at, now);
            refusal.with_hint(format!(
                "addresses that were given back rest for a while: try again in {seconds} s"
            ))
        }
        None => refusal.with_hint("scale a service down that uses it, or use a network with a larger subnet"),
    }
}
