//! `shoal image inspect`.
//!
//! The output follows `docker image inspect` for the fields that Shoal has.

use super::Client;
use crate::{
    commands::multi::{InspectFormat, Lookup},
    complete::{Names, names},
    response::rpc_error,
    view::image::json,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// Image references or IDs
    #[arg(required = true, value_name = "IMAGE", add = names(Names::Images))]
    images: Vec<String>,
    /// Output format: json, or a template such as '{{.Config.Cmd}}'
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "json",
        hide_default_value = true
    )]
    format: InspectFormat,
}

pub(crate) async fn run(client: &Client, args: InspectArgs) -> Result<()> {
    let connection = client.connect().await?;
    let lookup = Lookup::resolve(args.images, async |reference| {
        let request = v1::ImageInspectRequest { reference };
        let response = connection.local().image_inspect(request).await;
        Ok(response.map_err(rpc_error)?.into_inner())
    });
    lookup.await.print(&args.format, json)
}
