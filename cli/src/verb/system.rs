//! `shoal system …`: what a node keeps on its disk.
//!
//! Each node's own: that of the node whose daemon is asked, or of the one that is named.

mod df;
mod prune;

use super::{Client, NodeArg};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct System {
    #[command(flatten)]
    node: NodeArg,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum Verb {
    /// Show what images, containers and volumes take up on disk
    Df(df::DfArgs),
    /// Remove what is not in use
    Prune(prune::PruneArgs),
}

pub(crate) async fn run(client: &Client, system: System) -> Result<()> {
    let client = &system.node.on(client);
    match system.verb {
        Verb::Df(args) => df::run(client, args).await,
        Verb::Prune(args) => prune::run(client, args).await,
    }
}
