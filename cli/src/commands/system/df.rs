//! `shoal system df`.
//!
//! Prints one row per kind of object, as Docker does, or one table per kind with `--verbose`.

use super::Client;
use crate::{
    commands::now,
    output::{Format, ListArgs, print},
    response::rpc_error,
    view::disk::{details, summary},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DfArgs {
    /// Show the usage of each image, container and volume
    #[arg(short, long, conflicts_with = "format")]
    verbose: bool,
    /// Output format: `table`, `json` (one object per line), or a template such as '{{.Type}} {{.Size}}'
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
}

pub(super) async fn run(client: &Client, args: DfArgs) -> Result<()> {
    let connection = client.connect().await?;
    let response = connection.local().disk_usage(v1::DiskUsageRequest {}).await;
    let usage = response.map_err(rpc_error)?.into_inner();
    let list = ListArgs {
        format: args.format,
        quiet: false,
    };
    if args.verbose {
        print(&details(&usage, now())?)
    } else {
        print(&summary(&usage).render(&list)?)
    }
}
