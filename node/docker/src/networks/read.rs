//! Lists and inspects networks.

use super::{NetworkSummary, PREDEFINED, all, all_with_task_networks, gateway_of, get, not_found};
use crate::{
    calls::App,
    containers::{self, view::network::endpoint_id},
    error::ApiError,
    implicit_cluster,
    request::Request,
    response::{HttpResponse, json},
    services,
    tasks::{self, TaskSummary},
};
use ipnet::IpNet;
use serde_json::{Map, Value, json};
use shoal_api::v1;
use shoal_core::model::{DEFAULT_BRIDGE, ENABLE_ICC, Network, NetworkDriver, PortMode, Service, TaskState};
use shoal_docker_json::network::{SWARM_SCOPE, write_predefined};
use std::collections::BTreeMap;

pub(super) async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    let dangling = filters.flag("dangling")?;
    let mut kinds = filters.values("type").iter();
    if let Some(kind) = kinds.find(|kind| !["builtin", "custom"].contains(&kind.as_str())) {
        return Err(ApiError::bad_request(format!("invalid filter: 'type'='{kind}'")));
    }
    let networks = all_with_task_networks(&app).await?;
    let builtin = PREDEFINED.map(|entry| (predefined(entry, &networks), "builtin", false));
    // Docker has `ingress` only in a swarm, and clients that clean up would try to remove it.
    let is_implicit = app.shoald.status().await?.implicit;
    let custom = networks
        .iter()
        .filter(|summary| !(is_implicit && summary.network.spec.ingress))
        .map(|summary| (summary.details(), "custom", summary.is_unused));
    let matching = builtin
        .into_iter()
        .chain(custom)
        .filter(|(network, kind, is_unused)| {
            let text = |key: &str| network[key].as_str().unwrap_or_default();
            let labels: BTreeMap<String, String> =
                serde_json::from_value(network["Labels"].clone()).unwrap_or_default();
            dangling.is_none_or(|dangling| dangling == *is_unused)
                && filters.any("driver", |driver| driver == text("Driver"))
                && filters.matches("id", text("Id"))
                && filters.matches("name", text("Name"))
                && filters.any("scope", |scope| scope == text("Scope"))
                && filters.any("type", |wanted| wanted == *kind)
                && filters.labels(&labels)
        });
    Ok(json(&matching.map(|(network, ..)| network).collect()))
}

pub(super) async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let name = request.name();
    let scope = request.text("scope");
    // The default network gets its subnet with the cluster, whose pools depend on the host's routes.
    if name == DEFAULT_BRIDGE && !app.is_read_only {
        implicit_cluster::ensure(&app).await?;
    }
    let mut balancer = None;
    let mut details = match PREDEFINED.iter().find(|(entry, _)| *entry == name) {
        Some(entry) => {
            let mut details = predefined(*entry, &all(&app).await?);
            // Clients look up a service's networks in this scope, and services can use predefined ones.
            if scope == SWARM_SCOPE {
                details["Scope"] = SWARM_SCOPE.into();
            }
            details
        }
        None => {
            let summary = get_known(&app, &name).await?;
            let mut details = summary.details();
            balancer = load_balancer(&summary);
            if request.flag("verbose") && summary.network.spec.node.is_none() {
                details["Services"] = write_services(&app, &summary.network).await?.into();
            }
            details
        }
    };
    if !scope.is_empty() && details["Scope"] != scope {
        return Err(not_found(&name));
    }
    details["Containers"] = containers::in_network(&app, details["Id"].as_str().unwrap_or_default()).await?;
    if let Some(members) = details["Containers"]
        .as_object_mut()
        .filter(|members| !members.is_empty())
    {
        members.extend(balancer);
    }
    Ok(json(&details))
}

/// Looks up a network, among those of this node's tasks if no manager is available.
async fn get_known(app: &App, reference: &str) -> Result<NetworkSummary, ApiError> {
    let error = match get(app, reference).await {
        Ok(summary) => return Ok(summary),
        Err(error) if error.status == http::StatusCode::SERVICE_UNAVAILABLE => error,
        Err(error) => return Err(error),
    };
    let mut networks = Vec::new();
    let tasks = containers::resolve::list_with_specs(app, false).await?;
    super::add_task_networks(app, &mut networks, &tasks).await?;
    let is_named =
        |it: &NetworkSummary| it.network.spec.name == reference || it.network.id.as_str() == reference;
    networks.into_iter().find(is_named).ok_or(error)
}

