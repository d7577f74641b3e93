//! The file's top-level `networks`: the stack's own, other people's, and Docker's predefined ones.
//!
//! A service names a network by its key here. One that no service names is not made, as with Docker. The
//! network `default` is always declared, since a service that names none joins it.

use crate::{
    keys::{self, Rule},
    reader::{Field, Reader},
    tree::Value,
};
use ipnet::IpNet;
use shoal_core::{
    model::{NetworkDriver, NetworkSpec, StackNetwork, StackSpec},
    written::nearest,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

const ADDRESS: &str = "an address such as 10.5.0.1";

/// What a service joins that names no network.
pub(crate) const DEFAULT: &str = "default";

/// Docker's networks that exist without being made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Predefined {
    Host,
    None,
    Bridge,
}

impl Predefined {
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name {
            "host" => Some(Self::Host),
            "none" => Some(Self::None),
            "bridge" => Some(Self::Bridge),
            _ => None,
        }
    }
}

/// What a key of `networks` stands for.
#[derive(Clone, Debug)]
pub(crate) enum Declared {
    Network(Box<StackNetwork>),
    Predefined(Predefined),
}

impl Declared {
    /// What the file says of it, if it is the stack's own.
    pub(crate) fn own(&self) -> Option<&NetworkSpec> {
        match self {
            Self::Network(network) => match &**network {
                StackNetwork::Own(spec) => Some(spec),
                StackNetwork::External(_) => None,
            },
            Self::Predefined(_) => None,
        }
    }

    /// Is it known to have no way out?
    pub(crate) fn is_internal(&self) -> bool {
        self.own().is_some_and(|spec| spec.internal)
    }
}

/// Reads the top-level `networks`; `default` is always among what it gives.
pub(crate) fn declared(reader: &mut Reader<'_>, field: Option<&Field<'_>>) -> BTreeMap<String, Declared> {
    let mut networks = BTreeMap::new();
    for (name, inner) in field.map(|field| reader.named(field)).unwrap_or_default() {
        let network = read(reader, name, &inner);
        networks.insert(name.to_owned(), network);
    }
    networks
        .entry(DEFAULT.to_owned())
        .or_insert_with(|| Declared::Network(Box::new(StackNetwork::Own(own()))));
    networks
}

/// A network without any key: members have IPv6 addresses, which Docker gives only when asked; names are answered with
/// them only when asked, as there.
fn own() -> NetworkSpec {
    NetworkSpec {
        ipv6: true,
        ipv6_names: Some(false),
        ..NetworkSpec::default()
    }
}

/// Those of the declared networks that a service joins.
pub(crate) fn joined(
    declared: BTreeMap<String, Declared>,
    stack: &StackSpec,
) -> BTreeMap<String, StackNetwork> {
    let places = stack.services.values().flat_map(|service| &service.task.networks);
    let names: BTreeSet<&String> = places.map(|place| &place.network).collect();
    let networks = declared.into_iter().filter_map(|(name, network)| match network {
        Declared::Network(network) if names.contains(&name) => Some((name, *network)),
        Declared::Network(_) | Declared::Predefined(_) => None,
    });
    networks.collect()
}

fn read(reader: &mut Reader<'_>, name: &str, field: &Field<'_>) -> Declared {
    let mut spec = own();
    let mut external = None;
    let (mut ipv4, mut ipv6, mut ipv6_option) = (None, None, None);
    let mut shaping: Vec<&str> = Vec::new();
    for (key, value) in reader.entries(field, keys::NETWORK) {
        if !matches!(key, "name" | "external") && !value.node.asks_nothing() {
            shaping.push(key);
        }
        match key {
            "name" => spec.name = reader.text(&value).unwrap_or_default(),
            "external" => external = read_external(reader, &value),
            "driver" => spec.driver = driver(reader, &value),
            "driver_opts" => {
                spec.options = driver_options(reader, &value);
                ipv6_option = families(reader, &mut spec, &value);
            }
            "internal" => spec.internal = reader.boolean(&value).unwrap_or_default(),
            "attachable" => spec.attachable = reader.boolean(&value).unwrap_or_default(),
            "enable_ipv4" => ipv4 = reader.boolean(&value),
            "enable_ipv6" => ipv6 = reader.boolean(&value).map(|wanted| (wanted, value)),
            "ipam" => ipam(reader, &value, &mut spec),
            // labels
            _ => spec.labels = reader.plain_pairs(&value),
        }
    }
    // As in Docker, the keys win over the options of the driver.
    spec.without_ipv4 = ipv4.map_or(spec.without_ipv4, |wanted| !wanted);
    let ipv6 = ipv6.or(ipv6_option);
    let with_v6 = spec.subnets.iter().any(|subnet| subnet.addr().is_ipv6());
    spec.ipv6_names = Some(with_v6 || spec.without_ipv4);
    // On a link of the hosts a range of the cluster's means nothing to the others there.
    spec.ipv6 = with_v6 || spec.without_ipv4 || !spec.driver.is_on_wire();
    if let Some((wanted, value)) = ipv6 {
        spec.ipv6 = wanted;
        spec.ipv6_names = Some(wanted);
        if !wanted && with_v6 {
            reader.note(&value, "the network's IPv6 subnets are not used, as with Docker");
            remove_ipv6(&mut spec);
        }
    }
    let Some(real) = external else {
        return Declared::Network(Box::new(StackNetwork::Own(spec)));
    };
    if let [first, ..] = shaping.as_slice() {
        let message = format!("an external network is used as it is; {first} has no meaning beside external");
        // Docker ignores them all. Without `internal` the services could be less isolated than the file says.
        if spec.internal {
            reader.error(
                field,
                "an external network is used as it is; it cannot be made internal",
            );
        } else {
            reader.note(field, message);
        }
    }
    let real = [real, spec.name].into_iter().find(|name| !name.is_empty());
    let real = real.unwrap_or_else(|| name.to_owned());
    match Predefined::named(&real) {
        Some(predefined) => Declared::Predefined(predefined),
        None => Declared::Network(Box::new(StackNetwork::External(real))),
    }
}

