//! `shoal volume …`: manages the volumes of one node.
//!
//! Volumes are local to each node. The commands act on the connected node, or on the one given with `--node`.

mod create;
mod inspect;
mod ls;
mod prune;
mod rm;
pub(crate) mod users;

use super::{Client, NodeArg};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct VolumeArgs {
    #[command(flatten)]
    node: NodeArg,
    #[command(subcommand)]
    verb: VolumeCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum VolumeCommand {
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

pub(crate) async fn run(client: &Client, volumes: VolumeArgs) -> Result<()> {
    let client = &volumes.node.apply_to(client);
    match volumes.verb {
        VolumeCommand::Create(args) => create::run(client, args).await,
        VolumeCommand::Ls(args) => ls::run(client, args).await,
        VolumeCommand::Inspect(args) => inspect::run(client, args).await,
        VolumeCommand::Rm(args) => rm::run(client, args).await,
        VolumeCommand::Prune(args) => prune::run(client, args).await,
    }
}
