//! `shoal volume rm`.
//!
//! The daemon rejects the removal of a volume in use.

use super::Client;
use crate::{
    commands::multi::for_each_name,
    complete::{Names, names},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Do not fail if the volume does not exist
    #[arg(short, long)]
    force: bool,
    /// Volume names
    #[arg(required = true, value_name = "VOLUME", add = names(Names::Volumes))]
    volumes: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: RmArgs) -> Result<()> {
    let connection = client.connect().await?;
    for_each_name(&args.volumes, async |name| {
        let request = v1::VolumeRemoveRequest {
            name: name.to_owned(),
            force: args.force,
        };
        let removed = connection.local().volume_remove(request).await;
        removed.map(drop).map_err(rpc_error)
    })
    .await
}
