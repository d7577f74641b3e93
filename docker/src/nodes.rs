//! `/nodes`: the cluster's nodes. Available only on managers.

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    request::Request,
    response::{HttpResponse, empty, json},
    shoald::request_id,
};
use http::StatusCode;
use serde_json::Value;
use shoal_api::v1::{self, ManagerReachability};
use shoal_core::model::Node;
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

async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["id", "label", "membership", "name", "node.label", "role"])?;
    let nodes = all(&app).await?;
    let matching = nodes.iter().filter(|NodeSummary { node, .. }| {
        let description = node.description.clone().unwrap_or_default();
        filters.any("id", |id| node.id.as_str().starts_with(id))
            && filters.any("name", |name| description.hostname.starts_with(name))
            && filters.any("role", |role| role == node.spec.role.name())
            && filters.any("membership", |state| state == "accepted")
            && filters.labels(&description.engine_labels)
            && filters.any("node.label", |label| {
                crate::filters::has_label(&node.spec.labels, label)
            })
    });
    Ok(json(&matching.map(NodeSummary::details).collect()))
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    let response = app
        .shoald
        .control()
        .get_node(v1::GetNodeRequest { reference })
        .await?;
    let summary = NodeSummary::try_from(response.into_inner().node.unwrap_or_default())?;
    Ok(json(&summary.details()))
}

async fn remove(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let rpc = v1::RemoveNodeRequest {
        reference: request.name(),
        request_id: request_id(),
        force: request.flag("force"),
    };
    app.shoald.control().remove_node(rpc).await?;
    Ok(empty(StatusCode::OK))
}

async fn update(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    let version = request.number("version")?.unwrap_or(0);
    let spec = node::read_spec(request.fields().await?)?;
    let rpc = v1::UpdateNodeRequest {
        reference,
        version,
        spec: Some(spec.into()),
        request_id: request_id(),
        force: false,
    };
    app.shoald.control().update_node(rpc).await?;
    Ok(empty(StatusCode::OK))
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
