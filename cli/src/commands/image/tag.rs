//! `shoal image tag`.
//!
//! Adds a name to an image. If another image has that name, the name moves.

use super::Client;
use crate::{
    complete::{Names, names},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TagArgs {
    /// Image reference or ID
    #[arg(value_name = "SOURCE_IMAGE[:TAG]", add = names(Names::Images))]
    source: String,
    /// New name and tag
    #[arg(value_name = "TARGET_IMAGE[:TAG]")]
    target: String,
}

pub(crate) async fn run(client: &Client, args: TagArgs) -> Result<()> {
    let connection = client.connect().await?;
    let request = v1::ImageTagRequest {
        source: args.source,
        target: args.target,
    };
    connection
        .local()
        .image_tag(request.clone())
        .await
        .map_err(rpc_error)?;
    crate::journal::record("image", &request.target, v1::StackAction::Create, "");
    Ok(())
}
