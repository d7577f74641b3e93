//! Allocates dynamic published ports and detects port conflicts between services.
//!
//! A `host` mode port is bound only on nodes that run a task, so two services may share it and the scheduler
//! keeps their tasks apart. An `ingress` port is bound on every node.

use crate::{
    model::{PortMode, Protocol, PublishedPort, Service, ServiceId, ServiceSpec},
    request::rejection::{Rejection, RejectionCode, RejectionSubject},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    ops::RangeInclusive,
};

/// Range of dynamically allocated ports, the same as Swarm's.
const DYNAMIC_PORTS: RangeInclusive<u16> = 30_000..=32_767;

/// The services that this transaction has yet to write. Their current ports and addresses may still change.
pub(crate) type PendingServices = BTreeSet<ServiceId>;

/// Ports that services of this transaction request explicitly, excluded from dynamic allocation.
pub(crate) type RequestedPorts = BTreeSet<(Protocol, u16)>;

/// The last port that a transaction allocated from each range, keyed by (protocol, first port, last port).
/// The next search continues there.
pub(crate) type PortCursors = BTreeMap<(Protocol, u16, u16), u16>;

/// Returns the spec's ports with all dynamic ports allocated. `old` is the stored version of the service. Its
/// dynamic ports keep their numbers, unless a number is now requested explicitly.
pub(crate) fn allocate_ports(
    view: &StoreView,
    spec: &ServiceSpec,
    old: Option<&Service>,
    (pending, requested): (&PendingServices, &RequestedPorts),
    cursors: &mut PortCursors,
) -> Result<Vec<PublishedPort>, Rejection> {
    let mut previous: BTreeMap<PublishedPort, VecDeque<u16>> = BTreeMap::new();
    for port in old.into_iter().flat_map(|service| &service.endpoint.ports) {
        previous
            .entry(unnumbered(port))
            .or_default()
            .push_back(port.published);
    }
    let mut resolved: Vec<PublishedPort> = Vec::with_capacity(spec.ports.len());
    let fixed = spec.ports.iter().filter(|port| port.published_last == 0);
    let mut named: RequestedPorts = fixed.map(|port| (port.protocol, port.published)).collect();
    for (n, spec_port) in spec.ports.iter().enumerate() {
        let mut port = PublishedPort {
            published_last: 0,
            ..*spec_port
        };
        if let Some(choices) = dynamic_range(spec_port) {
            let taken = |published: u16| {
                let key = (spec_port.protocol, published);
                named.contains(&key) || requested.contains(&key)
            };
            let before = previous.get_mut(&unnumbered(spec_port)).and_then(|numbers| {
                let index = numbers
                    .iter()
                    .position(|number| choices.contains(number) && !taken(*number));
                numbers.remove(index?)
            });
            let free = |published: &u16| {
                !taken(*published)
                    && view
                        .services_on_port(spec_port.protocol, *published)
                        .next()
                        .is_none()
            };
            port.published = match before {
                Some(number) => number,
                None => {
                    let first = *choices.start();
                    let last = *choices.end();
                    let cursor = cursors.entry((spec_port.protocol, first, last)).or_insert(first);
                    let found = (*cursor..=last).chain(first..*cursor).find(free);
                    *cursor = found.ok_or_else(|| exhausted_error(n, &choices))?;
                    *cursor
                }
            };
            named.insert((port.protocol, port.published));
        }
        resolved.push(port);
    }
    check_conflicts(view, &resolved, old.map(|service| &service.id), pending)?;
    Ok(resolved)
}

/// Returns the range to allocate from, or `None` if the port is fixed.
fn dynamic_range(port: &PublishedPort) -> Option<RangeInclusive<u16>> {
    match (port.published, port.published_last) {
        (0, _) => Some(DYNAMIC_PORTS),
        (_, 0) => None,
        (first, last) => Some(first..=last),
    }
}

/// Returns the port without its published number.
fn unnumbered(port: &PublishedPort) -> PublishedPort {
    PublishedPort {
        published: 0,
        published_last: 0,
        ..*port
    }
}

/// Rejects the first port that is certain to conflict with another service's port.
fn check_conflicts(
    view: &StoreView,
    ports: &[PublishedPort],
    service_id: Option<&ServiceId>,
    pending: &PendingServices,
) -> Result<(), Rejection> {
    let numbers: RequestedPorts = ports.iter().map(|port| (port.protocol, port.published)).collect();
    let others: BTreeMap<&ServiceId, &Service> = numbers
        .iter()
        .flat_map(|(protocol, number)| view.services_on_port(*protocol, *number))
        .filter(|service| Some(&service.id) != service_id && !pending.contains(&service.id))
        .map(|service| (&service.id, service.as_ref()))
        .collect();
    let mut held: BTreeMap<(Protocol, u16), Vec<(&PublishedPort, &Service)>> = BTreeMap::new();
    for service in others.into_values() {
        for port in &service.endpoint.ports {
            held.entry((port.protocol, port.published))
                .or_default()
                .push((port, service));
        }
    }
    for (n, port) in ports.iter().enumerate() {
        let clashes = |other: &PublishedPort| {
            (other.mode == PortMode::Ingress || port.mode == PortMode::Ingress)
                && host_ips_overlap(other.host_ip, port.host_ip)
        };
        let mut holders = held.get(&(port.protocol, port.published)).into_iter().flatten();
        if let Some((_, other)) = holders.find(|(other, _)| clashes(other)) {
            return Err(conflict_error(n, port, other));
        }
    }
    Ok(())
}

/// Returns whether two host addresses of published ports overlap. `None` stands for all addresses, and
/// `0.0.0.0` or `::` for all addresses of that family.
pub(crate) fn host_ips_overlap(one: Option<IpAddr>, other: Option<IpAddr>) -> bool {
    let all = |address: &IpAddr| address.is_unspecified();
    match (one, other) {
        (None, _) | (_, None) => true,
        (Some(one), Some(other)) if all(&one) || all(&other) => one.is_ipv4() == other.is_ipv4(),
        (Some(one), Some(other)) => one == other,
    }
}

fn conflict_error(n: usize, port: &PublishedPort, other: &Service) -> Rejection {
    let message = format!(
        "port {}/{} is already published by service {:?}",
        port.published,
        port.protocol.name(),
        other.spec.name
    );
    Rejection::new(RejectionCode::Conflict, message)
        .about(RejectionSubject::PORT, &port.published.to_string())
        .about("service", &other.spec.name)
        .with_field(format!("ports[{n}].published"))
        .with_hint("publish another port, or omit it to get a free one")
}

fn exhausted_error(n: usize, choices: &RangeInclusive<u16>) -> Rejection {
    let message = format!(
        "no free port in the range {} to {}",
        choices.start(),
        choices.end()
    );
    Rejection::new(RejectionCode::Exhausted, message)
        .with_field(format!("ports[{n}].published"))
        .with_hint("specify a published port")
}
