//! `shoal cluster rotate-keys`: rotates the keys for encrypted networks ahead of the daily rotation.
//!
//! Each node generates its own key; the private key never leaves the node.

use super::Client;
use crate::{
    commands::node::list_nodes,
    complete::{Names, names},
    connect::Connection,
    failure::{Failures, hinted},
    output::print,
    response::rpc_error,
    view::node::Summary,
};
use anyhow::{Context, Result};
use futures::{StreamExt, stream};
use shoal_api::v1;
use shoal_core::model::{NodeState, PublicKey};

/// Maximum number of nodes that rotate concurrently. Packets between two such nodes may be lost briefly.
const MAX_CONCURRENT: usize = 8;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RotateKeysArgs {
    /// Hostnames or IDs (default: all nodes)
    #[arg(value_name = "NODE", add = names(Names::Nodes))]
    nodes: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: RotateKeysArgs) -> Result<()> {
    let connection = client.connect().await?;
    let mut failures = Failures::default();
    let mut nodes = list_nodes(&connection).await?;
    if !args.nodes.is_empty() {
        let is_named =
            |node: &Summary, name: &String| node.hostname() == name || node.node.id.as_str() == name;
        for name in &args.nodes {
            if !nodes.iter().any(|node| is_named(node, name)) {
                failures.add(hinted(
                    format!("there is no node {name:?}"),
                    "`shoal node ls` lists them.",
                ));
            }
        }
        nodes.retain(|node| args.nodes.iter().any(|name| is_named(node, name)));
    }
    let connection = &connection;
    let changes = stream::iter(&nodes).map(|node| async move { (node, rotate_key(connection, node).await) });
    let mut changes = changes.buffered(MAX_CONCURRENT);
    while let Some((node, changed)) = changes.next().await {
        let named = changed.with_context(|| format!("node {}", node.hostname()));
        if let Some(key) = failures.record(named) {
            print(&format!("{} has the key {key}\n", node.hostname()))?;
        }
    }
    failures.finish()
}

async fn rotate_key(connection: &Connection, node: &Summary) -> Result<PublicKey> {
    if node.node.status.state != NodeState::Ready {
        return Err(hinted(
            "it is not ready",
            "It rotates its key automatically once the key is a day old.",
        ));
    }
    let local = connection.clone().for_node(node.node.id.as_str())?;
    let response = local
        .local()
        .network_key_change(v1::NetworkKeyChangeRequest {})
        .await;
    let key = response.map_err(rpc_error)?.into_inner().key;
    let key = key.try_into().ok().context("the node sent no key")?;
    Ok(PublicKey(key))
}
