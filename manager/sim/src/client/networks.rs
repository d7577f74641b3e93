//! Generates network requests and attaches services to networks.
//!
//! Some networks are large, some are small enough to fill up, and some are removed before a service that
//! references them is created.

use super::Rng;
use ipnet::{IpNet, Ipv4Net};
use shoal_core::{
    model::{
        EndpointMode, Network, NetworkMode, NetworkSpec, NetworkUse, PortMode, Protocol, PublishedPort,
        ServiceSpec, StackNetwork,
    },
    request::Request,
    store::StoreView,
};
use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

/// Maximum number of user-created networks. Low enough that no pool is exhausted.
const MAX_NETWORKS: usize = 6;

/// Returns the user-created networks that can still be joined.
fn joinable(view: &StoreView) -> Vec<&Arc<Network>> {
    view.networks()
        .filter(|network| !network.spec.ingress && !network.status.removed)
        .collect()
}

pub(super) fn create_request(
    view: &StoreView,
    (user, created): (u64, u64),
    rng: &mut Rng,
) -> Option<Request> {
    if joinable(view).len() >= MAX_NETWORKS {
        return None;
    }
    let octet = |number: u64| u8::try_from(number % 250).unwrap_or(0);
    // A /29 has six addresses, fewer than a large service needs, so this network can fill up.
    let tiny = Ipv4Net::new_assert(Ipv4Addr::new(10, 99, octet(user), octet(created) & 0xf8), 29);
    let subnets = if rng.chance(500) {
        vec![IpNet::V4(tiny)]
    } else {
        Vec::new()
    };
    Some(Request::CreateNetwork {
        spec: NetworkSpec {
            name: format!("network-{user}-{created}"),
            internal: rng.chance(200),
            subnets,
            ..NetworkSpec::default()
        },
    })
}

pub(super) fn remove_request(view: &StoreView, rng: &mut Rng) -> Option<Request> {
    let network = rng.pick(&joinable(view)).map(|network| network.id.to_string());
    network.map(|reference| Request::RemoveNetwork { reference })
}

/// Attaches a service to a random, possibly empty, subset of the networks.
pub(super) fn join(spec: &mut ServiceSpec, view: &StoreView, rng: &mut Rng) {
    let mut chosen = Vec::new();
    for network in joinable(view) {
        if rng.chance(400) {
            chosen.push(network.spec.name.clone());
        }
    }
    spec.task.networks = uses(&chosen);
    let use_host_network = chosen.is_empty() && spec.ports.is_empty() && rng.chance(200);
    spec.task.container.network = if use_host_network {
        NetworkMode::Host
    } else {
        NetworkMode::Networks
    };
}

pub(super) fn uses<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<NetworkUse> {
    let one = |name: &String| NetworkUse {
        network: name.clone(),
        aliases: vec!["other".to_owned()],
        ..NetworkUse::default()
    };
    names.into_iter().map(one).collect()
}

/// Returns zero or one stack-owned networks.
pub(super) fn stack_networks(stack: &str, rng: &mut Rng) -> BTreeMap<String, StackNetwork> {
    let own = |name: &str| NetworkSpec {
        name: format!("{stack}_{name}"),
        ..NetworkSpec::default()
    };
    let back = || ("back".to_owned(), StackNetwork::Own(own("back")));
    rng.chance(500).then(back).into_iter().collect()
}

/// Picks from a small set of port numbers so that services conflict.
pub(super) fn ports(rng: &mut Rng) -> Vec<PublishedPort> {
    if rng.chance(600) {
        return Vec::new();
    }
    let mode = if rng.chance(500) {
        PortMode::Host
    } else {
        PortMode::Ingress
    };
    let published = match rng.between(0, 5) {
        0 => 0,
        number => u16::try_from(8000 + number).unwrap_or(0),
    };
    let target = if rng.chance(500) { 80 } else { 81 };
    vec![PublishedPort {
        published_last: 0,
        target,
        published,
        protocol: Protocol::Tcp,
        mode,
        host_ip: None,
    }]
}

pub(super) fn endpoint_mode(rng: &mut Rng) -> EndpointMode {
    if rng.chance(300) {
        EndpointMode::DnsRoundRobin
    } else {
        EndpointMode::Vip
    }
}
