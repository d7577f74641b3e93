//! `/tasks`: listing and inspecting tasks.
//!
//! Task states have the same names as in Docker.

use crate::{
    calls::{App, Call, served},
    cluster_objects::{has_labels, swarm_error},
    error::ApiError,
    filters::Filters,
    logs,
    networks::{self, NetworkSummary},
    nodes,
    request::Request,
    response::{HttpResponse, json},
    services,
};
use http::StatusCode;
use serde_json::Value;
use shoal_api::v1;
use shoal_core::model::{PublishedPort, Revision, Service, Slot, Task};
use shoal_docker_json::{
    Dialect,
    task::{self, TaskContext},
    with_stack_label,
};
use std::{collections::BTreeMap, sync::Arc};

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

/// The states that Docker accepts in the filter `desired-state`.
const STATES: &str = "new pending assigned accepted preparing ready starting running complete shutdown failed \
                      rejected remove orphaned";

/// A task with the data of its service and node that the managers send along.
#[derive(Clone, Debug)]
pub(crate) struct TaskSummary {
    pub(crate) task: Task,
    pub(crate) service_name: String,
    /// The task's revision, if the list was requested `with_revisions`.
    revision: Option<Arc<Revision>>,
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
            revision: summary
                .revision
                .map(Revision::try_from)
                .transpose()?
                .map(Arc::new),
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

    /// Returns the task's service with the task spec and networks of the task's revision. Returns `None` if that
    /// revision is the current one or is not known.
    pub(crate) fn earlier_owner(
        &self,
        owner: &(Service, v1::ServiceSummary),
    ) -> Option<(Service, v1::ServiceSummary)> {
        if self.task.revision == owner.0.revision {
            return None;
        }
        let revision = self.revision.as_ref()?;
        let (mut service, summary) = owner.clone();
        service.spec.task.clone_from(&revision.task);
        service.spec.docker_spec.clone_from(&revision.docker_spec);
        service.endpoint.networks.clone_from(&revision.networks);
        Some((service, summary))
    }

    /// Returns the task's JSON. `spec` is the JSON of its revision, which many tasks share.
    pub(crate) fn details(&self, spec: Option<&Value>, networks: &[NetworkSummary]) -> Value {
        let networks = networks
            .iter()
            .map(|summary| (&summary.network, summary.stack.as_str()));
        let context = TaskContext {
            spec,
            image: &self.image,
            ports: &self.ports,
            is_job: self.is_job,
            networks: &networks.collect::<Vec<_>>(),
        };
        task::write(&self.task, &context, Dialect::Engine)
    }

    fn desired_state(&self) -> &'static str {
        task::desired_state(&self.task, self.is_job)
    }
}

pub(crate) async fn all(app: &App, rpc: v1::ListTasksRequest) -> Result<Vec<TaskSummary>, ApiError> {
    let mut batches = app.shoald.control().list_tasks(rpc).await?.into_inner();
    let mut tasks = Vec::new();
    let mut revisions = BTreeMap::new();
    while let Some(batch) = batches.message().await? {
        for summary in batch.tasks {
            // Each revision is sent once, with its first task.
            let mut summary = TaskSummary::try_from(summary)?;
            let revision = revisions
                .entry(summary.task.revision_key())
                .or_insert(summary.revision);
            summary.revision = revision.clone();
            tasks.push(summary);
        }
    }
    Ok(tasks)
}

async fn list(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let keys = [
        "_up-to-date",
        "desired-state",
        "id",
        "label",
        "name",
        "node",
        "runtime",
        "service",
    ];
    let filter = TaskFilter::resolve(&app, request.filters(&keys)?).await?;
    // Filtering by one service is the common case, so pass it to the manager.
    let service = match filter.filters.values("service") {
        [one] => one.clone(),
        _ => String::new(),
    };
    let rpc = v1::ListTasksRequest {
        service,
        with_revisions: true,
        ..v1::ListTasksRequest::default()
    };
    let networks = networks::all(&app).await?;
    let mut tasks = Vec::new();
    let mut specs = BTreeMap::new();
    for summary in all(&app, rpc)
        .await?
        .iter()
        .filter(|summary| filter.matches(summary))
    {
        let write = || Some(task::write_spec(summary.revision.as_ref()?, Dialect::Engine));
        let spec = specs.entry(summary.task.revision_key()).or_insert_with(write);
        tasks.push(summary.details(spec.as_ref(), &networks));
    }
    Ok(json(&tasks.into()))
}

