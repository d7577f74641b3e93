//! `shoal builder …`: manages the build cache of one node.
//!
//! Pruning keeps the final images of builds, tagged or not.

use super::{Client, NodeArg};
use crate::{output::print, response::rpc_error, terminal::confirm, units::human_size};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BuilderArgs {
    #[command(flatten)]
    node: NodeArg,
    #[command(subcommand)]
    verb: BuilderCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
enum BuilderCommand {
    /// Remove the build cache
    Prune {
        /// Remove all unused build cache (the default)
        #[arg(short = 'a', long = "all")]
        _all: bool,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        force: bool,
    },
}

pub(crate) async fn run(client: &Client, builder: BuilderArgs) -> Result<()> {
    let BuilderCommand::Prune { force, .. } = builder.verb;
    if !force && !confirm("WARNING! This will remove all build cache.")? {
        return Ok(());
    }
    let connection = builder.node.apply_to(client).connect().await?;
    let request = v1::ImagePruneRequest {
        steps_only: true,
        ..v1::ImagePruneRequest::default()
    };
    let pruned = connection.local().image_prune(request).await.map_err(rpc_error)?;
    let size = human_size(pruned.into_inner().reclaimed_bytes);
    print(&format!("Total reclaimed space: {size}\n"))
}
