//! Reads `network_mode` and `networks`: the networks that a service joins, and their order.
//!
//! The first network provides egress. Networks are ordered by `gw_priority`, then `priority`, then file
//! order. Those known to be internal come last, since they have no egress.

use super::{Scope, did_you_mean, ports};
use crate::{
    keys,
    networks::{DEFAULT, DeclaredNetwork, Predefined},
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::model::{Addresses, MacAddress, NetworkMode, NetworkUse, PublishedPort};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The raw network keys. They are resolved together, because they depend on each other and on the top-level
/// `networks`.
#[derive(Default)]
pub(super) struct NetworkKeys<'a> {
    mode: Option<Field<'a>>,
    networks: Option<Field<'a>>,
    ports: Option<Field<'a>>,
}

/// The resolved network settings.
pub(super) struct ResolvedNetwork<'a> {
    pub(super) mode: NetworkMode,
    /// The service whose network namespace is shared.
    pub(super) shared: Option<String>,
    pub(super) networks: Vec<NetworkUse>,
    pub(super) ports: Vec<PublishedPort>,
    /// The field of the service's first static IP address, for diagnostics.
    pub(super) static_address: Option<Field<'a>>,
}

/// A service's entry in `networks`, before sorting.
struct Attachment<'a> {
    name: String,
    field: Field<'a>,
    aliases: Vec<String>,
    /// Static addresses and their locations.
    static_addresses: Vec<(IpAddr, Field<'a>)>,
    mac_address: Option<MacAddress>,
    gateway_priority: i64,
    priority: i64,
}

impl<'a> NetworkKeys<'a> {
    /// Stores `key` if this module handles it, and returns whether it does.
    pub(super) fn read_key(&mut self, key: &str, field: &Field<'a>) -> bool {
        let slot = match key {
            "network_mode" => &mut self.mode,
            "networks" => &mut self.networks,
            "ports" => &mut self.ports,
            _ => return false,
        };
        *slot = Some(field.clone());
        true
    }

    pub(super) fn resolve(self, reader: &mut Reader<'_>, scope: &Scope<'_>) -> ResolvedNetwork<'a> {
        let mut attachments = self
            .networks
            .as_ref()
            .map(|field| read_attachments(reader, field))
            .unwrap_or_default();
        for attachment in &mut attachments {
            attachment.static_addresses.retain(|(address, field)| {
                check_static_address(reader, (*address, field), (&attachment.name, scope))
            });
        }
        let chosen = attachments
            .iter()
            .flat_map(|attachment| &attachment.static_addresses)
            .next();
        let chosen = chosen.map(|(_, field)| field.clone());
        let shared = self
            .mode
            .as_ref()
            .and_then(|mode| shared_service(reader, mode, scope));
        let (mode, networks) = match (&self.mode, attachments.is_empty()) {
            (Some(_), true) if shared.is_some() => (NetworkMode::Service, Vec::new()),
            (Some(mode), true) => (network_mode(reader, mode), Vec::new()),
            (Some(mode), false) => {
                reader.error(mode, "network_mode and networks cannot both be set");
                (NetworkMode::Networks, Vec::new())
            }
            (None, true) => join_default(scope),
            (None, false) => join_networks(reader, attachments, scope),
        };
        let ports = self.ports.map(|field| ports::read(reader, &field, mode));
        ResolvedNetwork {
            mode,
            shared: if mode == NetworkMode::Service {
                shared
            } else {
                None
            },
            networks,
            ports: ports.unwrap_or_default(),
            static_address: chosen,
        }
    }
}

