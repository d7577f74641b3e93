//! `network_mode` and `networks`: which networks a service joins, and in which order.
//!
//! The first network has the way out. Their order is that of `gw_priority`, then of `priority`, then of the
//! file; one that is known to be internal comes last, since it has no way out.

use super::{Scope, meant, ports};
use crate::{
    keys,
    networks::{DEFAULT, Declared, Predefined},
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::model::{Addresses, MacAddress, NetworkMode, NetworkUse, PublishedPort};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The keys as they were found; what they mean depends on each other and on the file's `networks`.
#[derive(Default)]
pub(super) struct Network<'a> {
    mode: Option<Field<'a>>,
    networks: Option<Field<'a>>,
    ports: Option<Field<'a>>,
}

/// What came of them.
pub(super) struct Settled<'a> {
    pub(super) mode: NetworkMode,
    /// The service of the file whose network it shares.
    pub(super) shared: Option<String>,
    pub(super) networks: Vec<NetworkUse>,
    pub(super) ports: Vec<PublishedPort>,
    /// Where the first address stands that the file chooses.
    pub(super) chosen: Option<Field<'a>>,
}

/// A network that a service names, before they are put in order.
struct Place<'a> {
    name: String,
    field: Field<'a>,
    aliases: Vec<String>,
    /// Addresses that the container shall have, and where they stand.
    chosen: Vec<(IpAddr, Field<'a>)>,
    mac_address: Option<MacAddress>,
    gateway_priority: i64,
    priority: i64,
}

impl<'a> Network<'a> {
    /// Takes the keys of this file; says whether `key` was one of them.
    pub(super) fn take(&mut self, key: &str, field: &Field<'a>) -> bool {
        let place = match key {
            "network_mode" => &mut self.mode,
            "networks" => &mut self.networks,
            "ports" => &mut self.ports,
            _ => return false,
        };
        *place = Some(field.clone());
        true
    }

    pub(super) fn settle(self, reader: &mut Reader<'_>, scope: &Scope<'_>) -> Settled<'a> {
        let mut named = self
            .networks
            .as_ref()
            .map(|field| places(reader, field))
            .unwrap_or_default();
        for place in &mut named {
            place
                .chosen
                .retain(|(address, field)| fits(reader, (*address, field), (&place.name, scope)));
        }
        let chosen = named.iter().flat_map(|place| &place.chosen).next();
        let chosen = chosen.map(|(_, field)| field.clone());
        let shared = self.mode.as_ref().and_then(|mode| shared(reader, mode, scope));
        let (mode, networks) = match (&self.mode, named.is_empty()) {
            (Some(_), true) if shared.is_some() => (NetworkMode::Service, Vec::new()),
            (Some(mode), true) => (network_mode(reader, mode), Vec::new()),
            (Some(mode), false) => {
                reader.error(mode, "a service has either network_mode or networks");
                (NetworkMode::Networks, Vec::new())
            }
            (None, true) => in_default(scope),
            (None, false) => in_networks(reader, named, scope),
        };
        let ports = self.ports.map(|field| ports::read(reader, &field, mode));
        Settled {
            mode,
            shared: shared.filter(|_| mode == NetworkMode::Service),
            networks,
            ports: ports.unwrap_or_default(),
            chosen,
        }
    }
}

