//! `shoal backup …`: lists, checks, pins and removes backups, and manages the stores that hold them.
//!
//! `shoal volume backup` and `shoal cluster backup` create them.

pub(crate) mod location;
pub(super) mod store;

use super::{Client, multi::for_each_name, now, request_id, volume::follow::follow};
use crate::{
    connect::Connection,
    journal,
    output::{ListArgs, print},
    response::rpc_error,
    view::backup::{backup_listing, stored_volume_listing},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum BackupCommand {
    /// Manage backup stores: the folders and S3 buckets that hold backups
    #[command(subcommand)]
    Store(store::StoreCommand),
    /// List the backups of a volume or of the cluster
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    /// Verify the backups of a volume or of the cluster
    Check(CheckArgs),
    /// Remove backups of a volume or of the cluster
    #[command(visible_alias = "remove")]
    Rm(BackupsArgs),
    /// Keep backups until they are unpinned, whatever the retention
    Pin(BackupsArgs),
    /// Let pinned backups expire again
    Unpin(BackupsArgs),
    /// List the volumes and folders that have backups in a store
    Volumes(VolumesArgs),
}

// The flags that select the store and the replica.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SourceArgs {
    /// Backup store (default: the one that has the volume's backups, or the only one)
    #[arg(long, value_name = "STORE")]
    pub(crate) from: Option<String>,
    /// Replica number from `shoal volume ls --cluster`, if several nodes have the volume
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) replica: Option<u32>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RepositoryArgs {
    /// Use the cluster's own backups instead of a volume's
    #[arg(long, conflicts_with_all = ["volume", "replica"])]
    cluster: bool,
    #[command(flatten)]
    source: SourceArgs,
    /// Volume name, or the path of a project folder
    #[arg(required_unless_present = "cluster", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    volume: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LsArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Do not truncate IDs
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Read all data instead of a tenth
    #[arg(long)]
    read_all: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BackupsArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// ID from `shoal backup ls`, or a unique prefix; may be repeated
    #[arg(long = "backup", required = true, value_name = "ID")]
    backups: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct VolumesArgs {
    /// Backup store (default: the only one)
    #[arg(long, value_name = "STORE")]
    from: Option<String>,
    #[command(flatten)]
    list: ListArgs,
}

pub(crate) async fn run(client: &Client, command: BackupCommand) -> Result<()> {
    let connection = client.connect().await?;
    match command {
        BackupCommand::Store(command) => store::run(&connection, command).await,
        BackupCommand::Ls(args) => {
            let listed = connection
                .backups()
                .list_backups(args.repository.to_proto())
                .await;
            let listed = listed.map_err(rpc_error)?.into_inner();
            print(&backup_listing(listed, now(), args.no_trunc).render(&args.list)?)
        }
        BackupCommand::Volumes(args) => {
            let request = v1::ListStoredVolumesRequest { store: args.from };
            let listed = connection.backups().list_stored_volumes(request).await;
            let volumes = listed.map_err(rpc_error)?.into_inner().volumes;
            print(&stored_volume_listing(volumes).render(&args.list)?)
        }
        BackupCommand::Pin(args) => set_pinned(&connection, &args, true).await,
        BackupCommand::Unpin(args) => set_pinned(&connection, &args, false).await,
        BackupCommand::Check(args) => {
            let request = v1::CheckBackupsRequest {
                repository: Some(args.repository.to_proto()),
                read_all: args.read_all,
                request_id: request_id(),
            };
            let started = connection.backups().check_backups(request).await;
            follow(client, started.map_err(rpc_error)?.into_inner()).await?;
            print("No damage was found.\n")
        }
        BackupCommand::Rm(args) => {
            for_each_name(&args.backups, async |backup| {
                let request = v1::RemoveBackupRequest {
                    repository: Some(args.repository.to_proto()),
                    backup: backup.to_owned(),
                    request_id: request_id(),
                };
                let started = connection.backups().remove_backup(request).await;
                follow(client, started.map_err(rpc_error)?.into_inner()).await?;
                journal::record("backup", backup, v1::StackAction::Remove, "");
                Ok(())
            })
            .await
        }
    }
}

async fn set_pinned(connection: &Connection, args: &BackupsArgs, pinned: bool) -> Result<()> {
    for_each_name(&args.backups, async |backup| {
        let request = v1::PinBackupRequest {
            repository: Some(args.repository.to_proto()),
            backup: backup.to_owned(),
        };
        let result = if pinned {
            connection.backups().pin_backup(request).await
        } else {
            connection.backups().unpin_backup(request).await
        };
        result.map_err(rpc_error)?;
        journal::record(
            "backup",
            backup,
            v1::StackAction::Update,
            if pinned { "is pinned" } else { "is unpinned" },
        );
        Ok(())
    })
    .await
}

impl RepositoryArgs {
    fn to_proto(&self) -> v1::RepositoryRef {
        v1::RepositoryRef {
            volume: self.volume.clone().unwrap_or_default(),
            replica: self.source.replica,
            store: self.source.from.clone(),
        }
    }
}
