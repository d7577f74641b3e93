//! `shoal volume ls`.
//!
//! Anonymous volumes are named by a random ID.

use super::Client;
use crate::{
    filter::{FilterArgs, label_matches},
    output::{ListArgs, print},
    response::rpc_error,
    view::volume::{driver, listing},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LsArgs {
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    list: ListArgs,
}

pub(crate) async fn run(client: &Client, args: LsArgs) -> Result<()> {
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
