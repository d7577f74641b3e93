//! `/networks`: the cluster's networks, plus the predefined `bridge`, `host` and `none`.
//!
//! All of Shoal's networks are cluster objects. Those with the `bridge` driver connect only containers on the
//! same node.

use crate::{
    calls::{App, Call, served},
    containers,
    error::ApiError,
    fields::Fields,
    implicit_cluster,
    request::Request,
    response::{HttpResponse, created, empty, json},
    shoald::request_id,
    stacks,
    time::{self, rfc3339},
};
use http::StatusCode;
use ipnet::IpNet;
use serde_json::{Value, json};
use shoal_api::v1::{self, NetworkDriver};
use std::{collections::BTreeMap, net::IpAddr};

pub(crate) const CALLS: &[Call] = &[
    served!("GET", "/networks", ["filters"], "lists networks", list),
    served!(
        "POST",
        "/networks/create",
        [],
        "creates a network; a gateway address is reserved but not used",
        create
    ),
    served!(
        "GET",
        "/networks/{name}",
        ["verbose", "scope"],
        "inspects a network",
        inspect
    ),
    served!(
        "DELETE",
        "/networks/{name}",
        [],
        "removes a network that is not in use",
        remove
    ),
    served!(
        "POST",
        "/networks/prune",
        ["filters"],
        "removes unused networks",
        prune
    ),
];

/// Predefined networks and their drivers. Their names are also their ids. `bridge` is the default network,
/// which Shoal calls `ingress`.
const PREDEFINED: [(&str, &str); 3] = [("bridge", "bridge"), ("host", "host"), ("none", "null")];

/// Lists the cluster's networks. Returns none if no manager is available.
pub(crate) async fn all(app: &App) -> Result<Vec<v1::NetworkSummary>, ApiError> {
    let listed = app
        .shoald
        .control()
        .list_networks(v1::ListNetworksRequest::default())
        .await;
    let mut batches = match listed {
        Ok(batches) => batches.into_inner(),
        Err(status) if status.code() == tonic::Code::Unavailable => return Ok(Vec::new()),
        Err(status) => return Err(status.into()),
    };
    let mut networks = Vec::new();
    while let Some(batch) = batches.message().await? {
        networks.extend(batch.networks);
    }
    networks.retain(|summary| {
        summary
            .network
            .as_ref()
            .is_some_and(|network| !network.status.as_ref().is_some_and(|status| status.removed))
    });
    Ok(networks)
}

async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    let dangling = filters.flag("dangling")?;
    let predefined = PREDEFINED
        .iter()
        .map(|(name, driver)| (predefined_json(name, driver), false));
    let networks = all(&app).await?;
    let cluster_networks = networks
        .iter()
        .map(|summary| (details(summary), is_unused(summary)));
    let matching = predefined.chain(cluster_networks).filter(|(network, unused)| {
        let text = |key: &str| network[key].as_str().unwrap_or_default();
        let is_predefined = network["Id"] == network["Name"] || network["Ingress"] == true;
        let labels: BTreeMap<String, String> =
            serde_json::from_value(network["Labels"].clone()).unwrap_or_default();
        dangling.is_none_or(|dangling| dangling == *unused)
            && filters.any("driver", |driver| driver == text("Driver"))
            && filters.any("id", |id| text("Id").starts_with(id))
            && filters.any("name", |part| text("Name").contains(part))
            && filters.any("scope", |scope| scope == text("Scope"))
            && filters.any("type", |kind| is_predefined == (kind == "builtin"))
            && filters.labels(&labels)
    });
    Ok(json(&matching.map(|(network, _)| network).collect()))
}

fn is_unused(summary: &v1::NetworkSummary) -> bool {
    let spec = summary.network.as_ref().and_then(|network| network.spec.as_ref());
    summary.services == 0
        && summary.tasks == 0
        && summary.stack_name.is_empty()
        && !spec.is_some_and(|spec| spec.ingress)
}

