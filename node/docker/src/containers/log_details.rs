//! The attributes that precede each log line if the client sets `details`.
//!
//! A container's log options select them. The logs of services and tasks also name the node, service and task.

use super::{
    document::{text, texts},
    inspect::{image_of, view_of},
    kernel,
    resolve::ResolvedContainer,
    view::{self, ContainerView, InspectContext, TaskSurroundings},
};
use crate::{calls::App, error::ApiError};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use shoal_api::v1;
use shoal_core::{
    model::{Revision, Service},
    report::log_attributes::{self, LogOrigin},
};
use shoal_docker_json::service::notation;
use std::collections::BTreeMap;

/// The characters that Docker escapes in attributes: those of a URL's query.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

type Attributes = BTreeMap<String, String>;

/// The source of the attributes of one log stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogDetails {
    /// The attributes that all lines have.
    common: Attributes,
    /// The id of the service, for the log of a service or task.
    service: Option<String>,
    /// The service, if its log options select attributes.
    owner: Option<Box<(Service, v1::ServiceSummary)>>,
    /// The attributes of each task that has had output.
    tasks: BTreeMap<String, Attributes>,
}

impl LogDetails {
    pub(super) async fn of_container(app: &App, resolved: &ResolvedContainer) -> Result<Self, ApiError> {
        let view = view_of(app, resolved).await?;
        Ok(Self {
            common: select(app, &view, kernel::hostname()).await,
            ..Self::default()
        })
    }

    pub(crate) fn of_service(id: String, summary: v1::ServiceSummary) -> Self {
        let service = summary
            .service
            .clone()
            .and_then(|service| Service::try_from(service).ok());
        let has_attributes = |service: &Service| {
            let options = &notation::task_template(&service.spec)["LogDriver"]["Options"];
            log_attributes::OPTIONS
                .iter()
                .any(|name| options.get(name).is_some())
        };
        Self {
            service: Some(id),
            owner: service
                .filter(has_attributes)
                .map(|service| Box::new((service, summary))),
            ..Self::default()
        }
    }

    /// Looks up a task's attributes, once. A task that has been deleted in the meantime has none.
    pub(crate) async fn load_task(&mut self, app: &App, task: &str) {
        if let Some(owner) = &self.owner
            && !self.tasks.contains_key(task)
        {
            let attributes = Box::pin(task_attributes(app, owner.as_ref().clone(), task)).await;
            self.tasks.insert(task.to_owned(), attributes.unwrap_or_default());
        }
    }

    /// Returns the attributes of a line as `NAME=VALUE` pairs, sorted and separated by commas.
    pub(crate) fn format(&self, node: &str, task: &str) -> String {
        let mut attributes = self.tasks.get(task).unwrap_or(&self.common).clone();
        if let Some(service) = &self.service {
            for (kind, id) in [("node", node), ("service", service.as_str()), ("task", task)] {
                attributes.insert(format!("com.docker.swarm.{kind}.id"), id.to_owned());
            }
        }
        let escape = |text: &str| utf8_percent_encode(text, ESCAPED).to_string().replace("%20", "+");
        let pairs = attributes
            .iter()
            .map(|(name, value)| format!("{}={}", escape(name), escape(value)));
        pairs.collect::<Vec<_>>().join(",")
    }
}

async fn task_attributes(
    app: &App,
    mut owner: (Service, v1::ServiceSummary),
    task: &str,
) -> Option<Attributes> {
    let reference = task.to_owned();
    let response = app
        .shoald
        .control()
        .get_task(v1::GetTaskRequest { reference })
        .await;
    let response = response.ok()?.into_inner();
    let revision = Revision::try_from(response.revision.clone()?).ok()?;
    if revision.key.number != owner.0.revision {
        owner.0.spec.task = revision.task;
        owner.0.spec.docker_spec = revision.docker_spec;
    }
    let around = TaskSurroundings {
        owner: Some(&owner),
        ..TaskSurroundings::default()
    };
    let view = ContainerView::from_task(&view::ended_container(&response), around);
    Some(select(app, &view, response.task?.node_name).await)
}

/// Returns the attributes that a container's log options select. `hostname` is that of its node.
async fn select(app: &App, view: &ContainerView, hostname: String) -> Attributes {
    let context = InspectContext {
        image: image_of(app, view).await,
        ..InspectContext::default()
    };
    let details = view.details(&context);
    let config = &details["Config"];
    let map = |value: &Value| serde_json::from_value::<Attributes>(value.clone()).unwrap_or_default();
    let variables = texts(&config["Env"]).filter_map(|variable| variable.split_once('='));
    let command = std::iter::once(text(&details["Path"])).chain(texts(&details["Args"]));
    let origin = LogOrigin {
        id: view.id.clone(),
        name: view.name.clone(),
        image_id: text(&details["Image"]).to_owned(),
        image_name: text(&config["Image"]).to_owned(),
        command: command.map(str::to_owned).collect(),
        labels: map(&config["Labels"]),
        env: variables
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        hostname,
    };
    // Earlier releases stored the options without validating them.
    log_attributes::attributes(&map(&details["HostConfig"]["LogConfig"]["Config"]), &origin)
        .unwrap_or_default()
}
