//! `shoal volume …`: manages, backs up and moves volumes.
//!
//! Docker's commands act on the connected node, or on the one given with `--node`. The others go to the leader.

mod busy;
mod create;
mod export;
pub(crate) mod follow;
mod import;
mod inspect;
mod locate;
mod ls;
pub(crate) mod mirror;
mod missing;
pub(crate) mod operations;
mod prune;
mod rm;
pub(crate) mod trash;
mod update;
pub(crate) mod users;

pub(crate) use rm::remove_on;
pub(crate) use trash::report_deletion;

use super::{Client, NodeArg};
use anyhow::Result;

const NODE_HELP: &str = "Target node, by hostname or ID (default: the connected daemon's node for create, ls, inspect, rm and prune; \
                         the other commands find the data in the cluster)";

#[derive(Clone, Debug, clap::Args)]
#[command(mut_arg("node", |arg| arg.help(NODE_HELP)))]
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
    Create(Box<create::CreateArgs>),
    /// List volumes
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// Display detailed information on one or more volumes
    Inspect(inspect::InspectArgs),
    /// Move one or more volumes that no container uses to the trash
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
    /// Bring deleted volumes back from the trash, in place of those that have their names now
    Undelete(trash::UndeleteArgs),
    /// Move unused volumes to the trash
    Prune(prune::PruneArgs),
    /// Write a volume or data folder as a tar archive; --node chooses among the nodes that have it
    Export(export::ExportArgs),
    /// Create or replace a volume or data folder from a tar archive, on the node that has it or on --node
    Import(import::ImportArgs),
    /// Change how a volume is backed up or mirrored
    Update(update::UpdateArgs),
    /// Back up volumes now; --node chooses among the nodes that have them
    Backup(operations::BackupArgs),
    /// Replace volumes with a backup and keep their previous data; --node restores them on another node
    Restore(operations::RestoreArgs),
    /// Restore the volumes of a lost node on other nodes, and resume their services
    Recover(operations::RecoverArgs),
    /// Move volumes, data folders and their tasks to another node; --node chooses among the nodes that have them
    Move(operations::MoveArgs),
    /// Cancel the backup, restore or move of volumes
    Cancel(operations::NamesArgs),
    /// Forget volumes or folders that are missing or lost, so that their tasks start with empty ones; backups are not deleted
    Forget(operations::NamesArgs),
    /// Use the files that are in the place of missing volumes or folders, such as a copy on a new disk
    Adopt(operations::NamesArgs),
}

pub(crate) async fn run(client: &Client, volumes: VolumeArgs) -> Result<()> {
    let cluster = client;
    let node = volumes.node.name();
    let client = &volumes.node.apply_to(client);
    match volumes.verb {
        VolumeCommand::Create(args) => create::run(client, *args).await,
        VolumeCommand::Ls(args) => ls::run(client, args).await,
        VolumeCommand::Inspect(args) => inspect::run(client, args).await,
        VolumeCommand::Rm(args) => rm::run(client, args).await,
        VolumeCommand::Undelete(args) => trash::undelete(cluster, node, args).await,
        VolumeCommand::Prune(args) => prune::run(client, args).await,
        VolumeCommand::Export(args) => export::run(cluster, node, args).await,
        VolumeCommand::Import(args) => import::run(cluster, node, args).await,
        VolumeCommand::Update(args) => update::run(cluster, args).await,
        VolumeCommand::Backup(args) => operations::backup(cluster, node, args).await,
        VolumeCommand::Restore(args) => operations::restore(cluster, node, args).await,
        VolumeCommand::Recover(args) => operations::recover(cluster, node, args).await,
        VolumeCommand::Move(args) => operations::move_volumes(cluster, node, args).await,
        VolumeCommand::Cancel(args) => operations::cancel(cluster, args).await,
        VolumeCommand::Forget(args) => missing::forget(cluster, node, args).await,
        VolumeCommand::Adopt(args) => missing::adopt(cluster, node, args).await,
    }
}
