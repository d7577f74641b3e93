//! A network, with its IP address management (IPAM) settings.

mod ipam;

use crate::{
    Dialect, Fields, NEVER, ReadError,
    value::{extend, non_default, object_header, omit_empty},
};
use ipnet::IpNet;
use serde_json::{Value, json};
use shoal_core::model::{Addresses, Network, NetworkDriver, NetworkSpec, STACK_LABEL};
use std::{collections::BTreeMap, net::IpAddr};

/// The scope of networks that services can use.
pub const SWARM_SCOPE: &str = "swarm";

/// Writes a network. `stack` is the name of its stack, or empty.
pub fn write(network: &Network, stack: &str, dialect: Dialect) -> Value {
    let spec = &network.spec;
    let mut object = json!({
        "Name": spec.name,
        "Id": network.id,
        "Created": dialect.time(network.meta.created_at),
        "Scope": shown_scope(spec, dialect),
        "Driver": spec.driver.name(),
        "EnableIPv4": network.status.v4.is_some(),
        "EnableIPv6": shown_v6(network, dialect).is_some(),
        "IPAM": {"Driver": "default", "Config": ipam::write_configs(network, dialect)},
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
        "ConfigFrom": {"Network": spec.config_from.as_deref().unwrap_or_default()},
        "ConfigOnly": spec.config_only,
        "Options": spec.options,
        "Labels": dialect.labels(&spec.labels, stack),
    });
    match dialect {
        Dialect::Engine => {
            object["IPAM"]["Options"] = create_request(spec)["Options"].clone();
            object["Containers"] = json!({});
        }
        Dialect::Shoal => {
            object["Encrypted"] = json!(spec.is_encrypted());
            object["NodeOptions"] = json!(spec.node_options);
            object["Stack"] = json!(non_default(stack));
            if let Some(node) = &spec.node {
                object["Node"] = json!(node);
            }
        }
    }
    object
}

/// Reads the body of a request to create a network.
pub fn read_spec(mut fields: Fields) -> Result<NetworkSpec, ReadError> {
    let driver = match fields.take_non_zero::<String>("Driver")? {
        None => NetworkDriver::Bridge,
        Some(name) => NetworkDriver::from_name(&name)
            .ok_or_else(|| ReadError::Unsupported(format!("the network driver {name:?}")))?,
    };
    let (ipam, mut sent) = ipam::read(fields.object("IPAM")?)?;
    let has_v6_subnet = ipam.subnets.iter().any(|subnet| subnet.addr().is_ipv6());
    let without_ipv4 = fields.take_optional("EnableIPv4")? == Some(false);
    let wants_v6 = fields.take_optional("EnableIPv6")?.unwrap_or(has_v6_subnet) || without_ipv4;
    let mut config_from = fields.object("ConfigFrom")?;
    fields.ignore(&["CheckDuplicate"]);
    sent["Scope"] = fields.take::<String>("Scope")?.into();
    let spec = NetworkSpec {
        name: fields.take("Name")?,
        driver,
        without_ipv4,
        // As with `shoal network create`, IPv6 addresses are always allocated, but DNS returns them only if
        // the user enabled IPv6. On macvlan and ipvlan networks they are also allocated only in that case.
        ipv6: wants_v6 || !driver.is_underlay(),
        ipv6_names: Some(wants_v6),
        subnets: ipam.subnets,
        ip_ranges: ipam.ip_ranges,
        gateways: ipam.gateways,
        aux_addresses: ipam.aux_addresses,
        internal: fields.take("Internal")?,
        attachable: fields.take("Attachable")?,
        ingress: fields.take("Ingress")?,
        config_from: config_from.take_non_zero("Network")?,
        config_only: fields.take("ConfigOnly")?,
        options: fields.take("Options")?,
        labels: fields.take("Labels")?,
        host_gateways: !driver.is_underlay(),
        created_with: if crate::is_non_zero(&sent) {
            omit_empty(sent).to_string()
        } else {
            String::new()
        },
        ..NetworkSpec::default()
    };
    config_from.finish()?;
    fields.finish()?;
    Ok(spec)
}

/// Reads the `DriverOpts` of an attachment. Docker stores unknown options without acting on them, so only its
/// own are rejected.
pub fn read_driver_options(fields: &mut Fields) -> Result<BTreeMap<String, String>, ReadError> {
    let options: BTreeMap<String, String> = fields.take("DriverOpts")?;
    match options
        .keys()
        .find(|name| name.starts_with("com.docker.network."))
    {
        Some(name) => Err(fields.unsupported("DriverOpts", name)),
        None => Ok(options),
    }
}

