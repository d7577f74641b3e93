//! `shoal node rm`: removes nodes from the cluster.
//!
//! A node must have left or be down first, unless `--force` is given.

use super::Client;
use crate::{
    commands::{multi::for_each_name, request_id, service::print_warnings},
    complete::{Names, names},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Remove the node even if it is not down or is a manager
    #[arg(short, long)]
    force: bool,
    /// Hostnames or IDs
    #[arg(required = true, value_name = "NODE", add = names(Names::Nodes))]
    nodes: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: RmArgs) -> Result<()> {
    let connection = client.connect().await?;
    for_each_name(&args.nodes, async |reference| {
        let request = v1::RemoveNodeRequest {
            reference: reference.to_owned(),
            request_id: request_id(),
            force: args.force,
        };
        let removed = connection.control().remove_node(request).await;
        print_warnings(&removed.map_err(rpc_error)?.into_inner().warnings);
        Ok(())
    })
    .await
}
