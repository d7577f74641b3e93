//! Static addresses, which a user sets for the single task of a service.
//!
//! The service reserves the addresses for as long as its spec lists them, so they are not given away while
//! its task is being replaced. Called by `request` when a service is written, and by a plan's draft when a
//! task gets its addresses.

use super::{
    numbers::AddressAllocator,
    ports::PendingServices,
    ranges::{self, exclusion_reason, highest},
};
use crate::{
    model::{Addresses, Attachment, Network, NetworkId, ResolvedNetworkUse, ServiceId, TaskId, Timestamp},
    plan::orchestrator::tasks::{is_live, is_stopped},
    request::rejection::{Rejection, RejectionCode},
    store::{AddressHolder, StoreView},
};
use ipnet::IpNet;
use std::net::IpAddr;

/// The services that do not block a reservation, even if they currently hold the address.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Preemptible<'a> {
    /// The reserving service; `None` while it is being created.
    pub(crate) owner: Option<&'a ServiceId>,
    /// Services that this transaction writes later. They get new VIPs.
    pub(crate) pending: &'a PendingServices,
    /// All services of the same stack. Their tasks are replaced.
    pub(crate) stack: &'a PendingServices,
}

/// Reserves a service's static addresses and returns them. Fails if one is invalid or in use.
pub(crate) fn reserve(
    view: &StoreView,
    allocator: &mut AddressAllocator,
    uses: &[ResolvedNetworkUse],
    preemptible: Preemptible<'_>,
    now: Timestamp,
) -> Result<Vec<Attachment>, Rejection> {
    let mut all = Vec::new();
    for (n, used) in uses.iter().enumerate() {
        let Some(network) = view.network(&used.network) else {
            continue;
        };
        let at = |rejection: Rejection| rejection.with_field(format!("task.networks[{n}].addresses"));
        for mut attachment in static_attachments(network, used.addresses).map_err(at)? {
            if used.addresses.v4.is_none() && holds_only_ipv6(view, preemptible.owner, &attachment) {
                // The network may have grown to include this number. Keep the task's IPv4 address.
                attachment.addresses.v4 = None;
            }
            if let Some(user) = conflicting_service(view, &attachment, preemptible) {
                let addresses: Vec<String> = attachment
                    .addresses
                    .iter()
                    .map(|address| address.to_string())
                    .collect();
                let message = format!(
                    "address {} of network {:?} is used by service {user:?}",
                    addresses.join(", "),
                    network.spec.name
                );
                let rejection = Rejection::new(RejectionCode::Conflict, message);
                return Err(at(
                    rejection.with_hint("choose another address, or remove that service first")
                ));
            }
            allocator.reserve(view, &attachment.network, attachment.number);
            let lacks_v4 = network.status.v4.is_some()
                && attachment.addresses.v4.is_none()
                && used.addresses.v4.is_none();
            if lacks_v4 {
                // Add the IPv4 attachment before the IPv6 one: a task is identified by the number of its IPv4
                // address, and `static_attachment` takes the number of the first.
                all.extend(companion_ipv4(view, allocator, network, preemptible, now));
            }
            all.push(attachment);
        }
    }
    Ok(all)
}

/// Returns whether the service has reserved the attachment's number without an IPv4 address.
fn holds_only_ipv6(view: &StoreView, service: Option<&ServiceId>, attachment: &Attachment) -> bool {
    let service = service.and_then(|id| view.service(id));
    let mut held = service.into_iter().flat_map(|service| &service.endpoint.reserved);
    held.any(|held| {
        (&held.network, held.number, held.addresses.v4) == (&attachment.network, attachment.number, None)
    })
}

/// Reserves an IPv4 address for a service whose static IPv6 address has a number beyond the IPv4 subnets.
/// Reuses the one that the service already reserved, if any.
fn companion_ipv4(
    view: &StoreView,
    allocator: &mut AddressAllocator,
    network: &Network,
    preemptible: Preemptible<'_>,
    now: Timestamp,
) -> Option<Attachment> {
    let service = preemptible.owner.and_then(|id| view.service(id));
    let held = service.into_iter().flat_map(|service| &service.endpoint.reserved);
    let is_ipv4_only = |attachment: &&Attachment| {
        attachment.network == network.id
            && attachment.addresses.v4.is_some()
            && attachment.addresses.v6.is_none()
    };
    let existing = held.clone().find(is_ipv4_only).cloned();
    let attachment = existing.or_else(|| {
        let allocated = allocator.allocate(view, std::iter::once(&network.id), now).ok()?;
        allocated.into_iter().next()
    })?;
    allocator.reserve(view, &attachment.network, attachment.number);
    Some(Attachment {
        addresses: Addresses {
            v6: None,
            ..attachment.addresses
        },
        ..attachment
    })
}

