//! `shoal volume …`: the volumes of one node.
//!
//! Volumes are each node's own: those of the node whose daemon is asked, or of the one that is named.

mod create;
mod inspect;
mod ls;
mod prune;
mod rm;

use super::{Client, NodeArg};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Volumes {
    #[command(flatten)]
    node: NodeArg,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum Verb {
    /// Create a volume
    Create(create::CreateArgs),
    /// List volumes
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// Display detailed information on one or more volumes
    Inspect(inspect::InspectArgs),
    /// Remove one or more volumes that no container uses
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
    /// Remove unused volumes
    Prune(prune::PruneArgs),
}

pub(crate) async fn run(client: &Client, volumes: Volumes) -> Result<()> {
    let client = &volumes.node.on(client);
    match volumes.verb {
        Verb::Create(args) => create::run(client, args).await,
        Verb::Ls(args) => ls::run(client, args).await,
        Verb::Inspect(args) => inspect::run(client, args).await,
        Verb::Rm(args) => rm::run(client, args).await,
        Verb::Prune(args) => prune::run(client, args).await,
    }
}
