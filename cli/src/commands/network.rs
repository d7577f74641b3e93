//! `shoal network …`: manages the cluster's networks.
//!
//! A network is identified by name, ID or ID prefix.

mod create;
mod inspect;
mod ls;
mod prune;
mod rm;
pub(super) mod verify;

pub(crate) use inspect::network_json;
pub(crate) use ls::list_networks;

use super::Client;
use crate::args::examples;
use anyhow::Result;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum NetworkCommand {
    /// Create a network
    #[command(after_help = examples::NETWORK_CREATE)]
    Create(Box<create::CreateArgs>),
    /// List networks
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// Display detailed information on one or more networks
    Inspect(inspect::InspectArgs),
    /// Remove one or more networks that no service uses
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
    /// Remove all unused networks
    Prune(prune::PruneArgs),
    /// Check every node's networking against the desired state; exits with 1 on problems
    Verify(verify::VerifyArgs),
}

pub(crate) async fn run(client: &Client, command: NetworkCommand) -> Result<()> {
    match command {
        NetworkCommand::Create(args) => create::run(client, *args).await,
        NetworkCommand::Ls(args) => ls::run(client, args).await,
        NetworkCommand::Inspect(args) => inspect::run(client, args).await,
        NetworkCommand::Rm(args) => rm::run(client, args).await,
        NetworkCommand::Prune(args) => prune::run(client, args).await,
        NetworkCommand::Verify(args) => verify::run(client, args).await,
    }
}
