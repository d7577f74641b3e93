//! `shoal node ps`: lists the tasks of nodes, including finished ones.
//!
//! Defaults to the connected node.

use super::Client;
use crate::{
    commands::{
        multi::Lookup,
        service::{TaskListArgs, list_tasks},
    },
    complete::{Names, names},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PsArgs {
    /// Hostnames, IDs or self
    #[arg(default_value = "self", value_name = "NODE", add = names(Names::Nodes))]
    nodes: Vec<String>,
    #[command(flatten)]
    show: TaskListArgs,
}

pub(crate) async fn run(client: &Client, args: PsArgs) -> Result<()> {
    args.show.check()?;
    let connection = client.connect().await?;
    let lookup = Lookup::resolve(args.nodes, async |node| {
        let request = v1::ListTasksRequest {
            node,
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
