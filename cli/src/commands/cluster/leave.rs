//! `shoal cluster leave`: removes the connected node from its cluster.
//!
//! The node's tasks and cluster state are deleted. Images and volumes are kept, and so are standalone
//! containers if possible.

use super::Client;
use crate::{
    output::{note, print},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if the managers are unreachable, or if the cluster would lose quorum or cease to exist;
    /// standalone containers that cannot be kept are removed
    #[arg(short, long)]
    force: bool,
}

pub(crate) async fn run(client: &Client, args: LeaveArgs) -> Result<()> {
    let connection = client.connect().await?;
    let request = v1::LeaveRequest {
        force: args.force,
        keep_containers: false,
    };
    let response = connection.bootstrap().leave(request).await;
    let left = response.map_err(rpc_error)?.into_inner();
    if !left.kept_containers.is_empty() {
        let names = left.kept_containers.join(", ");
        note(&format!(
            "Its standalone containers stay, in a cluster of this node alone: {names}"
        ));
    }
    if !left.removed_containers.is_empty() {
        let names = left.removed_containers.join(", ");
        note(&format!(
            "These standalone containers could not be kept and were removed with their files: {names}"
        ));
    }
    print("This node left the cluster.\n")
}
