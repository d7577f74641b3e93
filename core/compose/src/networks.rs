//! Reads the top-level `networks`: the stack's own, external ones, and Docker's predefined ones.
//!
//! Services refer to a network by its key here. As in Docker, an unused network is not created. `default` is
//! always declared, because a service without `networks` joins it.

use crate::{
    keys::{self, Rule},
    reader::{Field, Reader},
    tree::Value,
};
use ipnet::IpNet;
use shoal_core::model::{NetworkDriver, NetworkSpec, StackNetwork, StackSpec, syntax::nearest};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

const ADDRESS: &str = "an address such as 10.5.0.1";

/// The network that a service joins if it lists none.
pub(crate) const DEFAULT: &str = "default";

/// Docker's built-in networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Predefined {
    Host,
    None,
    Bridge,
}

impl Predefined {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        match name {
            "host" => Some(Self::Host),
            "none" => Some(Self::None),
            "bridge" => Some(Self::Bridge),
            _ => None,
        }
    }
}

/// An entry of the top-level `networks`.
#[derive(Clone, Debug)]
pub(crate) enum DeclaredNetwork {
    Network(Box<StackNetwork>),
    Predefined(Predefined),
}

impl DeclaredNetwork {
    /// Returns the spec if the stack creates this network.
    pub(crate) fn owned_spec(&self) -> Option<&NetworkSpec> {
        match self {
            Self::Network(network) => match &**network {
                StackNetwork::Own(spec) => Some(spec),
                StackNetwork::External(_) => None,
            },
            Self::Predefined(_) => None,
        }
    }

    /// Returns whether the network is known to be internal.
    pub(crate) fn is_internal(&self) -> bool {
        self.owned_spec().is_some_and(|spec| spec.internal)
    }
}

/// Reads the top-level `networks`. The result always contains `default`.
pub(crate) fn read_networks(
    reader: &mut Reader<'_>,
    field: Option<&Field<'_>>,
) -> BTreeMap<String, DeclaredNetwork> {
    let mut networks = BTreeMap::new();
    for (name, inner) in field.map(|field| reader.named_entries(field)).unwrap_or_default() {
        let network = read(reader, name, &inner);
        networks.insert(name.to_owned(), network);
    }
    networks
        .entry(DEFAULT.to_owned())
        .or_insert_with(|| DeclaredNetwork::Network(Box::new(StackNetwork::Own(own()))));
    networks
}

/// Returns the default spec of a network that the stack creates. Unlike in Docker, members get IPv6 addresses
/// by default. As in Docker, DNS returns those addresses only if IPv6 is enabled explicitly.
fn own() -> NetworkSpec {
    NetworkSpec {
        ipv6: true,
        ipv6_names: Some(false),
        ..NetworkSpec::default()
    }
}

/// Returns the declared networks that at least one service joins.
pub(crate) fn used_networks(
    declared: BTreeMap<String, DeclaredNetwork>,
    stack: &StackSpec,
) -> BTreeMap<String, StackNetwork> {
    let attachments = stack.services.values().flat_map(|service| &service.task.networks);
    let names: BTreeSet<&String> = attachments.map(|attachment| &attachment.network).collect();
    let networks = declared.into_iter().filter_map(|(name, network)| match network {
        DeclaredNetwork::Network(network) if names.contains(&name) => Some((name, *network)),
        DeclaredNetwork::Network(_) | DeclaredNetwork::Predefined(_) => None,
    });
    networks.collect()
}

