//! Parses the restart policy, the ports and the networks of a create request.

use super::{host_port, parse_address, parse_port};
use crate::error::ApiError;
use shoal_core::model::syntax::{RestartMode, parse_host_address, parse_port_range};
use shoal_core::model::{
    Addresses, ContainerSpec, INGRESS, NetworkMode, NetworkUse, PublishedPort, RestartPolicy, ServiceSpec,
};
use shoal_docker_json::{Fields, network::read_driver_options};
use std::collections::BTreeMap;

/// `HostConfig` settings that are not part of the spec.
#[derive(Clone, Debug)]
pub(super) struct HostOptions {
    pub(super) unless_stopped: bool,
    /// Links on the default network, as (alias, target container).
    pub(super) links: Vec<(String, String)>,
}

pub(super) fn apply(
    mut fields: Fields,
    endpoints: Fields,
    container: &mut ContainerSpec,
    spec: &mut ServiceSpec,
) -> Result<HostOptions, ApiError> {
    let unless_stopped = restart(&mut fields.object("RestartPolicy")?, &mut spec.task.restart)?;
    ports(&mut fields, &mut spec.ports)?;
    let links = networks(&mut fields, endpoints, container, spec)?;
    Ok(HostOptions {
        unless_stopped,
        links,
    })
}

/// Parses a restart policy into `policy` and returns whether it is `unless-stopped`.
pub(crate) fn restart(fields: &mut Fields, policy: &mut RestartPolicy) -> Result<bool, ApiError> {
    let name: String = fields.take("Name")?;
    let mode = RestartMode::from_name(if name.is_empty() { "no" } else { &name })
        .ok_or_else(|| ApiError::bad_request(format!("invalid restart policy '{name}'")))?;
    policy.condition = mode.condition();
    let max_retries: i64 = fields.take("MaximumRetryCount")?;
    policy.max_attempts = u32::try_from(max_retries)
        .ok()
        .filter(|max_retries| *max_retries > 0);
    fields.clone().finish()?;
    Ok(mode == RestartMode::UnlessStopped)
}

fn ports(fields: &mut Fields, ports: &mut Vec<PublishedPort>) -> Result<(), ApiError> {
    let path = fields.path("PortBindings");
    let bindings: BTreeMap<String, Option<Vec<BTreeMap<String, String>>>> = fields.take("PortBindings")?;
    for (text, host_bindings) in bindings {
        let (target, protocol) = parse_port(&text)?;
        for binding in host_bindings.unwrap_or_default() {
            let get = |name: &str| binding.get(name).map(String::as_str).unwrap_or_default();
            let (first, last) = parse_host_ports(get("HostPort")).ok_or_else(|| {
                ApiError::bad_request(format!("{path}: expected a port or a range, found {binding:?}"))
            })?;
            let address = get("HostIp");
            let invalid =
                |_error| ApiError::bad_request(format!("{path}: expected an address, found {address:?}"));
            // `parse_host_address` takes a wildcard for both IP families, and Docker for its own.
            let wildcard = address.trim_matches(['[', ']']).parse().ok();
            let port = PublishedPort {
                published: first,
                published_last: last,
                host_ip: parse_host_address(address).map_err(invalid)?.or(wildcard),
                ..host_port(target, protocol)
            };
            add_port(ports, port);
        }
    }
    Ok(())
}

/// Adds a port. Bindings of one host port on `0.0.0.0` and on `::` become one port for both IP families.
fn add_port(ports: &mut Vec<PublishedPort>, port: PublishedPort) {
    let on_all = |port: PublishedPort| PublishedPort {
        host_ip: port.host_ip.filter(|address| !address.is_unspecified()),
        ..port
    };
    if port.published == 0 {
        ports.push(port);
        return;
    }
    match ports.iter_mut().find(|other| on_all(**other) == on_all(port)) {
        Some(other) if *other == port => {}
        Some(other) => other.host_ip = None,
        None => ports.push(port),
    }
}

/// Parses `8080` or `8000-8010` into (first, last). `last` is 0 for a single port.
fn parse_host_ports(text: &str) -> Option<(u16, u16)> {
    let (first, last) = parse_port_range(if text.is_empty() { "0" } else { text })?.into_inner();
    Some((first, if last == first { 0 } else { last }))
}

