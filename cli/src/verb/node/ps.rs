//! `shoal node ps`: the tasks of nodes, with their history.
//!
//! Without a name it is the node that answers.

use super::Client;
use crate::{
    complete::{Names, names},
    verb::{
        service::{TaskListArgs, list_tasks},
        several::Found,
    },
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PsArgs {
    /// Host names or ids, or self
    #[arg(default_value = "self", value_name = "NODE", add = names(Names::Nodes))]
    nodes: Vec<String>,
    #[command(flatten)]
    show: TaskListArgs,
}

pub(crate) async fn run(client: &Client, args: PsArgs) -> Result<()> {
    args.show.check()?;
    let connection = client.connect().await?;
    let found = Found::of(args.nodes, async |node| {
        let request = v1::ListTasksRequest {
            node,
            ..v1::ListTasksRequest::default()
        };
        list_tasks(&connection, request).await
    });
    let Found { objects, failures } = found.await;
    args.show
        .show(&connection, objects.into_iter().flatten().collect())
        .await?;
    failures.end()
}
