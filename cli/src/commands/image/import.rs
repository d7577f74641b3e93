//! `shoal image import`: creates an image from a tar archive of a root filesystem.
//!
//! The options are sent first, followed by the archive in chunks.

use super::{Client, progress, upload::Upload};
use crate::{failure::usage, output::print, response::rpc_error};
use anyhow::Result;
use shoal_api::v1::{self, image_import_request::Request};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// Apply a Dockerfile instruction to the image: CMD, ENTRYPOINT, ENV, USER, WORKDIR, LABEL, …
    #[arg(short, long, value_name = "INSTRUCTION")]
    change: Vec<String>,
    /// Commit message for the imported image
    #[arg(short, long, default_value = "", hide_default_value = true)]
    message: String,
    /// Platform of the image: os/arch (default: the node's)
    #[arg(long, default_value = "", hide_default_value = true)]
    platform: String,
    /// Archive file, or - for standard input
    file: String,
    /// Name of the new image
    #[arg(
        value_name = "REPOSITORY[:TAG]",
        default_value = "",
        hide_default_value = true
    )]
    reference: String,
}

pub(crate) async fn run(client: &Client, args: ImportArgs) -> Result<()> {
    if args.file.starts_with("http://") || args.file.starts_with("https://") {
        return Err(usage(
            "importing from a URL is not supported: download the archive and specify the file",
        ));
    }
    let (os, arch) = args
        .platform
        .split_once('/')
        .unwrap_or((args.platform.as_str(), ""));
    let options = v1::ImageImportOptions {
        reference: args.reference.clone(),
        changes: args.change.clone(),
        message: args.message.clone(),
        os: os.to_owned(),
        arch: arch.to_owned(),
    };
    let connection = client.connect().await?;
    let first = v1::ImageImportRequest {
        request: Some(Request::Options(options)),
    };
    let message = |data: Vec<u8>| v1::ImageImportRequest {
        request: Some(Request::Data(data)),
    };
    let (upload, stream) = Upload::start(&args.file, Some(first), message).await?;
    let result = match connection.local().image_import(stream).await {
        Ok(result) => progress::receive(result.into_inner(), false).await,
        Err(status) => Err(rpc_error(status)),
    };
    upload.finish().await?;
    let lines = result?.into_iter().map(|image| format!("{}\n", image.id));
    print(&lines.collect::<String>())
}