/// Returns the entry of `Containers` for an overlay network's load balancer, which in Shoal is the node's router.
/// Docker lists it while the node has members of the network.
fn load_balancer(summary: &NetworkSummary) -> Option<(String, Value)> {
    let network = &summary.network;
    let spec = &summary.network.spec;
    if spec.driver != NetworkDriver::Overlay || spec.ingress {
        return None;
    }
    let address = network.status.v4.and_then(|subnet| {
        let mut gateways = summary.gateways().into_iter();
        let gateway = gateways.find(|gateway| IpNet::V4(subnet).contains(gateway))?;
        Some(format!("{gateway}/{}", subnet.prefix_len()))
    });
    let key = format!("lb-{}", spec.name);
    let entry = json!({
        "Name": format!("{}-endpoint", spec.name), "EndpointID": endpoint_id(&key, network.id.as_str()),
        "MacAddress": "", "IPv4Address": address.unwrap_or_default(), "IPv6Address": "",
    });
    Some((key, entry))
}

/// Writes a predefined network. `bridge` has the subnets of `ingress`, which is among `networks` once the node
/// is in a cluster.
fn predefined((name, driver): (&str, &str), networks: &[NetworkSummary]) -> Value {
    let mut details = write_predefined(name, driver);
    if name != DEFAULT_BRIDGE {
        return details;
    }
    let ingress = networks.iter().filter(|summary| summary.network.spec.ingress);
    let configs = ingress.flat_map(|ingress| {
        let subnets = ingress
            .network
            .status
            .ranges()
            .filter(|subnet| subnet.addr().is_ipv4());
        subnets.map(|subnet| json!({"Subnet": subnet, "Gateway": gateway_of(subnet, &ingress.gateways())}))
    });
    details["IPAM"]["Config"] = configs.collect();
    details["Options"] = json!({"com.docker.network.bridge.default_bridge": "true", ENABLE_ICC: "true"});
    details
}

/// Writes the network's services by name, with their running tasks on all nodes. A worker does not know them.
async fn write_services(app: &App, network: &Network) -> Result<Map<String, Value>, ApiError> {
    if app.shoald.is_worker().await? {
        return Ok(Map::new());
    }
    let rpc = v1::ListTasksRequest {
        network: network.id.to_string(),
        current_only: true,
        ..v1::ListTasksRequest::default()
    };
    let tasks = tasks::all(app, rpc).await?;
    let services = services::all(app).await?;
    let entries = services.iter().filter_map(|(service, _)| {
        let entry = write_service(service, network, &tasks)?;
        Some((service.spec.name.clone(), entry))
    });
    Ok(entries.collect())
}

/// Writes an entry of `Services`, or returns `None` if the service is not in the network.
fn write_service(service: &Service, network: &Network, tasks: &[TaskSummary]) -> Option<Value> {
    let endpoint = &service.endpoint;
    let vip = endpoint.vips.iter().find(|vip| vip.network == network.id);
    if vip.is_none() && endpoint.networks.iter().all(|used| used.network != network.id) {
        return None;
    }
    let ports: Vec<String> = (endpoint.ports.iter())
        .filter(|port| network.spec.ingress && port.mode == PortMode::Ingress)
        .map(|port| format!("Target: {}, Publish: {}", port.target, port.published))
        .collect();
    let write_task = |summary: &TaskSummary| {
        let task = &summary.task;
        let attachment = task.attachments.iter().find(|held| held.network == network.id)?;
        let container = task.status.container.as_deref()?;
        let is_serving = task.service == service.id && task.status.state == TaskState::Running;
        is_serving.then(|| {
            json!({
                "Name": summary.container_name(), "EndpointID": endpoint_id(container, network.id.as_str()),
                "EndpointIP": attachment.addresses.iter().next(), "Info": {},
            })
        })
    };
    let vip = vip.and_then(|vip| vip.addresses.iter().next());
    Some(json!({
        "VIP": vip.map(|vip| vip.to_string()).unwrap_or_default(),
        "Ports": ports,
        "LocalLBIndex": 0,
        "Tasks": tasks.iter().filter_map(write_task).collect::<Vec<_>>(),
    }))
}
