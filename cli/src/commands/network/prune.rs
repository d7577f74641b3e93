//! `shoal network prune`.
//!
//! Keeps `ingress` and the networks of stacks, which are removed with their stack.

use super::{Client, ls::list_networks};
use crate::{
    commands::request_id,
    failure::Failures,
    filter::{Filter, FilterArgs, label_matches},
    output::print,
    response::rpc_error,
    terminal::confirm_or_require_force,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PruneArgs {
    /// Do not prompt for confirmation; required without a terminal
    #[arg(short, long)]
    force: bool,
    /// Filter by label=KEY[=VALUE]
    #[arg(long, value_name = "FILTER")]
    filter: Vec<Filter>,
}

pub(crate) async fn run(client: &Client, args: PruneArgs) -> Result<()> {
    let filter = FilterArgs::from(args.filter);
    filter.check(&["label"])?;
    if !confirm_or_require_force(args.force, "all networks that no service joins")? {
        return Ok(());
    }
    let connection = client.connect().await?;
    let mut networks = list_networks(&connection).await?;
    let is_worker = connection.is_worker().await;
    networks.retain(|summary| {
        let labels = &summary.network.spec.labels;
        // A worker sees neither the users of the cluster's networks, nor can it remove them.
        let may_remove = !is_worker || summary.network.spec.node.is_some();
        may_remove && summary.is_unused() && filter.accepts(|_, value| label_matches(labels, value))
    });
    let mut failures = Failures::default();
    let mut text = String::new();
    for summary in networks {
        let request = v1::RemoveNetworkRequest {
            reference: summary.network.id.to_string(),
            request_id: request_id(),
        };
        let response = connection.control().remove_network(request).await;
        if failures.record(response.map_err(rpc_error)).is_some() {
            text.push_str(&format!("{}\n", summary.network.spec.name));
        }
    }
    if !text.is_empty() {
        print(&format!("Deleted Networks:\n{text}"))?;
    }
    failures.finish()
}
