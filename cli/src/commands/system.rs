//! `shoal system …`: the disk usage of one node.
//!
//! The commands act on the connected node, or on the one given with `--node`.

mod df;
mod prune;

use super::{Client, NodeArg};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SystemArgs {
    #[command(flatten)]
    node: NodeArg,
    #[command(subcommand)]
    verb: SystemCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum SystemCommand {
    /// Show the disk usage of images, containers and volumes
    Df(df::DfArgs),
    /// Remove unused data
    Prune(prune::PruneArgs),
}

pub(crate) async fn run(client: &Client, system: SystemArgs) -> Result<()> {
    let client = &system.node.apply_to(client);
    match system.verb {
        SystemCommand::Df(args) => df::run(client, args).await,
        SystemCommand::Prune(args) => prune::run(client, args).await,
    }
}
