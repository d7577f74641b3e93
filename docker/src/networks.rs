//! `/networks`: the cluster's, and `bridge`, `host` and `none`, which every node has.
//!
//! Shoal's networks belong to the cluster whatever their driver; those of the driver `bridge` join containers of one node.

use crate::{
    alone,
    answer::{Answer, created, empty, json},
    calls::{App, Call, served},
    containers,
    fields::Fields,
    refusal::Refusal,
    request::Request,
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
        "creates a network; the address of a gateway is left unused",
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

/// Those that are not the cluster's, with their drivers. Their names are their ids. Containers that name no network are in
/// `bridge`, which Shoal's users know as `ingress`.
const NODES_OWN: [(&str, &str); 3] = [("bridge", "bridge"), ("host", "host"), ("none", "null")];

/// The networks of the cluster; none on a node that is no manager.
pub(crate) async fn all(app: &App) -> Result<Vec<v1::NetworkSummary>, Refusal> {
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

async fn list(app: App, request: Request) -> Result<Answer, Refusal> {
    let filters = request.filters(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    let dangling = filters.flag("dangling")?;
    let own = NODES_OWN
        .iter()
        .map(|(name, driver)| (nodes_own(name, driver), false));
    let networks = all(&app).await?;
    let clusters = networks
        .iter()
        .map(|summary| (details(summary), is_unused(summary)));
    let found = own.chain(clusters).filter(|(network, unused)| {
        let text = |key: &str| network[key].as_str().unwrap_or_default();
        let is_own = network["Id"] == network["Name"] || network["Ingress"] == true;
        let labels: BTreeMap<String, String> =
            serde_json::from_value(network["Labels"].clone()).unwrap_or_default();
        dangling.is_none_or(|dangling| dangling == *unused)
            && filters.any("driver", |driver| driver == text("Driver"))
            && filters.any("id", |id| text("Id").starts_with(id))
            && filters.any("name", |part| text("Name").contains(part))
            && filters.any("scope", |scope| scope == text("Scope"))
            && filters.any("type", |kind| is_own == (kind == "builtin"))
            && filters.labels(&labels)
    });
    Ok(json(&found.map(|(network, _)| network).collect()))
}

fn is_unused(summary: &v1::NetworkSummary) -> bool {
    let spec = summary.network.as_ref().and_then(|network| network.spec.as_ref());
    summary.services == 0
        && summary.tasks == 0
        && summary.stack_name.is_empty()
        && !spec.is_some_and(|spec| spec.ingress)
}

fn nodes_own(name: &str, driver: &str) -> Value {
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
    // Members have IPv6 addresses in any case. Who did not ask for them is not told.
    let v6 = status.v6.as_ref().filter(|_| spec.ipv6_names != Some(false));
    let subnets = status.v4.iter().chain(v6).chain(&status.more);
    let config: Vec<Value> = subnets.map(|subnet| config(&spec, subnet)).collect();
    let labels = stacks::shown(spec.labels.clone().into_iter().collect(), &summary.stack_name);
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

/// A subnet with what its user said of it.
fn config(spec: &v1::NetworkSpec, subnet: &str) -> Value {
    let is_inside = |text: &str| {
        let address = text.split('/').next().and_then(|address| address.parse().ok());
        let subnet = subnet.parse::<IpNet>().ok();
        subnet
            .zip(address)
            .is_some_and(|(subnet, address)| subnet.contains::<&IpAddr>(&address))
    };
    let mut shown = json!({ "Subnet": subnet });
    if let Some(range) = spec.ip_ranges.iter().find(|range| is_inside(range)) {
        shown["IPRange"] = range.clone().into();
    }
    if let Some(gateway) = spec.gateways.iter().find(|gateway| is_inside(gateway)) {
        shown["Gateway"] = gateway.clone().into();
    }
    for (address, name) in spec
        .aux_addresses
        .iter()
        .filter(|(address, _)| is_inside(address))
    {
        shown["AuxiliaryAddresses"][name] = address.clone().into();
    }
    shown
}

async fn create(app: App, request: Request) -> Result<Answer, Refusal> {
    let spec = spec(request.fields().await?)?;
    alone::begin(&app).await?;
    let asked = v1::CreateNetworkRequest {
        spec: Some(spec),
        request_id: request_id(),
    };
    let made = app.shoald.control().create_network(asked).await?.into_inner();
    Ok(created(
        &json!({"Id": made.id, "Warning": made.warnings.join("\n")}),
    ))
}

fn spec(mut fields: Fields) -> Result<v1::NetworkSpec, Refusal> {
    let driver = match fields.take::<String>("Driver")?.as_str() {
        "" | "bridge" => NetworkDriver::Bridge,
        "overlay" => NetworkDriver::Overlay,
        "macvlan" => NetworkDriver::Macvlan,
        "ipvlan" => NetworkDriver::Ipvlan,
        other => return Err(Refusal::unsupported(format!("the network driver {other:?}"))),
    };
    let mut ipam = fields.object("IPAM")?;
    ipam.expect("Driver", &["default"])?;
    let mut spec = v1::NetworkSpec::default();
    for mut config in ipam.objects("Config")? {
        let subnet: String = config.take("Subnet")?;
        let range: String = config.take("IPRange")?;
        let gateway: String = config.take("Gateway")?;
        let kept: BTreeMap<String, String> = config.take("AuxiliaryAddresses")?;
        config.finish()?;
        let given = |text: &String| !text.is_empty();
        // Without a subnet of its own it would be the gateway of one that nobody knows yet.
        let gateway = Some(gateway).filter(|gateway| given(gateway) && given(&subnet));
        spec.gateways.extend(gateway);
        spec.ip_ranges.extend(Some(range).filter(given));
        spec.subnets.extend(Some(subnet).filter(given));
        spec.aux_addresses
            .extend(kept.into_iter().map(|(name, address)| (address, name)));
    }
    ipam.finish()?;
    fields.pass_over(&["CheckDuplicate", "Scope"]);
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
        // As `shoal network create`: there are IPv6 addresses, and names are answered with them if that is asked for.
        // On a link of the hosts there are those that were asked for.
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

async fn inspect(app: App, request: Request) -> Result<Answer, Refusal> {
    let name = request.name();
    let is_in_scope = |network: &Value| {
        let scope = request.text("scope");
        match scope.is_empty() || network["Scope"] == scope {
            true => Ok(()),
            false => Err(Refusal::not_found(format!(
                "network {name} not found in scope {scope}"
            ))),
        }
    };
    if let Some((name, driver)) = NODES_OWN.iter().find(|(own, _)| *own == name) {
        let mut network = nodes_own(name, driver);
        is_in_scope(&network)?;
        if *name == "bridge" {
            network["Containers"] = containers::in_default_network(&app).await?;
        }
        return Ok(json(&network));
    }
    let mut control = app.shoald.control();
    let asked = v1::GetNetworkRequest {
        reference: name.clone(),
    };
    let found = control.get_network(asked).await?.into_inner();
    let mut network = details(&found.network.unwrap_or_default());
    is_in_scope(&network)?;
    let own = containers::own_of_node(&app).await?;
    let asked = v1::ListTasksRequest {
        network: name,
        node: "self".to_owned(),
        current_only: true,
        ..v1::ListTasksRequest::default()
    };
    let mut batches = control.list_tasks(asked).await?.into_inner();
    while let Some(batch) = batches.message().await? {
        for summary in batch.tasks {
            if let Some((container, place)) = place(&summary, &network, &own) {
                network["Containers"][container] = place;
            }
        }
    }
    if request.flag("verbose") {
        network["Services"] = found.services.iter().map(service).collect();
    }
    Ok(json(&network))
}

/// A task's container in a network, if it has one.
fn place(summary: &v1::TaskSummary, network: &Value, own: &[v1::OwnContainer]) -> Option<(String, Value)> {
    let task = summary.task.as_ref()?;
    let is_it = |own: &&v1::OwnContainer| own.task.as_ref().is_some_and(|own| own.id == task.id);
    let own = own.iter().find(is_it);
    let status = task.status.as_ref()?;
    if status.state() > v1::TaskState::Running {
        return None;
    }
    let container = match own {
        Some(own) => own.id.clone(),
        None => status.container.clone()?,
    };
    let id = network["Id"].as_str()?;
    let attachment = task
        .attachments
        .iter()
        .find(|attachment| attachment.network == id)?;
    let addresses = addresses(attachment.addresses.as_ref(), network);
    let address = |is_v6: bool| addresses.iter().find(|address| address.contains(':') == is_v6);
    let place = json!({
        "Name": if own.is_some() { summary.service_name.clone() } else { crate::tasks::name(summary) },
        "EndpointID": "", "MacAddress": "",
        "IPv4Address": address(false).cloned().unwrap_or_default(),
        "IPv6Address": address(true).cloned().unwrap_or_default(),
    });
    Some((container, place))
}

/// With the lengths of the network's prefixes, without which clients do not read them. An address of a family that the network
/// is not shown with is not either: a client that took it would not reach a program that listens on IPv4 alone.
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

async fn remove(app: App, request: Request) -> Result<Answer, Refusal> {
    let reference = request.name();
    if NODES_OWN.iter().any(|(own, _)| *own == reference) {
        let message = format!("{reference} is a pre-defined network and cannot be removed");
        return Err(Refusal::new(StatusCode::FORBIDDEN, message));
    }
    let mut control = app.shoald.control();
    let asked = v1::GetNetworkRequest { reference };
    let found = control
        .get_network(asked)
        .await?
        .into_inner()
        .network
        .unwrap_or_default();
    let asked = v1::RemoveNetworkRequest {
        reference: found.network.unwrap_or_default().id,
        request_id: request_id(),
    };
    control.remove_network(asked).await?;
    stacks::forget_empty(&app, &found.stack_name).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

async fn prune(app: App, request: Request) -> Result<Answer, Refusal> {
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
        let asked = v1::RemoveNetworkRequest {
            reference: network.id,
            request_id: request_id(),
        };
        // Whoever began to use it meanwhile keeps it.
        if app.shoald.control().remove_network(asked).await.is_ok() {
            removed.push(spec.name);
        }
    }
    Ok(json(&json!({ "NetworksDeleted": removed })))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec_of(body: Value) -> Result<v1::NetworkSpec, Refusal> {
        spec(Fields::of("", body).unwrap())
    }

    #[test]
    fn what_the_client_sends_makes_a_spec() {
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
    fn what_is_said_of_a_subnet_is_kept_and_shown() {
        let own = json!({
            "Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25", "Gateway": "10.9.0.1",
            "AuxiliaryAddresses": {"router": "10.9.0.2"},
        });
        let other = json!({"Subnet": "10.10.0.0/24"});
        let spec = spec_of(json!({"Name": "a", "IPAM": {"Config": [own, other]}})).unwrap();
        assert_eq!(config(&spec, &spec.subnets[0]), own);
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
