//! `shoal service ps`: lists the tasks of services, including finished ones.
//!
//! `stack ps` shows the same list for a whole stack.

use super::{Client, list_services};
use crate::{
    commands::{multi::Lookup, now},
    complete::{Names, names},
    connect::Connection,
    filter::{FilterArgs, label_matches},
    output::{ListArgs, print},
    response::{collect, rpc_error, task_summary},
    view::task::{Summary, TaskListOptions, desired_name, listing, name},
};
use anyhow::Result;
use shoal_api::v1;
use std::collections::BTreeMap;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PsArgs {
    /// Service names or IDs
    #[arg(required = true, value_name = "SERVICE", add = names(Names::Services))]
    pub(crate) services: Vec<String>,
    #[command(flatten)]
    show: TaskListArgs,
}

// Flags shared by all commands that list tasks.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TaskListArgs {
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Show node IDs instead of names
    #[arg(long)]
    no_resolve: bool,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    list: ListArgs,
}

const FILTERS: &[&str] = &[
    "current-state",
    "desired-state",
    "id",
    "label",
    "name",
    "node",
    "service",
];

pub(crate) async fn run(client: &Client, args: PsArgs) -> Result<()> {
    args.show.check()?;
    let connection = client.connect().await?;
    let lookup = Lookup::resolve(args.services, async |service| {
        let request = v1::ListTasksRequest {
            service,
            ..v1::ListTasksRequest::default()
        };
        list_tasks(&connection, request).await
    });
    let Lookup { objects, failures } = lookup.await;
    args.show
        .show(&connection, objects.into_iter().flatten().collect())
        .await?;
    failures.finish()
}

pub(crate) async fn list_tasks(
    connection: &Connection,
    request: v1::ListTasksRequest,
) -> Result<Vec<Summary>> {
    let stream = connection
        .control()
        .list_tasks(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let tasks = collect(stream, |batch| batch.tasks).await?;
    tasks.into_iter().map(task_summary).collect()
}

impl TaskListArgs {
    pub(crate) fn new(no_trunc: bool, filter: FilterArgs, list: ListArgs) -> Self {
        Self {
            no_trunc,
            no_resolve: false,
            filter,
            list,
        }
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.filter.check(FILTERS)
    }

    pub(crate) async fn show(&self, connection: &Connection, mut tasks: Vec<Summary>) -> Result<()> {
        // A task has the labels of its service.
        let mut labels = BTreeMap::new();
        if !self.filter.values("label").is_empty() {
            let services = list_services(connection, String::new()).await?.into_iter();
            labels.extend(
                services.map(|summary| (summary.service.id.clone(), summary.service.spec.shown_labels())),
            );
        }
        tasks.retain(|summary| {
            let labels = labels.get(&summary.task.service);
            self.filter.accepts(|key, value| match key {
                "label" => labels.is_some_and(|labels| label_matches(labels, value)),
                _ => matches(summary, key, value),
            })
        });
        let options = TaskListOptions {
            // `--quiet` is meant for scripts, so print full IDs.
            no_trunc: self.no_trunc || self.list.quiet,
            no_resolve: self.no_resolve,
        };
        // Indent older tasks only in the default table.
        let indent = self.list.format.is_none();
        print(&listing(&tasks, options, now(), indent).render(&self.list)?)
    }
}

fn matches(summary: &Summary, key: &str, value: &str) -> bool {
    let task = &summary.task;
    match key {
        "id" => task.id.as_str().starts_with(value),
        "desired-state" => {
            desired_name(summary) == value || value == "accepted" && desired_name(summary) == "ready"
        }
        "current-state" => task.status.state.name() == value,
        "node" => {
            summary.node_name == value
                || task
                    .node
                    .as_ref()
                    .is_some_and(|node| node.as_str().starts_with(value))
        }
        "service" => summary.service_name == value || task.service.as_str().starts_with(value),
        _ => name(summary).contains(value),
    }
}
