//! `/nodes`: the machines of the cluster.
//!
//! Only managers know them.

use crate::{
    answer::{Answer, empty, json},
    calls::{App, Call, served},
    refusal::Refusal,
    request::Request,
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

pub(crate) async fn all(app: &App) -> Result<Vec<v1::NodeSummary>, Refusal> {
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

async fn list(app: App, request: Request) -> Result<Answer, Refusal> {
    let filters = request.filters(&["id", "label", "membership", "name", "node.label", "role"])?;
    let nodes = all(&app).await?;
    let found = nodes.iter().filter(|summary| {
        let node = summary.node.clone().unwrap_or_default();
        let spec = node.spec.unwrap_or_default();
        let description = node.description.unwrap_or_default();
        filters.any("id", |id| node.id.starts_with(id))
            && filters.any("name", |name| description.hostname.starts_with(name))
            && filters.any("role", |role| role == role_name(spec.role()))
            && filters.any("membership", |state| state == "accepted")
            && filters.labels(&description.engine_labels)
            && filters.any("node.label", |label| crate::filters::has(&spec.labels, label))
    });
    Ok(json(&found.map(details).collect()))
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

/// The number of an availability on the wire; nothing is active.
pub(crate) fn availability(text: &str) -> Result<i32, Refusal> {
    Ok(match text {
        "" | "active" => Availability::Active,
        "pause" => Availability::Pause,
        "drain" => Availability::Drain,
        other => {
            return Err(Refusal::bad(format!(
                "Availability: expected active, pause or drain, found {other:?}"
            )));
        }
    }
    .into())
}

fn details(summary: &v1::NodeSummary) -> Value {
    let node = summary.node.clone().unwrap_or_default();
    let meta = node.meta.unwrap_or_default();
    let spec = node.spec.unwrap_or_default();
    let status = node.status.unwrap_or_default();
    let said = node.description.unwrap_or_default();
    let resources = said.resources.unwrap_or_default();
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
            "Hostname": said.hostname,
            "Platform": {"Architecture": said.arch, "OS": said.os},
            "Resources": {
                "NanoCPUs": resources.cpu_nanos, "MemoryBytes": resources.memory_bytes,
                "GenericResources": said.generic.iter().flat_map(generic).collect::<Vec<_>>(),
            },
            "Engine": {
                "EngineVersion": said.engine_version, "Labels": said.engine_labels,
                "Plugins": plugins.map(plugin),
            },
            "TLSInfo": {},
        },
        "Status": {"State": state, "Addr": said.address},
    });
    if !status.message.is_empty() {
        details["Status"]["Message"] = status.message.into();
    }
    if let Some(manager) = node.manager {
        // A node that nobody else has spoken to has said no address. Prometheus looks for it at this one.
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

/// One entry for a number, and one for each name.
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

async fn found(app: &App, reference: String) -> Result<v1::NodeSummary, Refusal> {
    let found = app
        .shoald
        .control()
        .get_node(v1::GetNodeRequest { reference })
        .await?;
    Ok(found.into_inner().node.unwrap_or_default())
}

async fn inspect(app: App, request: Request) -> Result<Answer, Refusal> {
    Ok(json(&details(&found(&app, request.name()).await?)))
}

async fn remove(app: App, request: Request) -> Result<Answer, Refusal> {
    let asked = v1::RemoveNodeRequest {
        reference: request.name(),
        request_id: request_id(),
        force: request.flag("force"),
    };
    app.shoald.control().remove_node(asked).await?;
    Ok(empty(StatusCode::OK))
}

async fn update(app: App, request: Request) -> Result<Answer, Refusal> {
    let reference = request.name();
    let version = request.number("version")?.unwrap_or(0);
    let mut fields = request.fields().await?;
    fields.pass_over(&["Name"]);
    let role = match fields.take::<String>("Role")?.as_str() {
        "manager" => Role::Manager,
        "worker" => Role::Worker,
        other => {
            return Err(Refusal::bad(format!(
                "Role: expected manager or worker, found {other:?}"
            )));
        }
    };
    let spec = v1::NodeSpec {
        labels: fields.take("Labels")?,
        role: role.into(),
        availability: availability(&fields.take::<String>("Availability")?)?,
    };
    fields.finish()?;
    let asked = v1::UpdateNodeRequest {
        reference,
        version,
        spec: Some(spec),
        request_id: request_id(),
        force: false,
    };
    app.shoald.control().update_node(asked).await?;
    Ok(empty(StatusCode::OK))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_shown_as_docker_shows_it() {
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