fn predefined_json(name: &str, driver: &str) -> Value {
    json!({
        "Name": name, "Id": name, "Created": time::NEVER, "Scope": "local", "Driver": driver, "EnableIPv6": false,
        "IPAM": {"Driver": "default", "Options": null, "Config": null},
        "Internal": false, "Attachable": false, "Ingress": false, "ConfigFrom": {"Network": ""}, "ConfigOnly": false,
        "Containers": {}, "Options": {}, "Labels": {},
    })
}

pub(crate) fn driver_name(driver: NetworkDriver) -> &'static str {
    match driver {
        NetworkDriver::Bridge => "bridge",
        NetworkDriver::Macvlan => "macvlan",
        NetworkDriver::Ipvlan => "ipvlan",
        NetworkDriver::Overlay | NetworkDriver::Unspecified => "overlay",
    }
}

pub(crate) fn scope(driver: NetworkDriver) -> &'static str {
    match driver {
        NetworkDriver::Bridge => "local",
        NetworkDriver::Overlay
        | NetworkDriver::Macvlan
        | NetworkDriver::Ipvlan
        | NetworkDriver::Unspecified => "swarm",
    }
}

pub(crate) fn details(summary: &v1::NetworkSummary) -> Value {
    let network = summary.network.clone().unwrap_or_default();
    let spec = network.spec.clone().unwrap_or_default();
    let status = network.status.clone().unwrap_or_default();
    // Containers get IPv6 addresses anyway, but the subnet is shown only if IPv6 was requested.
    let v6 = status.v6.as_ref().filter(|_| spec.ipv6_names != Some(false));
    let subnets = status.v4.iter().chain(v6).chain(&status.more);
    let config: Vec<Value> = subnets.map(|subnet| config(&spec, subnet)).collect();
    let labels = stacks::with_stack_label(spec.labels.clone().into_iter().collect(), &summary.stack_name);
    json!({
        "Name": spec.name,
        "Id": network.id,
        "Created": rfc3339(network.meta.unwrap_or_default().created_at),
        "Scope": scope(spec.driver()),
        "Driver": driver_name(spec.driver()),
        "EnableIPv4": status.v4.is_some(),
        "EnableIPv6": v6.is_some(),
        "IPAM": {"Driver": "default", "Options": null, "Config": config},
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
        "ConfigFrom": {"Network": spec.config_from()},
        "ConfigOnly": spec.config_only,
        "Containers": {},
        "Options": spec.options,
        "Labels": labels,
    })
}

/// Returns the IPAM config of a subnet, with the user's range, gateway and auxiliary addresses.
fn config(spec: &v1::NetworkSpec, subnet: &str) -> Value {
    let is_inside = |text: &str| {
        let address = text.split('/').next().and_then(|address| address.parse().ok());
        let subnet = subnet.parse::<IpNet>().ok();
        subnet
            .zip(address)
            .is_some_and(|(subnet, address)| subnet.contains::<&IpAddr>(&address))
    };
    let mut entry = json!({ "Subnet": subnet });
    if let Some(range) = spec.ip_ranges.iter().find(|range| is_inside(range)) {
        entry["IPRange"] = range.clone().into();
    }
    if let Some(gateway) = spec.gateways.iter().find(|gateway| is_inside(gateway)) {
        entry["Gateway"] = gateway.clone().into();
    }
    for (address, name) in spec
        .aux_addresses
        .iter()
        .filter(|(address, _)| is_inside(address))
    {
        entry["AuxiliaryAddresses"][name] = address.clone().into();
    }
    entry
}

async fn create(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let spec = parse_spec(request.fields().await?)?;
    implicit_cluster::ensure(&app).await?;
    let rpc = v1::CreateNetworkRequest {
        spec: Some(spec),
        request_id: request_id(),
    };
    let response = app.shoald.control().create_network(rpc).await?.into_inner();
    Ok(created(
        &json!({"Id": response.id, "Warning": response.warnings.join("\n")}),
    ))
}

