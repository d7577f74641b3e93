//! Renders tasks as rows of `service ps` and as JSON.
//!
//! Tasks are grouped by slot, newest first, with older ones indented as in Docker.

use super::{capitalize, ellipsis, network::addresses, short_id};
use crate::{
    output::{Column, Listing},
    spec::format_ports,
    units::{ago, human_duration},
};
use serde_json::Value;
use shoal_core::model::{PublishedPort, Revision, Slot, Task, Timestamp, WallTime};
use shoal_docker_json::{
    Dialect,
    task::{self, TaskContext},
};

/// A task with the names of its service and node.
#[derive(Clone, Debug)]
pub(crate) struct Summary {
    pub(crate) task: Task,
    pub(crate) service_name: String,
    pub(crate) node_name: String,
    pub(crate) image: String,
    pub(crate) ports: Vec<PublishedPort>,
    /// The cluster time of the response, used to compute the age of a wait.
    pub(crate) now: Timestamp,
    /// Whether the task's service is a job.
    pub(crate) job: bool,
}

/// Display options of a task list.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TaskListOptions {
    pub(crate) no_trunc: bool,
    /// Whether to show node IDs instead of names.
    pub(crate) no_resolve: bool,
}

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::new("Image", "IMAGE"),
    Column::new("Node", "NODE"),
    Column::new("DesiredState", "DESIRED STATE"),
    Column::new("CurrentState", "CURRENT STATE"),
    Column::new("Error", "ERROR"),
    Column::new("Ports", "PORTS"),
    Column::hidden("Waits", "WAITS FOR"),
    Column::hidden("Addresses", "ADDRESSES"),
];

/// Maximum width of an error in a table, as in Docker.
const ERROR_WIDTH: usize = 30;

pub(crate) fn listing(tasks: &[Summary], options: TaskListOptions, now: WallTime, indent: bool) -> Listing {
    let mut tasks: Vec<&Summary> = tasks.iter().collect();
    tasks.sort_by(|a, b| {
        slot_key(a)
            .cmp(&slot_key(b))
            .then_with(|| b.task.sequence.cmp(&a.task.sequence))
    });
    let mut listing = Listing::new(COLUMNS);
    let mut before = None;
    for summary in tasks {
        let slot = slot_key(summary);
        let history = before.as_ref() == Some(&slot);
        before = Some(slot);
        let name = name(summary);
        let task = &summary.task;
        let node = match (&task.node, options.no_resolve || summary.node_name.is_empty()) {
            (Some(id), true) => id.to_string(),
            (Some(_), false) => summary.node_name.clone(),
            (None, _) => String::new(),
        };
        let error = task.status.error.clone().unwrap_or_default();
        let error = if error.is_empty() {
            String::new()
        } else {
            ellipsis(&format!("\"{error}\""), ERROR_WIDTH, options.no_trunc)
        };
        listing.push(vec![
            short_id(task.id.as_str(), options.no_trunc).into(),
            if history && indent {
                format!(" \\_ {name}").into()
            } else {
                name.into()
            },
            summary.image.as_str().into(),
            node.into(),
            capitalize(desired_name(summary)).into(),
            current_state(summary, now).into(),
            error.into(),
            format_ports(&summary.ports).into(),
            waits_for(summary).into(),
            addresses(&task.attachments).join(", ").into(),
        ]);
    }
    listing
}

fn slot_key(summary: &Summary) -> (String, Slot) {
    (summary.service_name.clone(), summary.task.slot.clone())
}

/// Returns a name such as `web.1`. A global service's task is named after its node.
pub(crate) fn name(summary: &Summary) -> String {
    match &summary.task.slot {
        Slot::Replica(number) => format!("{}.{number}", summary.service_name),
        Slot::Node(node) => format!("{}.{node}", summary.service_name),
    }
}

pub(crate) fn desired_name(summary: &Summary) -> &'static str {
    task::desired_state(&summary.task, summary.job)
}

/// Formats the state as `Running 5 minutes ago`, followed by the wait code if there is one.
fn current_state(summary: &Summary, now: WallTime) -> String {
    let status = &summary.task.status;
    let mut text = capitalize(status.state.name());
    if status.wall.0 > 0 {
        text = format!("{text} {}", ago(status.wall, now).to_lowercase());
    }
    if summary.task.is_disconnected() {
        text.push_str(" (disconnected)");
    } else if let Some(wait) = &summary.task.wait {
        text = format!("{text} ({})", wait.code.name());
    }
    text
}

fn waits_for(summary: &Summary) -> String {
    summary.task.wait.as_ref().map_or_else(String::new, |wait| {
        let age = human_duration(summary.now.since(wait.since)).to_lowercase();
        let detail = if wait.detail.is_empty() {
            String::new()
        } else {
            format!(": {}", wait.detail)
        };
        format!("{} for {age}{detail}", wait.code.name())
    })
}

pub(crate) fn json(summary: &Summary, revision: Option<&Revision>) -> Value {
    let spec = revision.map(|revision| task::write_spec(revision, Dialect::Shoal));
    let context = TaskContext {
        spec: spec.as_ref(),
        image: &summary.image,
        ports: &summary.ports,
        is_job: summary.job,
        networks: &[],
    };
    let mut object = task::write(&summary.task, &context, Dialect::Shoal);
    object["Name"] = name(summary).into();
    object
}
