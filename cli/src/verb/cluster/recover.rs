//! `shoal cluster recover`: makes the manager whose daemon is asked the only one of its cluster.
//!
//! For a cluster whose other managers are lost for good: what they alone knew is lost with them.

use super::Client;
use crate::{failure::usage, output::print, wire::refused};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// Do it: managers that still run are out of the cluster afterwards
    #[arg(short, long)]
    force: bool,
}

pub(crate) async fn run(client: &Client, args: RecoverArgs) -> Result<()> {
    if !args.force {
        return Err(usage(
            "this makes the node the only manager of its cluster, and all other managers have to join anew.\n\
             It is for a cluster that lost the majority of its managers for good. With --force it is done",
        ));
    }
    recover(client).await
}

pub(super) async fn recover(client: &Client) -> Result<()> {
    let connection = client.connect().await?;
    let answer = connection.bootstrap().recover(v1::RecoverRequest {}).await;
    let recovered = answer.map_err(refused)?.into_inner();
    print(&format!(
        "This node is the only manager of cluster {} now (epoch {}). `shoal cluster join-token manager` shows how to add others.\n",
        recovered.cluster_id, recovered.epoch
    ))
}