fn parse_spec(mut fields: Fields) -> Result<v1::NetworkSpec, ApiError> {
    let driver = match fields.take::<String>("Driver")?.as_str() {
        "" | "bridge" => NetworkDriver::Bridge,
        "overlay" => NetworkDriver::Overlay,
        "macvlan" => NetworkDriver::Macvlan,
        "ipvlan" => NetworkDriver::Ipvlan,
        other => return Err(ApiError::unsupported(format!("the network driver {other:?}"))),
    };
    let mut ipam = fields.object("IPAM")?;
    ipam.expect("Driver", &["default"])?;
    let mut spec = v1::NetworkSpec::default();
    for mut config in ipam.objects("Config")? {
        let subnet: String = config.take("Subnet")?;
        let range: String = config.take("IPRange")?;
        let gateway: String = config.take("Gateway")?;
        let aux_addresses: BTreeMap<String, String> = config.take("AuxiliaryAddresses")?;
        config.finish()?;
        let given = |text: &String| !text.is_empty();
        // Ignore a gateway without a subnet, since the subnet has yet to be allocated.
        let gateway = Some(gateway).filter(|gateway| given(gateway) && given(&subnet));
        spec.gateways.extend(gateway);
        spec.ip_ranges.extend(Some(range).filter(given));
        spec.subnets.extend(Some(subnet).filter(given));
        spec.aux_addresses
            .extend(aux_addresses.into_iter().map(|(name, address)| (address, name)));
    }
    ipam.finish()?;
    fields.ignore(&["CheckDuplicate", "Scope"]);
    let mut from = fields.object("ConfigFrom")?;
    let config_from: String = from.take("Network")?;
    from.finish()?;
    let has_v6 = spec.subnets.iter().any(|subnet| subnet.contains(':'));
    let v6 = fields.take_optional::<bool>("EnableIPv6")?.unwrap_or(has_v6);
    let without_ipv4 = fields.take_optional::<bool>("EnableIPv4")? == Some(false);
    let spec = v1::NetworkSpec {
        name: fields.take("Name")?,
        labels: fields.take("Labels")?,
        driver: driver.into(),
        internal: fields.take("Internal")?,
        attachable: fields.take("Attachable")?,
        // As with `shoal network create`, IPv6 addresses are always allocated, but DNS returns them only on
        // request. macvlan and ipvlan networks get them only on request.
        ipv6: v6 || without_ipv4 || !matches!(driver, NetworkDriver::Macvlan | NetworkDriver::Ipvlan),
        ipv6_names: Some(v6 || without_ipv4),
        without_ipv4,
        options: fields.take("Options")?,
        config_only: fields.take("ConfigOnly")?,
        config_from: Some(config_from).filter(|name| !name.is_empty()),
        ingress: fields.take("Ingress")?,
        ..spec
    };
    fields.finish()?;
    Ok(spec)
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let name = request.name();
    let is_in_scope = |network: &Value| {
        let scope = request.text("scope");
        match scope.is_empty() || network["Scope"] == scope {
            true => Ok(()),
            false => Err(ApiError::not_found(format!(
                "network {name} not found in scope {scope}"
            ))),
        }
    };
    if let Some((name, driver)) = PREDEFINED.iter().find(|(entry, _)| *entry == name) {
        let mut network = predefined_json(name, driver);
        is_in_scope(&network)?;
        if *name == "bridge" {
            network["Containers"] = containers::in_default_network(&app).await?;
        }
        return Ok(json(&network));
    }
    let mut control = app.shoald.control();
    let rpc = v1::GetNetworkRequest {
        reference: name.clone(),
    };
    let response = control.get_network(rpc).await?.into_inner();
    let mut network = details(&response.network.unwrap_or_default());
    is_in_scope(&network)?;
    let entry = containers::list_standalone(&app).await?;
    let rpc = v1::ListTasksRequest {
        network: name,
        node: "self".to_owned(),
        current_only: true,
        ..v1::ListTasksRequest::default()
    };
    let mut batches = control.list_tasks(rpc).await?.into_inner();
    while let Some(batch) = batches.message().await? {
        for summary in batch.tasks {
            if let Some((container, endpoint)) = task_endpoint(&summary, &network, &entry) {
                network["Containers"][container] = endpoint;
            }
        }
    }
    if request.flag("verbose") {
        network["Services"] = response.services.iter().map(service).collect();
    }
    Ok(json(&network))
}