/// The filters of a task list, with their services and nodes resolved.
struct TaskFilter {
    filters: Filters,
    /// The services that match the filters `service` and `label`, by ID. Standalone containers are not listed.
    services: BTreeMap<String, Service>,
    /// The IDs of the nodes in the filter `node`.
    nodes: Vec<String>,
}

impl TaskFilter {
    /// Fails if a filter names an unknown service, node or state, as in Docker.
    async fn resolve(app: &App, filters: Filters) -> Result<Self, ApiError> {
        let is_state = |value: &&String| STATES.split(' ').any(|state| state.eq_ignore_ascii_case(value));
        if let Some(other) = filters
            .values("desired-state")
            .iter()
            .find(|value| !is_state(value))
        {
            let message = format!("Invalid desired-state filter: '{other}'");
            return Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message));
        }
        let mut candidates = Vec::new();
        for reference in filters.values("service") {
            candidates.push(services::get(app, reference.clone()).await?);
        }
        if candidates.is_empty() {
            candidates = services::all(app).await?;
        }
        let mut services = BTreeMap::new();
        for (service, summary) in candidates {
            let labels = with_stack_label(service.spec.shown_labels(), &summary.stack_name);
            if has_labels(&labels, filters.values("label")) {
                services.insert(service.id.to_string(), service);
            }
        }
        let mut nodes = Vec::new();
        for reference in filters.values("node") {
            nodes.push(nodes::get(app, reference.clone()).await?.id().to_owned());
        }
        Ok(Self {
            filters,
            services,
            nodes,
        })
    }

    fn matches(&self, summary: &TaskSummary) -> bool {
        let task = &summary.task;
        let filters = &self.filters;
        let Some(service) = self.services.get(task.service.as_str()) else {
            return false;
        };
        let node = task.node.as_ref().map_or("", |node| node.as_str());
        filters.any("_up-to-date", |_| service.revision == task.revision)
            && filters.any("id", |id| task.id.as_str().starts_with(id))
            && filters.any("name", |name| summary.container_name().starts_with(name))
            && filters.any("desired-state", |state| {
                state.eq_ignore_ascii_case(summary.desired_state())
            })
            && filters.any("runtime", |runtime| runtime == "container")
            && (self.nodes.is_empty() || self.nodes.iter().any(|id| id == node))
    }
}

async fn inspect(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    let response = app
        .shoald
        .control()
        .get_task(v1::GetTaskRequest { reference })
        .await;
    let response = response.map_err(|status| swarm_error(status, "task", &request.name()))?;
    let response = response.into_inner();
    let revision = response.revision.map(Revision::try_from).transpose()?;
    let spec = revision.map(|revision| task::write_spec(&revision, Dialect::Engine));
    let networks = networks::all(&app).await?;
    let summary = TaskSummary::try_from(response.task.unwrap_or_default())?;
    Ok(json(&summary.details(spec.as_ref(), &networks)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use shoal_core::model::{TaskState, Timestamp, Wait, WaitCode};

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
        let task = summary.details(None, &[]);
        assert_eq!(task["Spec"]["ContainerSpec"]["Image"], "app:1");
        assert_eq!(
            (&task["Slot"], &task["DesiredState"]),
            (&json!(2), &json!("running"))
        );
        assert_eq!(task["Status"]["State"], "running");
        assert_eq!(task["Status"]["ContainerStatus"]["ContainerID"], "c");
        assert_eq!(summary.container_name(), format!("web.2.{}", summary.task.id));
        for (code, error) in [
            (WaitCode::ConstraintUnmet, json!("no suitable node (why)")),
            (WaitCode::NoAddress, json!("why")),
            (WaitCode::RestartDelay, json!(null)),
        ] {
            let mut waiting = summary.clone();
            waiting.task.status.state = TaskState::Pending;
            waiting.task.wait = Some(Wait {
                code,
                since: Timestamp::default(),
                detail: "why".to_owned(),
                cause: None,
                blocker: None,
            });
            assert_eq!(waiting.details(None, &[])["Status"]["Err"], error);
        }
        let job = TaskSummary {
            is_job: true,
            ..summary
        };
        assert_eq!(job.desired_state(), "complete");
    }
}
