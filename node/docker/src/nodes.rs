//! `/nodes`: the cluster's nodes. Available only on managers.

use crate::{
    calls::{App, Call, served},
    cluster_objects::{has_labels, in_use_error, swarm_error, version},
    error::ApiError,
    request::Request,
    response::{HttpResponse, empty, json},
    shoald::request_id,
    swarm,
};
use http::StatusCode;
use serde_json::Value;
use shoal_api::v1::{self, ManagerReachability};
use shoal_core::model::{Node, Role};
use shoal_docker_json::{
    Dialect,
    node::{self, Reachability},
};

pub(crate) const CALLS: &[Call] = &[
    served!("GET", "/nodes", ["filters"], "lists nodes", list),
    served!("GET", "/nodes/{id}", [], "inspects a node", inspect),
    served!(
        "DELETE",
        "/nodes/{id}",
        ["force"],
        "removes a node from the cluster",
        remove
    ),
    served!(
        "POST",
        "/nodes/{id}/update",
        ["version"],
        "changes a node's role, availability and labels",
        update
    ),
];

/// A node with its role in Raft.
#[derive(Clone, Debug)]
pub(crate) struct NodeSummary {
    node: Node,
    is_leader: bool,
    reachability: Reachability,
}

impl TryFrom<v1::NodeSummary> for NodeSummary {
    type Error = ApiError;

    fn try_from(summary: v1::NodeSummary) -> Result<Self, ApiError> {
        Ok(Self {
            reachability: match summary.reachability() {
                ManagerReachability::Unreachable => Reachability::Unreachable,
                ManagerReachability::Unknown => Reachability::Unknown,
                ManagerReachability::Reachable | ManagerReachability::Unspecified => Reachability::Reachable,
            },
            is_leader: summary.leader,
            node: summary.node.unwrap_or_default().try_into()?,
        })
    }
}

impl NodeSummary {
    pub(crate) fn id(&self) -> &str {
        self.node.id.as_str()
    }

    pub(crate) fn details(&self) -> Value {
        node::write(&self.node, self.is_leader, self.reachability, Dialect::Engine)
    }
}

async fn all(app: &App) -> Result<Vec<NodeSummary>, ApiError> {
    let mut batches = app
        .shoald
        .control()
        .list_nodes(v1::ListNodesRequest {})
        .await?
        .into_inner();
    let mut nodes = Vec::new();
    while let Some(batch) = batches.message().await? {
        for summary in batch.nodes {
            nodes.push(summary.try_into()?);
        }
    }
    Ok(nodes)
}

/// Returns the id and advertised address of each manager, as `/info` lists them. Clients join nodes there.
pub(crate) async fn managers(app: &App) -> Result<Vec<Value>, ApiError> {
    let peer = |NodeSummary { node, .. }| {
        let manager = node.manager?;
        Some(serde_json::json!({"NodeID": node.id.as_str(), "Addr": manager.address}))
    };
    Ok(all(app).await?.into_iter().filter_map(peer).collect())
}

async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["id", "label", "membership", "name", "node.label", "role"])?;
    for (key, valid) in [
        ("role", ["manager", "worker"]),
        ("membership", ["accepted", "pending"]),
    ] {
        let is_valid = |value: &str| valid.iter().any(|valid| valid.eq_ignore_ascii_case(value));
        if let Some(other) = filters.values(key).iter().find(|value| !is_valid(value)) {
            let message = format!("Invalid {key} filter: '{other}'");
            return Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message));
        }
    }
    let mut nodes = all(&app).await?;
    nodes.retain(|NodeSummary { node, .. }| {
        let description = node.description.clone().unwrap_or_default();
        filters.any("id", |id| node.id.as_str().starts_with(id))
            && filters.any("name", |name| description.hostname.starts_with(name))
            && filters.any("role", |role| role.eq_ignore_ascii_case(node.spec.role.name()))
            && filters.any("membership", |state| state.eq_ignore_ascii_case("accepted"))
            && has_labels(&description.engine_labels, filters.values("label"))
            && has_labels(&node.spec.labels, filters.values("node.label"))
    });
    Ok(json(&with_tls_info(&app, &nodes).await?.into()))
}