fn read(reader: &mut Reader<'_>, name: &str, field: &Field<'_>) -> DeclaredNetwork {
    let mut spec = own();
    let mut external = None;
    let mut ipv4 = None;
    let mut ipv6 = None;
    let mut ipv6_option = None;
    let mut config_keys: Vec<&str> = Vec::new();
    for (key, value) in reader.entries(field, keys::NETWORK) {
        if !matches!(key, "name" | "external") && !value.node.is_empty_or_false() {
            config_keys.push(key);
        }
        match key {
            "name" => spec.name = reader.text(&value).unwrap_or_default(),
            "external" => external = read_external(reader, &value),
            "driver" => spec.driver = driver(reader, &value),
            "driver_opts" => {
                spec.options = driver_options(reader, &value);
                ipv6_option = read_family_options(reader, &mut spec, &value);
            }
            "internal" => spec.internal = reader.boolean(&value).unwrap_or_default(),
            "attachable" => spec.attachable = reader.boolean(&value).unwrap_or_default(),
            "enable_ipv4" => ipv4 = reader.boolean(&value),
            "enable_ipv6" => ipv6 = reader.boolean(&value).map(|enabled| (enabled, value)),
            "ipam" => ipam(reader, &value, &mut spec),
            // The only remaining key is `labels`.
            _ => spec.labels = reader.plain_pairs(&value),
        }
    }
    // As in Docker, `enable_ipv4` and `enable_ipv6` override the equivalent driver options.
    spec.without_ipv4 = ipv4.map_or(spec.without_ipv4, |enabled| !enabled);
    let ipv6 = ipv6.or(ipv6_option);
    let with_v6 = spec.subnets.iter().any(|subnet| subnet.addr().is_ipv6());
    spec.ipv6_names = Some(with_v6 || spec.without_ipv4);
    // IPv6 is on by default, except for macvlan and ipvlan: other machines on the host's LAN cannot use a
    // range that the cluster allocated.
    spec.ipv6 = with_v6 || spec.without_ipv4 || !spec.driver.is_underlay();
    if let Some((enabled, value)) = ipv6 {
        spec.ipv6 = enabled;
        spec.ipv6_names = Some(enabled);
        if !enabled && with_v6 {
            reader.note(&value, "the network's IPv6 subnets are not used, as with Docker");
            remove_ipv6(&mut spec);
        }
    }
    let Some(external_name) = external else {
        return DeclaredNetwork::Network(Box::new(StackNetwork::Own(spec)));
    };
    if let [first, ..] = config_keys.as_slice() {
        let message = format!("an external network is used as it is; {first} has no effect with external");
        // Docker ignores all configuration keys of an external network. `internal` is an error here, because
        // ignoring it could leave services less isolated than the file specifies.
        if spec.internal {
            reader.error(
                field,
                "an external network is used as it is; it cannot be made internal",
            );
        } else {
            reader.note(field, message);
        }
    }
    let external_name = [external_name, spec.name]
        .into_iter()
        .find(|name| !name.is_empty());
    let external_name = external_name.unwrap_or_else(|| name.to_owned());
    match Predefined::from_name(&external_name) {
        Some(predefined) => DeclaredNetwork::Predefined(predefined),
        None => DeclaredNetwork::Network(Box::new(StackNetwork::External(external_name))),
    }
}

fn remove_ipv6(spec: &mut NetworkSpec) {
    spec.subnets.retain(|subnet| subnet.addr().is_ipv4());
    spec.ip_ranges.retain(|range| range.addr().is_ipv4());
    spec.gateways.retain(IpAddr::is_ipv4);
    spec.aux_addresses.retain(|address, _| address.is_ipv4());
}

/// Reads `external`. Returns `None` if the network is not external, otherwise its `external.name` or an empty
/// string.
fn read_external(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<String> {
    if !field.is_mapping() {
        return reader.boolean(field)?.then(String::new);
    }
    let names = reader.entries(field, keys::EXTERNAL);
    let name = names.iter().find_map(|(_, name)| reader.text(name));
    Some(name.unwrap_or_default())
}

fn driver(reader: &mut Reader<'_>, field: &Field<'_>) -> NetworkDriver {
    match reader.text(field).as_deref() {
        None | Some("" | "default") => NetworkDriver::Overlay,
        Some(name @ ("host" | "none")) => {
            reader.error(
                field,
                format!("not supported: set network_mode: {name} on the service instead"),
            );
            NetworkDriver::Overlay
        }
        Some(name) => NetworkDriver::from_name(name).unwrap_or_else(|| {
            reader.error(
                field,
                format!("expected overlay, bridge, macvlan or ipvlan, found {name:?}"),
            );
            NetworkDriver::Overlay
        }),
    }
}

/// Returns the supported driver options and reports all others, even if their value is false.
fn driver_options(reader: &mut Reader<'_>, field: &Field<'_>) -> BTreeMap<String, String> {
    let mut options = BTreeMap::new();
    for (name, inner) in reader.named_entries(field) {
        let rule = keys::rule(keys::NETWORK_OPTIONS, name);
        match rule {
            Some(Rule::Supported) => {
                let value = if inner.node.is_null() {
                    Some(String::new())
                } else {
                    reader.text(&inner)
                };
                options.extend(value.map(|value| (name.to_owned(), value)));
            }
            Some(_) if is_default_option(name, &inner) => {}
            Some(Rule::NoEffect(reason)) => reader.note(&inner, format!("no effect: {reason}")),
            Some(Rule::Ignored(reason)) => reader.warn(&inner, format!("ignored: {reason}")),
            Some(Rule::Unsupported(reason)) => reader.error(&inner, format!("not supported: {reason}")),
            None => {
                let known = keys::NETWORK_OPTIONS.iter().map(|(name, _)| *name);
                match nearest(name, known) {
                    Some(suggestion) => reader.error(
                        &inner,
                        format!("unknown network driver option; did you mean {suggestion}?"),
                    ),
                    None => reader.warn(&inner, "ignored: unknown network driver option"),
                }
            }
        }
    }
    options
}

/// Reads the driver options that are equivalent to `enable_ipv4` and `enable_ipv6`. Applies the IPv4 option
/// to `spec` and returns the IPv6 option.
fn read_family_options<'a>(
    reader: &mut Reader<'_>,
    spec: &mut NetworkSpec,
    field: &Field<'a>,
) -> Option<(bool, Field<'a>)> {
    let mut take_flag = |option: &str| match spec.options.remove(option)?.as_str() {
        "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        other => {
            reader.error(
                field,
                format!("expected {option} to be true or false, found {other:?}"),
            );
            None
        }
    };
    let ipv6 = take_flag("com.docker.network.enable_ipv6");
    if let Some(enabled) = take_flag("com.docker.network.enable_ipv4") {
        spec.without_ipv4 = !enabled;
    }
    Some((ipv6?, field.clone()))
}

