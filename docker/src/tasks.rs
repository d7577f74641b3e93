//! `/tasks`: listing and inspecting tasks.
//!
//! Task states have the same names as in Docker.

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    filters::Filters,
    logs, networks,
    request::Request,
    response::{HttpResponse, json},
    services, stacks,
    time::rfc3339,
};
use serde_json::{Value, json};
use shoal_api::v1::{self, DesiredState, slot::Slot};
use shoal_core::model::{Service, TaskSpec, TaskState};
use std::collections::BTreeMap;

pub(crate) const CALLS: &[Call] = &[
    served!("GET", "/tasks", ["filters"], "lists tasks", list),
    served!("GET", "/tasks/{id}", [], "inspects a task", inspect),
    served!(
        "GET",
        "/tasks/{id}/logs",
        logs::PARAMETERS,
        "returns or follows a task's log",
        logs::task_logs
    ),
];

/// Returns the name that Swarm gives a task's container.
pub(crate) fn name(summary: &v1::TaskSummary) -> String {
    let task = summary.task.clone().unwrap_or_default();
    match task.slot.and_then(|slot| slot.slot) {
        Some(Slot::Replica(number)) => format!("{}.{number}.{}", summary.service_name, task.id),
        Some(Slot::Node(node)) => format!("{}.{node}.{}", summary.service_name, task.id),
        None => task.id,
    }
}

pub(crate) async fn all(app: &App, rpc: v1::ListTasksRequest) -> Result<Vec<v1::TaskSummary>, ApiError> {
    let mut batches = app.shoald.control().list_tasks(rpc).await?.into_inner();
    let mut tasks = Vec::new();
    while let Some(batch) = batches.message().await? {
        tasks.extend(batch.tasks);
    }
    Ok(tasks)
}

async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let filters = request.filters(&[
        "_up-to-date",
        "desired-state",
        "id",
        "label",
        "name",
        "node",
        "runtime",
        "service",
    ])?;
    let services = services::all(&app).await?;
    let services: BTreeMap<String, Owner> = services
        .into_iter()
        .map(|(service, summary)| {
            let labels = stacks::with_stack_label(service.spec.labels.clone(), &summary.stack_name);
            (service.id.to_string(), Owner { service, labels })
        })
        .collect();
    // Filtering by one service is the common case, so pass it to the manager. An unknown service yields an
    // empty list.
    let service = match filters.values("service") {
        [one] => one.clone(),
        _ => String::new(),
    };
    let is_match =
        |owner: &Owner| owner.service.id.as_str().starts_with(&service) || owner.service.spec.name == service;
    if !services.values().any(is_match) {
        return Ok(json(&json!([])));
    }
    let rpc = v1::ListTasksRequest {
        service,
        ..v1::ListTasksRequest::default()
    };
    let filter = TaskFilter {
        up_to_date: filters.flag("_up-to-date")?.unwrap_or(false),
        local_node: match filters.values("node").iter().any(|node| node == "self") {
            true => app.shoald.status().await?.node_id,
            false => String::new(),
        },
        filters,
    };
    let networks = networks::all(&app).await?;
    let mut tasks = Vec::new();
    for summary in all(&app, rpc).await? {
        // Tasks of standalone containers have no listed service and are hidden.
        let owner = summary.task.as_ref().and_then(|task| services.get(&task.service));
        if let Some(owner) = owner.filter(|owner| filter.matches(&summary, owner)) {
            tasks.push(details(&summary, Some(&owner.service.spec.task), &networks));
        }
    }
    Ok(json(&tasks.into()))
}

/// A task's service and its labels as clients see them.
struct Owner {
    service: Service,
    labels: BTreeMap<String, String>,
}

struct TaskFilter {
    filters: Filters,
    up_to_date: bool,
    /// This node's id, if the filter `node=self` is used.
    local_node: String,
}

impl TaskFilter {
    fn matches(&self, summary: &v1::TaskSummary, owner: &Owner) -> bool {
        let task = summary.task.clone().unwrap_or_default();
        let node = task.node.unwrap_or_default();
        let filters = &self.filters;
        let is_node = |value: &str| {
            node.starts_with(value)
                || summary.node_name == value
                || value == "self" && node == self.local_node
        };
        (!self.up_to_date || owner.service.revision == task.revision)
            && filters.any("id", |id| task.id.starts_with(id))
            && filters.any("name", |part| {
                name(summary).starts_with(part) || summary.service_name == part
            })
            && filters.any("desired-state", |state| state == desired_state(summary))
            && filters.any("node", is_node)
            && filters.any("service", |value| {
                task.service.starts_with(value) || summary.service_name == value
            })
            && filters.any("runtime", |runtime| runtime == "container")
            && filters.labels(&owner.labels)
    }
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    let response = app
        .shoald
        .control()
        .get_task(v1::GetTaskRequest { reference })
        .await?
        .into_inner();
    let spec = response
        .revision
        .and_then(|revision| revision.task)
        .map(TaskSpec::try_from)
        .transpose()?;
    let networks = networks::all(&app).await?;
    Ok(json(&details(
        &response.task.unwrap_or_default(),
        spec.as_ref(),
        &networks,
    )))
}

