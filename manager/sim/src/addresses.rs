//! Network invariants checked after every step: address and port ownership, and each worker's network tables
//! (its view of networks, VIPs and endpoints).
//!
//! Committed events are checked against the store after they were applied. A worker's tables are checked
//! against the store state they were built from. Invariants shared with core's tests are in
//! `shoal_core::store::check`.

use ipnet::IpNet;
use shoal_core::{
    model::{Network, NodeId, PortMode, PublishedPort, Service},
    plan::dispatcher::NetworkTables,
    store::{Event, EventKind, Object, StoreView, check},
};

/// Checks newly applied events. `view` is the state after them.
pub(super) fn check(view: &StoreView, events: &[&Event]) -> Result<(), String> {
    let mut addresses = false;
    for event in events {
        match &event.object {
            Object::Task(_) => addresses = true,
            Object::Service(service) => {
                addresses = true;
                // Use the state after all events: a later event may have moved the port to another service.
                if let Some(service) = view.service(&service.id) {
                    check_ports(view, service)?;
                }
            }
            Object::Network(network) => {
                addresses = true;
                let before = match &event.old {
                    Some(Object::Network(old)) => old.status.ranges().collect(),
                    _ => Vec::new(),
                };
                if event.kind != EventKind::Removed {
                    check_subnets(view, network, &before)?;
                }
            }
            Object::Cluster(_)
            | Object::Node(_)
            | Object::Revision(_)
            | Object::Stack(_)
            | Object::Payload(_)
            | Object::PayloadVersion(_)
            | Object::User(_)
            | Object::HostCertificate(_)
            | Object::BackupStore(_)
            | Object::ClusterVolume(_)
            | Object::VolumeOperation(_) => {}
        }
    }
    first_error(if addresses {
        check::addresses(view)
    } else {
        Vec::new()
    })
}

fn first_error(faults: Vec<String>) -> Result<(), String> {
    faults.into_iter().next().map_or(Ok(()), Err)
}

/// Checks that a network keeps the subnets that it had `before`, and gains none if the user chose them.
fn check_subnets(view: &StoreView, network: &Network, before: &[IpNet]) -> Result<(), String> {
    let after: Vec<IpNet> = network.status.ranges().collect();
    let may_gain = before.is_empty() || network.spec.subnets.is_empty();
    match after.strip_prefix(before) {
        Some(added) if may_gain || added.is_empty() => check_routes(view, network, added),
        Some(_) | None => {
            let name = &network.spec.name;
            Err(format!(
                "the subnets of network {name} changed from {before:?} to {after:?}"
            ))
        }
    }
}

/// Checks that a network's new subnets do not overlap any node's routes. Ignores very broad routes: those
/// shorter than /8, such as the default route, and those larger than the address pool that the subnet came
/// from.
fn check_routes(view: &StoreView, network: &Network, added: &[IpNet]) -> Result<(), String> {
    let overlap = |one: &IpNet, other: &IpNet| one.contains(other) || other.contains(one);
    let pools: Vec<IpNet> = view
        .cluster()
        .map_or_else(Vec::new, |cluster| cluster.spec.pools.iter().collect());
    for &range in added {
        let contains_pool = |route: &IpNet| {
            let mut enclosing = pools
                .iter()
                .filter(|pool| pool.contains(&range) && *pool != route);
            enclosing.any(|pool| route.contains(pool))
        };
        let mut routes = view
            .nodes()
            .filter_map(|node| node.description.as_ref())
            .flat_map(|description| &description.routes)
            .filter(|route| route.prefix_len() >= 8);
        if let Some(route) = routes.find(|route| overlap(route, &range) && !contains_pool(route)) {
            let name = &network.spec.name;
            return Err(format!(
                "network {name} got subnet {range}, which overlaps route {route}"
            ));
        }
    }
    Ok(())
}

/// Returns whether two ports bind overlapping host addresses. No address means all addresses; `0.0.0.0` and
/// `::` mean all addresses of their IP family.
pub(super) fn addresses_overlap(one: &PublishedPort, other: &PublishedPort) -> bool {
    let (Some(one), Some(other)) = (one.host_ip, other.host_ip) else {
        return true;
    };
    let every = one.is_unspecified() || other.is_unspecified();
    one == other || (every && one.is_ipv4() == other.is_ipv4())
}

/// Checks that every port has a number and that no ingress port conflicts with another service.
fn check_ports(view: &StoreView, service: &Service) -> Result<(), String> {
    let clash = |one: &PublishedPort, other: &PublishedPort| {
        (one.mode == PortMode::Ingress || other.mode == PortMode::Ingress)
            && (one.published, one.protocol) == (other.published, other.protocol)
            && addresses_overlap(one, other)
    };
    let name = &service.spec.name;
    for port in &service.endpoint.ports {
        if port.published == 0 {
            return Err(format!("service {name} has no port number for {port:?}"));
        }
        let others = view.services().filter(|other| other.id != service.id);
        let other = others.map(AsRef::as_ref).find(|other: &&Service| {
            let ports = &other.endpoint.ports;
            ports.iter().any(|it| clash(it, port))
        });
        if let Some(other) = other {
            let other = &other.spec.name;
            return Err(format!("services {name} and {other} both publish {port:?}"));
        }
    }
    Ok(())
}

/// Checks that the network tables that a worker built from diffs equal those that a full resync would
/// produce.
pub(super) fn check_tables(view: &StoreView, node: &NodeId, held: &NetworkTables) -> Result<(), String> {
    let gone = held.services.iter().find(|(id, _)| view.service(id).is_none());
    if let Some((id, service)) = gone {
        let name = &service.name;
        return Err(format!(
            "service {name} ({id}) is removed and still in the tables"
        ));
    }
    first_error(check::tables(view, node, held))
}
