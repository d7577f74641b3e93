//! `shoal volume ls`, for one node or for the cluster.
//!
//! Anonymous volumes are named by a random ID.

use super::Client;
use crate::{
    commands::now,
    filter::{FilterArgs, label_matches},
    output::{ListArgs, print},
    response::{collect, rpc_error},
    view::{
        backup::volume_listing,
        volume::{driver, listing},
    },
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LsArgs {
    /// List the volumes and project folders of all nodes, with their sizes, users and backups
    #[arg(long)]
    cluster: bool,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    list: ListArgs,
}

pub(crate) async fn run(client: &Client, args: LsArgs) -> Result<()> {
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
            "driver" => driver(volume) == value,
            "label" => label_matches(&volume.labels, value),
            _ => volume.name.contains(value),
        })
    });
    print(&listing(&volumes).render(&args.list)?)
}

async fn list_cluster(client: &Client, args: LsArgs) -> Result<()> {
    args.filter.check(&["dangling", "name", "node"])?;
    let request = v1::ListVolumesRequest {
        sizes: !args.list.quiet,
    };
    let batches = client.connect().await?.volumes().list_volumes(request).await;
    let mut volumes = collect(batches.map_err(rpc_error)?.into_inner(), |batch| batch.volumes).await?;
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
