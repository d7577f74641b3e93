//! `/tasks`: what became of each replica.
//!
//! The states have the same names as Docker's.

use crate::{
    answer::{Answer, json},
    calls::{App, Call, served},
    filters::Filters,
    logs, networks,
    refusal::Refusal,
    request::Request,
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
        logs::of_task
    ),
];

/// The container's name, as Swarm makes it.
pub(crate) fn name(summary: &v1::TaskSummary) -> String {
    let task = summary.task.clone().unwrap_or_default();
    match task.slot.and_then(|slot| slot.slot) {
        Some(Slot::Replica(number)) => format!("{}.{number}.{}", summary.service_name, task.id),
        Some(Slot::Node(node)) => format!("{}.{node}.{}", summary.service_name, task.id),
        None => task.id,
    }
}

pub(crate) async fn all(app: &App, asked: v1::ListTasksRequest) -> Result<Vec<v1::TaskSummary>, Refusal> {
    let mut batches = app.shoald.control().list_tasks(asked).await?.into_inner();
    let mut tasks = Vec::new();
    while let Some(batch) = batches.message().await? {
        tasks.extend(batch.tasks);
    }
    Ok(tasks)
}

async fn list(app: App, request: Request) -> Result<Answer, Refusal> {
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
            let labels = stacks::shown(service.spec.labels.clone(), &summary.stack_name);
            (service.id.to_string(), Owner { service, labels })
        })
        .collect();
    // One service is what is mostly asked for. Another than these is no error, and has no tasks.
    let service = match filters.values("service") {
        [one] => one.clone(),
        _ => String::new(),
    };
    let is_it =
        |owner: &Owner| owner.service.id.as_str().starts_with(&service) || owner.service.spec.name == service;
    if !services.values().any(is_it) {
        return Ok(json(&json!([])));
    }
    let asked = v1::ListTasksRequest {
        service,
        ..v1::ListTasksRequest::default()
    };
    let wanted = Wanted {
        up_to_date: filters.flag("_up-to-date")?.unwrap_or(false),
        own: match filters.values("node").iter().any(|node| node == "self") {
            true => app.shoald.status().await?.node_id,
            false => String::new(),
        },
        filters,
    };
    let networks = networks::all(&app).await?;
    let mut found = Vec::new();
    for summary in all(&app, asked).await? {
        // Containers that a client made have none, and are no tasks to it.
        let owner = summary.task.as_ref().and_then(|task| services.get(&task.service));
        if let Some(owner) = owner.filter(|owner| wanted.has(&summary, owner)) {
            found.push(details(&summary, Some(&owner.service.spec.task), &networks));
        }
    }
    Ok(json(&found.into()))
}

/// The service of a task, and its labels as clients see them.
struct Owner {
    service: Service,
    labels: BTreeMap<String, String>,
}

struct Wanted {
    filters: Filters,
    up_to_date: bool,
    /// The id of the node that is asked, where `self` is asked for.
    own: String,
}

impl Wanted {
    fn has(&self, summary: &v1::TaskSummary, owner: &Owner) -> bool {
        let task = summary.task.clone().unwrap_or_default();
        let node = task.node.unwrap_or_default();
        let filters = &self.filters;
        let is_node = |wanted: &str| {
            node.starts_with(wanted) || summary.node_name == wanted || wanted == "self" && node == self.own
        };
        (!self.up_to_date || owner.service.revision == task.revision)
            && filters.any("id", |id| task.id.starts_with(id))
            && filters.any("name", |part| {
                name(summary).starts_with(part) || summary.service_name == part
            })
            && filters.any("desired-state", |state| state == desired(summary))
            && filters.any("node", is_node)
            && filters.any("service", |wanted| {
                task.service.starts_with(wanted) || summary.service_name == wanted
            })
            && filters.any("runtime", |runtime| runtime == "container")
            && filters.labels(&owner.labels)
    }
}

async fn inspect(app: App, request: Request) -> Result<Answer, Refusal> {
    let reference = request.name();
    let found = app
        .shoald
        .control()
        .get_task(v1::GetTaskRequest { reference })
        .await?
        .into_inner();
    let spec = found
        .revision
        .and_then(|revision| revision.task)
        .map(TaskSpec::try_from)
        .transpose()?;
    let networks = networks::all(&app).await?;
    Ok(json(&details(
        &found.task.unwrap_or_default(),
        spec.as_ref(),
        &networks,
    )))
}

/// Jobs' tasks shall complete.
fn desired(summary: &v1::TaskSummary) -> &'static str {
    let task = summary.task.clone().unwrap_or_default();
    match task.desired() {
        DesiredState::Running if summary.job => "complete",
        DesiredState::Running | DesiredState::Unspecified => "running",
        DesiredState::Ready => "ready",
        DesiredState::Shutdown => "shutdown",
        DesiredState::Remove => "remove",
    }
}

/// `spec` is its own, or that of its service, which may have changed since.
fn details(summary: &v1::TaskSummary, spec: Option<&TaskSpec>, networks: &[v1::NetworkSummary]) -> Value {
    let task = summary.task.clone().unwrap_or_default();
    let meta = task.meta.unwrap_or_default();
    let mut template = spec.map_or_else(
        || json!({"ContainerSpec": {}}),
        |spec| services::template(spec, &[], &[]),
    );
    template["ContainerSpec"]["Image"] = summary.image.clone().into();
    let attachments = task.attachments.iter().filter_map(|attachment| {
        let is_it = |network: &&v1::NetworkSummary| {
            network
                .network
                .as_ref()
                .is_some_and(|network| network.id == attachment.network)
        };
        Some(self::attachment(attachment, networks.iter().find(is_it)?))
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
        "DesiredState": desired(summary),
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
    let mut shown = json!({
        "Timestamp": rfc3339(status.wall),
        "State": state.map_or("new", TaskState::name),
        "Message": status.message,
        "PortStatus": {"Ports": summary.ports.iter().filter(|port| port.mode() == v1::PortMode::Host).map(services::port).collect::<Vec<_>>()},
    });
    if let Some(error) = &status.error {
        shown["Err"] = error.clone().into();
    }
    if let Some(container) = &status.container {
        shown["ContainerStatus"] = json!({
            "ContainerID": container, "PID": status.pid.unwrap_or(0), "ExitCode": status.exit_code.unwrap_or(0),
        });
    }
    shown
}

fn attachment(attachment: &v1::Attachment, network: &v1::NetworkSummary) -> Value {
    let shown = networks::details(network);
    let meta = network
        .network
        .clone()
        .unwrap_or_default()
        .meta
        .unwrap_or_default();
    let driver = json!({"Name": shown["Driver"]});
    json!({
        "Network": {
            "ID": shown["Id"],
            "Version": {"Index": meta.version},
            "CreatedAt": rfc3339(meta.created_at),
            "UpdatedAt": rfc3339(meta.updated_at),
            "Spec": {
                "Name": shown["Name"], "Labels": shown["Labels"], "DriverConfiguration": driver,
                "Attachable": shown["Attachable"], "Ingress": shown["Ingress"], "Scope": shown["Scope"],
            },
            "DriverState": driver,
            "IPAMOptions": {"Driver": {"Name": "default"}, "Configs": shown["IPAM"]["Config"]},
        },
        "Addresses": networks::addresses(attachment.addresses.as_ref(), &shown),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_has_what_service_ps_looks_at() {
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
        assert_eq!(desired(&job), "complete");
    }
}
