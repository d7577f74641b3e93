//! `shoal cluster leave`: removes the connected node from its cluster.
//!
//! The node's containers and cluster state are deleted; images and volumes are kept.

use super::Client;
use crate::{output::print, response::rpc_error};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if the managers are unreachable, or if the cluster would lose quorum or cease to exist
    #[arg(short, long)]
    force: bool,
}

pub(crate) async fn run(client: &Client, args: LeaveArgs) -> Result<()> {
    let connection = client.connect().await?;
    let request = v1::LeaveRequest { force: args.force };
    connection.bootstrap().leave(request).await.map_err(rpc_error)?;
    print("This node left the cluster.\n")
}
