//! `shoal node ls`.
//!
//! The connected node is marked with `*`, as in Docker.

use super::Client;
use crate::{
    connect::Connection,
    filter::{FilterArgs, label_matches},
    output::{ListArgs, print},
    response::{collect, node_summary, rpc_error},
    view::node::{Summary, listing},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::Role;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LsArgs {
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    list: ListArgs,
}

pub(crate) async fn run(client: &Client, args: LsArgs) -> Result<()> {
    args.filter
        .check(&["id", "label", "membership", "name", "node.label", "role"])?;
    let connection = client.connect().await?;
    let mut nodes = list_nodes(&connection).await?;
    nodes.sort_by(|a: &Summary, b: &Summary| {
        hostname(a)
            .cmp(hostname(b))
            .then_with(|| a.node.id.cmp(&b.node.id))
    });
    let is_shown = |summary: &Summary| args.filter.accepts(|key, value| matches(summary, key, value));
    print(&listing(&nodes, is_shown).render(&args.list)?)
}

pub(crate) async fn list_nodes(connection: &Connection) -> Result<Vec<Summary>> {
    let stream = connection
        .control()
        .list_nodes(v1::ListNodesRequest {})
        .await
        .map_err(rpc_error)?
        .into_inner();
    let nodes = collect(stream, |batch| batch.nodes).await?;
    nodes.into_iter().map(node_summary).collect()
}

fn hostname(summary: &Summary) -> &str {
    summary
        .node
        .description
        .as_ref()
        .map_or("", |description| &description.hostname)
}

fn matches(summary: &Summary, key: &str, value: &str) -> bool {
    let node = &summary.node;
    match key {
        "id" => node.id.as_str().starts_with(value),
        "node.label" => label_matches(&node.spec.labels, value),
        // Match both node labels and engine labels. Docker's `label` filter matches only engine labels, but
        // scripts written for Shoal expect node labels too.
        "label" => {
            let mut engine = node
                .description
                .iter()
                .map(|description| &description.engine_labels);
            label_matches(&node.spec.labels, value) || engine.any(|labels| label_matches(labels, value))
        }
        // Every node is `accepted`: a node with a valid join token is admitted immediately.
        "membership" => value == "accepted",
        "role" => {
            value
                == if node.spec.role == Role::Manager {
                    "manager"
                } else {
                    "worker"
                }
        }
        _ => hostname(summary).contains(value),
    }
}
