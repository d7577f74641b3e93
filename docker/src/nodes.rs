//! `/nodes`: the cluster's nodes. Available only on managers.

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    request::Request,
    response::{HttpResponse, empty, json},
    shoald::request_id,
    time::rfc3339,
};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1::{self, Availability, ManagerReachability, NodeState, Role, generic_amount::Amount};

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

pub(crate) async fn all(app: &App) -> Result<Vec<v1::NodeSummary>, ApiError> {
    let mut batches = app
        .shoald
        .control()
        .list_nodes(v1::ListNodesRequest {})
        .await?
        .into_inner();
    let mut nodes = Vec::new();
    while let Some(batch) = batches.message().await? {
        nodes.extend(batch.nodes);
    }
    Ok(nodes)
}

async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&["id", "label", "membership", "name", "node.label", "role"])?;
    let nodes = all(&app).await?;
    let matching = nodes.iter().filter(|summary| {
        let node = summary.node.clone().unwrap_or_default();
        let spec = node.spec.unwrap_or_default();
        let description = node.description.unwrap_or_default();
        filters.any("id", |id| node.id.starts_with(id))
            && filters.any("name", |name| description.hostname.starts_with(name))
            && filters.any("role", |role| role == role_name(spec.role()))
            && filters.any("membership", |state| state == "accepted")
            && filters.labels(&description.engine_labels)
            && filters.any("node.label", |label| {
                crate::filters::has_label(&spec.labels, label)
            })
    });
    Ok(json(&matching.map(details).collect()))
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Manager => "manager",
        Role::Worker | Role::Unspecified => "worker",
    }
}

fn availability_name(availability: Availability) -> &'static str {
    match availability {
        Availability::Active | Availability::Unspecified => "active",
        Availability::Pause => "pause",
        Availability::Drain => "drain",
    }
}

/// Parses an availability into its protobuf value. An empty string means active.
pub(crate) fn parse_availability(text: &str) -> Result<i32, ApiError> {
    Ok(match text {
        "" | "active" => Availability::Active,
        "pause" => Availability::Pause,
        "drain" => Availability::Drain,
        other => {
            return Err(ApiError::bad_request(format!(
                "Availability: expected active, pause or drain, found {other:?}"
            )));
        }
    }
    .into())
}

pub(crate) fn details(summary: &v1::NodeSummary) -> Value {
    let node = summary.node.clone().unwrap_or_default();
    let meta = node.meta.unwrap_or_default();
    let spec = node.spec.unwrap_or_default();
    let status = node.status.unwrap_or_default();
    let description = node.description.unwrap_or_default();
    let resources = description.resources.unwrap_or_default();
    let state = match status.state() {
        NodeState::Ready => "ready",
        NodeState::Down => "down",
        NodeState::Unknown | NodeState::Unspecified => "unknown",
    };
    let plugin = |(kind, name): (&str, &str)| json!({"Type": kind, "Name": name});
    let plugins = [
        ("Log", "json-file"),
        ("Network", "bridge"),
        ("Network", "host"),
        ("Network", "overlay"),
        ("Volume", "local"),
    ];
    let mut details = json!({
        "ID": node.id,
        "Version": {"Index": meta.version},
        "CreatedAt": rfc3339(meta.created_at),
        "UpdatedAt": rfc3339(meta.updated_at),
        "Spec": {
            "Labels": spec.labels, "Role": role_name(spec.role()), "Availability": availability_name(spec.availability()),
        },
        "Description": {
            "Hostname": description.hostname,
            "Platform": {"Architecture": description.arch, "OS": description.os},
            "Resources": {
                "NanoCPUs": resources.cpu_nanos, "MemoryBytes": resources.memory_bytes,
                "GenericResources": description.generic.iter().flat_map(generic).collect::<Vec<_>>(),
            },
            "Engine": {
                "EngineVersion": description.engine_version, "Labels": description.engine_labels,
                "Plugins": plugins.map(plugin),
            },
            "TLSInfo": {},
        },
        "Status": {"State": state, "Addr": description.address},
    });
    if !status.message.is_empty() {
        details["Status"]["Message"] = status.message.into();
    }
    if let Some(manager) = node.manager {
        // A node that never connected to another has reported no address. Prometheus needs one, so use the
        // manager address.
        if details["Status"]["Addr"] == "" {
            let host = manager.address.rsplit_once(':').map_or("", |(host, _)| host);
            details["Status"]["Addr"] = host.trim_matches(['[', ']']).into();
        }
        let reachability = match summary.reachability() {
            ManagerReachability::Unreachable => "unreachable",
            ManagerReachability::Unknown => "unknown",
            ManagerReachability::Reachable | ManagerReachability::Unspecified => "reachable",
        };
        details["ManagerStatus"] = json!({"Reachability": reachability, "Addr": manager.address});
        if summary.leader {
            details["ManagerStatus"]["Leader"] = true.into();
        }
    }
    details
}

/// Returns one entry for a counted resource, or one per name for a named resource.
fn generic(resource: &v1::GenericResource) -> Vec<Value> {
    let kind = &resource.kind;
    match resource.amount.as_ref().and_then(|amount| amount.amount.as_ref()) {
        Some(Amount::Count(count)) => vec![json!({"DiscreteResourceSpec": {"Kind": kind, "Value": count}})],
        Some(Amount::Names(names)) => {
            let names = names.values.iter();
            names
                .map(|name| json!({"NamedResourceSpec": {"Kind": kind, "Value": name}}))
                .collect()
        }
        None => Vec::new(),
    }
}

async fn response(app: &App, reference: String) -> Result<v1::NodeSummary, ApiError> {
    let response = app
        .shoald
        .control()
        .get_node(v1::GetNodeRequest { reference })
        .await?;
    Ok(response.into_inner().node.unwrap_or_default())
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    Ok(json(&details(&response(&app, request.name()).await?)))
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
    let mut fields = request.fields().await?;
    fields.ignore(&["Name"]);
    let role = match fields.take::<String>("Role")?.as_str() {
        "manager" => Role::Manager,
        "worker" => Role::Worker,
        other => {
            return Err(ApiError::bad_request(format!(
                "Role: expected manager or worker, found {other:?}"
            )));
        }
    };
    let spec = v1::NodeSpec {
        labels: fields.take("Labels")?,
        role: role.into(),
        availability: parse_availability(&fields.take::<String>("Availability")?)?,
    };
    fields.finish()?;
    let rpc = v1::UpdateNodeRequest {
        reference,
        version,
        spec: Some(spec),
        request_id: request_id(),
        force: false,
    };
    app.shoald.control().update_node(rpc).await?;
    Ok(empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_matches_docker_format() {
        let summary = v1::NodeSummary {
            node: Some(v1::Node {
                id: "n".to_owned(),
                spec: Some(v1::NodeSpec {
                    role: Role::Manager.into(),
                    ..v1::NodeSpec::default()
                }),
                status: Some(v1::NodeStatus {
                    state: NodeState::Ready.into(),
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
        let details = details(&summary);
        let manager = json!({"Leader": true, "Reachability": "reachable", "Addr": "10.0.0.1:2377"});
        assert_eq!(details["ManagerStatus"], manager);
        assert_eq!(details["Status"]["Addr"], "10.0.0.1");
        assert_eq!(
            (&details["Spec"]["Role"], &details["Status"]["State"]),
            (&json!("manager"), &json!("ready"))
        );
        let worker = super::details(&v1::NodeSummary::default());
        assert_eq!(worker.get("ManagerStatus"), None);
    }
}
