//! `shoal image load`.
//!
//! An archive may contain several images; each loaded one is printed.

use super::{Client, progress, upload::Upload};
use crate::{output::print, response::rpc_error};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LoadArgs {
    /// Read from a tar archive file instead of standard input
    #[arg(
        short,
        long,
        value_name = "FILE",
        default_value = "-",
        hide_default_value = true
    )]
    input: String,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

pub(crate) async fn run(client: &Client, args: LoadArgs) -> Result<()> {
    let connection = client.connect().await?;
    let message = |data: Vec<u8>| v1::ImageLoadRequest { data };
    let (upload, stream) = Upload::start(&args.input, None, message).await?;
    let result = match connection.local().image_load(stream).await {
        Ok(result) => progress::receive(result.into_inner(), args.quiet).await,
        Err(status) => Err(rpc_error(status)),
    };
    // Report a local read error first: it explains why the archive ended early.
    upload.finish().await?;
    let lines = result?.into_iter().map(|image| match image.reference.as_str() {
        "" => format!("Loaded image ID: {}\n", image.id),
        reference => format!("Loaded image: {reference}\n"),
    });
    print(&lines.collect::<String>())
}
