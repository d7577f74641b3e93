//! `/tasks`: listing and inspecting tasks.
//!
//! Task states have the same names as in Docker.

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    filters::Filters,
    logs,
    networks::{self, NetworkSummary},
    request::Request,
    response::{HttpResponse, json},
    services,
};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{PublishedPort, Service, Slot, Task, TaskSpec};
use shoal_docker_json::{
    Dialect,
    task::{self, TaskContext},
    with_stack_label,
};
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

/// A task with the data of its service and node that the managers send along.
#[derive(Clone, Debug)]
pub(crate) struct TaskSummary {
    pub(crate) task: Task,
    pub(crate) service_name: String,
    node_name: String,
    image: String,
    ports: Vec<PublishedPort>,
    is_job: bool,
}

impl TryFrom<v1::TaskSummary> for TaskSummary {
    type Error = ApiError;

    fn try_from(summary: v1::TaskSummary) -> Result<Self, ApiError> {
        Ok(Self {
            task: summary.task.unwrap_or_default().try_into()?,
            service_name: summary.service_name,
            node_name: summary.node_name,
            image: summary.image,
            ports: summary
                .ports
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, _>>()?,
            is_job: summary.job,
        })
    }
}

impl TaskSummary {
    /// Returns the name that Swarm gives the task's container.
    pub(crate) fn container_name(&self) -> String {
        match &self.task.slot {
            Slot::Replica(number) => format!("{}.{number}.{}", self.service_name, self.task.id),
            Slot::Node(node) => format!("{}.{node}.{}", self.service_name, self.task.id),
        }
    }

    /// Returns the task's JSON. `spec` is the template of the task's revision, or its service's current
    /// template.
    pub(crate) fn details(&self, spec: Option<&TaskSpec>, networks: &[NetworkSummary]) -> Value {
        let networks = networks
            .iter()
            .map(|summary| (&summary.network, summary.stack.as_str()));
        let context = TaskContext {
            spec,
            payloads: &[],
            image: &self.image,
            ports: &self.ports,
            is_job: self.is_job,
            networks: &networks.collect::<Vec<_>>(),
        };
        task::write(&self.task, &context, Dialect::Engine)
    }

    fn desired_state(&self) -> &'static str {
        task::desired_state(&self.task, self.is_job, Dialect::Engine)
    }
}

pub(crate) async fn all(app: &App, rpc: v1::ListTasksRequest) -> Result<Vec<TaskSummary>, ApiError> {
    let mut batches = app.shoald.control().list_tasks(rpc).await?.into_inner();
    let mut tasks = Vec::new();
    while let Some(batch) = batches.message().await? {
        for summary in batch.tasks {
            tasks.push(summary.try_into()?);
        }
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
            let labels = with_stack_label(service.spec.labels.clone(), &summary.stack_name);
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
        let owner = services.get(summary.task.service.as_str());
        if let Some(owner) = owner.filter(|owner| filter.matches(&summary, owner)) {
            tasks.push(summary.details(Some(&owner.service.spec.task), &networks));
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
    fn matches(&self, summary: &TaskSummary, owner: &Owner) -> bool {
        let task = &summary.task;
        let node = task.node.as_ref().map_or("", |node| node.as_str());
        let filters = &self.filters;
        let is_node = |value: &str| {
            node.starts_with(value)
                || summary.node_name == value
                || value == "self" && node == self.local_node
        };
        (!self.up_to_date || owner.service.revision == task.revision)
            && filters.any("id", |id| task.id.as_str().starts_with(id))
            && filters.any("name", |part| {
                summary.container_name().starts_with(part) || summary.service_name == part
            })
            && filters.any("desired-state", |state| state == summary.desired_state())
            && filters.any("node", is_node)
            && filters.any("service", |value| {
                task.service.as_str().starts_with(value) || summary.service_name == value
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
    let summary = TaskSummary::try_from(response.task.unwrap_or_default())?;
    Ok(json(&summary.details(spec.as_ref(), &networks)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_has_fields_for_service_ps() {
        let summary = v1::TaskSummary {
            task: Some(v1::Task {
                id: "t".repeat(25),
                service: "s".repeat(25),
                slot: Some(Slot::Replica(2).into()),
                desired: v1::DesiredState::Running.into(),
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
        let summary = TaskSummary::try_from(summary).unwrap();
        let task = summary.details(Some(&TaskSpec::default()), &[]);
        assert_eq!(task["Spec"]["ContainerSpec"]["Image"], "app:1");
        assert_eq!(
            (&task["Slot"], &task["DesiredState"]),
            (&json!(2), &json!("running"))
        );
        assert_eq!(task["Status"]["State"], "running");
        assert_eq!(task["Status"]["ContainerStatus"]["ContainerID"], "c");
        assert_eq!(summary.container_name(), format!("web.2.{}", summary.task.id));
        let job = TaskSummary {
            is_job: true,
            ..summary
        };
        assert_eq!(job.desired_state(), "complete");
    }
}
