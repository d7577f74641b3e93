//! `shoal volume backup`, `restore`, `recover`, `move` and `cancel`.
//!
//! The leader carries the operations out, so they continue if the command is interrupted.

use super::{Client, busy::start_when_idle, follow::follow};
use crate::{
    commands::{backup::SourceArgs, multi::for_each_name, now, request_id},
    complete::{Names, names},
    output::note,
    response::rpc_error,
    spec::one_of,
    units::parse_time,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{Consistency, WallTime};
use tonic::{Response, Status};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DetachArg {
    /// Exit without waiting for the result
    #[arg(short, long)]
    detach: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BackupArgs {
    /// Backup store (default: that of the volume's policy, or the only one)
    #[arg(long, value_name = "STORE")]
    to: Option<String>,
    /// Freeze the containers for the last pass, stop them, or read the files live (default: as in the policy, or pause)
    #[arg(long, value_parser = one_of(Consistency::NAMES))]
    consistency: Option<Consistency>,
    #[command(flatten)]
    detach: DetachArg,
    /// Volumes of one node, which are backed up at one instant, or paths of project folders
    #[arg(required = true, value_name = "VOLUME")]
    names: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// Restore the newest backup up to this time: a timestamp, a date, or a duration before now such as 2h
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    at: Option<WallTime>,
    /// Restore the backup with this ID from `shoal backup ls`, and the other volumes from the same instant
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    backup: Option<String>,
    /// Create a copy with this name, and leave the volume and its tasks alone
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Restore only this file or directory, given relative to the top of the volume
    #[arg(long)]
    path: Option<String>,
    /// Restore only the named volumes, each from its own newest backup, even if they were backed up together with others
    #[arg(long)]
    mix_instants: bool,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    detach: DetachArg,
    /// Volumes of one node, or paths of project folders
    #[arg(required = true, value_name = "VOLUME")]
    names: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    /// Node that receives the volumes (default: the least loaded one that can run their tasks)
    #[arg(long, value_name = "NODE", add = names(Names::Nodes))]
    to: Option<String>,
    /// If only some of a task's volumes have a backup, restore those and start the others empty
    #[arg(long)]
    allow_empty: bool,
    /// For a mirror that cannot fail over, continue with its other copy or restore a backup
    #[arg(long = "use", value_parser = ["copy", "backup"])]
    source: Option<String>,
    /// Restore the newest backups up to this time: a timestamp, a date, or a duration before now such as 2h
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    at: Option<WallTime>,
    /// Give each volume its own newest backup, even if they are from different instants
    #[arg(long)]
    mix_instants: bool,
    #[command(flatten)]
    detach: DetachArg,
    /// Recover the volumes of all nodes that are down or were removed
    #[arg(long, conflicts_with = "lost")]
    all: bool,
    /// Hostname or ID of the lost node
    #[arg(required_unless_present = "all", value_name = "NODE", add = names(Names::Nodes))]
    lost: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct MoveArgs {
    /// Node that receives the volumes (default: the least loaded one that can run their tasks)
    #[arg(long, value_name = "NODE", add = names(Names::Nodes))]
    to: Option<String>,
    #[command(flatten)]
    detach: DetachArg,
    /// Volumes of one node; the other volumes of their tasks move too
    #[arg(required = true, value_name = "VOLUME")]
    names: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NamesArgs {
    /// Volume names, or paths of project folders
    #[arg(required = true, value_name = "VOLUME")]
    pub(super) names: Vec<String>,
}

pub(super) async fn backup(client: &Client, node: Option<String>, args: BackupArgs) -> Result<()> {
    let request = v1::BackUpVolumesRequest {
        names: args.names,
        node,
        store: args.to,
        consistency: args.consistency.map(|it| v1::Consistency::from(it).into()),
        request_id: request_id(),
    };
    let connection = client.connect().await?;
    let start = async || connection.volumes().back_up_volumes(request.clone()).await;
    let started = start_when_idle(&connection, &request.names, start).await;
    args.detach.finish(client, started).await
}

pub(super) async fn restore(client: &Client, node: Option<String>, args: RestoreArgs) -> Result<()> {
    let request = v1::RestoreVolumesRequest {
        names: args.names,
        replica: args.source.replica,
        store: args.source.from,
        backup: args.backup.unwrap_or_default(),
        at: args.at.map(|time| time.0),
        node,
        new_name: args.new_name,
        path: args.path,
        mix_instants: args.mix_instants,
        request_id: request_id(),
    };
    let connection = client.connect().await?;
    let start = async || match request.path {
        Some(_) => connection.volumes().restore_volume_path(request.clone()).await,
        None => connection.volumes().restore_volumes(request.clone()).await,
    };
    let started = if request.backup.is_empty() && request.at.is_none() {
        // A running backup would become the newest, and may hold the damage that is to be undone.
        start().await
    } else {
        start_when_idle(&connection, &request.names, start).await
    };
    args.detach.finish(client, started).await
}

pub(super) async fn recover(client: &Client, node: Option<String>, args: RecoverArgs) -> Result<()> {
    let request = v1::RecoverVolumesRequest {
        node: args.lost,
        to: args.to.or(node),
        allow_empty: args.allow_empty,
        use_copy: args.source.map(|it| it == "copy"),
        at: args.at.map(|time| time.0),
        mix_instants: args.mix_instants,
        request_id: request_id(),
    };
    let connection = client.connect().await?;
    let started = match request.at {
        Some(_) => connection.volumes().recover_volumes_at(request).await,
        None => connection.volumes().recover_volumes(request).await,
    };
    if started
        .as_ref()
        .is_ok_and(|started| *started.get_ref() == v1::StartedOperations::default())
    {
        note("No volume needs to be recovered.");
    }
    args.detach.finish(client, started).await
}

/// Restores the volumes of all lost nodes.
pub(crate) async fn recover_all(client: &Client) -> Result<()> {
    let args = RecoverArgs {
        to: None,
        allow_empty: false,
        source: None,
        at: None,
        mix_instants: false,
        detach: DetachArg { detach: false },
        all: true,
        lost: None,
    };
    recover(client, None, args).await
}

pub(super) async fn move_volumes(client: &Client, from: Option<String>, args: MoveArgs) -> Result<()> {
    let request = v1::MoveVolumesRequest {
        names: args.names,
        from,
        to: args.to,
        request_id: request_id(),
    };
    let connection = client.connect().await?;
    let start = async || connection.volumes().move_volumes(request.clone()).await;
    let started = start_when_idle(&connection, &request.names, start).await;
    args.detach.finish(client, started).await
}

/// Moves all volumes that tie replicas to the node.
pub(crate) async fn move_off(client: &Client, node: String) -> Result<()> {
    move_volumes(
        client,
        Some(node),
        MoveArgs {
            to: None,
            detach: DetachArg { detach: false },
            names: Vec::new(),
        },
    )
    .await
}

pub(super) async fn cancel(client: &Client, args: NamesArgs) -> Result<()> {
    let connection = client.connect().await?;
    for_each_name(&args.names, async |name| {
        let request = v1::CancelOperationsRequest {
            volume: name.to_owned(),
            request_id: request_id(),
        };
        connection
            .volumes()
            .cancel_operations(request)
            .await
            .map(drop)
            .map_err(rpc_error)
    })
    .await
}

impl DetachArg {
    async fn finish(
        &self,
        client: &Client,
        started: Result<Response<v1::StartedOperations>, Status>,
    ) -> Result<()> {
        let mut started = started.map_err(rpc_error)?.into_inner();
        if self.detach {
            started.ids.clear();
            started.mirrors.clear();
        }
        follow(client, started).await
    }
}
