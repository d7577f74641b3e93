//! Finds the published ports that more clients can reach after a request than before.

use super::{Finding, FindingCode, Transition};
use crate::model::{PublishedPort, Service};
use ipnet::IpNet;
use std::net::IpAddr;

/// The clients that can reach a published port.
struct Audience {
    /// The only address of the node on which the port is published.
    address: Option<IpAddr>,
    /// If empty, all clients are admitted.
    subnets: Vec<IpNet>,
}

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let gone = Vec::from_iter(change.replaced().filter(|old| !old.spec.ports.is_empty()));
    let mut findings = Vec::new();
    for service in change.written() {
        for port in &service.spec.ports {
            let earlier = Vec::from_iter(gone.iter().flat_map(|old| {
                // The number on the nodes also follows a service that is renamed.
                let is_same = move |other: &&PublishedPort| {
                    other.protocol == port.protocol
                        && ((old.id == service.id && other.target == port.target)
                            || (other.published == port.published && port.published != 0))
                };
                old.spec
                    .ports
                    .iter()
                    .filter(is_same)
                    .map(|other| Audience::of(old, other))
            }));
            let audience = Audience::of(service, port);
            if let Some(first) = earlier.first()
                && !earlier.iter().any(|old| old.includes(&audience))
            {
                let name = &service.spec.name;
                let number = if port.published == 0 {
                    port.target
                } else {
                    port.published
                };
                let message = format!("{name}: port {number} was open {first}, and opens {audience}");
                findings.push(FindingCode::PortOpened.about(format!("{name}:{number}"), message));
            }
        }
    }
    findings
}

/// Returns whether a list of subnets admits every client that another admits. An empty list admits all.
pub(super) fn admits_all_of(own: &[IpNet], other: &[IpNet]) -> bool {
    let own = IpNet::aggregate(&own.to_vec());
    own.is_empty()
        || (!other.is_empty()
            && other
                .iter()
                .all(|subnet| own.iter().any(|own| own.contains(subnet))))
}

impl Audience {
    fn of(service: &Service, port: &PublishedPort) -> Self {
        let sources = service.spec.routing.publish_from.iter();
        Self {
            address: port.host_ip.filter(|address| !address.is_unspecified()),
            subnets: sources
                .filter(|source| source.applies_to(port.target))
                .map(|source| source.subnet)
                .collect(),
        }
    }

    fn is_node_only(&self) -> bool {
        self.address.is_some_and(|address| address.is_loopback())
    }

    fn includes(&self, other: &Self) -> bool {
        other.is_node_only()
            || ((self.address.is_none() || self.address == other.address)
                && admits_all_of(&self.subnets, &other.subnets))
    }
}

impl std::fmt::Display for Audience {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let subnets = Vec::from_iter(self.subnets.iter().map(IpNet::to_string)).join(", ");
        match self.address {
            Some(address) if self.subnets.is_empty() || self.is_node_only() => write!(f, "on {address}"),
            Some(address) => write!(f, "on {address} to {subnets} (publish_from)"),
            None if self.subnets.is_empty() => f.write_str("to everybody"),
            None => write!(f, "to {subnets} (publish_from)"),
        }
    }
}