/// Returns the service that `service:NAME` or `container:NAME` refers to.
pub(super) fn shared_service(
    reader: &mut Reader<'_>,
    field: &Field<'_>,
    scope: &Scope<'_>,
) -> Option<String> {
    let text = reader.text(field)?;
    if let Some(container) = text.strip_prefix("container:") {
        let service = scope.containers.get(container);
        if service.is_none() {
            let hint = did_you_mean(reader, container, scope.containers.keys());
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
    // Docker's default network is the bridge.
    let name = if text == "default" { "bridge" } else { &text };
    if let Some(predefined) = Predefined::from_name(name) {
        return predefined_mode(reader, field, predefined);
    }
    // Skip `container:NAME`: `shared_service` has already reported the unknown container.
    if !text.starts_with("container:") {
        let message = format!("expected host, none, bridge or service:NAME, found {text:?}");
        reader.error(field, message);
    }
    NetworkMode::Networks
}

fn predefined_mode(reader: &mut Reader<'_>, field: &Field<'_>, predefined: Predefined) -> NetworkMode {
    match predefined {
        Predefined::Host => NetworkMode::Host,
        Predefined::None => NetworkMode::None,
        Predefined::Bridge => {
            reader.warn(
                field,
                "mapped to the ingress network: it provides egress and published ports, but its \
                 members cannot reach each other",
            );
            NetworkMode::Networks
        }
    }
}

fn join_default(scope: &Scope<'_>) -> (NetworkMode, Vec<NetworkUse>) {
    match scope.networks.get(DEFAULT) {
        Some(DeclaredNetwork::Predefined(Predefined::Host)) => (NetworkMode::Host, Vec::new()),
        Some(DeclaredNetwork::Predefined(Predefined::None)) => (NetworkMode::None, Vec::new()),
        Some(DeclaredNetwork::Predefined(Predefined::Bridge)) => (NetworkMode::Networks, Vec::new()),
        Some(DeclaredNetwork::Network(_)) | None => {
            let network = NetworkUse {
                network: DEFAULT.to_owned(),
                aliases: Vec::new(),
                ..NetworkUse::default()
            };
            (NetworkMode::Networks, vec![network])
        }
    }
}

/// Reads a service's `networks` in list or mapping syntax.
fn read_attachments<'a>(reader: &mut Reader<'_>, field: &Field<'a>) -> Vec<Attachment<'a>> {
    if !field.is_mapping() {
        let items = reader.list(field);
        return items
            .into_iter()
            .filter_map(|item| Some(Attachment::new(&reader.text(&item)?, item)))
            .collect();
    }
    let mut attachments = Vec::new();
    for (name, inner) in reader.named_entries(field) {
        let mut attachment = Attachment::new(name, inner.clone());
        // An entry without settings is null or empty. Merging files turns the list syntax into null entries.
        let keys = match &inner.node.value {
            Value::Scalar(_) | Value::Sequence(_) if inner.node.is_empty_or_false() => Vec::new(),
            Value::Scalar(_) | Value::Sequence(_) | Value::Mapping(_) => {
                reader.entries(&inner, keys::NETWORK_USE)
            }
        };
        for (key, value) in keys {
            const NUMBER: &str = "a number";
            match key {
                "aliases" => attachment.aliases = reader.texts(&value),
                "ipv4_address" if !value.node.is_empty_or_false() => {
                    let address = reader.parsed::<Ipv4Addr>(&value, "an IPv4 address");
                    attachment
                        .static_addresses
                        .extend(address.map(|address| (address.into(), value)));
                }
                "ipv6_address" if !value.node.is_empty_or_false() => {
                    let address = reader.parsed::<Ipv6Addr>(&value, "an IPv6 address");
                    attachment
                        .static_addresses
                        .extend(address.map(|address| (address.into(), value)));
                }
                "ipv4_address" | "ipv6_address" => {}
                "mac_address" => attachment.mac_address = mac_address(reader, &value),
                "priority" => attachment.priority = reader.parsed(&value, NUMBER).unwrap_or(0),
                // The only remaining key is `gw_priority`.
                _ => attachment.gateway_priority = reader.parsed(&value, NUMBER).unwrap_or(0),
            }
        }
        attachments.push(attachment);
    }
    attachments
}

/// Reads a MAC address.
pub(super) fn mac_address(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<MacAddress> {
    reader.parsed(field, "a unicast MAC address such as 02:42:ac:11:00:02")
}

/// Returns whether a static address can be used. As in Docker, it must be in one of the network's subnets. If
/// the file declares no subnet of that family, the address is ignored, as in Swarm.
fn check_static_address(
    reader: &mut Reader<'_>,
    (address, field): (IpAddr, &Field<'_>),
    (network, scope): (&str, &Scope<'_>),
) -> bool {
    let Some(spec) = scope.networks.get(network).and_then(DeclaredNetwork::owned_spec) else {
        return true;
    };
    let subnets = spec.subnets.iter();
    let subnets: Vec<_> = subnets
        .filter(|subnet| subnet.addr().is_ipv4() == address.is_ipv4())
        .collect();
    if subnets.iter().any(|subnet| subnet.contains(&address)) {
        true
    } else if !subnets.is_empty() {
        let subnets: Vec<_> = subnets.iter().map(ToString::to_string).collect();
        let message = format!(
            "expected an address in {}, the subnet of {network}, found {address}",
            subnets.join(" or ")
        );
        reader.error(field, message);
        false
    } else {
        let message = format!(
            "ignored: the network {network} declares no subnet for this address \
                 (ipam.config.subnet)"
        );
        reader.warn(field, message);
        false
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

impl<'a> Attachment<'a> {
    fn new(name: &str, field: Field<'a>) -> Self {
        Self {
            name: name.to_owned(),
            field,
            aliases: Vec::new(),
            static_addresses: Vec::new(),
            mac_address: None,
            gateway_priority: 0,
            priority: 0,
        }
    }
}

fn join_networks(
    reader: &mut Reader<'_>,
    mut attachments: Vec<Attachment<'_>>,
    scope: &Scope<'_>,
) -> (NetworkMode, Vec<NetworkUse>) {
    let internal = |name: &str| scope.networks.get(name).is_some_and(DeclaredNetwork::is_internal);
    attachments.sort_by_key(|attachment| {
        let priority = std::cmp::Reverse((attachment.gateway_priority, attachment.priority));
        (internal(&attachment.name), priority)
    });
    let is_only_network = attachments.len() == 1;
    let mut uses = Vec::new();
    let mut joined = BTreeSet::new();
    for attachment in attachments {
        match scope.networks.get(&attachment.name) {
            Some(DeclaredNetwork::Predefined(predefined)) if is_only_network => {
                return (predefined_mode(reader, &attachment.field, *predefined), uses);
            }
            Some(DeclaredNetwork::Predefined(_)) => {
                reader.error(
                    &attachment.field,
                    "the predefined networks host, none and bridge cannot be combined with others",
                );
            }
            Some(DeclaredNetwork::Network(_)) if !joined.insert(attachment.name.clone()) => {
                reader.error(&attachment.field, format!("{} is joined twice", attachment.name));
            }
            Some(DeclaredNetwork::Network(_)) => uses.push(NetworkUse {
                addresses: addresses(&attachment.static_addresses),
                network: attachment.name,
                aliases: attachment.aliases,
                mac_address: attachment.mac_address,
                ..NetworkUse::default()
            }),
            None => report_undeclared(reader, &attachment, scope),
        }
    }
    (NetworkMode::Networks, uses)
}

fn report_undeclared(reader: &mut Reader<'_>, attachment: &Attachment<'_>, scope: &Scope<'_>) {
    let name = &attachment.name;
    let hint = match Predefined::from_name(name) {
        Some(_) => format!("; did you mean network_mode: {name}?"),
        None => did_you_mean(reader, name, scope.networks.keys()),
    };
    let message = format!("the network {name:?} is not declared under `networks:`{hint}");
    reader.error(&attachment.field, message);
}