/// Attaches the container to its networks and returns its links on the default network.
fn networks(
    fields: &mut Fields,
    mut endpoints: Fields,
    container: &mut ContainerSpec,
    spec: &mut ServiceSpec,
) -> Result<Vec<(String, String)>, ApiError> {
    let mode: String = fields.take("NetworkMode")?;
    let links: Vec<String> = fields.take("Links")?;
    let mut links: Vec<(String, String)> = links.iter().map(|text| parse_link(text)).collect();
    let mut configs: BTreeMap<String, serde_json::Value> = endpoints.take("EndpointsConfig")?;
    endpoints.finish()?;
    let names_default = configs.contains_key("default") || configs.contains_key("bridge");
    // The `NetworkMode` network comes first, because the first network provides egress.
    let primary = configs.remove(&mode).unwrap_or_default();
    match mode.as_str() {
        "host" => container.network = NetworkMode::Host,
        "none" => container.network = NetworkMode::None,
        "" | "default" | "bridge" => {
            let others = ["default", "bridge"].map(|name| configs.remove(name).unwrap_or_default());
            for config in [primary].into_iter().chain(others) {
                let attachment = endpoint("bridge", config)?;
                container.mac_address = container.mac_address.or(attachment.mac_address);
                links.extend(attachment.links);
            }
        }
        other => match other.strip_prefix("container:") {
            Some(other) => {
                container.network = NetworkMode::Service;
                container.network_service = Some(other.to_owned());
            }
            None => {
                let mut attachment = endpoint(other, primary)?;
                attachment.links.append(&mut links);
                spec.task.networks.push(attachment);
            }
        },
    }
    if !links.is_empty() && container.network != NetworkMode::Networks {
        return Err(ApiError::bad_request(format!(
            "conflicting options: links cannot be used with network mode {mode}"
        )));
    }
    for (name, config) in configs {
        if !matches!(name.as_str(), "default" | "bridge" | "host" | "none") {
            spec.task.networks.push(endpoint(&name, config)?);
        }
    }
    if names_default && !spec.task.networks.is_empty() {
        let is_primary = matches!(mode.as_str(), "" | "default" | "bridge");
        let index = if is_primary { 0 } else { spec.task.networks.len() };
        spec.task
            .networks
            .insert(index, endpoint(INGRESS, serde_json::Value::Null)?);
    }
    Ok(links)
}

/// Parses a container's endpoint settings for one network.
pub(crate) fn endpoint(network: &str, config: serde_json::Value) -> Result<NetworkUse, ApiError> {
    let path = format!("EndpointsConfig.{network}");
    let mut fields = Fields::new(path.clone(), config)?;
    // Read-only fields that clients copy from an inspection.
    fields.ignore(&[
        "DNSNames",
        "EndpointID",
        "Gateway",
        "GlobalIPv6Address",
        "GlobalIPv6PrefixLen",
        "IPAddress",
        "IPPrefixLen",
        "IPv6Gateway",
        "NetworkID",
    ]);
    let options = read_driver_options(&mut fields)?;
    let mut ipam = fields.object("IPAMConfig")?;
    let addresses = Addresses {
        v4: parse_address(&ipam.take::<String>("IPv4Address")?, &path)?,
        v6: parse_address(&ipam.take::<String>("IPv6Address")?, &path)?,
    };
    if network == "bridge" && addresses != Addresses::default() {
        return Err(ApiError::bad_request(
            "user specified IP address is supported on user defined networks only",
        ));
    }
    let attachment = NetworkUse {
        network: network.to_owned(),
        aliases: fields.take("Aliases")?,
        addresses,
        mac_address: parse_address(&fields.take::<String>("MacAddress")?, &path)?,
        links: fields
            .take::<Vec<String>>("Links")?
            .iter()
            .map(|text| parse_link(text))
            .collect(),
        options,
    };
    ipam.finish()?;
    fields.finish()?;
    Ok(attachment)
}

/// Parses `CONTAINER[:ALIAS]` into (alias, container). An inspection writes `/CONTAINER:/PARENT/ALIAS`.
fn parse_link(text: &str) -> (String, String) {
    let (target, name) = text.split_once(':').unwrap_or((text, text));
    let name = name.rsplit('/').next().unwrap_or(name);
    (name.to_owned(), target.trim_start_matches('/').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_of_both_families_become_one_port() {
        let addresses = |given: &[(&str, u16)]| {
            let mut ports = Vec::new();
            for (address, published) in given {
                let port = PublishedPort {
                    published: *published,
                    host_ip: address.parse().ok(),
                    ..host_port(80, shoal_core::model::Protocol::Tcp)
                };
                add_port(&mut ports, port);
            }
            let texts = ports
                .iter()
                .map(|port| port.host_ip.map_or("all".to_owned(), |ip| ip.to_string()));
            texts.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(addresses(&[("0.0.0.0", 81), ("0.0.0.0", 81)]), "0.0.0.0");
        assert_eq!(addresses(&[("0.0.0.0", 81), ("::1", 82), ("::", 81)]), "all ::1");
        assert_eq!(addresses(&[("0.0.0.0", 0), ("::", 0)]), "0.0.0.0 ::");
    }
}
