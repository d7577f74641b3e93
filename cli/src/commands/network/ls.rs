//! `shoal network ls`.
//!
//! The list includes the built-in `ingress` network.

use super::Client;
use crate::{
    connect::Connection,
    filter::{FilterArgs, label_matches},
    output::{ListArgs, print},
    response::{collect, network_summary, rpc_error},
    view::network::{Summary, listing},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_docker_json::{Dialect, network::scope};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LsArgs {
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    list: ListArgs,
}

/// The valid filter keys.
const FILTERS: &[&str] = &[
    "dangling", "driver", "id", "label", "name", "scope", "stack", "type",
];

pub(crate) async fn run(client: &Client, args: LsArgs) -> Result<()> {
    args.filter.check(FILTERS)?;
    let connection = client.connect().await?;
    let mut networks = list_networks(&connection).await?;
    networks.retain(|summary| args.filter.accepts(|key, value| matches(summary, key, value)));
    print(&listing(&networks, args.no_trunc).render(&args.list)?)
}

pub(crate) async fn list_networks(connection: &Connection) -> Result<Vec<Summary>> {
    let stream = connection
        .control()
        .list_networks(v1::ListNetworksRequest::default())
        .await
        .map_err(rpc_error)?
        .into_inner();
    let networks = collect(stream, |batch| batch.networks).await?;
    networks.into_iter().map(network_summary).collect()
}

fn matches(summary: &Summary, key: &str, value: &str) -> bool {
    let network = &summary.network;
    let spec = &summary.network.spec;
    let driver = spec.driver;
    match key {
        "dangling" => summary.is_unused() == (value == "true" || value == "1"),
        "driver" => driver.name() == value,
        "id" => network.id.as_str().starts_with(value),
        "label" => label_matches(&spec.labels, value),
        // Docker calls the cluster scope `swarm`.
        "scope" => [Dialect::Shoal, Dialect::Engine]
            .into_iter()
            .any(|dialect| scope(driver, dialect) == value),
        "stack" => summary.stack == value,
        "type" => (if spec.ingress { "builtin" } else { "custom" }) == value,
        _ => spec.name.contains(value),
    }
}