/// Converts static addresses to attachments. The result is empty if no address is set.
pub(crate) fn static_attachments(network: &Network, chosen: Addresses) -> Result<Vec<Attachment>, Rejection> {
    let number = |address: IpAddr| number(network, address);
    let attachment = |number, addresses| Attachment {
        network: network.id.clone(),
        number,
        addresses,
    };
    let v4 = chosen.v4.map(|address| number(address.into())).transpose()?;
    let v6 = chosen.v6.map(|address| number(address.into())).transpose()?;
    Ok(match (v4, v6) {
        (None, None) => Vec::new(),
        (Some(v4), Some(v6)) if v4 != v6 => vec![
            attachment(v4, Addresses { v6: None, ..chosen }),
            attachment(v6, Addresses { v4: None, ..chosen }),
        ],
        (Some(number), _) => vec![attachment(number, super::addresses(network, number))],
        (None, Some(number)) if number <= highest(network) => {
            vec![attachment(number, super::addresses(network, number))]
        }
        (None, Some(number)) => vec![attachment(number, Addresses { v4: None, ..chosen })],
    })
}

/// Returns the number of a static address, or an error if it is not usable in the network.
fn number(network: &Network, address: IpAddr) -> Result<u32, Rejection> {
    let name = &network.spec.name;
    let of_family = |range: &IpNet| range.addr().is_ipv4() == address.is_ipv4();
    let subnets: Vec<String> = network
        .status
        .ranges()
        .filter(of_family)
        .map(|range| range.to_string())
        .collect();
    if subnets.is_empty() {
        let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
        let message = format!("network {name:?} has no {family} addresses, found {address}");
        let hint = format!("create the network with {family}");
        return Err(Rejection::new(RejectionCode::Invalid, message).with_hint(hint));
    }
    if let Some(reason) = exclusion_reason(network, address) {
        let message = format!("address {address} of network {name:?} is reserved as {reason}");
        return Err(Rejection::new(RejectionCode::Conflict, message).with_hint("choose another address"));
    }
    ranges::number(network, address).ok_or_else(|| {
        let message = format!(
            "expected a container's address in {}, the subnet of network {name:?}, found {address}",
            subnets.join(" or ")
        );
        Rejection::new(RejectionCode::Invalid, message).with_hint(
            "choose one of the subnet's first addresses, or create the network with another subnet",
        )
    })
}

/// Returns the name of a service that holds the address and will not give it up.
fn conflicting_service(
    view: &StoreView,
    attachment: &Attachment,
    preemptible: Preemptible<'_>,
) -> Option<String> {
    let mut holders = view.holders_of(&attachment.network, attachment.number);
    let service = holders.find_map(|holder| {
        let (service, gives_way) = match holder {
            AddressHolder::Service(service) => (service, preemptible.pending.contains(service)),
            AddressHolder::Task(task) => {
                let task = view.task(task)?;
                (
                    &task.service,
                    !(is_live(task) || task.is_expected_to_run())
                        || preemptible.stack.contains(&task.service),
                )
            }
        };
        let stays = !gives_way && Some(service) != preemptible.owner;
        if stays { view.service(service) } else { None }
    })?;
    Some(service.spec.name.clone())
}

/// Returns the service's static addresses in `network` as one attachment, or `None` if it has none. IPv4 and
/// IPv6 addresses that were reserved separately are combined.
pub(crate) fn static_attachment(reserved: &[Attachment], network: &NetworkId) -> Option<Attachment> {
    let mut matching = reserved
        .iter()
        .filter(|attachment| attachment.network == *network);
    let mut attachment = matching.next()?.clone();
    for other in matching {
        attachment.addresses.v4 = attachment.addresses.v4.or(other.addresses.v4);
        attachment.addresses.v6 = attachment.addresses.v6.or(other.addresses.v6);
    }
    Some(attachment)
}

/// Returns another task that still holds one of the reserved addresses and may be running. `task` must wait
/// for it to stop.
pub(crate) fn occupant<'a>(
    view: &'a StoreView,
    reserved: &'a [Attachment],
    task: &TaskId,
) -> Option<(&'a Attachment, &'a TaskId)> {
    reserved.iter().find_map(|attachment| {
        let mut holders = view.holders_of(&attachment.network, attachment.number);
        let other = holders.find_map(|holder| match holder {
            AddressHolder::Service(_) => None,
            AddressHolder::Task(other) => {
                let runs = other != task && view.task(other).is_some_and(|other| !is_stopped(view, other));
                runs.then_some(other)
            }
        })?;
        Some((attachment, other))
    })
}

/// Returns whether another service has reserved one of the addresses in `held`.
pub(crate) fn is_claimed(view: &StoreView, service: &ServiceId, held: &[Attachment]) -> bool {
    held.iter().any(|attachment| {
        let mut holders = view.holders_of(&attachment.network, attachment.number);
        holders.any(|holder| matches!(holder, AddressHolder::Service(other) if other != service))
    })
}