/// The service that `service:NAME` or `container:NAME` stands for.
pub(super) fn shared(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Option<String> {
    let text = reader.text(field)?;
    if let Some(container) = text.strip_prefix("container:") {
        let service = scope.containers.get(container);
        if service.is_none() {
            let hint = meant(reader, container, scope.containers.keys());
            let message = format!(
                "not supported: no service of the file has the container_name {container:?}{hint}; \
                 only services of one stack share network, processes or IPC"
            );
            reader.error(field, message);
        }
        return service.cloned();
    }
    text.strip_prefix("service:").map(str::to_owned)
}

fn network_mode(reader: &mut Reader<'_>, field: &Field<'_>) -> NetworkMode {
    let Some(text) = reader.text(field) else {
        return NetworkMode::Networks;
    };
    // What Docker calls its default is the bridge.
    let name = if text == "default" { "bridge" } else { &text };
    if let Some(predefined) = Predefined::named(name) {
        return in_predefined(reader, field, predefined);
    }
    // Of a container that nobody has there is a message already.
    if !text.starts_with("container:") {
        let message = format!("expected host, none, bridge or service:NAME, found {text:?}");
        reader.error(field, message);
    }
    NetworkMode::Networks
}

fn in_predefined(reader: &mut Reader<'_>, field: &Field<'_>, predefined: Predefined) -> NetworkMode {
    match predefined {
        Predefined::Host => NetworkMode::Host,
        Predefined::None => NetworkMode::None,
        Predefined::Bridge => {
            reader.warn(
                field,
                "carried out as the network ingress: a way out and published ports, \
                 but its members do not reach each other",
            );
            NetworkMode::Networks
        }
    }
}

fn in_default(scope: &Scope<'_>) -> (NetworkMode, Vec<NetworkUse>) {
    match scope.networks.get(DEFAULT) {
        Some(Declared::Predefined(Predefined::Host)) => (NetworkMode::Host, Vec::new()),
        Some(Declared::Predefined(Predefined::None)) => (NetworkMode::None, Vec::new()),
        Some(Declared::Predefined(Predefined::Bridge)) => (NetworkMode::Networks, Vec::new()),
        Some(Declared::Network(_)) | None => {
            let network = NetworkUse {
                network: DEFAULT.to_owned(),
                aliases: Vec::new(),
                ..NetworkUse::default()
            };
            (NetworkMode::Networks, vec![network])
        }
    }
}

/// The networks as the file lists or maps them.
fn places<'a>(reader: &mut Reader<'_>, field: &Field<'a>) -> Vec<Place<'a>> {
    if !field.is_mapping() {
        let items = reader.list(field);
        return items
            .into_iter()
            .filter_map(|item| Some(Place::new(&reader.text(&item)?, item)))
            .collect();
    }
    let mut places = Vec::new();
    for (name, inner) in reader.named(field) {
        let mut place = Place::new(name, inner.clone());
        // A merge writes the list's form as keys with nothing in them.
        let keys = match &inner.node.value {
            Value::Scalar(_) | Value::Sequence(_) if inner.node.asks_nothing() => Vec::new(),
            Value::Scalar(_) | Value::Sequence(_) | Value::Mapping(_) => {
                reader.entries(&inner, keys::NETWORK_USE)
            }
        };
        for (key, value) in keys {
            const NUMBER: &str = "a number";
            match key {
                "aliases" => place.aliases = reader.texts(&value),
                "ipv4_address" if !value.node.asks_nothing() => {
                    let address = reader.parsed::<Ipv4Addr>(&value, "an IPv4 address");
                    place
                        .chosen
                        .extend(address.map(|address| (address.into(), value)));
                }
                "ipv6_address" if !value.node.asks_nothing() => {
                    let address = reader.parsed::<Ipv6Addr>(&value, "an IPv6 address");
                    place
                        .chosen
                        .extend(address.map(|address| (address.into(), value)));
                }
                "ipv4_address" | "ipv6_address" => {}
                "mac_address" => place.mac_address = mac_address(reader, &value),
                "priority" => place.priority = reader.parsed(&value, NUMBER).unwrap_or(0),
                // gw_priority
                _ => place.gateway_priority = reader.parsed(&value, NUMBER).unwrap_or(0),
            }
        }
        places.push(place);
    }
    places
}

/// The hardware address of a link.
pub(super) fn mac_address(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<MacAddress> {
    reader.parsed(field, "a hardware address of one link such as 02:42:ac:11:00:02")
}

/// An address is one of the subnet that the file gives the network, as Docker has it. Where it gives none, nobody can know
/// one; Swarm passes the address over.
fn fits(
    reader: &mut Reader<'_>,
    (address, field): (IpAddr, &Field<'_>),
    (network, scope): (&str, &Scope<'_>),
) -> bool {
    let Some(spec) = scope.networks.get(network).and_then(Declared::own) else {
        return true;
    };
    let subnets = spec.subnets.iter();
    let subnets: Vec<_> = subnets
        .filter(|subnet| subnet.addr().is_ipv4() == address.is_ipv4())
        .collect();
    match subnets.iter().any(|subnet| subnet.contains(&address)) {
        true => true,
        false if !subnets.is_empty() => {
            let subnets: Vec<_> = subnets.iter().map(ToString::to_string).collect();
            let message = format!(
                "expected an address in {}, the subnet of {network}, found {address}",
                subnets.join(" or ")
            );
            reader.error(field, message);
            false
        }
        false => {
            let message = format!(
                "not carried out: the file gives the network {network} no subnet that has the address \
                 (ipam.config.subnet)"
            );
            reader.warn(field, message);
            false
        }
    }
}

fn addresses(chosen: &[(IpAddr, Field<'_>)]) -> Addresses {
    let mut addresses = Addresses::default();
    for (address, _) in chosen {
        match address {
            IpAddr::V4(address) => addresses.v4 = Some(*address),
            IpAddr::V6(address) => addresses.v6 = Some(*address),
        }
    }
    addresses
}

impl<'a> Place<'a> {
    fn new(name: &str, field: Field<'a>) -> Self {
        Self {
            name: name.to_owned(),
            field,
            aliases: Vec::new(),
            chosen: Vec::new(),
            mac_address: None,
            gateway_priority: 0,
            priority: 0,
        }
    }
}

fn in_networks(
    reader: &mut Reader<'_>,
    mut places: Vec<Place<'_>>,
    scope: &Scope<'_>,
) -> (NetworkMode, Vec<NetworkUse>) {
    let internal = |name: &str| scope.networks.get(name).is_some_and(Declared::is_internal);
    places.sort_by_key(|place| {
        let wanted = (-place.gateway_priority, -place.priority);
        (internal(&place.name), wanted)
    });
    let alone = places.len() == 1;
    let (mut uses, mut joined) = (Vec::new(), BTreeSet::new());
    for place in places {
        match scope.networks.get(&place.name) {
            Some(Declared::Predefined(predefined)) if alone => {
                return (in_predefined(reader, &place.field, *predefined), uses);
            }
            Some(Declared::Predefined(_)) => {
                reader.error(
                    &place.field,
                    "Docker's own networks host, none and bridge cannot be joined beside others",
                );
            }
            Some(Declared::Network(_)) if !joined.insert(place.name.clone()) => {
                reader.error(&place.field, format!("{} is joined twice", place.name));
            }
            Some(Declared::Network(_)) => uses.push(NetworkUse {
                links: Vec::new(),
                addresses: addresses(&place.chosen),
                network: place.name,
                aliases: place.aliases,
                mac_address: place.mac_address,
            }),
            None => undeclared(reader, &place, scope),
        }
    }
    (NetworkMode::Networks, uses)
}

fn undeclared(reader: &mut Reader<'_>, place: &Place<'_>, scope: &Scope<'_>) {
    let name = &place.name;
    let hint = match Predefined::named(name) {
        Some(_) => format!("; did you mean network_mode: {name}?"),
        None => meant(reader, name, scope.networks.keys()),
    };
    let message = format!("the network {name:?} is not declared under `networks:`{hint}");
    reader.error(&place.field, message);
}
