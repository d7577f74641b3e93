//! `/networks`: this node's bridge networks, the cluster's networks, and the predefined `bridge`, `host` and
//! `none`.

mod change;
pub(crate) mod members;
mod read;

use crate::{
    calls::{App, Call, served},
    error::ApiError,
};
use ipnet::IpNet;
use shoal_api::v1;
use shoal_core::model::{DEFAULT_BRIDGE, Network};
use shoal_docker_json::{Dialect, network};
use std::net::IpAddr;

pub(crate) use change::create_network;

pub(crate) const CALLS: &[Call] = &[
    served!(
        "GET",
        "/networks",
        ["filters"],
        "lists the networks of this node and of the cluster",
        read::list
    ),
    served!(
        "POST",
        "/networks/create",
        [],
        "creates a network; a bridge network belongs to this node",
        change::create
    ),
    served!(
        "GET",
        "/networks/{name}",
        ["verbose", "scope"],
        "inspects a network",
        read::inspect
    ),
    served!(
        "DELETE",
        "/networks/{name}",
        [],
        "removes a network that no service or running container uses",
        change::remove
    ),
    served!(
        "POST",
        "/networks/prune",
        ["filters"],
        "removes unused networks",
        change::prune
    ),
];

/// Predefined networks and their drivers. Their names are also their ids. `bridge` is the default network,
/// which Shoal calls `ingress`.
const PREDEFINED: [(&str, &str); 3] = [(DEFAULT_BRIDGE, "bridge"), ("host", "host"), ("none", "null")];

/// A network with its stack and whether it is in use.
#[derive(Clone, Debug)]
pub(crate) struct NetworkSummary {
    pub(crate) network: Network,
    /// The stack's name, or empty if there is none.
    pub(crate) stack: String,
    /// The address at which containers reach this host. Set only by [`all`].
    pub(crate) host_gateway: Option<IpAddr>,
    is_unused: bool,
}

impl TryFrom<v1::NetworkSummary> for NetworkSummary {
    type Error = ApiError;

    fn try_from(summary: v1::NetworkSummary) -> Result<Self, ApiError> {
        let network = Network::try_from(summary.network.unwrap_or_default())?;
        let has_members = summary.services > 0 || summary.tasks > 0;
        Ok(Self {
            is_unused: !has_members && network.stack.is_none() && !network.spec.ingress,
            stack: summary.stack_name,
            host_gateway: None,
            network,
        })
    }
}

impl NetworkSummary {
    pub(crate) fn details(&self) -> serde_json::Value {
        network::write(&self.network, &self.stack, Dialect::Engine)
    }

    /// Returns the gateways of the network's containers. A network without host gateways has no such address
    /// in its subnets, so the host's own address stands in.
    pub(crate) fn gateways(&self) -> Vec<IpAddr> {
        let spec = &self.network.spec;
        if spec.internal {
            Vec::new()
        } else if spec.host_gateways || spec.driver.is_underlay() {
            shoal_core::plan::allocator::gateways(&self.network)
        } else {
            self.host_gateway.into_iter().collect()
        }
    }
}

/// Returns the gateway in `subnet`, or else the first one of its IP family.
pub(crate) fn gateway_of(subnet: IpNet, gateways: &[IpAddr]) -> Option<IpAddr> {
    let of_family = gateways
        .iter()
        .filter(|gateway| gateway.is_ipv4() == subnet.addr().is_ipv4());
    of_family
        .min_by_key(|gateway| !subnet.contains(*gateway))
        .copied()
}

/// Lists the networks that this node can use. Returns none if no manager is available.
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
    let host_gateway = host_gateway(app).await?;
    let mut networks = Vec::new();
    while let Some(batch) = batches.message().await? {
        for summary in batch.networks {
            networks.push(NetworkSummary {
                host_gateway,
                ..summary.try_into()?
            });
        }
    }
    networks.retain(|summary| !summary.network.status.removed);
    Ok(networks)
}

/// Like `all`, but with the networks of this node's tasks even if no manager is available.
async fn all_with_task_networks(app: &App) -> Result<Vec<NetworkSummary>, ApiError> {
    let mut networks = all(app).await?;
    if networks.is_empty() || app.shoald.is_worker().await? {
        let containers = crate::containers::resolve::list_with_specs(app, false).await?;
        add_task_networks(app, &mut networks, &containers).await?;
    }
    Ok(networks)
}

/// Marks the networks of this node's tasks as used, and adds those that no manager has listed.
pub(crate) async fn add_task_networks(
    app: &App,
    networks: &mut Vec<NetworkSummary>,
    containers: &[v1::Container],
) -> Result<(), ApiError> {
    let origins = containers
        .iter()
        .filter_map(|container| container.origin.as_ref());
    for network in origins.flat_map(|origin| &origin.networks) {
        match networks
            .iter_mut()
            .find(|known| known.network.id.as_str() == network.id)
        {
            Some(known) => known.is_unused = false,
            None => networks.push(NetworkSummary {
                network: network.clone().try_into()?,
                stack: String::new(),
                host_gateway: host_gateway(app).await?,
                is_unused: false,
            }),
        }
    }
    Ok(())
}

/// Looks up a network that is not predefined, by id, name or id prefix.
async fn get(app: &App, reference: &str) -> Result<NetworkSummary, ApiError> {
    let rpc = v1::GetNetworkRequest {
        reference: reference.to_owned(),
    };
    let status = match app.shoald.control().get_network(rpc).await {
        Ok(response) => return response.into_inner().network.unwrap_or_default().try_into(),
        Err(status) => status,
    };
    let is_missing = match status.code() {
        tonic::Code::NotFound => true,
        // A node outside a cluster has only the predefined networks.
        tonic::Code::Unavailable => app.shoald.status().await?.cluster_id.is_empty(),
        _ => false,
    };
    Err(if is_missing {
        not_found(reference)
    } else {
        status.into()
    })
}

/// Returns the address at which containers reach this host. It is constant for a node, so it is cached.
async fn host_gateway(app: &App) -> Result<Option<IpAddr>, ApiError> {
    if let Some(known) = app.host_gateway.get() {
        return Ok(Some(*known));
    }
    let info = app.shoald.local().info(v1::InfoRequest {}).await?.into_inner();
    let address = info.host_gateway.parse().ok();
    Ok(address.map(|address| *app.host_gateway.get_or_init(|| address)))
}

fn is_predefined(name: &str) -> bool {
    PREDEFINED.iter().any(|(predefined, _)| *predefined == name)
}

fn not_found(reference: &str) -> ApiError {
    ApiError::not_found(format!("network {reference} not found"))
}

#[cfg(test)]
mod tests {
    use super::gateway_of;

    #[test]
    fn gateway_belongs_to_the_subnet_if_possible() {
        let gateways = ["fd00::1", "10.0.0.1", "10.0.8.1"].map(|gateway| gateway.parse().unwrap());
        let of = |subnet: &str| gateway_of(subnet.parse().unwrap(), &gateways);
        assert_eq!(of("10.0.8.7/22"), Some(gateways[2]));
        assert_eq!(of("10.0.4.7/22"), Some(gateways[1]));
        assert_eq!(of("fd00::7/64"), Some(gateways[0]));
    }
}
