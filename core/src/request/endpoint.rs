//! Builds a service's endpoint: resolves its networks, and allocates its ports and VIPs.
//!
//! Called when a service is created or updated. Allocations that are still needed are kept, so an update
//! changes no address that clients know. Released addresses are quarantined.

pub(super) mod networks;

use super::transaction::{PlanResult, Transaction};
use crate::{
    model::{
        Addresses, Attachment, EndpointMode, INGRESS, NetworkId, PortMode, PublishedPort, ResolvedNetworkUse,
        Service, ServiceEndpoint, ServiceSpec, StackSpec, Timestamp,
    },
    plan::allocator::{
        self, AddressAllocator, AddressesExhausted, PendingServices, RequestedPorts,
        reserved::{self, Preemptible},
    },
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};

/// Returns the endpoint for a service with this spec. `stack` is the new spec of its stack, if any.
pub(super) fn build(
    tx: &mut Transaction<'_>,
    spec: &ServiceSpec,
    stack: Option<&StackSpec>,
    old: Option<&Service>,
) -> PlanResult<ServiceEndpoint> {
    let networks = networks::resolve(&tx.view, spec, stack, old)?;
    let spec = networks::with_effective_ports(&tx.view, spec, &networks);
    build_resolved(&mut AllocationContext::from_transaction(tx), &spec, networks, old)
}

/// The context for allocating a service's addresses and ports.
#[derive(Debug)]
pub(crate) struct AllocationContext<'a> {
    pub(crate) view: &'a StoreView,
    pub(crate) allocator: &'a mut AddressAllocator,
    pub(crate) now: Timestamp,
    pub(crate) pending: &'a PendingServices,
    pub(crate) requested_ports: &'a RequestedPorts,
    /// The services of the stack that is being deployed.
    pub(crate) stack: &'a PendingServices,
}

impl<'a> AllocationContext<'a> {
    pub(super) fn from_transaction(tx: &'a mut Transaction<'_>) -> Self {
        Self {
            view: &tx.view,
            allocator: &mut tx.allocator,
            now: tx.now,
            pending: &tx.pending,
            requested_ports: &tx.requested_ports,
            stack: &tx.stack,
        }
    }
}

/// Builds an endpoint from networks that are already resolved.
pub(crate) fn build_resolved(
    ctx: &mut AllocationContext<'_>,
    spec: &ServiceSpec,
    networks: Vec<ResolvedNetworkUse>,
    old: Option<&Service>,
) -> Result<ServiceEndpoint, Rejection> {
    let view = ctx.view;
    let ports = allocator::allocate_ports(
        view,
        spec,
        old,
        (ctx.pending, ctx.requested_ports),
        &mut ctx.allocator.last_ports,
    )?;
    let preemptible = Preemptible {
        owner: old.map(|old| &old.id),
        pending: ctx.pending,
        stack: ctx.stack,
    };
    let is_stopped = networks::is_stopped_container(view, spec, old);
    let reserved = match reserved::reserve(view, ctx.allocator, &networks, preemptible, ctx.now) {
        // As in Docker, a container's static addresses need to be free only when it starts.
        Err(rejection) if is_stopped && rejection.code == RejectionCode::Conflict => Vec::new(),
        result => result?,
    };
    let needed = vip_networks(view, spec.endpoint_mode, &networks, &ports);
    let before: &[Attachment] = old.map_or(&[], |old| &old.endpoint.vips);
    // Keep the VIPs that are still needed, except any that is now reserved as a task's static address.
    let (kept, mut gone): (Vec<_>, Vec<_>) = before
        .iter()
        .cloned()
        .partition(|vip| needed.contains(&vip.network) && !ctx.allocator.is_reserved(vip));
    let has = |network: &NetworkId| kept.iter().any(|vip| vip.network == *network);
    let missing = needed.iter().filter(|network| !has(network));
    let allocated = ctx
        .allocator
        .allocate(view, missing, ctx.now)
        .map_err(|exhausted| no_address_error(view, &exhausted, ctx.now))?;
    let released = old.into_iter().flat_map(|old| &old.endpoint.reserved);
    gone.extend(
        released
            .filter(|attachment| !reserved.contains(attachment))
            .cloned(),
    );
    ctx.allocator.quarantine(view, &gone, ctx.now);
    let mut vips: Vec<_> = kept.into_iter().chain(allocated).collect();
    vips.sort_by_key(|vip| needed.iter().position(|network| *network == vip.network));
    Ok(ServiceEndpoint {
        networks,
        vips,
        ports,
        reserved,
    })
}

/// Excludes the static addresses of a stack's services from dynamic allocation.
pub(super) fn reserve_static_addresses(tx: &mut Transaction<'_>, stack: &StackSpec) {
    let uses = stack.services.values().flat_map(|service| &service.task.networks);
    for used in uses.filter(|used| used.addresses != Addresses::default()) {
        // Errors are reported later, when the service is written.
        let network = networks::find(&tx.view, Some(stack), &used.network).ok();
        let attachments =
            network.and_then(|network| reserved::static_attachments(network, used.addresses).ok());
        for attachment in attachments.into_iter().flatten() {
            tx.allocator
                .reserve(&tx.view, &attachment.network, attachment.number);
        }
    }
}

/// Returns the networks in which the service needs a VIP.
fn vip_networks(
    view: &StoreView,
    mode: EndpointMode,
    networks: &[ResolvedNetworkUse],
    ports: &[PublishedPort],
) -> Vec<NetworkId> {
    let ingress = view.network_by_name(INGRESS).map(|network| &network.id);
    let mut needed: Vec<NetworkId> = match mode {
        EndpointMode::Vip => networks.iter().map(|used| used.network.clone()).collect(),
        EndpointMode::DnsRoundRobin => Vec::new(),
    };
    let supports_vip = |network: &NetworkId| {
        let network = view.network(network);
        network.is_none_or(|network| !network.spec.driver.is_underlay())
    };
    needed.retain(|network| Some(network) != ingress && supports_vip(network));
    if ports.iter().any(|port| port.mode == PortMode::Ingress) {
        needed.extend(ingress.cloned());
    }
    needed
}

pub(super) fn no_address_error(
    view: &StoreView,
    exhausted: &AddressesExhausted,
    now: Timestamp,
) -> Rejection {
    let network = view.network(&exhausted.network);
    let name = network.map_or("", |network| network.spec.name.as_str());
    let blocker = exhausted
        .growth_blocker
        .as_ref()
        .map(|blocker| format!("; {blocker}"));
    let rejection = Rejection::new(
        RejectionCode::Exhausted,
        format!(
            "network {name:?} has no address free for the service's VIP{}",
            blocker.unwrap_or_default()
        ),
    );
    if let Some(node) = &exhausted.lagging_node {
        return rejection.with_hint(allocator::lagging_node_hint(view, node));
    }
    match exhausted.retry_at {
        Some(at) => {
            let seconds = allocator::seconds_until(at, now);
            rejection.with_hint(format!(
                "released addresses are quarantined for a while: try again in {seconds} s"
            ))
        }
        None if exhausted.growth_blocker.is_some() => {
            rejection.with_hint("scale down a service that uses it, or remove unused networks")
        }
        None => {
            rejection.with_hint("scale down a service that uses it, or use a network with a larger subnet")
        }
    }
}
