//! `shoal ps`: lists the containers of a node, or the tasks of the cluster.
//!
//! Works without a manager for the connected node.

use super::{
    Client, NodeArg,
    container::list,
    now,
    service::{TaskListArgs, list_tasks},
};
use crate::{
    connect::Connection,
    failure::hinted,
    filter::FilterArgs,
    output::{ListArgs, print},
    response::rpc_error,
    view::container,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PsArgs {
    /// Show all containers (default: only running ones)
    #[arg(short, long)]
    all: bool,
    /// List the tasks of all nodes, with the columns and filters of `service ps`
    #[arg(long, conflicts_with = "node")]
    cluster: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    node: NodeArg,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    list: ListArgs,
}

pub(crate) async fn run(client: &Client, args: PsArgs) -> Result<()> {
    if args.cluster {
        return list_cluster(client, args).await;
    }
    args.filter.check(&["id", "name", "service", "task"])?;
    let node = args.node.name();
    let connection = args.node.apply_to(client).connect().await?;
    let request = v1::ContainerListRequest {
        all: args.all,
        mounts: false,
    };
    let mut containers = connection
        .local()
        .container_list(request)
        .await
        .map_err(rpc_error)?
        .into_inner()
        .containers;
    if args.all {
        merge_standalone(&connection, node.as_deref(), &mut containers).await;
    }
    containers.retain(|row| {
        args.filter.accepts(|key, value| match key {
            "id" => container::id(row).starts_with(value),
            "task" => row.task.starts_with(value),
            "service" => row.service_name == value,
            _ => container::name(row).contains(value),
        })
    });
    print(&container::listing(&containers, args.no_trunc, now()).render(&args.list)?)
}

async fn list_cluster(client: &Client, args: PsArgs) -> Result<()> {
    let options = TaskListArgs::new(args.no_trunc, args.filter, args.list);
    options.check()?;
    let connection = client.connect().await?;
    if !connection.is_remote() && connection.is_worker().await {
        return Err(hinted(
            "this node is a worker and cannot list the cluster's tasks",
            "Run the command on a manager.",
        ));
    }
    let request = v1::ListTasksRequest {
        current_only: !args.all,
        ..v1::ListTasksRequest::default()
    };
    options
        .show(&connection, list_tasks(&connection, request).await?)
        .await
}

/// Replaces the rows of standalone containers with the managers' records, which include containers that never
/// ran. Each container appears once, although every start of it is a separate task.
async fn merge_standalone(connection: &Connection, node: Option<&str>, containers: &mut Vec<v1::Container>) {
    // If no manager is reachable, leave the list as the node reported it.
    let Ok(standalone) = list(connection, node.unwrap_or("self")).await else {
        return;
    };
    let (on_node, others): (Vec<_>, Vec<_>) = containers.drain(..).partition(|row| !row.own.is_empty());
    containers.extend(others);
    containers.extend(
        standalone
            .into_iter()
            .filter_map(container::from_standalone)
            .map(|mut row| {
                if let Some(local) = on_node.iter().find(|local| local.task == row.task) {
                    row.health.clone_from(&local.health);
                    row.pid = local.pid;
                    row.paused = local.paused;
                }
                row
            }),
    );
}
