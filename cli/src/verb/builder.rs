//! `shoal builder …`: the build cache of one node.
//!
//! Pruning it leaves the images that builds ended with, whether they have a name or not.

use super::{Client, NodeArg};
use crate::{output::print, terminal::confirm, units::human_size, wire::refused};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Builder {
    #[command(flatten)]
    node: NodeArg,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
enum Verb {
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

pub(crate) async fn run(client: &Client, builder: Builder) -> Result<()> {
    let Verb::Prune { force, .. } = builder.verb;
    if !force && !confirm("WARNING! This will remove all build cache.")? {
        return Ok(());
    }
    let connection = builder.node.on(client).connect().await?;
    let request = v1::ImagePruneRequest {
        steps_only: true,
        ..v1::ImagePruneRequest::default()
    };
    let pruned = connection.local().image_prune(request).await.map_err(refused)?;
    let size = human_size(pruned.into_inner().reclaimed_bytes);
    print(&format!("Total reclaimed space: {size}\n"))
}