/// Returns the container id and endpoint of a task in the network, if it has one.
fn task_endpoint(
    summary: &v1::TaskSummary,
    network: &Value,
    standalone: &[v1::OwnContainer],
) -> Option<(String, Value)> {
    let task = summary.task.as_ref()?;
    let is_match = |standalone: &&v1::OwnContainer| {
        standalone
            .task
            .as_ref()
            .is_some_and(|standalone| standalone.id == task.id)
    };
    let standalone = standalone.iter().find(is_match);
    let status = task.status.as_ref()?;
    if status.state() > v1::TaskState::Running {
        return None;
    }
    let container = match standalone {
        Some(standalone) => standalone.id.clone(),
        None => status.container.clone()?,
    };
    let id = network["Id"].as_str()?;
    let attachment = task
        .attachments
        .iter()
        .find(|attachment| attachment.network == id)?;
    let addresses = addresses(attachment.addresses.as_ref(), network);
    let address = |is_v6: bool| addresses.iter().find(|address| address.contains(':') == is_v6);
    let endpoint = json!({
        "Name": if standalone.is_some() { summary.service_name.clone() } else { crate::tasks::name(summary) },
        "EndpointID": "", "MacAddress": "",
        "IPv4Address": address(false).cloned().unwrap_or_default(),
        "IPv6Address": address(true).cloned().unwrap_or_default(),
    });
    Some((container, endpoint))
}

/// Returns addresses in CIDR notation, which clients require. Omits families for which the network shows no
/// subnet: a client using such an address would not reach an IPv4-only process.
pub(crate) fn addresses(addresses: Option<&v1::Addresses>, network: &Value) -> Vec<String> {
    let Some(addresses) = addresses else {
        return Vec::new();
    };
    let v4 = addresses
        .v4
        .map(|octets| std::net::Ipv4Addr::from(octets).to_string());
    let v6 = addresses
        .v6
        .as_ref()
        .and_then(|octets| <[u8; 16]>::try_from(octets.as_slice()).ok());
    let v6 = v6.map(|octets| std::net::Ipv6Addr::from(octets).to_string());
    let subnets = network["IPAM"]["Config"].as_array().into_iter().flatten();
    let subnets: Vec<&str> = subnets.filter_map(|config| config["Subnet"].as_str()).collect();
    let with_length = |address: String| {
        let same = |subnet: &&&str| subnet.contains(':') == address.contains(':');
        let length = subnets.iter().find(same)?.split('/').nth(1)?;
        Some(format!("{address}/{length}"))
    };
    v4.into_iter().chain(v6).filter_map(with_length).collect()
}

fn service(service: &v1::NetworkService) -> (String, Value) {
    let vip = service.vip.as_ref().and_then(|vip| vip.v4);
    let vip = vip.map(|octets| std::net::Ipv4Addr::from(octets).to_string());
    (
        service.name.clone(),
        json!({"VIP": vip.unwrap_or_default(), "Ports": [], "LocalLBIndex": 0, "Tasks": []}),
    )
}

