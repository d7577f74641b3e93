//! `shoal volume inspect`.
//!
//! In addition to Docker's fields, it shows the tasks that use the volume.

use super::Client;
use crate::{
    commands::multi::{InspectFormat, Lookup},
    complete::{Names, names},
    connect::Connection,
    response::rpc_error,
    view::volume::json,
};
use anyhow::{Context, Result};
use serde_json::Value;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// Volume names
    #[arg(required = true, value_name = "VOLUME", add = names(Names::Volumes))]
    volumes: Vec<String>,
    /// Output format: json, or a template such as '{{.Mountpoint}}'
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "json",
        hide_default_value = true
    )]
    format: InspectFormat,
}

pub(super) async fn run(client: &Client, args: InspectArgs) -> Result<()> {
    let connection = client.connect().await?;
    let lookup = Lookup::resolve(args.volumes, async |name| find(&connection, name).await);
    lookup.await.print(&args.format, Value::clone)
}

async fn find(connection: &Connection, name: String) -> Result<Value> {
    let request = v1::VolumeInspectRequest { name };
    let response = connection.local().volume_inspect(request).await;
    let volume = response.map_err(rpc_error)?.into_inner().volume;
    let volume = volume.context("the daemon sent no volume")?;
    let mut details = json(&volume);
    if volume.global {
        details["Scope"] = "global".into();
    }
    Ok(details)
}
