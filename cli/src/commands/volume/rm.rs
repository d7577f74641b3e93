//! `shoal volume rm`.
//!
//! A volume that a container uses is not removed, even if that container is stopped.

use super::{Client, users::StoppedContainers};
use crate::{
    commands::multi::for_each_name,
    complete::{Names, names},
    response::rpc_error,
};
use anyhow::{Result, ensure};
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Do not fail if the volume does not exist; forget a volume that its plugin cannot remove
    #[arg(short, long)]
    force: bool,
    /// Volume names
    #[arg(required = true, value_name = "VOLUME", add = names(Names::Volumes))]
    volumes: Vec<String>,
}

/// Removes one node's volume.
pub(crate) async fn remove_on(client: &Client, node: &str, volume: &str) -> Result<()> {
    let client = Client {
        node: Some(node.to_owned()),
        ..client.clone()
    };
    let volumes = vec![volume.to_owned()];
    Box::pin(run(
        &client,
        RmArgs {
            force: false,
            volumes,
        },
    ))
    .await
}

pub(crate) async fn run(client: &Client, args: RmArgs) -> Result<()> {
    let connection = client.connect().await?;
    let stopped = StoppedContainers::list(&connection).await?;
    for_each_name(&args.volumes, async |name| {
        let users = stopped.users(name).join(", ");
        ensure!(
            users.is_empty(),
            "volume {name:?} is in use by {users}; remove the containers first"
        );
        if super::mirror::remove(&connection, name, client.node.as_deref()).await? {
            return Ok(());
        }
        let request = v1::VolumeRemoveRequest {
            name: name.to_owned(),
            force: args.force,
        };
        let removed = connection.local().volume_remove(request).await;
        removed.map(drop).map_err(rpc_error)
    })
    .await
}
