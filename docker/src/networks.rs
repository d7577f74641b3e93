//! `/networks`: the cluster's networks, plus the predefined `bridge`, `host` and `none`.
//!
//! All of Shoal's networks are cluster objects. Those with the `bridge` driver connect only containers on the
//! same node.

use crate::{
    calls::{App, Call, served},
    containers,
    error::ApiError,
    implicit_cluster,
    request::Request,
    response::{HttpResponse, created, empty, json},
    shoald::request_id,
    stacks,
    tasks::{self, TaskSummary},
    time,
};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::Network;
use shoal_docker_json::{Dialect, network};
use std::collections::BTreeMap;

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

/// A network with its owner and whether it is in use.
#[derive(Clone, Debug)]
pub(crate) struct NetworkSummary {
    pub(crate) network: Network,
    /// The stack's name, or empty if there is none.
    pub(crate) stack: String,
    is_unused: bool,
}

impl TryFrom<v1::NetworkSummary> for NetworkSummary {
    type Error = ApiError;

    fn try_from(summary: v1::NetworkSummary) -> Result<Self, ApiError> {
        let network = Network::try_from(summary.network.unwrap_or_default())?;
        let has_members = summary.services > 0 || summary.tasks > 0;
        Ok(Self {
            is_unused: !has_members && summary.stack_name.is_empty() && !network.spec.ingress,
            stack: summary.stack_name,
            network,
        })
    }
}

impl NetworkSummary {
    pub(crate) fn details(&self) -> Value {
        network::write(&self.network, &self.stack, Dialect::Engine)
    }
}

/// Lists the cluster's networks. Returns none if no manager is available.
pub(crate) async fn all(app: &App) -> Result<Vec<NetworkSummary>, ApiError> {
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
        for summary in batch.networks {
            networks.push(NetworkSummary::try_from(summary)?);
        }
    }
    networks.retain(|summary| !summary.network.status.removed);
    Ok(networks)
}

async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["dangling", "driver", "id", "label", "name", "scope", "type"])?;
    let dangling = filters.flag("dangling")?;
    let predefined = PREDEFINED
        .iter()
        .map(|(name, driver)| (network::write_predefined(name, driver), false));
    let networks = all(&app).await?;
    let cluster_networks = networks
        .iter()
        .map(|summary| (summary.details(), summary.is_unused));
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

async fn create(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let mut spec = network::read_spec(request.fields().await?)?;
    if spec.driver == shoal_core::model::NetworkDriver::Overlay && !spec.config_only {
        crate::swarm::require_manager(&app).await?;
    }
    implicit_cluster::ensure(&app).await?;
    if network::belongs_to_node(&spec) {
        spec.node = app.shoald.status().await?.node_id.parse().ok();
    }
    let rpc = v1::CreateNetworkRequest {
        spec: Some(spec.into()),
        request_id: request_id(),
    };
    let response = app.shoald.control().create_network(rpc).await?.into_inner();
    Ok(created(
        &json!({"Id": response.id, "Warning": response.warnings.join("\n")}),
    ))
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
        let mut network = network::write_predefined(name, driver);
        is_in_scope(&network)?;
        if *name == "bridge" {
            network["Containers"] = containers::in_default_network(&app).await?;
        }
        return Ok(json(&network));
    }
    let rpc = v1::GetNetworkRequest {
        reference: name.clone(),
    };
    let response = app.shoald.control().get_network(rpc).await?.into_inner();
    let summary = NetworkSummary::try_from(response.network.unwrap_or_default())?;
    let mut details = summary.details();
    is_in_scope(&details)?;
    let standalone = containers::list_standalone(&app).await?;
    let rpc = v1::ListTasksRequest {
        network: name,
        node: "self".to_owned(),
        current_only: true,
        ..v1::ListTasksRequest::default()
    };
    for task in tasks::all(&app, rpc).await? {
        if let Some((container, endpoint)) = task_endpoint(&task, &summary.network, &standalone) {
            details["Containers"][container] = endpoint;
        }
    }
    if request.flag("verbose") {
        details["Services"] = response.services.iter().map(service).collect();
    }
    Ok(json(&details))
}

/// Returns the container id and endpoint of a task in the network, if it has one.
fn task_endpoint(
    summary: &TaskSummary,
    network: &Network,
    standalone: &[v1::OwnContainer],
) -> Option<(String, Value)> {
    let task = &summary.task;
    if task.status.state.is_terminal() {
        return None;
    }
    let runs_task = |container: &&v1::OwnContainer| {
        container
            .task
            .as_ref()
            .is_some_and(|other| other.id == task.id.as_str())
    };
    let (container, name) = match standalone.iter().find(runs_task) {
        Some(container) => (container.id.clone(), summary.service_name.clone()),
        None => (task.status.container.clone()?, summary.container_name()),
    };
    let attachment = task
        .attachments
        .iter()
        .find(|attachment| attachment.network == network.id)?;
    let addresses = network::cidr_addresses(attachment.addresses, network);
    Some((container, container_entry(&name, &addresses)))
}

/// Returns an entry of a network's `Containers`. `addresses` are in CIDR notation.
pub(crate) fn container_entry(name: &str, addresses: &[String]) -> Value {
    let address = |is_v6: bool| {
        let found = addresses.iter().find(|address| address.contains(':') == is_v6);
        found.map_or("", String::as_str)
    };
    json!({
        "Name": name, "EndpointID": "", "MacAddress": "", "IPv4Address": address(false), "IPv6Address": address(true),
    })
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
    for NetworkSummary {
        network, is_unused, ..
    } in all(&app).await?
    {
        let spec = network.spec;
        let is_older = until.is_none_or(|until| network.meta.created_at.0 < until);
        if !is_unused || !is_older || !filters.labels(&spec.labels) || filters.excluded(&spec.labels) {
            continue;
        }
        let rpc = v1::RemoveNetworkRequest {
            reference: network.id.into(),
            request_id: request_id(),
        };
        // Fails for a network that came into use in the meantime, which is kept.
        if app.shoald.control().remove_network(rpc).await.is_ok() {
            removed.push(spec.name);
        }
    }
    Ok(json(&json!({ "NetworksDeleted": removed })))
}
