//! `shoal volume ls`, for one node or for the cluster.
//!
//! Anonymous volumes are named by a random ID.

use super::Client;
use crate::{
    commands::now,
    connect::Connection,
    filter::{FilterArgs, label_matches},
    output::{ListArgs, note_line, print},
    response::{collect, rpc_error},
    view::{
        backup::{backup_status, volume_listing},
        volume::listing,
    },
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::BackupStatus;
use std::time::Duration;
use tokio::time::timeout;

/// How long to wait for the state of the backups after listing a node's volumes.
const WARNING_TIMEOUT: Duration = Duration::from_secs(1);

/// More warnings would bury the list. `--cluster` shows all problems.
const MAX_WARNINGS: usize = 5;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LsArgs {
    /// List the volumes and project folders of all nodes, with their sizes, users and backups
    #[arg(long)]
    cluster: bool,
    /// List the deleted volumes that all nodes still keep
    #[arg(long, conflicts_with = "cluster")]
    deleted: bool,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    list: ListArgs,
}

pub(crate) async fn run(client: &Client, args: LsArgs) -> Result<()> {
    if args.deleted {
        return super::trash::list(client, &args.filter, &args.list).await;
    }
    if args.cluster {
        return list_cluster(client, args).await;
    }
    args.filter.check(&["dangling", "driver", "label", "name"])?;
    let connection = client.connect().await?;
    let mut volumes = connection
        .local()
        .volume_list(v1::VolumeListRequest {})
        .await
        .map_err(rpc_error)?
        .into_inner()
        .volumes;
    volumes.retain(|volume| {
        args.filter.accepts(|key, value| match key {
            "dangling" => (volume.containers == 0) == (value == "true" || value == "1"),
            "driver" => volume.driver == value,
            "label" => label_matches(&volume.labels, value),
            _ => volume.name.contains(value),
        })
    });
    print(&listing(&volumes).render(&args.list)?)?;
    if !args.list.quiet && args.list.format.is_none() {
        // Workers and managers without a quorum cannot tell, and still list their volumes.
        drop(timeout(WARNING_TIMEOUT, warn_of_backups(&connection)).await);
    }
    Ok(())
}

/// Prints a warning for the cluster's first few volumes whose backups have a problem.
async fn warn_of_backups(connection: &Connection) -> Result<()> {
    let volumes = cluster_volumes(connection, false).await?.into_iter();
    let problems = volumes.filter_map(|volume| {
        let status = BackupStatus::try_from(volume.backup?).ok()?;
        status.has_problem().then(|| {
            format!(
                "{} on {}: {}",
                volume.name,
                volume.hostname,
                backup_status(&status, true, now())
            )
        })
    });
    for problem in problems.take(MAX_WARNINGS) {
        note_line(&format!("Warning: last backup of {problem}"));
    }
    Ok(())
}

pub(super) async fn cluster_volumes(connection: &Connection, sizes: bool) -> Result<Vec<v1::VolumeSummary>> {
    let batches = connection
        .volumes()
        .list_volumes(v1::ListVolumesRequest { sizes })
        .await;
    collect(batches.map_err(rpc_error)?.into_inner(), |batch| batch.volumes).await
}

async fn list_cluster(client: &Client, args: LsArgs) -> Result<()> {
    args.filter.check(&["dangling", "name", "node"])?;
    let mut volumes = cluster_volumes(&client.connect().await?, !args.list.quiet).await?;
    let is_on = |volume: &v1::VolumeSummary, node: &str| volume.hostname == node || volume.node == node;
    volumes.retain(|volume| {
        client.node.as_ref().is_none_or(|node| is_on(volume, node))
            && args.filter.accepts(|key, value| match key {
                "dangling" => volume.users.is_empty() == (value == "true" || value == "1"),
                "node" => is_on(volume, value),
                _ => volume.name.contains(value),
            })
    });
    print(&volume_listing(volumes, now())?.render(&args.list)?)
}
