//! `shoal node inspect`.
//!
//! Defaults to the connected node.

use super::Client;
use crate::{
    commands::{
        multi::{InspectFormat, Lookup},
        now,
    },
    complete::{Names, names},
    connect::Connection,
    response::{node_summary, rpc_error},
    view::node::{Summary, json, pretty},
};
use anyhow::{Context, Result};
use shoal_api::v1;
use shoal_core::model::{NodeState, WallTime};
use std::{collections::BTreeMap, time::Duration};

/// Timeout for querying the node itself. A live node responds within milliseconds.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// Hostnames, IDs or self
    #[arg(default_value = "self", value_name = "NODE", add = names(Names::Nodes))]
    nodes: Vec<String>,
    /// Output format: json, or a template such as '{{.Status.State}}'
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "json",
        hide_default_value = true
    )]
    format: InspectFormat,
    /// Print in a human-readable format
    #[arg(long, conflicts_with = "format")]
    pretty: bool,
}

pub(crate) async fn run(client: &Client, args: InspectArgs) -> Result<()> {
    let connection = client.connect().await?;
    let lookup = Lookup::resolve(args.nodes, async |reference| find(&connection, reference).await).await;
    if args.pretty {
        lookup.print_pretty(|summary| pretty(summary, now()))
    } else {
        lookup.print(&args.format, json)
    }
}

async fn find(connection: &Connection, reference: String) -> Result<Summary> {
    let request = v1::GetNodeRequest { reference };
    let response = connection.control().get_node(request).await;
    let node = response.map_err(rpc_error)?.into_inner().node;
    let mut summary = node_summary(node.context("the manager sent no node")?)?;
    summary.handshakes = handshakes(connection, &summary).await.unwrap_or_default();
    Ok(summary)
}

/// Asks the node for the time of its last WireGuard handshake with each peer; the managers do not have these.
/// Returns `None` if the node does not respond.
async fn handshakes(connection: &Connection, summary: &Summary) -> Option<BTreeMap<String, WallTime>> {
    let node = &summary.node;
    if node.status.state != NodeState::Ready {
        return None;
    }
    let mut local = connection.clone().for_node(node.id.as_str()).ok()?.local();
    let info = tokio::time::timeout(NODE_TIMEOUT, local.info(v1::InfoRequest {})).await;
    let handshakes = info.ok()?.ok()?.into_inner().handshakes.into_iter();
    Some(handshakes.map(|(node, at)| (node, WallTime(at))).collect())
}