fn remove_ipv6(spec: &mut NetworkSpec) {
    spec.subnets.retain(|subnet| subnet.addr().is_ipv4());
    spec.ip_ranges.retain(|range| range.addr().is_ipv4());
    spec.gateways.retain(IpAddr::is_ipv4);
    spec.aux_addresses.retain(|address, _| address.is_ipv4());
}

/// The name that `external` itself gives, empty for none; `None` if the network is not external.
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
        None | Some("" | "default" | "overlay") => NetworkDriver::Overlay,
        Some("bridge") => NetworkDriver::Bridge,
        Some(name @ ("host" | "none")) => {
            reader.error(
                field,
                format!("not supported: write network_mode: {name} at the service instead"),
            );
            NetworkDriver::Overlay
        }
        Some("macvlan") => NetworkDriver::Macvlan,
        Some("ipvlan") => NetworkDriver::Ipvlan,
        Some(other) => {
            reader.error(
                field,
                format!("expected overlay, bridge, macvlan or ipvlan, found {other:?}"),
            );
            NetworkDriver::Overlay
        }
    }
}

/// The options that are carried out; each other one is reported, also where its value is false.
fn driver_options(reader: &mut Reader<'_>, field: &Field<'_>) -> BTreeMap<String, String> {
    let mut options = BTreeMap::new();
    for (name, inner) in reader.named(field) {
        let rule = keys::rule(keys::NETWORK_OPTIONS, name);
        match rule {
            Some(Rule::Done) => {
                let value = if inner.node.is_null() {
                    Some(String::new())
                } else {
                    reader.text(&inner)
                };
                options.extend(value.map(|value| (name.to_owned(), value)));
            }
            Some(_) if is_default_option(name, &inner) => {}
            Some(Rule::Noted(reason)) => reader.note(&inner, format!("no effect: {reason}")),
            Some(Rule::Ignored(reason)) => reader.warn(&inner, format!("not carried out: {reason}")),
            Some(Rule::Refused(reason)) => reader.error(&inner, format!("not supported: {reason}")),
            None => {
                let known = keys::NETWORK_OPTIONS.iter().map(|(name, _)| *name);
                match nearest(name, known) {
                    Some(meant) => reader.error(
                        &inner,
                        format!("unknown option of a network's driver; did you mean {meant}?"),
                    ),
                    None => reader.warn(&inner, "not carried out: unknown option of a network's driver"),
                }
            }
        }
    }
    options
}

/// Docker's other spelling of `enable_ipv4` and `enable_ipv6`.
fn families<'a>(
    reader: &mut Reader<'_>,
    spec: &mut NetworkSpec,
    field: &Field<'a>,
) -> Option<(bool, Field<'a>)> {
    let mut said = |option: &str| match spec.options.remove(option)?.as_str() {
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
    let ipv6 = said("com.docker.network.enable_ipv6");
    if let Some(wanted) = said("com.docker.network.enable_ipv4") {
        spec.without_ipv4 = !wanted;
    }
    Some((ipv6?, field.clone()))
}

/// Does an option of Docker's bridge spell out its default, which is how every network behaves?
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
                    "not supported: addresses are given by the cluster (driver default)",
                );
            }
            continue;
        }
        for item in reader.list(&inner) {
            read_range(reader, &item, spec);
        }
    }
}

/// One entry of `ipam.config`.
fn read_range(reader: &mut Reader<'_>, item: &Field<'_>, spec: &mut NetworkSpec) {
    let entries = reader.entries(item, keys::IPAM_CONFIG);
    let subnet = entries.iter().find(|(key, _)| *key == "subnet");
    let subnet = subnet.and_then(|(_, field)| read_net(reader, field));
    spec.subnets.extend(subnet);
    for (key, field) in entries.iter().filter(|(key, _)| *key != "subnet") {
        if subnet.is_none() {
            reader.warn(field, "not carried out: the entry names no subnet");
            continue;
        }
        match *key {
            "ip_range" => spec.ip_ranges.extend(read_net(reader, field)),
            "gateway" => spec.gateways.extend(reader.parsed::<IpAddr>(field, ADDRESS)),
            // aux_addresses
            _ => {
                for (name, address) in reader.named(field) {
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
