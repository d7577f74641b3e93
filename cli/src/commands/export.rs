//! `shoal export`: writes a container's filesystem as a tar archive to a file or standard output.
//!
//! Mounts are excluded. `shoal image import` turns the archive into an image.

use super::{Client, NodeArg, image::save, resolve::ContainerResolver};
use crate::{
    complete::{Names, names},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;
use std::path::PathBuf;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// Write to a file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArg,
    /// Container or task: SERVICE.SLOT, an ID or an ID prefix
    #[arg(value_name = "CONTAINER", add = names(Names::Tasks))]
    container: String,
}

pub(crate) async fn run(client: &Client, args: ExportArgs) -> Result<()> {
    let output = save::check_output(args.output.as_deref())?;
    let resolver = ContainerResolver::new(client, args.node).await?;
    let target = resolver.resolve(&args.container).await?;
    let request = v1::ContainerExportRequest {
        container: target.container,
    };
    let archive = target.connection.local().container_export(request).await;
    save::receive(archive.map_err(rpc_error)?.into_inner(), output).await
}