/// Returns whether a bridge option is set to its default, which matches how all Shoal networks behave.
fn is_default_option(name: &str, field: &Field<'_>) -> bool {
    let (Some(name), Value::Scalar(value)) =
        (name.strip_prefix("com.docker.network.bridge."), &field.node.value)
    else {
        return false;
    };
    matches!(
        (name, value.text.to_lowercase().as_str()),
        ("enable_icc" | "enable_ip_masquerade", "true" | "1")
            | ("default_bridge" | "inhibit_ipv4", "false" | "0")
            | ("gateway_mode_ipv4" | "gateway_mode_ipv6", "nat")
            | ("host_binding_ipv4", "0.0.0.0")
    )
}

fn ipam(reader: &mut Reader<'_>, field: &Field<'_>, spec: &mut NetworkSpec) {
    for (key, inner) in reader.entries(field, keys::IPAM) {
        if key == "driver" {
            if reader.text(&inner).is_some_and(|driver| driver != "default") {
                reader.error(
                    &inner,
                    "not supported: the cluster allocates addresses (driver default)",
                );
            }
            continue;
        }
        for item in reader.list(&inner) {
            read_range(reader, &item, spec);
        }
    }
}

/// Reads one entry of `ipam.config`.
fn read_range(reader: &mut Reader<'_>, item: &Field<'_>, spec: &mut NetworkSpec) {
    let entries = reader.entries(item, keys::IPAM_CONFIG);
    let subnet = entries.iter().find(|(key, _)| *key == "subnet");
    let subnet = subnet.and_then(|(_, field)| read_net(reader, field));
    spec.subnets.extend(subnet);
    for (key, field) in entries.iter().filter(|(key, _)| *key != "subnet") {
        if subnet.is_none() {
            reader.warn(field, "ignored: the entry has no subnet");
            continue;
        }
        match *key {
            "ip_range" => spec.ip_ranges.extend(read_net(reader, field)),
            "gateway" => spec.gateways.extend(reader.parsed::<IpAddr>(field, ADDRESS)),
            // The only remaining key is `aux_addresses`.
            _ => {
                for (name, address) in reader.named_entries(field) {
                    let address = reader.parsed::<IpAddr>(&address, ADDRESS);
                    let named = address.map(|address| (address, name.to_owned()));
                    spec.aux_addresses.extend(named);
                }
            }
        }
    }
}

fn read_net(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<IpNet> {
    let text = reader.text(field).filter(|text| !text.is_empty())?;
    let Ok(subnet) = text.parse::<IpNet>() else {
        reader.error(
            field,
            format!("expected a range such as 10.5.0.0/24, found {text:?}"),
        );
        return None;
    };
    if subnet.trunc() != subnet {
        reader.note(field, format!("{subnet} is read as the range {}", subnet.trunc()));
    }
    Some(subnet.trunc())
}
