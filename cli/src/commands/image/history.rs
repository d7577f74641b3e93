//! `shoal image history`.
//!
//! Lists the newest step first, as Docker does. Only the image itself has an ID; earlier steps show
//! `<missing>`.

use super::Client;
use crate::{
    commands::now,
    complete::{Names, names},
    output::{ListArgs, print},
    response::rpc_error,
    view::history::{HistoryOptions, listing},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HistoryArgs {
    /// Print sizes and dates in a human-readable format
    #[arg(short = 'H', long, value_name = "BOOL", default_value_t = true, num_args = 0..=1, default_missing_value = "true", require_equals = true, action = clap::ArgAction::Set)]
    human: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    list: ListArgs,
    /// Image reference or ID
    #[arg(value_name = "IMAGE", add = names(Names::Images))]
    image: String,
}

pub(crate) async fn run(client: &Client, args: HistoryArgs) -> Result<()> {
    let connection = client.connect().await?;
    let request = v1::ImageInspectRequest {
        reference: args.image,
    };
    let response = connection.local().image_inspect(request).await;
    let inspected = response.map_err(rpc_error)?.into_inner();
    let options = HistoryOptions {
        human: args.human,
        no_trunc: args.no_trunc,
    };
    print(&listing(&inspected, options, now())?.render(&args.list)?)
}
