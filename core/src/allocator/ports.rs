//! Published ports: numbers for those that ask for any, and no port of two services on every node.
//!
//! A port in the mode `host` is taken on the nodes alone that have a task: two services may share it, and the
//! scheduler keeps their tasks apart. One in the mode `ingress` is everybody's.

use crate::{
    model::{PortMode, Protocol, PublishedPort, Service, ServiceId, ServiceSpec},
    refusal::{Refusal, RefusalCode},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    ops::RangeInclusive,
};

/// Where ports are chosen from; Swarm's range.
const CHOSEN: RangeInclusive<u16> = 30_000..=32_767;

/// Services that the same transaction has still to write: what they hold now is not yet what they will.
pub(crate) type Going = BTreeSet<ServiceId>;

/// Ports that another service of the same transaction names: never chosen.
pub(crate) type Asked = BTreeSet<(Protocol, u16)>;

/// The last port that a transaction chose from each range. The next search continues there.
pub(crate) type LastChosen = BTreeMap<(Protocol, u16, u16), u16>;

/// The spec's ports with every number chosen. A number chosen before is kept, unless it is asked for by now. `old` is the
/// service as it is.
pub(crate) fn ports(
    view: &StoreView,
    spec: &ServiceSpec,
    old: Option<&Service>,
    (going, asked): (&Going, &Asked),
    last_chosen: &mut LastChosen,
) -> Result<Vec<PublishedPort>, Refusal> {
    let mut kept: BTreeMap<PublishedPort, VecDeque<u16>> = BTreeMap::new();
    for port in old.into_iter().flat_map(|service| &service.endpoint.ports) {
        kept.entry(unnumbered(port))
            .or_default()
            .push_back(port.published);
    }
    let mut resolved: Vec<PublishedPort> = Vec::with_capacity(spec.ports.len());
    let chosen = spec.ports.iter().filter(|port| port.published_last == 0);
    let mut named: Asked = chosen.map(|port| (port.protocol, port.published)).collect();
    for (n, wanted) in spec.ports.iter().enumerate() {
        let mut port = PublishedPort {
            published_last: 0,
            ..*wanted
        };
        if let Some(choices) = choices(wanted) {
            let taken = |published: u16| {
                let key = (wanted.protocol, published);
                named.contains(&key) || asked.contains(&key)
            };
            let before = kept.get_mut(&unnumbered(wanted)).and_then(|numbers| {
                let place = numbers
                    .iter()
                    .position(|number| choices.contains(number) && !taken(*number));
                numbers.remove(place?)
            });
            let free = |published: &u16| {
                !taken(*published)
                    && view
                        .services_on_port(wanted.protocol, *published)
                        .next()
                        .is_none()
            };
            port.published = match before {
                Some(number) => number,
                None => {
                    let (first, last) = (*choices.start(), *choices.end());
                    let cursor = last_chosen.entry((wanted.protocol, first, last)).or_insert(first);
                    let found = (*cursor..=last).chain(first..*cursor).find(free);
                    *cursor = found.ok_or_else(|| none_left(n, &choices))?;
                    *cursor
                }
            };
            named.insert((port.protocol, port.published));
        }
        resolved.push(port);
    }
    check_conflicts(view, &resolved, old.map(|service| &service.id), going)?;
    Ok(resolved)
}

/// What a port is chosen from whose number the user leaves open.
fn choices(port: &PublishedPort) -> Option<RangeInclusive<u16>> {
    match (port.published, port.published_last) {
        (0, _) => Some(CHOSEN),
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

/// Refuses the first port that another service has on some node for sure.
fn check_conflicts(
    view: &StoreView,
    ports: &[PublishedPort],
    own: Option<&ServiceId>,
    going: &Going,
) -> Result<(), Refusal> {
    let numbers: Asked = ports.iter().map(|port| (port.protocol, port.published)).collect();
    let others: BTreeMap<&ServiceId, &Service> = numbers
        .iter()
        .flat_map(|(protocol, number)| view.services_on_port(*protocol, *number))
        .filter(|service| Some(&service.id) != own && !going.contains(&service.id))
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
                && meet(other.host_ip, port.host_ip)
        };
        let mut holders = held.get(&(port.protocol, port.published)).into_iter().flatten();
        if let Some((_, other)) = holders.find(|(other, _)| clashes(other)) {
            return Err(conflicts(n, port, other));
        }
    }
    Ok(())
}

/// Do two ports of one number meet on these addresses of a host? No address, or the unspecified one, is all of them.
pub(crate) fn meet(one: Option<IpAddr>, other: Option<IpAddr>) -> bool {
    let all = |address: &IpAddr| address.is_unspecified();
    match (one, other) {
        (None, _) | (_, None) => true,
        (Some(one), Some(other)) if all(&one) || all(&other) => one.is_ipv4() == other.is_ipv4(),
        (Some(one), Some(other)) => one == other,
    }
}

fn conflicts(n: usize, port: &PublishedPort, other: &Service) -> Refusal {
    let message = format!(
        "port {}/{} is already published by service {:?}",
        port.published,
        port.protocol.name(),
        other.spec.name
    );
    Refusal::new(RefusalCode::Conflict, message)
        .with_field(format!("ports[{n}].published"))
        .with_hint("publish another one, or none: then a free one is chosen")
}

fn none_left(n: usize, choices: &RangeInclusive<u16>) -> Refusal {
    let message = format!("no port of {} to {} is free", choices.start(), choices.end());
    Refusal::new(RefusalCode::Exhausted, message)
        .with_field(format!("ports[{n}].published"))
        .with_hint("name one")
}
