//! `shoal image push`: pushes an image from the node to the registry in its name.
//!
//! Registry credentials are sent with the request; the daemon does not store them.

use super::{Client, progress};
use crate::{
    complete::{Names, names},
    output::print,
    registry_login,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PushArgs {
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Image to push: REGISTRY/NAME[:TAG] (use `image tag` to add such a name)
    #[arg(value_name = "NAME[:TAG]", add = names(Names::Images))]
    reference: String,
}

pub(crate) async fn run(client: &Client, args: PushArgs) -> Result<()> {
    let connection = client.connect().await?;
    let request = v1::ImagePushRequest {
        login: registry_login::for_image(&args.reference),
        reference: args.reference,
    };
    let stream = connection.local().image_push(request).await.map_err(rpc_error)?;
    let mut text = String::new();
    for image in progress::show(stream.into_inner(), args.quiet).await? {
        if !args.quiet {
            text.push_str(&format!("Digest: {}\n", image.digest));
        }
        text.push_str(&format!("{}\n", image.reference));
    }
    print(&text)
}

pub(crate) async fn push_image(client: &Client, image: &str, quiet: bool) -> Result<()> {
    run(
        client,
        PushArgs {
            quiet,
            reference: image.to_owned(),
        },
    )
    .await
}
