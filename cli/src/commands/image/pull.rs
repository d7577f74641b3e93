//! `shoal image pull`, and the pull that `run` does for a missing image.
//!
//! Registry credentials are sent with the request; the daemon does not store them.

use super::{Client, progress};
use crate::{connect::Connection, output::print, registry_login, response::rpc_error};
use anyhow::{Result, bail};
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PullArgs {
    /// Platform to pull: os/arch[/variant] (default: the node's)
    #[arg(long, default_value = "", hide_default_value = true)]
    platform: String,
    /// Pull all tags of the repository
    #[arg(short, long)]
    all_tags: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Image to pull
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    reference: String,
}

pub(crate) async fn run(client: &Client, args: PullArgs) -> Result<()> {
    let connection = client.connect().await?;
    let references = if args.all_tags {
        list_tags(&connection, &args.reference).await?
    } else {
        vec![args.reference.clone()]
    };
    for reference in references {
        let request = v1::ImagePullRequest {
            login: registry_login::for_image(&reference),
            reference,
            platform: args.platform.clone(),
        };
        let stream = connection.local().image_pull(request).await.map_err(rpc_error)?;
        let mut text = String::new();
        for image in progress::receive(stream.into_inner(), args.quiet).await? {
            if !args.quiet {
                text.push_str(&format!("Digest: {}\n", image.digest));
            }
            text.push_str(&format!("{}\n", image.reference));
        }
        print(&text)?;
    }
    Ok(())
}

/// Returns a reference for each tag of `repository` in its registry.
async fn list_tags(connection: &Connection, repository: &str) -> Result<Vec<String>> {
    let last = repository.rsplit('/').next().unwrap_or(repository);
    if last.contains([':', '@']) {
        bail!("--all-tags is for a name without a tag, found {repository}");
    }
    let request = v1::ImageTagsRequest {
        repository: repository.to_owned(),
        login: registry_login::for_image(repository),
    };
    let response = connection.local().image_tags(request).await.map_err(rpc_error)?;
    let tags = response.into_inner().tags.into_iter();
    Ok(tags.map(|tag| format!("{repository}:{tag}")).collect())
}

/// Pulls an image to the node, but only if the user has credentials for its registry. Returns whether it
/// pulled.
pub(crate) async fn pull_with_login(connection: &Connection, image: &str) -> Result<bool> {
    match registry_login::for_image(image) {
        Some(login) => fetch(connection, image, Some(login)).await.map(|()| true),
        None => Ok(false),
    }
}

/// Pulls an image to the node, with the user's credentials if there are any.
pub(crate) async fn pull_image(connection: &Connection, image: &str) -> Result<()> {
    fetch(connection, image, registry_login::for_image(image)).await
}

async fn fetch(connection: &Connection, image: &str, login: Option<v1::RegistryLogin>) -> Result<()> {
    let request = v1::ImagePullRequest {
        login,
        reference: image.to_owned(),
        platform: String::new(),
    };
    let stream = connection.local().image_pull(request).await.map_err(rpc_error)?;
    progress::receive(stream.into_inner(), false).await?;
    Ok(())
}