/// Returns the desired state, which is `complete` for a job's task.
fn desired_state(summary: &v1::TaskSummary) -> &'static str {
    let task = summary.task.clone().unwrap_or_default();
    match task.desired() {
        DesiredState::Running if summary.job => "complete",
        DesiredState::Running | DesiredState::Unspecified => "running",
        DesiredState::Ready => "ready",
        DesiredState::Shutdown => "shutdown",
        DesiredState::Remove => "remove",
    }
}

/// Renders a task. `spec` is the task's own, or its service's current one.
pub(crate) fn details(
    summary: &v1::TaskSummary,
    spec: Option<&TaskSpec>,
    networks: &[v1::NetworkSummary],
) -> Value {
    let task = summary.task.clone().unwrap_or_default();
    let meta = task.meta.unwrap_or_default();
    let mut template = spec.map_or_else(
        || json!({"ContainerSpec": {}}),
        |spec| services::template(spec, &[], &[]),
    );
    template["ContainerSpec"]["Image"] = summary.image.clone().into();
    let attachments = task.attachments.iter().filter_map(|attachment| {
        let is_match = |network: &&v1::NetworkSummary| {
            network
                .network
                .as_ref()
                .is_some_and(|network| network.id == attachment.network)
        };
        Some(self::attachment(attachment, networks.iter().find(is_match)?))
    });
    let mut details = json!({
        "ID": task.id,
        "Version": {"Index": meta.version},
        "CreatedAt": rfc3339(meta.created_at),
        "UpdatedAt": rfc3339(meta.updated_at),
        "Labels": {},
        "Spec": template,
        "ServiceID": task.service,
        "NodeID": task.node.clone().unwrap_or_default(),
        "Status": status(&task.status.clone().unwrap_or_default(), summary),
        "DesiredState": desired_state(summary),
        "NetworksAttachments": attachments.collect::<Vec<_>>(),
        "Volumes": null,
    });
    if let Some(Slot::Replica(number)) = task.slot.and_then(|slot| slot.slot) {
        details["Slot"] = number.into();
    }
    details
}

fn status(status: &v1::TaskStatus, summary: &v1::TaskSummary) -> Value {
    let state = TaskState::try_from(status.state());
    let mut rendered = json!({
        "Timestamp": rfc3339(status.wall),
        "State": state.map_or("new", TaskState::name),
        "Message": status.message,
        "PortStatus": {"Ports": summary.ports.iter().filter(|port| port.mode() == v1::PortMode::Host).map(services::port).collect::<Vec<_>>()},
    });
    if let Some(error) = &status.error {
        rendered["Err"] = error.clone().into();
    }
    if let Some(container) = &status.container {
        rendered["ContainerStatus"] = json!({
            "ContainerID": container, "PID": status.pid.unwrap_or(0), "ExitCode": status.exit_code.unwrap_or(0),
        });
    }
    rendered
}

fn attachment(attachment: &v1::Attachment, network: &v1::NetworkSummary) -> Value {
    let rendered = networks::details(network);
    let meta = network
        .network
        .clone()
        .unwrap_or_default()
        .meta
        .unwrap_or_default();
    let driver = json!({"Name": rendered["Driver"]});
    json!({
        "Network": {
            "ID": rendered["Id"],
            "Version": {"Index": meta.version},
            "CreatedAt": rfc3339(meta.created_at),
            "UpdatedAt": rfc3339(meta.updated_at),
            "Spec": {
                "Name": rendered["Name"], "Labels": rendered["Labels"], "DriverConfiguration": driver,
                "Attachable": rendered["Attachable"], "Ingress": rendered["Ingress"], "Scope": rendered["Scope"],
            },
            "DriverState": driver,
            "IPAMOptions": {"Driver": {"Name": "default"}, "Configs": rendered["IPAM"]["Config"]},
        },
        "Addresses": networks::addresses(attachment.addresses.as_ref(), &rendered),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_has_fields_for_service_ps() {
        let summary = v1::TaskSummary {
            task: Some(v1::Task {
                id: "t".to_owned(),
                slot: Some(v1::Slot {
                    slot: Some(Slot::Replica(2)),
                }),
                desired: DesiredState::Running.into(),
                status: Some(v1::TaskStatus {
                    state: v1::TaskState::Running.into(),
                    container: Some("c".to_owned()),
                    ..v1::TaskStatus::default()
                }),
                ..v1::Task::default()
            }),
            service_name: "web".to_owned(),
            image: "app:1".to_owned(),
            ..v1::TaskSummary::default()
        };
        let task = details(&summary, Some(&TaskSpec::default()), &[]);
        assert_eq!(task["Spec"]["ContainerSpec"]["Image"], "app:1");
        assert_eq!(
            (&task["Slot"], &task["DesiredState"]),
            (&json!(2), &json!("running"))
        );
        assert_eq!(task["Status"]["State"], "running");
        assert_eq!(task["Status"]["ContainerStatus"]["ContainerID"], "c");
        assert_eq!(name(&summary), "web.2.t");
        let job = v1::TaskSummary { job: true, ..summary };
        assert_eq!(desired_state(&job), "complete");
    }
}
