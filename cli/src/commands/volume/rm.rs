//! `shoal volume rm`.
//!
//! A volume that a container uses is not removed, even if that container is stopped.

use super::{Client, busy::start_when_idle, trash, users::StoppedContainers};
use crate::{
    commands::multi::for_each_name,
    complete::{Names, names},
    response::rpc_error,
};
use anyhow::{Result, ensure};
use shoal_api::v1;
use tonic::Code;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Do not fail if the volume does not exist; forget a volume that its plugin cannot remove
    #[arg(short, long)]
    force: bool,
    /// Delete the files at once instead of moving them to the trash, and also delete the trash's volumes of this name or ID
    #[arg(long)]
    now: bool,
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
            now: false,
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
        let primary = super::mirror::end(&connection, name, client.node.as_deref(), args.now).await?;
        let holder = match &primary {
            Some(_) if args.now => return Ok(()),
            Some(node) => connection.clone().for_node(node)?,
            None => connection.clone(),
        };
        let request = v1::VolumeRemoveRequest {
            name: name.to_owned(),
            force: args.force,
            now: args.now,
        };
        let remove = async || holder.local().volume_remove(request.clone()).await;
        let removed = match start_when_idle(&connection, &[name.to_owned()], remove).await {
            Err(status) if args.now && client.node.is_none() && status.code() == Code::NotFound => {
                let is_purged = trash::purge_elsewhere(&connection, name).await?;
                return if is_purged { Ok(()) } else { Err(rpc_error(status)) };
            }
            result => result.map_err(rpc_error)?.into_inner(),
        };
        let for_good = args.now.then(v1::Deletion::default);
        trash::report(removed.deletion.or(for_good), &[name.to_owned()]);
        Ok(())
    })
    .await
}