/// Returns whether a network that a Docker client creates belongs to the client's node.
pub fn belongs_to_node(spec: &NetworkSpec) -> bool {
    let is_shared = spec.config_only || spec.config_from.is_some() || spec.labels.contains_key(STACK_LABEL);
    spec.driver == NetworkDriver::Bridge && !is_shared && shown_scope(spec, Dialect::Engine) != SWARM_SCOPE
}

/// Writes one of Docker's predefined networks, such as `host`. Its name is also its ID.
pub fn write_predefined(name: &str, driver: &str) -> Value {
    json!({
        "Name": name, "Id": name, "Created": NEVER, "Scope": "local", "Driver": driver, "EnableIPv6": false,
        "IPAM": {"Driver": "default", "Options": null, "Config": null},
        "Internal": false, "Attachable": false, "Ingress": false, "ConfigFrom": {"Network": ""}, "ConfigOnly": false,
        "Containers": {}, "Options": {}, "Labels": {},
    })
}

/// Returns whether a driver's networks are local to a node or span nodes.
pub fn scope(driver: NetworkDriver, dialect: Dialect) -> &'static str {
    match (driver, dialect) {
        (NetworkDriver::Bridge, _) => "local",
        (_, Dialect::Engine) => SWARM_SCOPE,
        (_, Dialect::Shoal) => "cluster",
    }
}

/// Returns addresses in CIDR notation, which Docker's clients require. Omits families for which the network
/// shows no subnet: a client using such an address would not reach an IPv4-only process.
pub fn cidr_addresses(addresses: Addresses, network: &Network) -> Vec<String> {
    let with_prefix = |address: IpAddr| {
        let subnets = shown_subnets(network, Dialect::Engine);
        let of_family = subnets.filter(|subnet| subnet.addr().is_ipv6() == address.is_ipv6());
        let subnet = of_family.min_by_key(|subnet| !subnet.contains(&address))?;
        Some(format!("{address}/{}", subnet.prefix_len()))
    };
    addresses.iter().filter_map(with_prefix).collect()
}

/// Writes a network as a Swarm object, the format that Docker uses inside a task's `NetworksAttachments`.
pub(crate) fn write_swarm_object(network: &Network, stack: &str) -> Value {
    let spec = &network.spec;
    let dialect = Dialect::Engine;
    let driver = json!({"Name": spec.driver.name()});
    let more = json!({
        "Spec": {
            "Name": spec.name, "Labels": dialect.labels(&spec.labels, stack), "DriverConfiguration": driver,
            "Attachable": spec.attachable, "Ingress": spec.ingress, "Scope": shown_scope(spec, dialect),
        },
        "DriverState": driver,
        "IPAMOptions": {"Driver": {"Name": "default"}, "Configs": ipam::write_configs(network, dialect)},
    });
    extend(object_header(network.id.as_str(), &network.meta, dialect), more)
}

/// Returns the stored parts of the create request: `Scope`, and the `Config` and `Options` of `IPAM`.
fn create_request(spec: &NetworkSpec) -> Value {
    serde_json::from_str(&spec.created_with).unwrap_or_default()
}

fn shown_scope(spec: &NetworkSpec, dialect: Dialect) -> &'static str {
    if dialect == Dialect::Engine && create_request(spec)["Scope"] == SWARM_SCOPE {
        SWARM_SCOPE
    } else {
        scope(spec.driver, dialect)
    }
}

/// Returns the IPv6 subnet to show. Docker's clients see it only if they requested IPv6, although containers
/// get IPv6 addresses either way.
fn shown_v6(network: &Network, dialect: Dialect) -> Option<IpNet> {
    let is_hidden = dialect == Dialect::Engine && network.spec.ipv6_names == Some(false);
    if is_hidden {
        return None;
    }
    network.status.v6.map(IpNet::V6)
}

fn shown_subnets(network: &Network, dialect: Dialect) -> impl Iterator<Item = IpNet> {
    let primary = network
        .status
        .v4
        .map(IpNet::V4)
        .into_iter()
        .chain(shown_v6(network, dialect));
    primary.chain(network.status.more.iter().copied())
}