/// Returns the JSON of the nodes. Clients show one whose `TLSInfo` differs from the cluster's as in need of rotation.
async fn with_tls_info(app: &App, nodes: &[NodeSummary]) -> Result<Vec<Value>, ApiError> {
    let response = app
        .shoald
        .control()
        .get_cluster(v1::GetClusterRequest { omit_tokens: true })
        .await?;
    let cluster = swarm::cluster(response.get_ref());
    let trust = response
        .into_inner()
        .cluster
        .and_then(|it| it.status?.trust)
        .unwrap_or_default();
    let details = |summary: &NodeSummary| {
        let mut details = summary.details();
        details["Description"]["TLSInfo"] = cluster["TLSInfo"].clone();
        if summary.node.root_step != trust.root_step {
            details["Description"]["TLSInfo"]["TrustRoot"] = "".into();
        }
        details
    };
    Ok(nodes.iter().map(details).collect())
}

/// Returns the node with this ID, host name or ID prefix.
pub(crate) async fn get(app: &App, reference: String) -> Result<NodeSummary, ApiError> {
    let rpc = v1::GetNodeRequest {
        reference: reference.clone(),
    };
    let response = app.shoald.control().get_node(rpc).await;
    let response = response.map_err(|status| swarm_error(status, "node", &reference))?;
    response.into_inner().node.unwrap_or_default().try_into()
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let summary = get(&app, request.name()).await?;
    Ok(json(&with_tls_info(&app, &[summary]).await?.remove(0)))
}

async fn remove(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let NodeSummary { node, .. } = get(&app, request.name()).await?;
    let id = node.id.as_str();
    let rpc = v1::RemoveNodeRequest {
        // Unlike a lookup, a removal by host name prefers the entry that a rejoined node left behind.
        reference: request.name(),
        request_id: request_id(),
        force: request.flag("force"),
    };
    let obstacle = if node.spec.role == Role::Manager || node.manager.is_some() {
        format!(
            "node {id} is a cluster manager and is a member of the raft cluster. It must be demoted to worker \
             before removal"
        )
    } else {
        format!("node {id} is not down and can't be removed")
    };
    let result = app.shoald.control().remove_node(rpc).await;
    result.map_err(|status| in_use_error(status, "node", id, &obstacle))?;
    Ok(empty(StatusCode::OK))
}

async fn update(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    let version = version(&request, "node")?;
    let spec = node::read_spec(request.fields().await?)?;
    let rpc = v1::UpdateNodeRequest {
        reference: reference.clone(),
        version,
        spec: Some(spec.into()),
        request_id: request_id(),
        force: false,
    };
    let obstacle = "attempting to demote the last manager of the swarm";
    let result = app.shoald.control().update_node(rpc).await;
    let response = result.map_err(|status| in_use_error(status, "node", &reference, obstacle))?;
    Ok(crate::response::with_warnings(&response.get_ref().warnings))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn leader_matches_docker_format() {
        let mut summary = v1::NodeSummary {
            node: Some(v1::Node {
                id: "n".repeat(25),
                spec: Some(v1::NodeSpec {
                    role: v1::Role::Manager.into(),
                    availability: v1::Availability::Active.into(),
                    ..v1::NodeSpec::default()
                }),
                status: Some(v1::NodeStatus {
                    state: v1::NodeState::Ready.into(),
                    ..v1::NodeStatus::default()
                }),
                manager: Some(v1::ManagerStatus {
                    address: "10.0.0.1:2377".to_owned(),
                    ..v1::ManagerStatus::default()
                }),
                ..v1::Node::default()
            }),
            leader: true,
            ..v1::NodeSummary::default()
        };
        let details = NodeSummary::try_from(summary.clone()).unwrap().details();
        let manager = json!({"Leader": true, "Reachability": "reachable", "Addr": "10.0.0.1:2377"});
        assert_eq!(details["ManagerStatus"], manager);
        assert_eq!(details["Status"]["Addr"], "10.0.0.1");
        assert_eq!(
            (&details["Spec"]["Role"], &details["Status"]["State"]),
            (&json!("manager"), &json!("ready"))
        );
        summary.node.as_mut().unwrap().manager = None;
        let worker = NodeSummary::try_from(summary).unwrap().details();
        assert_eq!(worker.get("ManagerStatus"), None);
    }
}
