//! `shoal cluster recover`: makes the connected manager the only manager of its cluster.
//!
//! For use when the other managers are permanently lost. Changes that only they had stored are lost too.

use super::Client;
use crate::{failure::usage, output::print, response::rpc_error};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// Confirm the recovery; other managers that still run are removed from the cluster
    #[arg(short, long)]
    force: bool,
}

pub(crate) async fn run(client: &Client, args: RecoverArgs) -> Result<()> {
    if !args.force {
        return Err(usage(
            "this makes the node the only manager of its cluster, and all other managers must join \
             again.\nUse it only after a permanent loss of quorum; confirm with --force",
        ));
    }
    recover(client).await
}

pub(super) async fn recover(client: &Client) -> Result<()> {
    let connection = client.connect().await?;
    let response = connection.bootstrap().recover(v1::RecoverRequest {}).await;
    let recovered = response.map_err(rpc_error)?.into_inner();
    print(&format!(
        "This node is the only manager of cluster {} now (epoch {}). `shoal cluster join-token manager` shows how to add others.\n",
        recovered.cluster_id, recovered.epoch
    ))
}