async fn remove(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    if PREDEFINED
        .iter()
        .any(|(predefined_name, _)| *predefined_name == reference)
    {
        let message = format!("{reference} is a pre-defined network and cannot be removed");
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    let mut control = app.shoald.control();
    let rpc = v1::GetNetworkRequest { reference };
    let summary = control
        .get_network(rpc)
        .await?
        .into_inner()
        .network
        .unwrap_or_default();
    let rpc = v1::RemoveNetworkRequest {
        reference: summary.network.unwrap_or_default().id,
        request_id: request_id(),
    };
    control.remove_network(rpc).await?;
    stacks::remove_if_empty(&app, &summary.stack_name).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

async fn prune(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["label", "label!", "until"])?;
    let until = filters.values("until").first();
    let until = until.map(|text| time::parse("until", text)).transpose()?;
    let mut removed = Vec::new();
    for summary in all(&app).await? {
        let network = summary.network.clone().unwrap_or_default();
        let spec = network.spec.unwrap_or_default();
        let is_older = until.is_none_or(|until| network.meta.unwrap_or_default().created_at < until);
        if !is_unused(&summary)
            || !is_older
            || !filters.labels(&spec.labels)
            || filters.excluded(&spec.labels)
        {
            continue;
        }
        let rpc = v1::RemoveNetworkRequest {
            reference: network.id,
            request_id: request_id(),
        };
        // Fails for a network that came into use in the meantime, which is kept.
        if app.shoald.control().remove_network(rpc).await.is_ok() {
            removed.push(spec.name);
        }
    }
    Ok(json(&json!({ "NetworksDeleted": removed })))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec_of(body: Value) -> Result<v1::NetworkSpec, ApiError> {
        parse_spec(Fields::new("", body).unwrap())
    }

    #[test]
    fn parses_create_request() {
        let body = json!({
            "Driver": "bridge", "Scope": "", "IPAM": {"Driver": "default", "Options": {}, "Config": [{"Subnet": "10.9.0.0/24"}]},
            "Internal": true, "Attachable": false, "Ingress": false, "ConfigOnly": false, "ConfigFrom": null,
            "Options": {}, "Labels": {"a": "b"}, "Name": "n1",
        });
        let spec = spec_of(body).unwrap();
        assert_eq!(
            (spec.name.as_str(), spec.driver(), spec.internal),
            ("n1", NetworkDriver::Bridge, true)
        );
        assert_eq!(spec.subnets, ["10.9.0.0/24"]);
        assert_eq!(
            spec_of(json!({"Driver": "weave"})).unwrap_err().message,
            "the network driver \"weave\" is not supported by Shoal"
        );
    }

    #[test]
    fn ipam_config_round_trips() {
        let full = json!({
            "Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25", "Gateway": "10.9.0.1",
            "AuxiliaryAddresses": {"router": "10.9.0.2"},
        });
        let other = json!({"Subnet": "10.10.0.0/24"});
        let spec = spec_of(json!({"Name": "a", "IPAM": {"Config": [full, other]}})).unwrap();
        assert_eq!(config(&spec, &spec.subnets[0]), full);
        assert_eq!(config(&spec, &spec.subnets[1]), other);
        let v6 = spec_of(json!({"Name": "a", "EnableIPv4": false})).unwrap();
        assert!(v6.without_ipv4 && v6.ipv6_names == Some(true));
    }

    #[test]
    fn addresses_have_the_prefix_of_their_network() {
        let network = json!({"IPAM": {"Config": [{"Subnet": "10.0.4.0/22"}, {"Subnet": "fd00::/64"}]}});
        let given = v1::Addresses {
            v4: Some(u32::from(std::net::Ipv4Addr::new(10, 0, 4, 2))),
            v6: Some(std::net::Ipv6Addr::LOCALHOST.octets().to_vec()),
        };
        assert_eq!(addresses(Some(&given), &network), ["10.0.4.2/22", "::1/64"]);
        let network = json!({"IPAM": {"Config": [{"Subnet": "10.0.4.0/22"}]}});
        assert_eq!(addresses(Some(&given), &network), ["10.0.4.2/22"]);
    }
}
